//! The traits of a log store. Submissions return immediately, and completions report when they are durable.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::oneshot;

use crate::{EntryRange, LogIdOf, RaftTypeConfig, ReadError, SavedVoteOf, StorageError, StoredMembershipOf};

/// The completion of one submission. Call [`done`](IoFlushed::done) when the write is durable, or has failed.
///
/// If it is dropped without a call to [`done`](Self::done), it reports an error, so that the core does not wait
/// forever.
pub struct IoFlushed {
    callback: Option<Callback>,
}

type Callback = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

impl IoFlushed {
    /// A completion that calls `callback` once, on any thread of the store. The callback must not block.
    pub fn new(callback: impl FnOnce(Result<(), StorageError>) + Send + 'static) -> Self {
        Self { callback: Some(Box::new(callback)) }
    }

    /// Reports that the write and all earlier ones are durable, or that it has failed.
    pub fn done(mut self, result: Result<(), StorageError>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for IoFlushed {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(StorageError::message(
                "a write to the log store",
                "the store dropped its completion callback",
            )));
        }
    }
}

impl fmt::Debug for IoFlushed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IoFlushed")
    }
}

/// Makes one submission and waits until it is durable.
///
/// ```
/// # openraft_adapters::declare_raft_types!(T: D = String);
/// # use openraft_adapters::{RaftLogStorage, engine::Vote, flushed, memory::MemDisk};
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let store = MemDisk::<T>::new().open();
/// flushed(|io| store.save_vote(Vote::new(1, 7).into(), io)).await.unwrap();
/// # }
/// ```
///
/// # Errors
/// What the store reported.
///
/// # Cancellation
/// Dropping the future does not cancel the write: it was submitted at the first poll.
pub async fn flushed(submit: impl FnOnce(IoFlushed)) -> Result<(), StorageError> {
    let (result_tx, result_rx) = oneshot::channel();
    submit(IoFlushed::new(move |result| {
        // The caller may have stopped waiting.
        let _ = result_tx.send(result);
    }));
    result_rx.await.unwrap_or_else(|_| {
        Err(StorageError::message(
            "a write to the log store",
            "its completion callback was leaked without being called",
        ))
    })
}

/// What a log store holds when it is opened, readable without a scan of the log.
#[derive(Clone, Debug)]
pub struct LogState<C: RaftTypeConfig> {
    /// The last saved vote with its longest promise, or the default. A store whose vote is corrupt returns
    /// [`SavedVote::lost`](crate::engine::SavedVote::lost).
    pub vote: SavedVoteOf<C>,
    /// The last entry that was purged; the log begins after it.
    pub purged: Option<LogIdOf<C>>,
    /// The last entry, or `purged` if there is none after it.
    pub last_log_id: Option<LogIdOf<C>>,
    /// For each leader id that occurs in the log after `purged`, the log id of its first entry there;
    /// ascending.
    pub leader_starts: Vec<LogIdOf<C>>,
    /// The last two memberships stated in the log, older first; fewer if the log has fewer.
    pub memberships: Vec<StoredMembershipOf<C>>,
    /// The last committed hint saved. May be behind, and is used only if the log holds exactly this entry.
    pub committed: Option<LogIdOf<C>>,
    /// The approximate total [weight](EntryRange::weight) of the log's entries, in bytes; 0 if the store
    /// would have to read them. It determines when a snapshot is built, and how much a follower may keep from
    /// being purged.
    pub log_bytes: u64,
}

impl<C: RaftTypeConfig> LogState<C> {
    /// The same state for another type configuration with the same ids.
    #[doc(hidden)]
    pub fn cast<T: RaftTypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> LogState<T> {
        let Self { vote, purged, last_log_id, leader_starts, memberships, committed, log_bytes } = self;
        LogState { vote, purged, last_log_id, leader_starts, memberships, committed, log_bytes }
    }
}

impl<C: RaftTypeConfig> Default for LogState<C> {
    fn default() -> Self {
        Self {
            vote: SavedVoteOf::<C>::default(),
            purged: None,
            last_log_id: None,
            leader_starts: Vec::new(),
            memberships: Vec::new(),
            committed: None,
            log_bytes: 0,
        }
    }
}

/// Reads entries of the log, from any task, even while writes are in progress.
#[async_trait]
pub trait RaftLogReader<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Reads the first entries of `indexes`, up to a total [weight](EntryRange::weight) of `max_bytes`, but
    /// at least one. The read sees every submission that was made before the call.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if the first index was purged. [`ReadError::Storage`] if an entry within
    /// `indexes` is missing or fails its checksum; a corrupt entry is never returned and never skipped.
    ///
    /// # Cancellation
    /// Dropping the future only stops the read.
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError>;
}

/// The write-ahead log (WAL) of one group: entries, vote and hints, written by one [`RaftCore`] only.
///
/// Writes are *submissions*: they return immediately, and the store executes them in order. A completion
/// reports that its submission and all earlier ones are durable. After a crash, the store has a prefix of its
/// submissions, which includes all completed ones. After a submission has failed, all later ones fail until
/// the store is opened again.
///
/// A store may delay completions, to make several submissions durable together. It must never report one
/// early.
///
/// [`RaftCore`]: https://docs.rs/openraft-core
#[doc(alias("WAL", "write-ahead log"))]
#[async_trait]
pub trait RaftLogStorage<C: RaftTypeConfig>: Send + Sync + 'static {
    /// What the store holds. Called once, before any submission.
    ///
    /// # Errors
    /// If the store cannot be read, or is corrupt.
    async fn log_state(&self) -> Result<LogState<C>, StorageError>;

    /// A reader of this log.
    fn reader(&self) -> Arc<dyn RaftLogReader<C>>;

    /// Replaces the vote and its longest promise. After a crash, the store must have both or neither.
    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed);

    /// Appends entries, which follow the last one without a gap.
    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed);

    /// Drops the entries from index `since` on.
    fn truncate(&self, since: u64, flushed: IoFlushed);

    /// Drops the entries up to and including `upto`. `upto` may lie beyond the last entry, as after an
    /// installed snapshot; then the log is empty and begins after it.
    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed);

    /// Saves the committed log id. This is only a hint: the store writes it with a later submission, and
    /// reports no completion. A store should write it soon even if nothing follows, because the hint is what
    /// lets a replica [detect](openraft_engine::Misfit::Contradicted) that a rolled-back majority has lost
    /// its entries.
    fn save_committed(&self, committed: LogIdOf<C>);

    /// The last membership that was in the log, even if its entry has been purged. A node that has lost its
    /// snapshot asks these members for theirs. With the default, it can only ask the members named in the log
    /// or in the snapshot's metadata.
    fn last_membership(&self) -> Option<StoredMembershipOf<C>> {
        None
    }

    /// Whether the store to which this log belongs was rolled back: it has lost writes that it had
    /// acknowledged, in any of its groups. A store that holds several groups returns `true` for all of them,
    /// also after a restart, from the moment when one of them saves a vote that [is rolled
    /// back](crate::engine::SavedVote::is_set_back). The core asks before it handles messages, so this must
    /// be cheap.
    ///
    /// With the default, each group learns of the loss from its own leader.
    #[doc(alias = "rolled back")]
    fn is_set_back(&self) -> bool {
        false
    }

    /// Whether appends are synced to a disk. If so, a leader sends every batch to all followers immediately,
    /// unless it was started with other settings: compared with the syncs, it gains little by delaying the
    /// followers that its quorum does not need. Default `false`.
    fn is_on_disk(&self) -> bool {
        false
    }

    /// A random number that differs at each start, even from a copy of the same files. The core uses it to
    /// [avoid terms](crate::engine::Engine::avoid_forgotten_terms) that a rolled-back volume may have
    /// forgotten. With the default, `None`, terms stay consecutive across restarts.
    fn start_nonce(&self) -> Option<u64> {
        None
    }

    /// The entries that are known to be corrupt: a read failed because the stored bytes differ from what was
    /// written. The ranges are ascending and do not overlap. The core fetches these entries from other nodes,
    /// and passes them to [`repair`](Self::repair).
    ///
    /// With the default, no entry is ever known to be corrupt, and a node stops if it cannot read an entry
    /// that it must apply.
    fn damaged(&self) -> Vec<Range<u64>> {
        Vec::new()
    }

    /// Replaces corrupt copies of entries with intact ones. The log itself does not change. This is only
    /// called if [`damaged`](Self::damaged) has returned something.
    fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        let reason = "this store cannot replace corrupt entries";
        flushed.done(Err(StorageError::message(format!("repairing {entries:?}"), reason)));
    }
}
