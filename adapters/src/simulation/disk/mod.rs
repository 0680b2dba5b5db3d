//! `Disk`: an in-memory file system that can lose power, fail, and corrupt its data.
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
/// The methods that corrupt a file do so silently, and do nothing if there is no such file.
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
    /// For a rename, the new name. For an open file, the name with which it was opened.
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

/// What happens to a call that a fault is [aimed](Disk::aim) at.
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
    /// Power failures that undid a change to a directory.
    pub lost_names: u64,
    /// Changes and syncs that have failed.
    pub failures: u64,
    /// Calls that were refused for lack of space.
    pub refusals: u64,
    /// Reads that hit an unreadable block.
    pub failed_reads: u64,
}

/// A copy of a file, or of a directory with all its contents.
#[derive(Clone, Hash)]
pub struct Image(Vec<(PathBuf, Option<Blocks>)>);

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(path, _)| path)).finish()
    }
}

impl Image {
    fn of(names: &Names, path: &Path, bytes: fn(&Content) -> &Blocks) -> Option<Self> {
        let mut parts = Vec::new();
        for (path, node) in names.below(PathBuf::new(), &names.find(path).ok()?) {
            let blocks = node.file.map(|file| {
                let content = file.lock();
                let mut readable = bytes(&content).clone();
                readable.blocks.retain(|number, _| !content.unreadable.contains(number));
                readable
            });
            parts.push((path, blocks));
        }
        Some(Self(parts))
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

    /// Gives the disk a size. A write fails if it needs more blocks than are left. Holes take none, and a
    /// deleted file keeps its blocks until it is closed. [`heal`](Self::heal) does not change this.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.state.lock().limits.capacity = bytes;
    }

    /// Makes opening a file fail with `EMFILE` while `count` files are open. Sockets don't count.
    /// [`heal`](Self::heal) does not change this.
    pub fn limit_open_files(&self, count: Option<usize>) {
        self.0.state.lock().limits.descriptors = count;
    }

    /// While the disk is full, no file is created or grows, except below `/tmp`.
    pub fn set_full(&self, is_full: bool) {
        self.0.state.lock().is_full = is_full;
    }

    /// Reports `bytes` of free space to programs, regardless of whether their writes succeed. This simulates
    /// a nearly full disk or, with [`set_full`](Self::set_full), a quota. With `None`, the true free space is
    /// reported.
    pub fn tell_room(&self, bytes: Option<u64>) {
        self.0.state.lock().reported_free_space = bytes;
    }

    /// Fails the creations and writes that `refuses` selects for lack of space, while the disk still reports
    /// free space. It receives the path and whether the file would grow. `None` lifts the quota.
    pub fn set_quota(&self, refuses: Option<fn(&Path, bool) -> bool>) {
        self.0.state.lock().quota = refuses;
    }

    /// Syncs that start within the next `duration` do not finish before it has passed.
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

    /// After `calls` more changes and syncs, one fails with `EIO`. A failed sync loses a random subset of its
    /// writes, but the page cache continues to show them.
    pub fn fail_after(&self, calls: u32) {
        self.0.state.lock().failure_after = Some(calls);
    }

    /// After `calls` more changes and syncs, the machine loses power.
    pub fn cut_power_after(&self, calls: u32) {
        self.0.state.lock().power_failure_after = Some(calls);
    }

    /// Calls `aim` before each change and sync, so that it can inject a fault there. This replaces an earlier
    /// `aim`. It must not call this disk.
    pub fn aim(&self, aim: impl FnMut(DiskCall<'_>) -> Option<Strike> + Send + 'static) {
        self.0.state.lock().aim = Some(Box::new(aim));
    }

    /// Whether the disk is short of space, stalled, or slowed down.
    pub fn is_impaired(&self) -> bool {
        let state = self.0.state.lock();
        let is_slow = !(state.read_time + state.sync_time).is_zero();
        let lacks_space = state.is_full || state.reported_free_space.is_some() || state.quota.is_some();
        lacks_space || is_slow || state.stalled_until > Some(virtual_now())
    }

    /// Ends the faults above. Corruption stays.
    pub fn heal(&self) {
        let state = &mut *self.0.state.lock();
        state.aim = None;
        state.reported_free_space = None;
        state.quota = None;
        state.is_full = false;
        state.stalled_until = None;
        state.read_time = Duration::ZERO;
        state.sync_time = Duration::ZERO;
        state.failure_after = None;
        state.power_failure_after = None;
    }

    /// Writes all dirty pages to the device, as the kernel does after some seconds.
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

    /// When a program last wrote anything but zeros to `file`, and to which block.
    pub fn last_write(&self, file: &Path) -> Option<(Instant, u64)> {
        self.with_content(file, |content| content.last_write)?
    }

    /// Like [`last_write`](Self::last_write), but ignores the last block of `file`. For a log segment, this
    /// is where the log ends, because the last block holds the high-water mark.
    pub fn last_inner_write(&self, file: &Path) -> Option<(Instant, u64)> {
        self.with_content(file, |content| content.last_inner_write)?
    }

    /// Flips one bit in a block, before its trailing zeros. `pick` selects the bit.
    pub fn flip_bit(&self, file: &Path, block: u64, pick: u64) {
        self.with_content(file, |content| content.flip_bit(block, BLOCK_BYTES as usize, BLOCK_BYTES, pick));
    }

    /// Like [`flip_bit`](Self::flip_bit), within the last `bytes` before those zeros. In the block that was
    /// written last, it ignores everything after that write, because a reused file has stale bytes there.
    pub fn flip_late_bit(&self, file: &Path, block: u64, bytes: u64, pick: u64) {
        self.with_content(file, |content| {
            let is_last = content.last_write.is_some_and(|(_, last)| last == block);
            let end = if is_last { content.last_end } else { BLOCK_BYTES as usize };
            content.flip_bit(block, end, bytes, pick);
        });
    }

    /// Flips one bit in the first occurrence of `text` within a block of `file`. Returns whether there is one.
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

    /// Simulates a device that acknowledged the last sync of `file` without writing it. The file's last block
    /// is left as it is, and syncs of only that block are skipped. Each further call undoes an earlier sync,
    /// up to a few.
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

    /// Truncates a file to `len` bytes.
    pub fn cut(&self, file: &Path, len: u64) {
        self.with_content(file, |content| content.corrupt(|blocks| blocks.set_len(len.min(blocks.len))));
    }

    /// Removes a file, or a directory with all its contents.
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

    /// Like [`copy`](Self::copy), as if a power failure had lost everything unsynced. The disk is not changed.
    pub fn durable_copy(&self, path: &Path) -> Option<Image> {
        Image::of(&self.0.state.lock().names.durable_view(), path, |content| &content.durable)
    }

    /// Durably replaces whatever is at `path` with `image`. Missing parents are created.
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
            if state.names.lose_power(rng) {
                state.counts.lost_names += 1;
            }
            let mut is_torn = false;
            for file in state.names.files() {
                let mut content = file.lock();
                is_torn |= content.tear(rng);
                content.drop_cached();
            }
            if is_torn {
                state.counts.torn_writes += 1;
            }
        });
    }
}
