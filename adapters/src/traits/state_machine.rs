//! The traits for the state machine and its snapshots.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{
    ClientSession, EntryRange, Fatal, HistoryCut, LogIdOf, RaftTypeConfig, ReplicaOf, SessionResult,
    SnapshotMetaOf, SnapshotStore, StateFence, StorageError,
};

/// A snapshot and its metadata.
pub struct Snapshot<C: RaftTypeConfig> {
    /// The snapshot's id, and the log id and the membership that it covers.
    pub meta: SnapshotMetaOf<C>,
    /// The content.
    pub source: Box<dyn SnapshotSource>,
}

impl<C: RaftTypeConfig> Snapshot<C> {
    /// The same snapshot for another type configuration with the same ids.
    #[doc(hidden)]
    pub fn cast<T: RaftTypeConfig<NodeId = C::NodeId, Node = C::Node>>(self) -> Snapshot<T> {
        Snapshot { meta: self.meta, source: self.source }
    }
}

/// The [length](SnapshotSource::len) of content that is generated while it is read. It ends at the first read
/// that returns no bytes. Such snapshots only exist from cluster version
/// [`STREAMS`](openraft_engine::ClusterVersion::STREAMS) on.
pub const UNKNOWN_LENGTH: u64 = u64::MAX;

/// The content of a durable snapshot, which is read in chunks. It must stay readable as long as this value
/// exists, even if a newer snapshot replaces this one.
#[async_trait]
pub trait SnapshotSource: Send + Sync + 'static {
    /// The length of the content, in bytes, or [`UNKNOWN_LENGTH`].
    fn len(&self) -> u64;

    /// Whether the content is empty.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes from `offset` on: `max_bytes` of them, or fewer at the end of the content.
    ///
    /// # Errors
    /// If the content cannot be read, or is not what was written.
    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError>;

    /// The network calls this when the receiver reports that it has written or synced more of the content.
    /// Each read counts as progress too. The default does nothing.
    fn note_progress(&self) {}
}

/// Receives the content of a snapshot, for example from another node.
///
/// If the connection breaks, the network may keep the sink for some minutes, until the rest of the content
/// comes.
#[async_trait]
pub trait SnapshotSink: Send + 'static {
    /// Writes `chunk` at `offset`. The chunks come in order and without gaps.
    ///
    /// # Errors
    /// If the chunk cannot be written, for example because the disk is full. After an error, only `abort` may
    /// be called.
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError>;

    /// Called after the last chunk. When it returns, the content is durable, but it is not installed yet.
    ///
    /// # Errors
    /// If the content could not be made durable, or if it is not complete.
    async fn finish(self: Box<Self>) -> Result<(), StorageError>;

    /// Deletes what was written. If the sink is dropped instead, the content is deleted later.
    async fn abort(self: Box<Self>);

    /// A counter that grows while the content is being written or synced, also during `finish` and the
    /// installation. The network reports that to the leader, which then waits instead of stepping down or
    /// sending the snapshot again. With the default, `None`, only chunks that are written count as progress.
    fn activity(&self) -> Option<Arc<AtomicU64>> {
        None
    }
}

/// A consistent view of the state, from which a snapshot is written. Meanwhile, the state machine continues
/// to apply entries.
#[async_trait]
pub trait SnapshotBuilder<C: RaftTypeConfig>: Send + 'static {
    /// Writes the snapshot. When this returns, the snapshot is durable and is the current one. But if a
    /// snapshot that covers more was installed meanwhile, that one stays the current one.
    ///
    /// # Errors
    /// If the snapshot cannot be written. Then the previous one stays the current one.
    async fn build(self: Box<Self>) -> Result<SnapshotMetaOf<C>, StorageError>;
}

/// The snapshots of a state machine, for the network. It is used at any time, also while the state machine
/// applies entries.
#[async_trait]
pub trait SnapshotAccess<C: RaftTypeConfig>: Send + Sync + 'static {
    /// See [`RaftStateMachine::current_snapshot`].
    ///
    /// # Errors
    /// If there is a snapshot but it cannot be read.
    async fn current_snapshot(&self) -> Result<Option<Snapshot<C>>, StorageError>;

    /// See [`RaftStateMachine::snapshot_sink`].
    ///
    /// # Errors
    /// If no sink can be opened.
    async fn snapshot_sink(&self, meta: &SnapshotMetaOf<C>) -> Result<Box<dyn SnapshotSink>, StorageError>;

    /// Applies `entries` to the snapshot `meta`, which was received and is not installed yet, and returns its
    /// new metadata. The entries directly follow the snapshot. The core only calls this for a lost or fenced
    /// state, if the member that sent the snapshot is behind this node.
    ///
    /// # Errors
    /// If that fails, and by default. The core then asks for another snapshot.
    async fn apply_to_received(
        &self,
        meta: &SnapshotMetaOf<C>,
        entries: EntryRange<C>,
    ) -> Result<SnapshotMetaOf<C>, StorageError> {
        let action = format!("applying {entries:?} to snapshot {:?}", meta.name());
        Err(StorageError::message(action, "the state machine does not support that"))
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotAccess<C> for Arc<dyn SnapshotStore<C>> {
    async fn current_snapshot(&self) -> Result<Option<Snapshot<C>>, StorageError> {
        Ok(self.current())
    }

    async fn snapshot_sink(&self, meta: &SnapshotMetaOf<C>) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(self.sink(meta))
    }
}

/// What is wrong with a [`DurableState`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateFault {
    /// The state is missing or corrupt. The core fetches the snapshot of another member and installs it.
    /// Meanwhile the node votes and stores entries, but applies none and does not campaign.
    Lost(StorageError),
    /// The node must stop.
    Failed(StorageError),
}

/// The core's view of a state that lives in its own files. Its methods may be called at any time.
///
/// For such a state, [`snapshot_builder`](RaftStateMachine::snapshot_builder) makes a *checkpoint*: it syncs
/// the state and stores only the metadata. [`SnapshotAccess::current_snapshot`] makes a snapshot of the
/// current state, whenever a peer or a backup asks.
#[async_trait]
pub trait DurableState: Send + Sync + 'static {
    /// The current fault, if any. A loss lasts until a snapshot is installed. If the state is lost, an error
    /// from [`apply`](RaftStateMachine::apply) does not stop the node. An error from
    /// [`last_applied`](RaftStateMachine::last_applied) only makes the node fetch a snapshot if the state is
    /// lost.
    fn fault(&self) -> Option<StateFault>;

    /// Why the state is lost, if that is its fault.
    fn loss(&self) -> Option<StorageError> {
        match self.fault()? {
            StateFault::Lost(cause) => Some(cause),
            StateFault::Failed(_) => None,
        }
    }

    /// Whether the state is lost only because it was dropped on purpose, to make space for its replacement. Default: `false`.
    fn is_dropped(&self) -> bool {
        false
    }

    /// Whether the replacement for a dropped state is arriving. The core fetches no other meanwhile, because the disk has
    /// space for only one. Default: `false`.
    fn is_receiving_replacement(&self) -> bool {
        false
    }

    /// From now on, calls `notify` after each new fault. It does not block.
    fn on_fault(&self, notify: Box<dyn Fn() + Send + Sync>);

    /// Whether the disk has space for `bytes` of entries, in addition to its reserve. While it does, a leader
    /// keeps all entries that a follower needs after a snapshot. This must not block.
    fn has_room(&self, bytes: u64) -> bool;

    /// How many bytes of unapplied entries a follower may have before it stops accepting more. On a nearly
    /// full disk, the log would otherwise take the space that is needed to apply it. This must not block.
    /// Default: no limit.
    fn backlog_limit(&self) -> u64 {
        u64::MAX
    }

    /// Whether a call has failed for lack of disk space since the last call to
    /// [`last_applied`](RaftStateMachine::last_applied) began. The core then retries its startup, from that
    /// call on. Default: `false`.
    fn has_lacked_room(&self) -> bool {
        false
    }

    /// Whether the state needs a call of [`snapshot_builder`](RaftStateMachine::snapshot_builder) in order to
    /// serve again, although no entry may come. It says so through [`on_fault`](Self::on_fault). Default:
    /// `false`.
    fn needs_checkpoint(&self) -> bool {
        false
    }

    /// Sets whether calls to the state machine may wait for disk space. They may while the node is running.
    /// During startup and shutdown they must fail instead, including those that are already waiting. Default:
    /// does nothing.
    fn allow_waiting(&self, may_wait: bool) {
        let _ = may_wait;
    }

    /// Ends all snapshots that are being read or received, and waits until the files are closed. The core
    /// calls this last.
    async fn close(&self);
}

/// The application's state machine: applies committed entries and makes snapshots.
///
/// The core makes one call at a time, in the order of the log. It waits until each call has returned, also
/// when the node shuts down.
#[async_trait]
pub trait RaftStateMachine<C: RaftTypeConfig>: Send + 'static {
    /// Returns the last entry whose effect is in the state. The core calls this when the node starts.
    ///
    /// If the state is only in memory, or may be older than the state machine's own snapshot, restore that
    /// snapshot first. Otherwise the node does not start.
    ///
    /// # Errors
    /// If the state cannot be restored. The core then gets the snapshot of another member, passes it to
    /// [`snapshot_sink`](Self::snapshot_sink) and [`install_snapshot`](Self::install_snapshot), and calls
    /// this again. If no member can give one, the node does not start.
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<C>>, StorageError>;

    /// Applies the entries in order. Returns one reply for each [`Normal`](crate::EntryPayload::Normal)
    /// entry, in the same order. Blank and membership entries get no reply, but they count as applied.
    ///
    /// Must be deterministic: the same entries must lead to the same state and the same replies on every
    /// node. The new state need not be durable when this returns: after a restart, the core applies all
    /// entries after [`last_applied`](Self::last_applied) again.
    ///
    /// # Errors
    /// Any error stops the node. If the application refuses a proposal, say so in the reply.
    async fn apply(&mut self, entries: EntryRange<C>) -> Result<Vec<C::R>, StorageError>;

    /// Like [`apply`](Self::apply), for a state machine that needs only microseconds and never waits, such as
    /// one in memory. The core then calls it directly, which saves the time to wake another task.
    ///
    /// `None`, the default, means that nothing was applied; the core then calls `apply`. The state machine
    /// may decide this for each call. This may be called from any thread of the runtime, but never during
    /// another call.
    fn apply_now(&mut self, entries: &EntryRange<C>) -> Option<Result<Vec<C::R>, StorageError>> {
        let _ = entries;
        None
    }

    /// The newest application version that the state machine supports. The node stops rather than apply or
    /// install a membership with a higher one. Default: all. The core calls this once, when the node starts.
    fn known_app_version(&self) -> u16 {
        u16::MAX
    }

    /// Whether the state machine executes a write only once if a client retries it in its session. With
    /// `false`, the default, the node accepts no writes in sessions. The core calls this once, when the node
    /// starts.
    ///
    /// To keep sessions, pass each entry to [`ClientSessions::apply`](crate::ClientSessions::apply), and
    /// store the [`ClientSessions`](crate::ClientSessions) in the snapshots. Do so on all nodes before the
    /// first client opens a session.
    fn keeps_sessions(&self) -> bool {
        false
    }

    /// The current result of [`ClientSessions::would_execute`](crate::ClientSessions::would_execute) for
    /// `write`. `None`, the default, means unknown.
    fn would_execute(&self, write: ClientSession) -> Option<bool> {
        let _ = write;
        None
    }

    /// How many of the first `entries` the disk has space for. The next call to [`apply`](Self::apply) gets
    /// that many, but at least one: if this returns 0, [`wait_for_room`](Self::wait_for_room) comes first.
    /// This must not block. Default: all.
    fn entries_with_room(&self, entries: &EntryRange<C>) -> usize {
        entries.len()
    }

    /// Waits until the disk has space for `entries`, or `is_interrupted` returns `true`. Unlike a wait inside
    /// `apply`, this one lets the core build a snapshot meanwhile, and free space by purging the log.
    /// Default: returns immediately.
    async fn wait_for_room(&mut self, entries: &EntryRange<C>, is_interrupted: &(dyn Fn() -> bool + Sync)) {
        let _ = (entries, is_interrupted);
    }

    /// Whether the state machine keeps the [plan](crate::ClientSessions::plan) with its sessions. With
    /// `false`, the default, the node proposes no changes to it. The core calls this once, when the node
    /// starts.
    fn keeps_plan(&self) -> bool {
        false
    }

    /// Whether the state machine may refuse a proposal in the next batch. If so, the batch goes to
    /// [`apply_in_sessions`](Self::apply_in_sessions), even if none of its entries has a session.
    #[doc(hidden)]
    fn may_refuse(&self) -> bool {
        false
    }

    /// Why the replica stops, if the last call failed because of the application rather than its storage.
    #[doc(hidden)]
    fn take_failure(&mut self) -> Option<Fatal> {
        None
    }

    /// Tells the state machine where the log ended when the replica started. It may have applied any of that before.
    #[doc(hidden)]
    fn expect_replay(&mut self, last_log_id: Option<LogIdOf<C>>) {
        let _ = last_log_id;
    }

    /// The index of the first of `entries` that must go to [`apply_alone`](Self::apply_alone).
    #[doc(hidden)]
    fn first_to_apply_alone(&self, entries: &EntryRange<C>) -> Option<u64> {
        let _ = entries;
        None
    }

    /// Like [`apply_in_sessions`](Self::apply_in_sessions), for one entry that an operator wants skipped. Returns `None`
    /// to hold it: nothing is applied, and the replica keeps voting and replicating until it is told to resume.
    #[doc(hidden)]
    async fn apply_alone(
        &mut self,
        entry: EntryRange<C>,
    ) -> Result<Option<Vec<SessionResult<C>>>, StorageError> {
        self.apply_in_sessions(entry).await.map(Some)
    }

    /// Shows the state machine entries that it will apply before an [expected cut](Self::expect_cut). It sees all of them,
    /// in order, before it applies the first.
    #[doc(hidden)]
    fn look_ahead(&mut self, entries: &EntryRange<C>) {
        let _ = entries;
    }

    /// Whether the state machine implements [`pass_cut`](Self::pass_cut). With `false`, the default, a
    /// restore or recovery only raises the term, and the log indexes continue from those in the data.
    fn passes_cuts(&self) -> bool {
        false
    }

    /// Announces the cut that [`pass_cut`](Self::pass_cut) will pass, before the rest of the log is applied.
    /// The entries in its gap must have their usual results, because they may have been acknowledged. But a
    /// state machine that hands log indexes to watchers can record their events, and
    /// [renumber](HistoryCut::renumber) them in `pass_cut`. A repeated start announces the same cut. The
    /// default does nothing.
    fn expect_cut(&mut self, cut: HistoryCut) {
        let _ = cut;
    }

    /// Moves the state over a gap in the log indexes. The core calls this in the first start after a restore
    /// or a recovery, on the only member, when the whole log is applied. When this returns, the state is
    /// durable as the current snapshot, with the metadata `meta`, and its last applied entry is that of
    /// `meta`. After a crash during this call, the state machine must restore either that or an earlier
    /// state.
    ///
    /// # Errors
    /// Any error ends the start, and the next one tries again. The default always returns an error.
    async fn pass_cut(&mut self, cut: HistoryCut, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let action = format!("building snapshot {:?}, because {cut}", meta.name());
        Err(StorageError::message(
            action,
            "this state machine enables `passes_cuts` but does not implement `pass_cut`",
        ))
    }

    /// Like [`apply`](Self::apply), for entries of which at least one has a
    /// [`session`](crate::Entry::session). Returns one result for each
    /// [`Normal`](crate::EntryPayload::Normal) entry. The core calls this only for a state machine that
    /// [keeps sessions](Self::keeps_sessions).
    ///
    /// # Errors
    /// Like [`apply`](Self::apply). The default always returns an error.
    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<C>,
    ) -> Result<Vec<SessionResult<C>>, StorageError> {
        Err(StorageError::message(
            format!("applying {entries:?}"),
            "a client wrote in a session, but this state machine does not support sessions: run the binary \
             that accepted the write",
        ))
    }

    /// Returns a hash of the current state. The same state must give the same hash on every node, even after
    /// it was restored from a snapshot. `None`, the default: there is no hash.
    ///
    /// The core asks for it at the indexes that the setting `state_hash_every` selects, and for
    /// `Raft::hash_state`. Differing hashes reveal a corrupt state, or an `apply` that is not deterministic.
    /// No entries are applied during this call. So update the hash with every change, or implement
    /// [`begin_state_hash`](Self::begin_state_hash) instead.
    fn state_hash(&self) -> Option<u64> {
        None
    }

    /// Takes a view of the current state, and returns a future of its [hash](Self::state_hash). Entries may
    /// be applied before that is ready. It is polled once initially and then perhaps much later, so compute
    /// the hash on a thread. The default calls `state_hash`. If you implement [`apply_now`](Self::apply_now),
    /// implement `state_hash` too.
    async fn begin_state_hash(&mut self) -> BoxFuture<'static, Option<u64>> {
        Box::pin(std::future::ready(self.state_hash()))
    }

    /// The fence of this state, whose replica is `replica`. Default: none, so the state cannot be fenced. The
    /// core calls this once, before [`last_applied`](Self::last_applied).
    ///
    /// While it is raised, [`install_snapshot`](Self::install_snapshot) must keep a copy of the old state,
    /// and then [lift](StateFence::lift) it.
    fn fence(&mut self, replica: ReplicaOf<C>) -> Option<Arc<StateFence<C::NodeId>>> {
        let _ = replica;
        None
    }

    /// Takes a consistent view of the current state, and returns a builder that writes it. This must be
    /// quick, because no entries are applied during this call. They are applied while the builder works.
    ///
    /// `membership` is the membership in force at the last applied entry. The snapshot's metadata
    /// must contain it, and the log id of that entry.
    ///
    /// # Errors
    /// If no view can be taken. The node continues without a new snapshot.
    async fn snapshot_builder(
        &mut self,
        membership: crate::StoredMembershipOf<C>,
    ) -> Result<Box<dyn SnapshotBuilder<C>>, StorageError>;

    /// Returns a handle to the snapshots that can be used at any time. Without it, which is the default, the
    /// network uses [`current_snapshot`](Self::current_snapshot) and [`snapshot_sink`](Self::snapshot_sink),
    /// which must wait until a slow `apply` has returned. The core calls this once, when the node starts, and
    /// drops the value when it stops.
    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<C>>> {
        None
    }

    /// `Some` if the state lives in files of its own. Default `None`. The core calls this once, before all other
    /// calls.
    fn durable_state(&self) -> Option<Arc<dyn DurableState>> {
        None
    }

    /// Returns the current durable snapshot, if there is one.
    ///
    /// # Errors
    /// If there is a snapshot but it cannot be read.
    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, StorageError>;

    /// Opens a sink for the snapshot `meta`, which another node is about to send. If it is called again with
    /// the same metadata, the transfer starts from the beginning.
    ///
    /// # Errors
    /// If no sink can be opened.
    async fn snapshot_sink(
        &mut self,
        meta: &SnapshotMetaOf<C>,
    ) -> Result<Box<dyn SnapshotSink>, StorageError>;

    /// Replaces the whole state with the received snapshot `meta`. Its sink has finished before. When this
    /// returns, the snapshot is durable and is the current one, and the state is its content. After a crash
    /// during this call, the state machine must restore either the old state or the new one.
    ///
    /// # Errors
    /// If the content is missing or cannot be restored. The state must then be the same as before the call,
    /// and the node continues with it. If the state machine cannot guarantee this, it must panic, which stops
    /// the node.
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError>;
}
