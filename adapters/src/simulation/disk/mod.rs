//! `Disk`: a file system in memory that can lose its power, fail, and damage what it holds.
//!
//! It promises no more than POSIX does. Until a file is synced, a power failure keeps any subset of the
//! sectors that were written to it. Until a directory is synced, it keeps any subset of the creations,
//! removals and renames in it; the sync of a file does not make its name durable.
//!
//! This file has the faults, and `access` the calls of programs. `content` holds the bytes of a file,
//! `names` the directories, and `limits` counts space and descriptors.

mod access;
mod content;
mod limits;
mod names;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) use access::Access;
pub use content::BLOCK_BYTES;
use content::{Blocks, Content};
use names::{Change, Names};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::chance::Chance;
use super::clock::virtual_now;
use super::world::Record;

/// The disk of a [`Machine`](super::Machine). It is cheap to clone.
///
/// The calls that damage a file tell nobody, and do nothing if there is no such file.
#[derive(Clone)]
pub struct Disk(Arc<Shared>);

struct Shared {
    chance: Chance,
    /// The longest usual time of a sync.
    sync: Duration,
    record: Record,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    names: Names,
    locks: access::Locks,
    limits: limits::Limits,
    is_full: bool,
    reported_free_space: Option<u64>,
    quota: Option<Quota>,
    stalled_until: Option<Instant>,
    /// How long each read takes.
    read_time: Duration,
    /// How much longer than usual each sync takes.
    sync_time: Duration,
    /// How many more changes and syncs succeed before one fails, and before the power does.
    failure_after: Option<u32>,
    power_failure_after: Option<u32>,
    aim: Option<Aim>,
    counts: DiskCounts,
}

type Quota = fn(&Path, bool) -> bool;
type Aim = Box<dyn FnMut(DiskCall<'_>) -> Option<Strike> + Send>;

/// A change or a sync that a program is about to make.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct DiskCall<'a> {
    /// What it does.
    pub kind: DiskCallKind,
    /// The new name of a rename. Of an open file, the name with which it was opened.
    pub path: &'a Path,
    /// Where a write begins, or the new length. `None` for other calls.
    pub at: Option<u64>,
}

/// What a [`DiskCall`] does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskCallKind {
    /// It creates a file or a directory.
    Create,
    /// It writes to a file, or changes its length.
    Write,
    /// It syncs a file or a directory.
    Sync,
    /// It renames one.
    Rename,
    /// It removes one.
    Remove,
}

/// What happens in the place of a call that a fault has [aimed](Disk::aim) at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Strike {
    /// The machine loses power.
    PowerFailure,
    /// The program is killed, and the page cache keeps its writes.
    Kill,
    /// The call fails, as with [`Disk::fail_after`].
    Failure,
    /// The calling thread waits this long and then makes the call. The rest of the program keeps running.
    Delay(Duration),
}

/// How often the faults of a disk have had an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskCounts {
    /// Power failures while a file had unsynced writes.
    pub torn_writes: u64,
    /// Power failures that took back a change of a directory.
    pub lost_names: u64,
    /// Changes and syncs that have failed.
    pub failures: u64,
    /// Calls that found no room.
    pub refusals: u64,
    /// Reads that met an unreadable block.
    pub failed_reads: u64,
}

/// A copy of a file, or of a directory with all that is in it.
#[derive(Clone, Hash)]
pub struct Image(Vec<(PathBuf, Option<Blocks>)>);

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(path, _)| path)).finish()
    }
}

impl Image {
    fn of(names: &Names, path: &Path, bytes: fn(&Content) -> &Blocks) -> Option<Self> {
        let readable = |content: &Content| {
            let mut blocks = bytes(content).clone();
            blocks.blocks.retain(|number, _| !content.unreadable.contains(number));
            blocks
        };
        let all = names.below(PathBuf::new(), &names.find(path).ok()?).into_iter();
        Some(Self(all.map(|(path, node)| (path, node.file.map(|file| readable(&file.lock())))).collect()))
    }

    /// A hash of all names and bytes.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl Disk {
    pub(super) fn new(chance: Chance, sync: Duration, record: Record) -> Self {
        Self(Arc::new(Shared { chance, sync, record, state: Mutex::default() }))
    }

    /// Gives the disk a size. A write fails if it needs more blocks than are left. Holes take none, and a deleted file
    /// keeps its blocks until it is closed. [`heal`](Self::heal) does not change this.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.state.lock().limits.capacity = bytes;
    }

    /// Opening more than `count` files at once fails with `EMFILE`. Sockets don't count. [`heal`](Self::heal) does not
    /// change this.
    pub fn limit_open_files(&self, count: Option<usize>) {
        self.0.state.lock().limits.descriptors = count;
    }

    /// While the disk is full, no file is created or grows, except below `/tmp`.
    pub fn set_full(&self, is_full: bool) {
        self.0.state.lock().is_full = is_full;
    }

    /// Programs that ask are told that so many `bytes` are free, whatever their writes meet: a disk that is nearly
    /// full, or with [`set_full`](Self::set_full) a quota. With `None` they are told the truth.
    pub fn tell_room(&self, bytes: Option<u64>) {
        self.0.state.lock().reported_free_space = bytes;
    }

    /// Fails the creations and writes that `refuses` selects for lack of space, while the disk still reports free space.
    /// It receives the path and whether the file would grow. `None` lifts the quota.
    pub fn set_quota(&self, refuses: Option<fn(&Path, bool) -> bool>) {
        self.0.state.lock().quota = refuses;
    }

    /// No sync that begins within `duration` ends before that has passed.
    pub fn stall(&self, duration: Duration) {
        self.0.state.lock().stalled_until = Some(virtual_now() + duration);
    }

    /// Each read takes `duration`.
    pub fn slow_down_reads(&self, duration: Duration) {
        self.0.state.lock().read_time = duration;
    }

    /// Each sync takes `duration` longer.
    pub fn slow_down_syncs(&self, duration: Duration) {
        self.0.state.lock().sync_time = duration;
    }

    /// After `calls` more changes and syncs, one fails with `EIO`. A sync that fails loses any part of its
    /// writes, and the page cache goes on showing them.
    pub fn fail_after(&self, calls: u32) {
        self.0.state.lock().failure_after = Some(calls);
    }

    /// After `calls` more changes and syncs, the machine loses power.
    pub fn cut_power_after(&self, calls: u32) {
        self.0.state.lock().power_failure_after = Some(calls);
    }

    /// Shows `aim` each change and sync before it is made, so that it can strike that one. This replaces an earlier aim.
    /// It must not call this disk.
    pub fn aim(&self, aim: impl FnMut(DiskCall<'_>) -> Option<Strike> + Send + 'static) {
        self.0.state.lock().aim = Some(Box::new(aim));
    }

    /// Whether the disk is full, stands still, or was slowed down.
    pub fn is_impaired(&self) -> bool {
        let state = self.0.state.lock();
        let is_slow = !(state.read_time + state.sync_time).is_zero();
        let lacks_space = state.is_full || state.reported_free_space.is_some() || state.quota.is_some();
        lacks_space || is_slow || state.stalled_until > Some(virtual_now())
    }

    /// Ends the faults above. Damage stays.
    pub fn heal(&self) {
        let state = &mut *self.0.state.lock();
        (state.aim, state.reported_free_space, state.quota) = (None, None, None);
        (state.is_full, state.stalled_until, state.read_time) = (false, None, Duration::ZERO);
        (state.sync_time, state.failure_after, state.power_failure_after) = (Duration::ZERO, None, None);
    }

    /// The device writes all that waits in the page cache, as the system lets it do after some seconds.
    pub fn write_back(&self) {
        self.0.state.lock().names.files().for_each(|file| file.lock().sync());
    }

    /// How often its faults have had an effect.
    pub fn counts(&self) -> DiskCounts {
        self.0.state.lock().counts
    }

    /// The files in `dir` and below, each with its length.
    pub fn files(&self, dir: &Path) -> Vec<(PathBuf, u64)> {
        let names = &self.0.state.lock().names;
        let all = names.find(dir).map(|node| names.below(dir.to_owned(), &node)).unwrap_or_default();
        all.into_iter().filter_map(|(path, node)| Some((path, node.file?.lock().cached.len))).collect()
    }

    /// The numbers of the blocks of `file` that hold more than zeros.
    pub fn used_blocks(&self, file: &Path) -> Vec<u64> {
        self.with_content(file, |content| content.cached.blocks.keys().copied().collect()).unwrap_or_default()
    }

    /// When a program has last written more than zeros to `file`, and to which block.
    pub fn last_write(&self, file: &Path) -> Option<(Instant, u64)> {
        self.with_content(file, |content| content.last_write)?
    }

    /// The same among the blocks before the last one of `file`. For a segment of the log, this is where the log ends: its
    /// last block has the high-water mark.
    pub fn last_inner_write(&self, file: &Path) -> Option<(Instant, u64)> {
        self.with_content(file, |content| content.last_inner_write)?
    }

    /// Changes one bit in a block, before the zeros at its end. `pick` says which.
    pub fn flip_bit(&self, file: &Path, block: u64, pick: u64) {
        self.with_content(file, |content| content.flip_bit(block, BLOCK_BYTES as usize, BLOCK_BYTES, pick));
    }

    /// The same, in one of the last `bytes` before those zeros. In the block that was written last, it leaves out what
    /// follows that write: a file that is used again has old bytes there.
    pub fn flip_late_bit(&self, file: &Path, block: u64, bytes: u64, pick: u64) {
        self.with_content(file, |content| {
            let is_last = content.last_write.is_some_and(|(_, last)| last == block);
            content.flip_bit(
                block,
                if is_last { content.last_end } else { BLOCK_BYTES as usize },
                bytes,
                pick,
            );
        });
    }

    /// Changes one bit in the first place where a block of `file` has `text`. Returns whether there is one.
    pub fn flip_bit_in(&self, file: &Path, text: &[u8]) -> bool {
        let found = self.with_content(file, |content| {
            let (block, at) = content.cached.blocks.iter().find_map(|(number, block)| {
                Some((*number, block.windows(text.len()).position(|bytes| bytes == text)?))
            })?;
            content.corrupt(|blocks| drop(blocks.change(block, |bytes| bytes[at] ^= 1)));
            Some(())
        });
        found.flatten().is_some()
    }

    /// The device has acknowledged the writes of the last sync of `file`, and has not made them. The file's last block
    /// stays as it is, and a sync of that alone does not count. Each further call takes back an earlier sync, up to a few.
    pub fn lose_last_sync(&self, file: &Path) {
        self.with_content(file, Content::undo_sync);
    }

    /// From now on, a block reads as zeros.
    pub fn zero_block(&self, file: &Path, block: u64) {
        self.with_content(file, |content| content.corrupt(|blocks| drop(blocks.blocks.remove(&block))));
    }

    /// Like [`zero_block`](Self::zero_block), but the page cache keeps the intact block until it is dropped.
    pub fn zero_block_on_device(&self, file: &Path, block: u64) {
        self.with_content(file, |content| content.durable.blocks.remove(&block));
    }

    /// Every read of a block fails with `EIO`, until it is written.
    pub fn spoil_block(&self, file: &Path, block: u64) {
        self.with_content(file, |content| content.unreadable.insert(block));
    }

    /// Cuts a file to `len` bytes.
    pub fn cut(&self, file: &Path, len: u64) {
        self.with_content(file, |content| content.corrupt(|blocks| blocks.set_len(len.min(blocks.len))));
    }

    /// Removes a file, or a directory with all that is in it.
    pub fn remove(&self, path: &Path) {
        let names = &mut self.0.state.lock().names;
        if let Ok(name) = names.name(path) {
            names.change_durably(Change { removed: Some(name), added: None });
        }
    }

    /// Copies a file or a directory. Unreadable blocks are copied as zeros.
    pub fn copy(&self, path: &Path) -> Option<Image> {
        Image::of(&self.0.state.lock().names, path, |content| &content.cached)
    }

    /// Like [`copy`](Self::copy), after a power failure that keeps nothing which was not synced. The disk stays as it is.
    pub fn durable_copy(&self, path: &Path) -> Option<Image> {
        Image::of(&self.0.state.lock().names.durable_view(), path, |content| &content.durable)
    }

    /// Puts a copy in the place of what has this path, durably. Missing parents are created.
    pub fn put(&self, path: &Path, image: &Image) {
        let names = &mut self.0.state.lock().names;
        let missing: Vec<_> = path.ancestors().skip(1).take_while(|dir| names.find(dir).is_err()).collect();
        let parents = missing.into_iter().rev().map(|dir| (dir.to_owned(), None));
        let parts = image.0.iter().map(|(part, blocks)| (path.join(part), blocks.clone().map(Content::of)));
        for (path, content) in parents.chain(parts) {
            if let Ok(name) = names.name(&path) {
                let added = Some((name, names.new_node(content)));
                names.change_durably(Change { removed: None, added });
            }
        }
    }

    fn with_content<T>(&self, file: &Path, work: impl FnOnce(&mut Content) -> T) -> Option<T> {
        let content = self.0.state.lock().names.find(file).ok()?.file?;
        Some(work(&mut content.lock()))
    }

    pub(super) fn free_space(&self) -> u64 {
        let state = self.0.state.lock();
        state.reported_free_space.unwrap_or(if state.is_full {
            0
        } else {
            state.limits.free_bytes(&state.names)
        })
    }

    pub(super) fn lose_power(&self) {
        let state = &mut *self.0.state.lock();
        state.power_failure_after = None;
        self.0.chance.draw(|rng| {
            state.counts.lost_names += u64::from(state.names.lose_power(rng));
            let mut is_torn = false;
            for file in state.names.files() {
                let mut content = file.lock();
                is_torn |= content.tear(rng);
                content.drop_cached();
            }
            state.counts.torn_writes += u64::from(is_torn);
        });
    }
}
