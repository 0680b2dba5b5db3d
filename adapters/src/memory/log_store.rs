//! `MemLogStore`: a log store in memory. `MemDisk`: its content, which survives a simulated crash.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use openraft_engine::{SavedVote, Vote};
use tokio::sync::Notify;

use super::log::{Log, Submission};
use crate::{
    EntryRange, IoFlushed, LogIdOf, LogState, RaftLogReader, RaftLogStorage, RaftTypeConfig, ReadError,
    SavedVoteOf, StorageError,
};

/// The content of a [`MemLogStore`], which survives when the store is dropped. It is cheap to clone, and all
/// clones are the same disk.
///
/// On a disk from [`new`](MemDisk::new), each write is durable before the call returns. On a disk from
/// [`held`](MemDisk::held), writes wait until [`flush`](MemDisk::flush) is called, and
/// [`crash`](MemDisk::crash) decides how many of the waiting writes survive. So a test can produce every
/// state in which a real disk may be after a crash.
///
/// ```
/// # openraft_adapters::declare_raft_types!(T: D = String);
/// # use openraft_adapters::{RaftLogStorage, IoFlushed, engine::Vote, memory::MemDisk};
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let disk = MemDisk::<T>::held();
/// let store = disk.open();
/// store.save_vote(Vote::new(1, 7).into(), IoFlushed::new(|_| ()));
/// store.save_vote(Vote::new(2, 8).into(), IoFlushed::new(|_| ()));
/// disk.flush(1);
/// disk.crash(0);
/// assert_eq!(disk.open().log_state().await.unwrap().vote.vote, Vote::new(1, 7));
/// # }
/// ```
pub struct MemDisk<C: RaftTypeConfig> {
    shared: Arc<SharedDisk<C>>,
}

impl<C: RaftTypeConfig> Clone for MemDisk<C> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<C: RaftTypeConfig> Default for MemDisk<C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemDisk<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemDisk({} unflushed)", self.unflushed())
    }
}

struct SharedDisk<C: RaftTypeConfig> {
    disk: Mutex<Disk<C>>,
    /// Notified when a held disk gets a write.
    submitted: Notify,
    /// Whether the node has lost acknowledged writes, in any of its groups.
    rolled_back: Arc<AtomicBool>,
}

impl<C: RaftTypeConfig> SharedDisk<C> {
    fn lock(&self) -> MutexGuard<'_, Disk<C>> {
        self.disk.lock().expect("no code panics while it holds the disk")
    }
}

struct Disk<C: RaftTypeConfig> {
    /// Counts how often the disk was opened or crashed. A store from an earlier epoch fails all calls.
    epoch: u64,
    /// The state after all writes, durable or not. Reads use it.
    log: Log<C>,
    /// The committed log id, which is written together with the next write.
    hint: Option<LogIdOf<C>>,
    held: Option<HeldWrites<C>>,
    /// The error of every write until the disk is opened again.
    failed: Option<StorageError>,
    /// The error of every read until the disk is opened again.
    unreadable: Option<StorageError>,
    corruption: Corruption,
}

/// Corrupt records, as checksums would detect them. They stay corrupt after a crash.
#[derive(Default)]
struct Corruption {
    vote: bool,
    /// The indexes of the corrupt entries, and whether a read has detected each.
    entries: BTreeMap<u64, bool>,
}

impl Corruption {
    /// Forgets the corruption of the records that `submission` overwrites or removes.
    fn clear_overwritten<C: RaftTypeConfig>(&mut self, submission: &Submission<C>) {
        match submission {
            Submission::SaveVote(_) => self.vote = false,
            Submission::Append(_) => {}
            Submission::Truncate(since) => self.entries.retain(|index, _| index < since),
            Submission::Purge(upto) => self.entries.retain(|index, _| *index > upto.index),
            Submission::Repair(entries) => {
                self.entries.retain(|index, _| entries.log_id_at(*index).is_none());
            }
        }
    }

    fn error(place: impl fmt::Display) -> StorageError {
        StorageError::message(
            format!("reading {place} from the in-memory disk"),
            "the record does not match its checksum",
        )
    }
}

/// The extra state of a held disk: the durable log, and the writes that are not durable yet. Applying the latter
/// to the former gives `Disk::log`.
struct HeldWrites<C: RaftTypeConfig> {
    durable: Log<C>,
    unflushed: VecDeque<Unflushed<C>>,
}

struct Unflushed<C: RaftTypeConfig> {
    hint: Option<LogIdOf<C>>,
    submission: Submission<C>,
    flushed: IoFlushed,
}

impl<C: RaftTypeConfig> HeldWrites<C> {
    /// Makes the oldest `count` writes durable. Returns their completions in order.
    fn flush(&mut self, count: usize, corruption: &mut Corruption) -> Vec<IoFlushed> {
        let count = count.min(self.unflushed.len());
        let mut completions = Vec::with_capacity(count);
        for Unflushed { hint, submission, flushed } in self.unflushed.drain(..count) {
            if let Some(hint) = hint {
                self.durable.save_committed(hint);
            }
            corruption.clear_overwritten(&submission);
            self.durable.apply(submission).expect("this log accepted the same write before");
            completions.push(flushed);
        }
        completions
    }

    /// If the oldest write is an append, makes its first `entries` entries durable.
    fn tear(&mut self, entries: u64) {
        if let Some(Unflushed { submission: Submission::Append(range), .. }) = self.unflushed.front()
            && let Some(first) = range.first_index()
            && entries > 0
        {
            let whole = Submission::Append(range.slice(first..first.saturating_add(entries)));
            self.durable.apply(whole).expect("this log accepted the same write before");
        }
    }
}

impl<C: RaftTypeConfig> MemDisk<C> {
    /// An empty disk on which every write is durable immediately.
    pub fn new() -> Self {
        Self::with(None, Arc::default())
    }

    /// An empty disk for another group of the same node. If one of them is [rolled back](MemDisk::set_back), all
    /// are.
    pub fn another_group(&self) -> Self {
        Self::with(None, self.shared.rolled_back.clone())
    }

    /// An empty disk on which writes wait for [`flush`](MemDisk::flush).
    pub fn held() -> Self {
        Self::with(Some(HeldWrites { durable: Log::default(), unflushed: VecDeque::new() }), Arc::default())
    }

    fn with(held: Option<HeldWrites<C>>, rolled_back: Arc<AtomicBool>) -> Self {
        let disk = Disk {
            epoch: 0,
            log: Log::default(),
            hint: None,
            held,
            failed: None,
            unreadable: None,
            corruption: Corruption::default(),
        };
        Self {
            shared: Arc::new(SharedDisk { disk: Mutex::new(disk), submitted: Notify::new(), rolled_back }),
        }
    }

    /// Opens the store. Writes that are not flushed yet are lost. A store that was opened before fails from
    /// now on, as if its process had ended.
    pub fn open(&self) -> Arc<MemLogStore<C>> {
        self.crash(0);
        let epoch = self.shared.lock().epoch;
        Arc::new(MemLogStore { shared: self.shared.clone(), epoch })
    }

    /// The number of writes that are not durable yet. Always 0 if the disk is not held.
    pub fn unflushed(&self) -> usize {
        self.shared.lock().held.as_ref().map_or(0, |held| held.unflushed.len())
    }

    /// The weight of all entries in the log, in bytes, durable or not.
    pub fn log_bytes(&self) -> u64 {
        self.shared.lock().log.state().log_bytes
    }

    /// Makes the oldest `count` waiting writes durable, or all if there are fewer. Calls their completions in
    /// order, and returns their number.
    ///
    /// Call this from only one task at a time. Otherwise the completions of two calls may be mixed.
    pub fn flush(&self, count: usize) -> usize {
        let completions = {
            let mut disk = self.shared.lock();
            let Disk { held, corruption, .. } = &mut *disk;
            held.as_mut().map(|held| held.flush(count, corruption)).unwrap_or_default()
        };
        let fired = completions.len();
        // The disk is not locked here, because a completion may submit the next write.
        for flushed in completions {
            flushed.done(Ok(()));
        }
        fired
    }

    /// Makes all waiting writes durable and calls their completions. Returns their number.
    pub fn flush_all(&self) -> usize {
        self.flush(usize::MAX)
    }

    /// Simulates a power failure. The oldest `keep` of the waiting writes survive, the others are lost. The
    /// store that was open fails from now on, and all its remaining completions report an error. If the disk
    /// is not held, only a committed log id can be lost, if no write came after it.
    pub fn crash(&self, keep: usize) {
        self.crash_tearing(keep, 0);
    }

    /// Like [`crash`](MemDisk::crash), but during the next write after those that survive. If that is an
    /// append, its first entries survive too, at most `entries` of them. [`RaftLogStorage`] does not allow
    /// this state, but Raft can handle it.
    pub fn crash_tearing(&self, keep: usize, entries: u64) {
        let lost = {
            let mut disk = self.shared.lock();
            disk.epoch += 1;
            disk.hint = None;
            disk.failed = None;
            disk.unreadable = None;
            let Disk { log, held, corruption, .. } = &mut *disk;
            held.as_mut().map(|held| {
                let mut completions = held.flush(keep, corruption);
                held.tear(entries);
                completions.extend(held.unflushed.drain(..).map(|u| u.flushed));
                *log = held.durable.clone();
                completions
            })
        };
        for flushed in lost.into_iter().flatten() {
            flushed.done(Err(closed()));
        }
    }

    /// Breaks the disk for writing: all waiting writes and all later ones fail with `reason`, until the store
    /// is opened again. Waiting writes are lost. Reads still work.
    pub fn fail(&self, reason: impl ToString) {
        let error = StorageError::message("writing to the in-memory disk", reason);
        let failed: Vec<Unflushed<C>> = {
            let mut disk = self.shared.lock();
            disk.failed = Some(error.clone());
            disk.held.as_mut().map(|held| held.unflushed.drain(..).collect()).unwrap_or_default()
        };
        for unflushed in failed {
            unflushed.flushed.done(Err(error.clone()));
        }
    }

    /// Breaks the disk for reading: every read of the log fails with `reason`, until the store is opened
    /// again or [`mend_reads`](MemDisk::mend_reads) is called. Writes still work.
    pub fn fail_reads(&self, reason: impl ToString) {
        self.shared.lock().unreadable =
            Some(StorageError::message("reading from the in-memory disk", reason));
    }

    /// Makes reads work again after [`fail_reads`](MemDisk::fail_reads).
    pub fn mend_reads(&self) {
        self.shared.lock().unreadable = None;
    }

    /// Corrupts the stored entry at `index`. From now on, every read that includes it fails with an error that
    /// names it, even after a crash, until the entry is truncated, purged or repaired. Nothing else reports the
    /// corruption. Only a durable entry can be corrupted: returns whether there was one.
    pub fn rot(&self, index: u64) -> bool {
        let mut disk = self.shared.lock();
        let durable = disk.held.as_ref().map_or(&disk.log, |held| &held.durable);
        let exists = durable.holds(index);
        if exists {
            disk.corruption.entries.entry(index).or_insert(false);
        }
        exists
    }

    /// Corrupts the stored vote. The store then returns it as [lost](openraft_engine::SavedVote::lost), unless
    /// another vote is saved first.
    pub fn rot_vote(&self) {
        self.shared.lock().corruption.vote = true;
    }

    /// Marks the disk as rolled back, meaning that it has lost acknowledged writes. See
    /// [`RaftLogStorage::is_set_back`].
    pub fn set_back(&self) {
        self.shared.rolled_back.store(true, Ordering::Relaxed);
    }

    /// The indexes of the corrupt entries.
    pub fn rotten(&self) -> Vec<u64> {
        self.shared.lock().corruption.entries.keys().copied().collect()
    }

    /// Waits until a held disk has a write that is not durable. Meant for a single task that simulates the disk:
    ///
    /// ```no_run
    /// # openraft_adapters::declare_raft_types!(T: D = String);
    /// # use std::time::Duration;
    /// # async fn play(disk: openraft_adapters::memory::MemDisk<T>, env: openraft_adapters::Env) {
    /// loop {
    ///     disk.submitted().await;
    ///     env.sleep(Duration::from_millis(2)).await;
    ///     disk.flush_all();
    /// }
    /// # }
    /// ```
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn submitted(&self) {
        while self.unflushed() == 0 {
            self.shared.submitted.notified().await;
        }
    }
}

fn closed() -> StorageError {
    StorageError::message("using an in-memory store", "it crashed, or its disk was opened again")
}

/// A log store in memory, opened by [`MemDisk::open`]. It shares the entries with the caller of `append`, and
/// neither copies nor encodes them.
pub struct MemLogStore<C: RaftTypeConfig> {
    shared: Arc<SharedDisk<C>>,
    epoch: u64,
}

impl<C: RaftTypeConfig> fmt::Debug for MemLogStore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemLogStore(life {})", self.epoch)
    }
}

impl<C: RaftTypeConfig> MemLogStore<C> {
    fn submit(&self, submission: Submission<C>, flushed: IoFlushed) {
        match self.take(submission, flushed) {
            Ok(None) => self.shared.submitted.notify_one(),
            Ok(Some(flushed)) => flushed.done(Ok(())),
            Err((error, flushed)) => flushed.done(Err(error)),
        }
    }

    /// Accepts one write. Returns its completion if the caller must call that now, after the disk is unlocked.
    fn take(
        &self,
        submission: Submission<C>,
        flushed: IoFlushed,
    ) -> Result<Option<IoFlushed>, (StorageError, IoFlushed)> {
        let mut disk = self.shared.lock();
        if disk.epoch != self.epoch {
            return Err((closed(), flushed));
        }
        if let Some(error) = &disk.failed {
            return Err((error.clone(), flushed));
        }
        let held_copy = disk.held.is_some().then(|| submission.clone());
        if held_copy.is_none() {
            disk.corruption.clear_overwritten(&submission);
        }
        if let Err(error) = disk.log.apply(submission) {
            disk.failed = Some(error.clone());
            return Err((error, flushed));
        }
        let hint = disk.hint.take();
        if let Some(hint) = hint {
            disk.log.save_committed(hint);
        }
        match (&mut disk.held, held_copy) {
            (Some(held), Some(submission)) => {
                held.unflushed.push_back(Unflushed { hint, submission, flushed });
                Ok(None)
            }
            _ => Ok(Some(flushed)),
        }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogStorage<C> for MemLogStore<C> {
    async fn log_state(&self) -> Result<LogState<C>, StorageError> {
        let disk = self.shared.lock();
        if disk.epoch != self.epoch {
            return Err(closed());
        }
        let mut state = disk.log.state();
        if disk.corruption.vote {
            state.vote = SavedVote::lost(Vote::default());
        }
        Ok(state)
    }

    fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        Arc::new(MemLogReader { shared: self.shared.clone(), epoch: self.epoch })
    }

    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed) {
        if vote.is_set_back() {
            self.shared.rolled_back.store(true, Ordering::Relaxed);
        }
        self.submit(Submission::SaveVote(vote), flushed);
    }

    fn is_set_back(&self) -> bool {
        self.shared.rolled_back.load(Ordering::Relaxed)
    }

    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.submit(Submission::Append(entries), flushed);
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        self.submit(Submission::Truncate(since), flushed);
    }

    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed) {
        self.submit(Submission::Purge(upto), flushed);
    }

    fn save_committed(&self, committed: LogIdOf<C>) {
        let mut disk = self.shared.lock();
        if disk.epoch == self.epoch {
            disk.hint = Some(committed);
        }
    }

    fn damaged(&self) -> Vec<Range<u64>> {
        let disk = self.shared.lock();
        let found = disk.corruption.entries.iter().filter(|(_, found)| **found);
        found.map(|(index, _)| *index..index + 1).collect()
    }

    fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.submit(Submission::Repair(entries), flushed);
    }
}

struct MemLogReader<C: RaftTypeConfig> {
    shared: Arc<SharedDisk<C>>,
    epoch: u64,
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for MemLogReader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        let mut disk = self.shared.lock();
        if disk.epoch != self.epoch {
            return Err(closed().into());
        }
        if let Some(error) = &disk.unreadable {
            return Err(error.clone().into());
        }
        let entries = disk.log.read(indexes, max_bytes)?;
        // Check only the entries that were read: a real store does not notice corruption beyond them.
        let read = entries.first_index().unwrap_or(0)..entries.end_index().unwrap_or(0);
        match disk.corruption.entries.range_mut(read).next() {
            Some((index, found)) => {
                *found = true;
                Err(Corruption::error(format_args!("the entry at index {index}")).into())
            }
            None => Ok(entries),
        }
    }
}
