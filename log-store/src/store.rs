//! `LogStore`: the logs of all groups of a node, in one directory.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use openraft_adapters::system::fs::{self, sync_dir};
use openraft_adapters::system::thread::Thread;
use openraft_adapters::system::{random, scaled};
use openraft_adapters::{DefaultIds, IdsOf, RaftTypeConfig, StorageError, flushed};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::directory::Directory;
use crate::disk::{Disk, HIGH_WATER_FILES};
use crate::error::{Damage, OpenError};
use crate::group::{Group, Work};
use crate::log::GroupLog;
use crate::mark::Mark;
use crate::queue::Queue;
use crate::recovery::{self, Groups, Opened, Tags};
use crate::state::GroupState;
use crate::writer::Writer;
use crate::{high_water_mark, turnover};

/// The maximum number of concurrent reads of entries. After a restart, thousands of groups read their logs, and
/// each read takes a thread and memory.
const CONCURRENT_READS_MAX: usize = 16;

/// A smaller log never counts as old, because copying it to a new segment is cheaper than a snapshot.
const OLD_LOG_BYTES_MIN: u64 = 16 << 10;

/// How a log store is opened. All values may change between one start and the next.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// The maximum size of a new segment file. Default 64 MiB, at least 1 MiB. Segments are smaller while the log
    /// is short, and larger if a single write or the state of all groups needs it.
    #[doc(alias = "WAL segment size")]
    pub segment_bytes: u64,
    /// Whether a log that is missing is created. Default true.
    pub create_if_missing: bool,
    /// Whether a log counts as [rolled back](LogStore::is_set_back) if its high-water mark ("evidence") is
    /// missing. Default false, because release 0.2.0 did not write one. Set it once
    /// [`LogStore::has_evidence`] has been true for the directory. Otherwise a log that loses both its end
    /// and its high-water mark looks intact.
    #[doc(alias = "high-water mark")]
    pub demand_evidence: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, create_if_missing: true, demand_evidence: false }
    }
}

/// What the store has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogMetrics {
    /// Rounds of the writer. Each writes and syncs a segment once. A round with a vote also syncs the high-water
    /// mark.
    #[doc(alias("fsync", "group commit"))]
    pub rounds: u64,
    /// Bytes of all records in these rounds.
    pub bytes: u64,
    /// Bytes of live entries that were copied out of old segments, so that those could be recycled.
    #[doc(alias = "compaction")]
    pub moved_bytes: u64,
    /// The longest time that a sync took.
    #[doc(alias = "fsync")]
    pub longest_sync: Duration,
    /// An approximate upper bound on the size of the log's next new file, in bytes.
    pub next_file_bytes: u64,
    /// The current size of the log's files, including preallocated ones, in bytes.
    pub file_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) rounds: AtomicU64,
    /// The number of the round in progress, counted from 1, or 0 between rounds.
    pub(crate) unfinished: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) longest_sync_us: AtomicU64,
    pub(crate) syncs: Arc<openraft_adapters::Durations>,
    pub(crate) next_file_bytes: AtomicU64,
    pub(crate) file_bytes: AtomicU64,
}

/// What the writer shares with the logs.
pub(crate) struct SharedLogs<C: RaftTypeConfig> {
    pub(crate) queue: Queue<C>,
    pub(crate) groups: Mutex<Groups<C>>,
    /// Limits reads to [`CONCURRENT_READS_MAX`].
    pub(crate) reads: Semaphore,
    pub(crate) counters: Counters,
    /// See [`LogStore::fit_into`].
    pub(crate) share: AtomicU64,
    /// See [`LogStore::keep_spares`].
    pub(crate) spare_bytes: AtomicU64,
    /// The store's [`Mark`], as a number.
    mark: AtomicU8,
    /// The corruption that recovery has found.
    damage: Vec<Damage>,
}

impl<C: RaftTypeConfig> SharedLogs<C> {
    pub(crate) fn mark(&self) -> Mark {
        [Mark::None, Mark::LostVotes, Mark::RolledBack][usize::from(self.mark.load(Relaxed))]
    }

    pub(crate) fn publish_mark(&self, mark: Mark) {
        self.mark.store(mark as u8, Relaxed);
    }
}

/// What a read-only store has instead of a writer.
pub(crate) struct ReadOnly {
    /// The error of every write.
    pub(crate) refusal: StorageError,
    /// Keeps the directory locked.
    _disk: Arc<dyn Disk>,
}

/// Keeps the store open. When the last handle is dropped, the writer finishes the queued writes and exits.
pub(crate) struct OpenStore<C: RaftTypeConfig> {
    pub(crate) shared: Arc<SharedLogs<C>>,
    thread: Option<Thread>,
    pub(crate) read_only: Option<ReadOnly>,
    has_evidence: bool,
}

// Programs of 0.2.0 may pass a `LogStore` to `catch_unwind`.
impl<C: RaftTypeConfig> RefUnwindSafe for OpenStore<C> {}

impl<C: RaftTypeConfig> Drop for OpenStore<C> {
    fn drop(&mut self) {
        self.shared.queue.close();
        // A completion, which runs on the writer's thread, may drop the last handle.
        if let Some(thread) = self.thread.take() {
            // If the writer has panicked, it has reported that to its callers.
            thread.join();
        }
    }
}

openraft_adapters::precompile!(
    OpenStore::<DefaultIds>::open,
    OpenStore::<DefaultIds>::open_read_only,
    OpenStore::<DefaultIds>::remove_evidence,
    OpenStore::<DefaultIds>::group,
    OpenStore::<DefaultIds>::old_logs,
    OpenStore::<DefaultIds>::oldest_entries,
    GroupState::<DefaultIds>::to_log_state,
);

/// [`LogStore`] documents the functions that have the same name there.
impl<C: RaftTypeConfig> OpenStore<C> {
    #[inline(never)]
    fn open(dir: &Path, options: LogOptions) -> Result<Arc<Self>, OpenError> {
        if !options.create_if_missing && !fs::exists(dir) {
            return Err(OpenError::Missing { dir: dir.to_owned() });
        }
        let mut writer = prepare(Arc::new(Directory::open(dir)?), &options, random_tags())?;
        if writer.journal.is_empty() {
            if !options.create_if_missing {
                return Err(OpenError::Missing { dir: dir.to_owned() });
            }
            // From now on, a directory without any segment is known to have lost its log.
            writer.begin_segment()?;
        }
        writer.finish_recovery()?;
        Self::start(writer)
    }

    #[inline(never)]
    fn open_read_only(dir: &Path, options: LogOptions) -> Result<Arc<Self>, OpenError> {
        let Writer { shared, journal, .. } = read_existing(dir, Directory::open_read_only, &options)?;
        let refusal = StorageError::message(
            format!("writing to the log in {}", dir.display()),
            "it was opened read-only",
        );
        let has_evidence = journal.high_water_mark.last_round().is_some();
        let read_only = Some(ReadOnly { refusal, _disk: journal.disk });
        Ok(Arc::new(Self { shared, thread: None, read_only, has_evidence }))
    }

    #[inline(never)]
    fn remove_evidence(dir: &Path) -> Result<(), OpenError> {
        let journal = read_existing::<C>(dir, Directory::open, &LogOptions::default())?.journal;
        if journal.mark != Mark::None {
            return Err(OpenError::LostWrites { dir: dir.to_owned() });
        }
        let removed =
            HIGH_WATER_FILES.into_iter().try_for_each(|id| high_water_mark::remove(&*journal.disk, id));
        removed.and_then(|()| sync_dir(dir)).map_err(|e| {
            OpenError::io(format!("removing the high-water mark files from {}", dir.display()), e)
        })
    }

    /// Starts the threads.
    pub(crate) fn start(mut writer: Writer<C>) -> Result<Arc<Self>, OpenError> {
        writer.journal.spares.start().map_err(thread_start_failed)?;
        writer.journal.prepare_spare(*writer.sizes.start());
        let active_bytes = writer.journal.active.as_ref().map_or(0, |active| active.segment.file.len());
        writer.update_size_metrics(active_bytes);
        let shared = writer.shared.clone();
        let has_evidence = writer.journal.high_water_mark.last_round().is_some();
        let thread = Thread::start("log-writer", Box::new(move || writer.run()));
        let thread = Some(thread.map_err(thread_start_failed)?);
        Ok(Arc::new(Self { shared, thread, read_only: None, has_evidence }))
    }

    #[inline(never)]
    fn group(&self, group: u64) -> Arc<Group<C>> {
        self.shared.groups.lock().entry(group).or_insert_with(|| Group::new(group)).clone()
    }

    #[inline(never)]
    fn old_logs(&self) -> BTreeMap<u64, u64> {
        let groups: Vec<_> = self.shared.groups.lock().values().cloned().collect();
        let mut logs = Vec::new();
        let mut newest = 0;
        for group in groups {
            let mut oldest = u64::MAX;
            let mut bytes = 0;
            for part in group.index.lock().extents.iter() {
                let segment = part.segment.seed.number;
                oldest = oldest.min(segment);
                newest = newest.max(segment);
                bytes += part.bytes;
            }
            if bytes >= scaled(OLD_LOG_BYTES_MIN) {
                logs.push((group.id, oldest, bytes));
            }
        }
        logs.into_iter()
            .filter(|(_, oldest, _)| oldest + 2 <= newest)
            .map(|(id, _, bytes)| (id, bytes))
            .collect()
    }
}

/// The logs of all groups of a node, in one directory. See the [crate's page](crate).
#[doc(alias("WAL", "write-ahead log", "group commit"))]
pub struct LogStore<C: RaftTypeConfig> {
    pub(crate) handle: Arc<OpenStore<IdsOf<C>>>,
}

impl<C: RaftTypeConfig> fmt::Debug for LogStore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LogStore")
    }
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Opens the log in the directory `dir`. Blocks while it reads the newest segment. This succeeds even on a
    /// full disk, and for a log that has lost writes, which then [says so](Self::is_set_back).
    ///
    /// # Errors
    /// If the directory is in use, cannot be read, or is corrupt.
    pub fn open(dir: &Path, options: LogOptions) -> Result<Self, OpenError> {
        OpenStore::open(dir, options).map(|handle| Self { handle })
    }

    /// Opens the log in `dir` for reading. This changes, creates and removes nothing, so it works on a
    /// read-only file system. The store shows what [`open`](Self::open) would find. Every write fails. Nobody
    /// can open the directory for writing until the store is dropped.
    ///
    /// # Errors
    /// As [`open`](Self::open), and if there is no log.
    pub fn open_read_only(dir: &Path, options: LogOptions) -> Result<Self, OpenError> {
        OpenStore::open_read_only(dir, options).map(|handle| Self { handle })
    }

    /// Durably removes the high-water mark files ("evidence") from `dir`, which must not be open. Release 0.2.0
    /// can then write to the directory. Turn off [`demand_evidence`](LogOptions::demand_evidence) first.
    ///
    /// # Errors
    /// As [`open`](Self::open), and if there is no log, or it [has lost writes](Self::has_lost_votes).
    #[doc(alias = "high-water mark")]
    pub fn remove_evidence(dir: &Path) -> Result<(), OpenError> {
        OpenStore::<IdsOf<C>>::remove_evidence(dir)
    }

    /// The log of a group. A group that was never written to is empty. Only one [`RaftLogStorage`] of a group
    /// may write.
    ///
    /// [`RaftLogStorage`]: openraft_adapters::RaftLogStorage
    pub fn log(&self, group: u64) -> Arc<GroupLog<C>> {
        Arc::new(GroupLog::new(self.handle.clone(), self.handle.group(group)))
    }

    /// Another handle of this store, for a type configuration with the same ids.
    #[doc(hidden)]
    pub fn cast<T: RaftTypeConfig<NodeId = C::NodeId, Node = C::Node>>(&self) -> LogStore<T> {
        LogStore { handle: self.handle.clone() }
    }

    /// Removes a group's log and its vote. Completes when this is durable. No core may still be using the log.
    /// Afterwards the group is empty, as if it had never been written to.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn remove(&self, group: u64) -> Result<(), StorageError> {
        let log = self.log(group);
        flushed(|io| log.submit(Work::Remove, Some(io))).await
    }

    /// Whether a part of the log that may have held votes is lost. The logs then return their votes as
    /// [lost](openraft_adapters::engine::SavedVote::lost), and their replicas are quarantined. Also true while
    /// the store is [rolled back](Self::is_set_back).
    pub fn has_lost_votes(&self) -> bool {
        self.handle.shared.mark() != Mark::None
    }

    /// Whether the store was rolled back ("set back"), and has lost writes that it had acknowledged. That is
    /// so if the log was found to be shorter at startup, if a group has saved a
    /// [rolled-back](openraft_adapters::engine::SavedVote::set_back) vote, or after
    /// [`mark_set_back`](Self::mark_set_back).
    ///
    /// All logs then return their votes as rolled back, even after a restart, and no file is removed or recycled.
    /// Only a [contradicted](openraft_adapters::engine::SavedVote::contradicted) vote is returned unchanged.
    #[doc(alias("rolled back", "rollback", "lost writes"))]
    pub fn is_set_back(&self) -> bool {
        self.handle.shared.mark() == Mark::RolledBack
    }

    /// Marks the store as [rolled back](Self::is_set_back), because something that belongs to it has lost
    /// writes. Completes when this is durable.
    ///
    /// # Errors
    /// If it could not be written.
    #[doc(alias = "rolled back")]
    pub async fn mark_set_back(&self) -> Result<(), StorageError> {
        flushed(|io| self.log(0).submit(Work::Mark(Mark::RolledBack), Some(io))).await
    }

    /// Forgets that votes were lost or that the store was rolled back. Call this only once the directory belongs
    /// to a new cluster in which this node has not voted yet, as after a disaster recovery. Completes when this is
    /// durable.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn forget_lost_votes(&self) -> Result<(), StorageError> {
        flushed(|io| self.log(0).submit(Work::Mark(Mark::None), Some(io))).await
    }

    /// The corruption that was found when the store was opened. Opening reads only the newest segment and the
    /// headers of the others, so corrupt entries in older segments are not found until they are read.
    #[doc(alias("corrupt", "corruption"))]
    pub fn damage(&self) -> &[Damage] {
        &self.handle.shared.damage
    }

    /// Whether the directory had a durable high-water mark ("evidence") once it was open. [`open`](Self::open)
    /// writes one, so this is false only if there was none before, and the disk is full or the store is
    /// read-only.
    #[doc(alias = "high-water mark")]
    pub fn has_evidence(&self) -> bool {
        self.handle.has_evidence
    }

    /// The groups that were written to, in ascending order.
    pub fn groups(&self) -> Vec<u64> {
        let groups = self.handle.shared.groups.lock();
        groups.values().filter(|group| !group.state.lock().is_new()).map(|group| group.id).collect()
    }

    /// The groups that have entries in a segment before the last two, each with the approximate size of its log
    /// in bytes. Once they purge those entries, old segments can be recycled. Logs under 16 KiB are left out.
    #[doc(alias = "compaction")]
    pub fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.handle.old_logs()
    }

    /// Sizes new segments for a log of about `bytes` in all: they get at most an eighth of that, and larger
    /// files are no longer recycled. To stay within it, the groups must purge their [oldest
    /// entries](Self::oldest_entries).
    pub fn fit_into(&self, bytes: u64) {
        self.handle.shared.share.store(bytes, Relaxed);
    }

    /// Keeps up to `bytes` of purged segments for reuse, which saves filling new files with zeros. A good
    /// value is what the log grows by between two purges. By default two files are kept, and
    /// [`shrink`](Self::shrink) goes back to that.
    pub fn keep_spares(&self, bytes: u64) {
        self.handle.shared.spare_bytes.store(bytes, Relaxed);
    }

    /// What must be purged so that the segments with live entries take at most `keep_bytes`, or only the newest
    /// remains. Returns groups, each with the index to purge before. Those in the oldest segment come first.
    pub fn oldest_entries(&self, keep_bytes: u64) -> Vec<(u64, u64)> {
        self.handle.oldest_entries(keep_bytes)
    }

    /// Returns unused space to the file system, in the background. It removes large spare files, and copies up to
    /// `copy_bytes` of entries out of segments that are mostly unused. Its new file has at most four times that
    /// size, and it never waits for free space.
    #[doc(alias = "compaction")]
    pub fn shrink(&self, copy_bytes: u64) {
        self.log(0).submit(Work::Shrink(copy_bytes), None);
    }

    /// What the store has done since it was opened.
    pub fn metrics(&self) -> LogMetrics {
        let counters = &self.handle.shared.counters;
        LogMetrics {
            rounds: counters.rounds.load(Relaxed),
            bytes: counters.bytes.load(Relaxed),
            moved_bytes: counters.moved_bytes.load(Relaxed),
            longest_sync: Duration::from_micros(counters.longest_sync_us.load(Relaxed)),
            next_file_bytes: counters.next_file_bytes.load(Relaxed),
            file_bytes: counters.file_bytes.load(Relaxed),
        }
    }

    /// The durations of all syncs, both of rounds and of the high-water mark between rounds. The store keeps
    /// updating the returned value.
    #[doc(alias = "fsync")]
    pub fn sync_times(&self) -> Arc<openraft_adapters::Durations> {
        self.handle.shared.counters.syncs.clone()
    }

    /// The number of the round that is being written, is waiting for free space, or has failed. A sync of the
    /// high-water mark between rounds gets a number too. While the number stays the same, no write of any group
    /// becomes durable.
    pub fn unfinished_round(&self) -> Option<u64> {
        Some(self.handle.shared.counters.unfinished.load(Relaxed)).filter(|number| *number > 0)
    }

    /// Why the store has stopped writing, if it has. The only remedy is to reopen it.
    pub fn failure(&self) -> Option<StorageError> {
        self.handle.shared.queue.failure()
    }
}

fn thread_start_failed(error: std::io::Error) -> OpenError {
    OpenError::io("starting the log's threads", error)
}

fn random_tags() -> Tags {
    Box::new(|| random().map(u32::from_le_bytes))
}

/// Reads the log in `dir`, which must have one.
fn read_existing<C: RaftTypeConfig>(
    dir: &Path,
    open: fn(&Path) -> Result<Directory, OpenError>,
    options: &LogOptions,
) -> Result<Writer<C>, OpenError> {
    if !fs::exists(dir) {
        return Err(OpenError::Missing { dir: dir.to_owned() });
    }
    let writer = prepare(Arc::new(open(dir)?), options, random_tags())?;
    if writer.journal.is_empty() {
        return Err(OpenError::Missing { dir: dir.to_owned() });
    }
    Ok(writer)
}

/// Reads the log. This starts no thread, and changes no file.
pub(crate) fn prepare<C: RaftTypeConfig>(
    disk: Arc<dyn Disk>,
    options: &LogOptions,
    tag: Tags,
) -> Result<Writer<C>, OpenError> {
    let Opened { groups, journal, damage } = recovery::open(disk, options.demand_evidence, tag)?;
    let shared = Arc::new(SharedLogs {
        queue: Queue::new(),
        groups: Mutex::new(groups),
        reads: Semaphore::new(CONCURRENT_READS_MAX),
        counters: Counters::default(),
        share: AtomicU64::new(u64::MAX),
        spare_bytes: AtomicU64::new(0),
        mark: AtomicU8::new(journal.mark as u8),
        damage,
    });
    let min_bytes = turnover::SEGMENT_BYTES_MIN;
    let sizes = scaled(min_bytes)..=scaled(options.segment_bytes.max(min_bytes));
    Ok(Writer { shared, journal, usual: *sizes.start(), sizes, moved: Vec::new(), waits_on_shortage: false })
}
