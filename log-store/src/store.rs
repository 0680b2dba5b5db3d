//! `LogStore`: the logs of all groups of a node, in one directory.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use openraft_adapters::{RaftTypeConfig, StorageError, flushed};
use tokio::sync::Semaphore;

use crate::directory::Directory;
use crate::disk::Disk;
use crate::error::OpenError;
use crate::group::{Group, Work};
use crate::log::GroupLog;
use crate::queue::Queue;
use crate::recovery::{self, Groups, Tags};
use crate::writer::Writer;
use crate::{locked, turnover};

/// How many reads of entries are under way at the same time. After a start, thousands of groups read their logs, and each read takes a
/// thread and memory.
const READS_AT_ONCE: usize = 16;

/// A shorter log never counts as old: to copy it to a new segment costs less than a snapshot.
const OLD_LOG_BYTES_MIN: u64 = 16 << 10;

/// How a log store is opened. All values may change between one start and the next.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// The most bytes of a new segment file. Default 64 MiB, at least 1 MiB. Segments are smaller while the log is short,
    /// and larger if a single write or the state of all groups needs it.
    pub segment_bytes: u64,
    /// Whether a log that is missing is created. Default true.
    pub create_if_missing: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, create_if_missing: true }
    }
}

/// What the store has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogMetrics {
    /// Rounds of the writer. Each is one write and one sync.
    pub rounds: u64,
    /// Bytes of all records in these rounds.
    pub bytes: u64,
    /// Bytes of live entries that were copied out of old segments, so that these could be used again.
    pub moved_bytes: u64,
    /// The longest time that a sync took.
    pub longest_sync: Duration,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) rounds: AtomicU64,
    /// The number of the round that the writer carries out, from 1 on, or 0 between rounds.
    pub(crate) unfinished: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) longest_sync_us: AtomicU64,
}

/// What the writer shares with the logs.
pub(crate) struct SharedLogs<C: RaftTypeConfig> {
    pub(crate) queue: Queue<C>,
    pub(crate) groups: Mutex<Groups<C>>,
    /// Has a permit for each of [`READS_AT_ONCE`].
    pub(crate) reads: Semaphore,
    pub(crate) counters: Counters,
    /// Votes may be lost.
    pub(crate) lost: AtomicBool,
}

/// Keeps the store open. When the last one is dropped, the writer carries out what waits, and ends.
pub(crate) struct Handle<C: RaftTypeConfig> {
    pub(crate) shared: Arc<SharedLogs<C>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl<C: RaftTypeConfig> Drop for Handle<C> {
    fn drop(&mut self) {
        self.shared.queue.close();
        let thread = locked(&self.thread).take();
        // A completion, which runs on the writer's thread, may drop the last handle.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            // If the writer has panicked, it has reported that to its callers.
            let _ = thread.join();
        }
    }
}

/// The logs of all groups of a node, in one directory. See the [crate's page](crate).
pub struct LogStore<C: RaftTypeConfig> {
    handle: Arc<Handle<C>>,
}

impl<C: RaftTypeConfig> fmt::Debug for LogStore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LogStore")
    }
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Opens the log in the directory `dir`. Blocks while it reads the newest segment.
    ///
    /// # Errors
    /// If the directory is in use, cannot be read, or does not hold what was written to it.
    pub fn open(dir: &Path, options: LogOptions) -> Result<Self, OpenError> {
        if !options.create_if_missing && !dir.exists() {
            return Err(OpenError::Missing { dir: dir.to_owned() });
        }
        let disk = Arc::new(Directory::open(dir)?);
        let tag = || getrandom::u32().map_err(std::io::Error::other);
        let (shared, mut writer) = prepare(disk, &options, Box::new(tag))?;
        if writer.journal.newest.is_none() {
            if !options.create_if_missing {
                return Err(OpenError::Missing { dir: dir.to_owned() });
            }
            writer.create().map_err(|e| OpenError::io(format!("creating a log in {}", dir.display()), e))?;
        }
        Self::start(shared, writer)
    }

    /// Starts the threads.
    pub(crate) fn start(shared: Arc<SharedLogs<C>>, mut writer: Writer<C>) -> Result<Self, OpenError> {
        let starting = |e| OpenError::io("starting the log's threads", e);
        writer.journal.spares.start().map_err(starting)?;
        writer.journal.spares.prepare(turnover::SEGMENT_BYTES_MIN);
        let thread = std::thread::Builder::new().name("log-writer".to_owned()).spawn(move || writer.run());
        let thread = Mutex::new(Some(thread.map_err(starting)?));
        Ok(Self { handle: Arc::new(Handle { shared, thread }) })
    }

    /// The log of a group. A group that was never written to is empty. Only one [`RaftLogStorage`] of a group may write.
    ///
    /// [`RaftLogStorage`]: openraft_adapters::RaftLogStorage
    pub fn log(&self, group: u64) -> Arc<GroupLog<C>> {
        let group =
            locked(&self.handle.shared.groups).entry(group).or_insert_with(|| Group::new(group)).clone();
        Arc::new(GroupLog::new(self.handle.clone(), group))
    }

    /// Removes the log of a group with its vote. Completes when this is durable. No core may use the log any more. The group
    /// is then empty, as one that was never written to.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn remove(&self, group: u64) -> Result<(), StorageError> {
        let log = self.log(group);
        flushed(|io| log.submit(Work::Remove, Some(io))).await
    }

    /// Whether a part of the log is lost that may have held votes. The logs then return their votes as
    /// [lost](openraft_adapters::engine::SavedVote::lost), and their nodes take no part in their clusters.
    pub fn has_lost_votes(&self) -> bool {
        self.handle.shared.lost.load(Relaxed)
    }

    /// From now on, it does not matter that votes were lost: the directory belongs to a new cluster, in which this node has not
    /// voted yet. Completes when this is durable.
    ///
    /// # Errors
    /// If it could not be written.
    pub async fn forget_lost_votes(&self) -> Result<(), StorageError> {
        flushed(|io| self.log(0).submit(Work::ForgetLostVotes, Some(io))).await
    }

    /// The groups that were written to, in ascending order.
    pub fn groups(&self) -> Vec<u64> {
        let groups = locked(&self.handle.shared.groups);
        groups.values().filter(|group| !locked(&group.state).is_new()).map(|group| group.id).collect()
    }

    /// The groups that have entries in a segment before the last two, each with about how many bytes its log has. When they purge
    /// these entries, old segments can be used again. Logs of less than 16 KiB are left out.
    pub fn old_logs(&self) -> BTreeMap<u64, u64> {
        let groups: Vec<_> = locked(&self.handle.shared.groups).values().cloned().collect();
        let (mut logs, mut newest) = (Vec::new(), 0);
        for group in groups {
            let (mut oldest, mut bytes) = (u64::MAX, 0);
            for part in locked(&group.index).extents.iter() {
                let segment = part.segment.seed.number;
                (oldest, newest, bytes) = (oldest.min(segment), newest.max(segment), bytes + part.bytes);
            }
            if bytes >= OLD_LOG_BYTES_MIN {
                logs.push((group.id, oldest, bytes));
            }
        }
        logs.into_iter()
            .filter(|(_, oldest, _)| oldest + 2 <= newest)
            .map(|(id, _, bytes)| (id, bytes))
            .collect()
    }

    /// What the store has done since it was opened.
    pub fn metrics(&self) -> LogMetrics {
        let counters = &self.handle.shared.counters;
        LogMetrics {
            rounds: counters.rounds.load(Relaxed),
            bytes: counters.bytes.load(Relaxed),
            moved_bytes: counters.moved_bytes.load(Relaxed),
            longest_sync: Duration::from_micros(counters.longest_sync_us.load(Relaxed)),
        }
    }

    /// The number of the round that is being written, waits for room, or has failed. While it stays the same, no write of any group
    /// becomes durable.
    pub fn unfinished_round(&self) -> Option<u64> {
        Some(self.handle.shared.counters.unfinished.load(Relaxed)).filter(|number| *number > 0)
    }

    /// Why the store has stopped writing, if it has. Only opening it again helps.
    pub fn failure(&self) -> Option<StorageError> {
        self.handle.shared.queue.failure()
    }
}

/// Opens the log, without a thread.
#[allow(clippy::type_complexity)]
pub(crate) fn prepare<C: RaftTypeConfig>(
    disk: Arc<dyn Disk>,
    options: &LogOptions,
    tag: Tags,
) -> Result<(Arc<SharedLogs<C>>, Writer<C>), OpenError> {
    let (groups, journal) = recovery::open(disk, tag)?;
    let shared = Arc::new(SharedLogs {
        queue: Queue::new(),
        groups: Mutex::new(groups),
        reads: Semaphore::new(READS_AT_ONCE),
        counters: Counters::default(),
        lost: journal.lost.into(),
    });
    let sizes = turnover::SEGMENT_BYTES_MIN..=options.segment_bytes.max(turnover::SEGMENT_BYTES_MIN);
    let writer = Writer { shared: shared.clone(), journal, sizes, moved: Vec::new() };
    Ok((shared, writer))
}
