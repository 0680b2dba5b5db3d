//! `LogStore`: the logs of all groups of a node, in one directory.

use std::collections::BTreeMap;
use std::fmt;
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

/// How many reads of entries are under way at the same time. After a start, thousands of groups read their
/// logs, and each read takes a thread and memory.
const CONCURRENT_READS_MAX: usize = 16;

/// A shorter log never counts as old: to copy it to a new segment costs less than a snapshot.
const OLD_LOG_BYTES_MIN: u64 = 16 << 10;

/// How a log store is opened. All values may change between one start and the next.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// The most bytes of a new segment file. Default 64 MiB, at least 1 MiB. Segments are smaller while the
    /// log is short, and larger if a single write or the state of all groups needs it.
    #[doc(alias = "WAL segment size")]
    pub segment_bytes: u64,
    /// Whether a log that is missing is created. Default true.
    pub create_if_missing: bool,
    /// Whether a log is [set back](LogStore::is_set_back) if the evidence of its end is missing. Default
    /// false, because release 0.2.0 wrote none. Set it once [`LogStore::has_evidence`] was true for the
    /// directory: otherwise a log that loses its end together with the evidence passes for a sound one.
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
    /// Rounds of the writer. Each writes and syncs a segment once. One with a vote also syncs the evidence.
    #[doc(alias("fsync", "group commit"))]
    pub rounds: u64,
    /// Bytes of all records in these rounds.
    pub bytes: u64,
    /// Bytes of live entries that were copied out of old segments, so that these could be used again.
    #[doc(alias = "compaction")]
    pub moved_bytes: u64,
    /// The longest time that a sync took.
    #[doc(alias = "fsync")]
    pub longest_sync: Duration,
    /// About how long the next new file of the log will be, at most, in bytes.
    pub next_file_bytes: u64,
    /// The size of the log's files now, including those that are ready for new entries, in bytes.
    pub file_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) rounds: AtomicU64,
    /// The number of the round that the writer carries out, from 1 on, or 0 between rounds.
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
    /// Has a permit for each of [`CONCURRENT_READS_MAX`].
    pub(crate) reads: Semaphore,
    pub(crate) counters: Counters,
    /// See [`LogStore::fit_into`].
    pub(crate) share: AtomicU64,
    /// See [`LogStore::keep_spares`].
    pub(crate) spare_bytes: AtomicU64,
    /// The store's [`Mark`], as a number.
    mark: AtomicU8,
    /// What the start has found.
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

/// What a store that is only read has in the place of a writer.
pub(crate) struct ReadOnly {
    /// The error of every write.
    pub(crate) refusal: StorageError,
    /// Keeps the directory locked.
    _disk: Arc<dyn Disk>,
}

/// Keeps the store open. When the last one is dropped, the writer carries out what waits, and ends.
pub(crate) struct OpenStore<C: RaftTypeConfig> {
    pub(crate) shared: Arc<SharedLogs<C>>,
    thread: Option<Thread>,
    pub(crate) read_only: Option<ReadOnly>,
    has_evidence: bool,
}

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
        let has_evidence = journal.high_water_mark.reach().is_some();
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
        let starting = |e| OpenError::io("starting the log's threads", e);
        writer.journal.spares.start().map_err(starting)?;
        writer.journal.prepare_spare(*writer.sizes.start());
        writer.update_size_metrics(
            writer.journal.active.as_ref().map_or(0, |active| active.segment.file.len()),
        );
        let (shared, has_evidence) =
            (writer.shared.clone(), writer.journal.high_water_mark.reach().is_some());
        let thread = Thread::start("log-writer", Box::new(move || writer.run()));
        let thread = Some(thread.map_err(starting)?);
        Ok(Arc::new(Self { shared, thread, read_only: None, has_evidence }))
    }

    #[inline(never)]
    fn group(&self, group: u64) -> Arc<Group<C>> {
        self.shared.groups.lock().entry(group).or_insert_with(|| Group::new(group)).clone()
    }

    #[inline(never)]
    fn old_logs(&self) -> BTreeMap<u64, u64> {
        let groups: Vec<_> = self.shared.groups.lock().values().cloned().collect();
        let (mut logs, mut newest) = (Vec::new(), 0);
        for group in groups {
            let (mut oldest, mut bytes) = (u64::MAX, 0);
            for part in group.index.lock().extents.iter() {
                let segment = part.segment.seed.number;
                (oldest, newest, bytes) = (oldest.min(segment), newest.max(segment), bytes + part.bytes);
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
    /// Opens the log in the directory `dir`. Blocks while it reads the newest segment. A log that has lost
    /// writes opens too, and [says so](Self::is_set_back). So does a log on a full disk.
    ///
    /// # Errors
    /// If the directory is in use, cannot be read, or does not hold what was written to it.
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

    /// Removes the files of the evidence from `dir`, which must not be open. Release 0.2.0 can then write to
    /// the directory. That is durable when this returns. Stop
    /// [demanding](LogOptions::demand_evidence) the evidence first.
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

    /// Removes the log of a group with its vote. Completes when this is durable. No core may use the log any
    /// more. The group is then empty, as one that was never written to.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn remove(&self, group: u64) -> Result<(), StorageError> {
        let log = self.log(group);
        flushed(|io| log.submit(Work::Remove, Some(io))).await
    }

    /// Whether a part of the log is lost that may have held votes. The logs then return their votes as
    /// [lost](openraft_adapters::engine::SavedVote::lost), and their nodes take no part in their clusters.
    /// Also true while the store is [set back](Self::is_set_back).
    pub fn has_lost_votes(&self) -> bool {
        self.handle.shared.mark() != Mark::None
    }

    /// Whether the store has lost writes that it had acknowledged: a start has found the log shorter than it
    /// was, a group has saved a vote that is [set back](openraft_adapters::engine::SavedVote::set_back), or
    /// somebody has [said so](Self::mark_set_back). All logs then return their votes as set back, also after
    /// a restart, and no file is removed or used again. Only a vote that is
    /// [contradicted](openraft_adapters::engine::SavedVote::contradicted) is returned as it is.
    #[doc(alias("rolled back", "rollback", "lost writes"))]
    pub fn is_set_back(&self) -> bool {
        self.handle.shared.mark() == Mark::RolledBack
    }

    /// Marks the store as [set back](Self::is_set_back), because something that belongs to it has lost
    /// writes. Completes when this is durable.
    ///
    /// # Errors
    /// If it could not be written.
    #[doc(alias = "rolled back")]
    pub async fn mark_set_back(&self) -> Result<(), StorageError> {
        flushed(|io| self.log(0).submit(Work::Mark(Mark::RolledBack), Some(io))).await
    }

    /// From now on, it does not matter that votes were lost, or that the store was set back: the directory
    /// belongs to a new cluster, in which this node has not voted yet. Completes when this is durable.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn forget_lost_votes(&self) -> Result<(), StorageError> {
        flushed(|io| self.log(0).submit(Work::Mark(Mark::None), Some(io))).await
    }

    /// The damage that was found when the store was opened. That reads the newest segment and the headers of
    /// the others: damaged entries in those are found when they are read.
    #[doc(alias("corrupt", "corruption"))]
    pub fn damage(&self) -> &[Damage] {
        &self.handle.shared.damage
    }

    /// Whether the directory had durable evidence of the log's end once it was open. [`open`](Self::open)
    /// writes it, so this is false only for a directory without any that is on a full disk, or is only read.
    #[doc(alias = "high-water mark")]
    pub fn has_evidence(&self) -> bool {
        self.handle.has_evidence
    }

    /// The groups that were written to, in ascending order.
    pub fn groups(&self) -> Vec<u64> {
        let groups = self.handle.shared.groups.lock();
        groups.values().filter(|group| !group.state.lock().is_new()).map(|group| group.id).collect()
    }

    /// The groups that have entries in a segment before the last two, each with about how many bytes its log
    /// has. When they purge these entries, old segments can be used again. Logs of less than 16 KiB are left
    /// out.
    #[doc(alias = "compaction")]
    pub fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.handle.old_logs()
    }

    /// Sizes new segments for a log of about `bytes` in all: they get at most an eighth of that, and larger files are
    /// no longer recycled. To stay within it, the groups must purge their [oldest entries](Self::oldest_entries).
    pub fn fit_into(&self, bytes: u64) {
        self.handle.shared.share.store(bytes, Relaxed);
    }

    /// Keeps up to `bytes` of purged segments for reuse, which saves filling new files with zeros. A good value is what the
    /// log grows by between two purges. By default two files are kept, and [`shrink`](Self::shrink) goes back to that.
    pub fn keep_spares(&self, bytes: u64) {
        self.handle.shared.spare_bytes.store(bytes, Relaxed);
    }

    /// What must be purged so that the segments with live entries take at most `keep_bytes`, or only the newest
    /// remains. Returns groups, each with the index to purge before. Those in the oldest segment come first.
    pub fn oldest_entries(&self, keep_bytes: u64) -> Vec<(u64, u64)> {
        self.handle.oldest_entries(keep_bytes)
    }

    /// Returns unused space to the file system, in the background. It removes large spare files, and copies up to
    /// `copy_bytes` of entries out of segments that are mostly unused. Its new file has at most four times that size, and it never waits for free space.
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

    /// How long each sync has taken: of a round, or of the evidence between two. The store goes on counting in it.
    #[doc(alias = "fsync")]
    pub fn sync_times(&self) -> Arc<openraft_adapters::Durations> {
        self.handle.shared.counters.syncs.clone()
    }

    /// The number of the round that is being written, waits for room, or has failed. A sync of the evidence
    /// between two rounds has a number too. While it stays the same, no write of any group becomes durable.
    pub fn unfinished_round(&self) -> Option<u64> {
        Some(self.handle.shared.counters.unfinished.load(Relaxed)).filter(|number| *number > 0)
    }

    /// Why the store has stopped writing, if it has. Only opening it again helps.
    pub fn failure(&self) -> Option<StorageError> {
        self.handle.shared.queue.failure()
    }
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
    let missing = || OpenError::Missing { dir: dir.to_owned() };
    if !fs::exists(dir) {
        return Err(missing());
    }
    let writer = prepare(Arc::new(open(dir)?), options, random_tags())?;
    if writer.journal.is_empty() { Err(missing()) } else { Ok(writer) }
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
