//! What a disk does to the files of a node, without telling anybody.

use std::fmt::Display;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use openraft_adapters::simulation::{BLOCK_BYTES, Disk, Image};

use crate::application::Application;
use crate::database::{self, is_state};
use crate::ledger::Ledger;
use crate::meetings::Event;
use crate::scene::{Cluster, Scene, directory};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    Bit,
    UnreadableBlock,
    LostBlock,
    Cut,
    Emptied,
    Gone,
    Older,
}

impl Harm {
    /// A store notices one of these without its evidence.
    pub(crate) const PLAIN: &[Self] = &[Self::Bit, Self::Bit, Self::Bit, Self::UnreadableBlock];
    /// A file that a running node has open does not go away for it.
    pub(crate) const OF_BLOCKS: &[Self] = &[Self::Bit, Self::Bit, Self::UnreadableBlock, Self::LostBlock];
    /// These leave what could be an earlier state of the file. A store notices them by its evidence.
    pub(crate) const SHORTENING: &[Self] = &[Self::LostBlock, Self::Cut, Self::Emptied, Self::Gone];
    pub(crate) const ALL: &[Self] = &[
        Self::Bit,
        Self::UnreadableBlock,
        Self::LostBlock,
        Self::Cut,
        Self::Emptied,
        Self::Gone,
        Self::Older,
    ];
}

/// The files that may be hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    All,
    /// For harm to several files: a loss goes unnoticed if its evidence is lost too.
    ButEvidence,
    Segments,
    /// The same, but the end of the log is not hit more often than the rest.
    SegmentsAlike,
    Snapshots,
    /// States on disk, and their checkpoints.
    States,
}

impl Files {
    /// How often `file` is drawn, beside the others.
    fn weight(self, file: &Path) -> usize {
        let path = file.to_string_lossy();
        match self {
            _ if path.contains("set-aside") => 0,
            Self::States => 3 * usize::from(is_state(file)) + usize::from(path.contains("/snapshots/")),
            _ if path.ends_with(".segment") => 4 * usize::from(self != Self::Snapshots),
            _ if path.contains("/snapshots/") || is_state(file) => {
                2 * usize::from(!matches!(self, Self::Segments | Self::SegmentsAlike))
            }
            Self::Segments | Self::SegmentsAlike | Self::Snapshots => 0,
            Self::ButEvidence if path.contains("evidence") => 0,
            _ if path.ends_with("/db") => 3,
            _ => 1,
        }
    }
}

/// A ballast for the entry after one that is to be corrupted. The log rewrites its last block from memory, which would
/// repair an entry that is still in that block.
pub(crate) fn padding() -> String {
    "-".repeat(BLOCK_BYTES as usize)
}

/// The directory of a node.
pub(crate) struct Target<'a, A: Application = Ledger> {
    pub(crate) scene: &'a Scene<A>,
    pub(crate) id: u64,
    pub(crate) disk: Disk,
    machine: IpAddr,
    /// An earlier copy of it.
    older: Option<Image>,
}

impl<'a, A: Application> Target<'a, A> {
    /// The directory of a node of the cluster.
    pub(crate) fn of(scene: &'a Scene<A>, id: u64) -> Self {
        let older = scene.book().copies.get(&id).cloned();
        Self { older, ..Self::in_cluster(scene, &scene.cluster, id) }
    }

    /// The directory of a node of any cluster.
    pub(crate) fn in_cluster(scene: &'a Scene<A>, cluster: &Cluster<A>, id: u64) -> Self {
        let machine = cluster.machine(id);
        Self { scene, id, disk: machine.disk().clone(), machine: machine.address(), older: None }
    }

    /// From now on, the directory need not have all that was written to it.
    fn note_harm(&self) {
        self.scene.book().harmed.insert(self.machine);
    }

    /// Puts an older copy in the place of the whole directory.
    pub(crate) fn put_back(&self, copy: &Image) {
        self.note_harm();
        self.disk.put(directory(), copy);
    }

    /// Changes a bit in the entry that has `mark` in its ballast. Returns whether the log has that.
    pub(crate) fn spoil_entry(&self, mark: &str) -> bool {
        self.disk.write_back();
        let mut segments =
            self.disk.files(directory()).into_iter().filter(|(path, _)| Files::Segments.weight(path) > 0);
        let is_spoilt = segments.any(|(path, _)| self.disk.flip_bit_in(&path, mark.as_bytes()));
        is_spoilt.then(|| self.note_harm());
        is_spoilt
    }

    /// Makes every block of the state of `group` unreadable. Returns whether that is on disk.
    pub(crate) fn spoil_state(&self, group: u64) -> bool {
        self.disk.write_back();
        let mut files = self.disk.files(&directory().join(format!("app-states/{group}")));
        files.retain(|(file, _)| is_state(file));
        for (file, _) in &files {
            self.note_harm();
            self.disk.used_blocks(file).into_iter().for_each(|block| self.disk.spoil_block(file, block));
        }
        !files.is_empty()
    }

    /// Makes every block of all snapshots and checkpoints unreadable.
    pub(crate) fn spoil_snapshots(&self) {
        self.disk.write_back();
        self.note_harm();
        for (file, _) in self.disk.files(&directory().join("snapshots")) {
            for block in self.disk.used_blocks(&file) {
                self.disk.spoil_block(&file, block);
            }
        }
    }

    /// Changes a bit where a snapshot has `mark`. Returns whether one has.
    pub(crate) fn spoil_snapshot_content(&self, mark: &str) -> bool {
        self.disk.write_back();
        self.note_harm();
        let snapshots = self.disk.files(&directory().join("snapshots"));
        snapshots.iter().any(|(file, _)| self.disk.flip_bit_in(file, mark.as_bytes()))
    }

    /// Deletes the file of the database, which has the node's identity and the records of its groups.
    pub(crate) fn lose_database(&self) {
        self.note_harm();
        self.disk.remove(&directory().join("db"));
        self.scene.tell(format_args!("node {} has lost its database", self.id));
    }

    /// Changes a bit in the last batch of the database, which then seems to end before that batch.
    pub(crate) fn spoil_last_batch(&self) {
        let file = directory().join("db");
        let Some((_, block)) = self.disk.last_write(&file) else { return };
        self.note_harm();
        self.disk.flip_late_bit(&file, block, 8, self.scene.below(u64::MAX));
        self.scene.tell(format_args!("node {}: the last batch of the database is corrupt", self.id));
    }

    /// A group of the running node, and the name of a write that is the last one of its key there.
    pub(crate) fn recent_write(&self) -> Option<(u64, u64)> {
        let Self { scene, id, .. } = self;
        let group = scene.pick(scene.groups_of(*id))?;
        let names = |ledger: &Ledger| Vec::from_iter(ledger.keys.values().map(|(name, _)| *name));
        let names = scene.cluster.look(*id, |_| database::peek(group, names)).ok().flatten().flatten();
        Some((group, scene.pick(names?)?))
    }

    /// Changes a bit in the rows of the tables that have the `name` of a write. A random bit is seldom in a row.
    pub(crate) fn spoil_rows(&self, group: u64, name: u64) {
        let Self { scene, id, disk, .. } = self;
        let files = disk.files(&directory().join(format!("app-states/{group}")));
        for (file, _) in files.iter().filter(|(file, _)| file.ends_with(database::TABLES)) {
            // Free pages have older copies of the row.
            let places = (0..64).take_while(|_| disk.flip_bit_in(file, &name.to_be_bytes())).count();
            (places > 0).then(|| self.note_harm());
            scene.tell(format_args!(
                "node {id}, {}: the name {name} is changed in {places} places",
                file.display()
            ));
        }
    }

    /// Does one of these `harms` to one of these `files`.
    pub(crate) fn spoil(&self, files: Files, harms: &[Harm]) {
        let (scene, disk) = (self.scene, &self.disk);
        let used = disk.files(directory()).into_iter().filter(|(path, _)| !disk.used_blocks(path).is_empty());
        let used: Vec<_> = used.flat_map(|file| vec![file.clone(); files.weight(&file.0)]).collect();
        // What is written most often fails most often.
        let is_hot = |one_in| files != Files::SegmentsAlike && scene.chance.one_in(one_in);
        let is_segment = |(path, _): &&(PathBuf, u64)| Files::Segments.weight(path) > 0;
        let newest = used.iter().filter(is_segment).max_by_key(|(path, _)| disk.last_write(path));
        let file = newest.filter(|_| is_hot(2)).or_else(|| scene.pick(&used));
        let (Some((file, len)), Some(harm)) = (file.cloned(), scene.pick(harms)) else { return };
        // A segment's last block is written as often as the end of its log.
        let last = match Files::Segments.weight(&file) > 0 && !scene.chance.one_in(4) {
            true => disk.last_inner_write(&file),
            false => disk.last_write(&file),
        };
        let last = last.map(|(_, block)| block).filter(|_| is_hot(3));
        let block = last.or_else(|| scene.pick(disk.used_blocks(&file))).unwrap_or(0);
        let tell =
            |what: &dyn Display| scene.tell(format_args!("node {}, {}: {what}", self.id, file.display()));
        self.note_harm();
        match harm {
            Harm::Bit => disk.flip_bit(&file, block, scene.below(u64::MAX)),
            Harm::UnreadableBlock => disk.spoil_block(&file, block),
            Harm::LostBlock => disk.zero_block(&file, block),
            Harm::Cut => disk.cut(&file, (block * BLOCK_BYTES + scene.below(BLOCK_BYTES)).min(len - 1)),
            Harm::Emptied => disk.cut(&file, 0),
            Harm::Gone => disk.remove(&file),
            Harm::Older => {
                let Some(older) = self.older_copy_of(&file) else { return };
                disk.put(&file, &older);
            }
        }
        tell(&format_args!("{harm:?}, block {block}"));
    }

    /// The segment and the block that have the log's last round.
    fn end_of_log(&self) -> Option<(PathBuf, u64)> {
        let files = self.disk.files(directory()).into_iter().map(|(path, _)| path);
        let file = files
            .filter(|path| Files::Segments.weight(path) > 0)
            .max_by_key(|path| self.disk.last_inner_write(path))?;
        self.disk.last_inner_write(&file).map(|(_, block)| (file, block))
    }

    /// Changes a bit in what the log has written last.
    pub(crate) fn spoil_last_round(&self) {
        let Some((file, block)) = self.end_of_log() else { return };
        self.note_harm();
        self.disk.flip_late_bit(&file, block, 200, self.scene.below(u64::MAX));
        self.scene.tell(format_args!(
            "node {}, {}: Bit, at the end of block {block}",
            self.id,
            file.display()
        ));
    }

    /// The device has dropped the last `rounds` that the log has synced. The segment's last block still names them.
    pub(crate) fn lose_last_rounds(&self, rounds: u64) {
        let Some((file, _)) = self.end_of_log() else { return };
        self.note_harm();
        (0..rounds).for_each(|_| self.disk.lose_last_sync(&file));
        self.scene.tell(format_args!(
            "node {}, {}: the last {rounds} syncs are lost",
            self.id,
            file.display()
        ));
        self.scene.count(Event::LostRound, 0);
    }

    /// The last block of the newest segment reads as zeros.
    pub(crate) fn lose_name_in_segment(&self) {
        let Some((file, _)) = self.end_of_log() else { return };
        let Some((_, len)) = self.disk.files(directory()).into_iter().find(|(path, _)| *path == file) else {
            return;
        };
        self.note_harm();
        self.disk.zero_block(&file, len.saturating_sub(1) / BLOCK_BYTES);
        self.scene.tell(format_args!("node {}, {}: the last block is lost", self.id, file.display()));
    }

    /// Changes a bit in each of up to `count` blocks of the newest segment, whose entries a start applies again.
    pub(crate) fn spoil_last_entries(&self, count: u64) {
        let Some((file, last)) = self.end_of_log() else { return };
        let blocks = self.disk.used_blocks(&file).into_iter().rev().filter(|block| *block < last);
        for block in blocks.filter(|_| !self.scene.chance.one_in(3)).take(count as usize) {
            self.note_harm();
            self.disk.flip_bit(&file, block, self.scene.below(u64::MAX));
            self.scene.tell(format_args!("node {}, {}: Bit, block {block}", self.id, file.display()));
        }
    }

    fn older_copy_of(&self, file: &Path) -> Option<Image> {
        let shelf = self.scene.cluster.world().machine();
        shelf.disk().put(directory(), self.older.as_ref()?);
        shelf.disk().copy(file)
    }
}
