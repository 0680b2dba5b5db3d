//! What a bad disk loses: a block that reads as zeros, or a part of a file, or all of it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::disk::BLOCK;

/// The size of a sector of a segment, in bytes. `docs/internals/log-store.md` has the format.
const SECTOR: usize = 512;

/// The most rounds that end in one sector: each has two records of at least 32 bytes.
const ROUNDS_IN_A_SECTOR: u32 = 8;

/// The file that loses something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// The segment that the log is written to.
    NewestSegment,
    /// Any segment that was begun. Its entries may be purged already.
    Segment,
    /// A snapshot of any group.
    Snapshot,
    /// The file `db`.
    Database,
    /// One of the small files: the marker, the evidence of log and database, and what sled keeps beside `db`.
    Small,
}

/// What the file loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    FirstBlock,
    LastWrittenBlock,
    WrittenBlock,
    /// It ends somewhere in what was written.
    Cut,
    Emptied,
    Gone,
}

/// The blocks that are lost, each as often as it is to be drawn.
const BLOCKS: [(Target, Harm); 8] = [
    (Target::NewestSegment, Harm::LastWrittenBlock),
    (Target::NewestSegment, Harm::FirstBlock),
    (Target::Segment, Harm::FirstBlock),
    (Target::Segment, Harm::WrittenBlock),
    (Target::Snapshot, Harm::WrittenBlock),
    (Target::Database, Harm::WrittenBlock),
    (Target::NewestSegment, Harm::WrittenBlock),
    (Target::NewestSegment, Harm::LastWrittenBlock),
];

const FILES: [Target; 5] =
    [Target::NewestSegment, Target::Segment, Target::Snapshot, Target::Database, Target::Small];

/// A loss as it is drawn. The file and the byte are chosen when it happens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    target: Target,
    harm: Harm,
    /// Chooses among the files of the target.
    file: usize,
    /// Chooses the place in the file, in thousandths of what was written.
    place: usize,
}

/// A loss that has happened.
#[derive(Debug)]
pub(super) struct Lost {
    /// Its description.
    pub(super) what: String,
    /// Whether the node must get it back from the others by itself, without being replaced.
    pub(super) is_repairable: bool,
}

impl Loss {
    /// The loss of a block. Each of `choices` is below 1,000.
    pub(super) fn of_block([which, _, file, place]: [usize; 4]) -> Self {
        let (target, harm) = BLOCKS[which % BLOCKS.len()];
        Self { target, harm, file, place }
    }

    /// The loss of a file or of its end. Each of `choices` is below 1,000.
    pub(super) fn of_file([which, how, file, place]: [usize; 4]) -> Self {
        let harm = [Harm::Cut, Harm::Emptied, Harm::Gone][how % 3];
        Self { target: FILES[which % FILES.len()], harm, file, place }
    }

    /// Makes it happen in `data`, the directory of a node that does not run. If there is no snapshot yet, a
    /// segment takes its place.
    pub(super) fn inflict(self, data: &Path) -> io::Result<Lost> {
        let files = self.target.files(data)?;
        let path = match (files.get(self.file % files.len().max(1)), self.target) {
            (Some(path), _) => path,
            (None, Target::Snapshot) => return Self { target: Target::Segment, ..self }.inflict(data),
            (None, target) => return Err(io::Error::other(format!("it has no file of the kind {target:?}"))),
        };
        let content = fs::read(path)?;
        let written = match self.target {
            Target::NewestSegment | Target::Segment => written_in_segment(&content),
            _ => content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1),
        };
        let (file, at) = (File::options().write(true).open(path)?, written * self.place / 1_000);
        let zero = |at: usize| {
            let first = at - at % BLOCK;
            file.write_all_at(&vec![0; BLOCK.min(content.len() - first)], first as u64)?;
            io::Result::Ok(format!(
                "has zeros in block {} of {} written",
                at / BLOCK + 1,
                written.div_ceil(BLOCK)
            ))
        };
        let harm = match self.harm {
            Harm::FirstBlock => zero(0)?,
            Harm::LastWrittenBlock => zero(written.saturating_sub(1))?,
            Harm::WrittenBlock => zero(at)?,
            Harm::Cut => {
                file.set_len(at as u64).map(|()| format!("is cut at byte {at} of {written} written"))?
            }
            Harm::Emptied => file.set_len(0).map(|()| "is emptied".to_owned())?,
            Harm::Gone => fs::remove_file(path).map(|()| "is gone".to_owned())?,
        };
        let name = path.strip_prefix(data).unwrap_or(path).display();
        let newest = if self.target == Target::NewestSegment { " (the newest)" } else { "" };
        Ok(Lost { what: format!("{name}{newest} {harm}"), is_repairable: self.target == Target::Snapshot })
    }
}

impl Target {
    /// The files of this kind in `data`, in a fixed order.
    fn files(self, data: &Path) -> io::Result<Vec<PathBuf>> {
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut files = match self {
            Self::NewestSegment => return Ok(segments(data)?.pop().into_iter().collect()),
            Self::Segment => return segments(data),
            Self::Database => return Ok(vec![data.join("db")]),
            Self::Snapshot => list(&data.join("snapshots"))?,
            Self::Small => [list(data)?, list(&data.join("log"))?].concat(),
        };
        let small = ["openraft-store", "db-evidence", "evidence-", "conf", "snap."];
        files.retain(|path| match self {
            Self::Small => small.iter().any(|start| name(path).starts_with(start)),
            _ => !name(path).ends_with(".part"),
        });
        Ok(files)
    }
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// The segments from the oldest to the newest. Their names do not show this, because files are used again.
fn segments(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut numbered = Vec::new();
    for path in list(&data.join("log"))? {
        // The first record has the kind 1, and the number of the segment in its last eight bytes.
        let mut head = [0; 32];
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        if is_segment && File::open(&path)?.read_exact_at(&mut head, 0).is_ok() && head[8..12] == [1, 0, 0, 0]
        {
            numbered.push((u64::from_le_bytes(std::array::from_fn(|i| head[24 + i])), path));
        }
    }
    numbered.sort();
    Ok(numbered.into_iter().map(|(_, path)| path).collect())
}

/// How many bytes of a segment were written in this use of its file. Behind them are zeros, or what an earlier
/// use has left. Each sector ends with a stamp that names its round, so the written part ends where the rounds
/// no longer follow each other.
fn written_in_segment(content: &[u8]) -> usize {
    let mut before = 0;
    let follows = |sector: &&[u8; SECTOR]| {
        let stamp = &sector[SECTOR - 8..];
        let round = u32::from_le_bytes(std::array::from_fn(|i| stamp[i]));
        let step = round.checked_sub(std::mem::replace(&mut before, round));
        stamp != [0; 8] && step.is_some_and(|step| step <= ROUNDS_IN_A_SECTOR)
    };
    let (sectors, _) = content.as_chunks::<SECTOR>();
    sectors.iter().take_while(follows).count() * SECTOR
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A segment whose sectors were written by these rounds, followed by a block of zeros.
    fn segment(number: u64, rounds: impl IntoIterator<Item = u32>) -> Vec<u8> {
        let sector = |round: u32| [&[7; SECTOR - 8][..], &round.to_le_bytes(), &[9; 4]].concat();
        let mut content: Vec<u8> = rounds.into_iter().flat_map(sector).chain([0; BLOCK]).collect();
        content[8..12].copy_from_slice(&1u32.to_le_bytes());
        content[24..32].copy_from_slice(&number.to_le_bytes());
        content
    }

    /// The newest segment is in the first file. It has 20 written sectors, and 12 of an earlier use.
    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [
            ("log/1.segment", segment(5, (1..=20).chain(300..312))),
            ("log/2.segment", segment(4, 1..=32)),
            ("log/3.segment", vec![0; BLOCK]),
            ("log/evidence-0", vec![1; BLOCK]),
            ("snapshots/0-1", vec![1; 100]),
            ("snapshots/0-2.part", vec![1; 100]),
            ("db", [[1; BLOCK], [0; BLOCK]].concat()),
            ("openraft-store", vec![1; 100]),
            ("lock", vec![1; 10]),
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        dir
    }

    #[test]
    fn the_written_part_of_a_segment_ends_where_its_rounds_no_longer_follow_each_other() {
        for (rounds, sectors) in [(&[1, 1, 4, 5][..], 4), (&[1, 2, 90, 91], 2), (&[3, 6, 6, 2, 3], 3)] {
            assert_eq!(written_in_segment(&segment(1, rounds.to_vec())), sectors * SECTOR, "{rounds:?}");
        }
    }

    #[test]
    fn the_last_written_block_is_that_of_the_newest_segment_and_nothing_else_changes() {
        let dir = directory();
        let path = dir.path().join("log/1.segment");
        let mut expected = fs::read(&path).unwrap();
        expected[2 * BLOCK..3 * BLOCK].fill(0);
        let lost = Loss::of_block([0, 0, 1, 0]).inflict(dir.path()).unwrap();
        assert_eq!(lost.what, "log/1.segment (the newest) has zeros in block 3 of 3 written");
        assert!(fs::read(&path).unwrap() == expected && !lost.is_repairable);
    }

    #[test]
    fn every_loss_changes_the_file_that_it_names_and_all_files_with_data_are_met() {
        let mut met = BTreeSet::new();
        for choices in (0..48).map(|i| [i / 6, i % 3, i % 2, 999]) {
            for loss in [Loss::of_block(choices), Loss::of_file(choices)] {
                let (sound, dir) = (directory(), directory());
                let what = loss.inflict(dir.path()).unwrap().what;
                let name = what.split(' ').next().unwrap().to_owned();
                let content = |dir: &Path| fs::read(dir.join(&name)).ok();
                assert!(content(sound.path()) != content(dir.path()), "{what}");
                met.insert(name);
            }
        }
        let all =
            ["db", "log/1.segment", "log/2.segment", "log/evidence-0", "openraft-store", "snapshots/0-1"];
        assert_eq!(Vec::from_iter(met), all);
    }

    #[test]
    fn a_segment_takes_the_place_of_a_snapshot_that_is_not_there() {
        let dir = directory();
        let gone = Loss::of_file([2, 2, 0, 0]);
        let (first, second) = (gone.inflict(dir.path()).unwrap(), gone.inflict(dir.path()).unwrap());
        assert_eq!((first.what.as_str(), first.is_repairable), ("snapshots/0-1 is gone", true));
        assert_eq!((second.what.as_str(), second.is_repairable), ("log/2.segment is gone", false));
    }
}
