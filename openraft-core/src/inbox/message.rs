//! What reaches the core: `RaftMsg` from callers, peers and replication, `Notification` from its own I/O.

use std::sync::Arc;

use bytes::Bytes;
use openraft_adapters::{
    AppendEntriesRequest, ClientSession, LogIdOf, LogPart, NetworkError, RaftTypeConfig, ReplicaOf,
    SnapshotHeaderOf, SnapshotMetaOf, SnapshotReplyOf, StorageError, VoteOf,
};
use openraft_engine::{
    AppendHeader, AppendReply, ChangePrecondition, ChangeRefused, ClusterVersion, HeartbeatReply,
    HeartbeatRequest, InitialNodes, InitializeError, MembershipChange, ReadIndexReply, ReadIndexRequest,
    ReadRefused, StateHash, TimeoutNowReply, TimeoutNowRequest, Timestamp, TransferRefused, VoteReply,
    VoteRequest,
};
use tokio::sync::oneshot;

use crate::Fatal;
use crate::host::tickets::Ticket;
use crate::inbox::gate::GatePermit;
use crate::inbox::write_caller::WriteCaller;
use crate::observe::write_times::WriteObserver;

/// A write, or several, on the way to the core.
pub(crate) struct ClientWriteRequest<C: RaftTypeConfig> {
    pub(crate) proposals: Proposals<C>,
    /// Boxed, so that a write is no larger than the other messages.
    pub(crate) attachments: Option<Box<Attachments>>,
    /// The weight of their entries, which is reserved in the budget.
    pub(crate) weight: u64,
    pub(crate) deadline: Timestamp,
    pub(crate) caller: WriteCaller<C>,
}

/// What may come with a single proposal.
#[derive(Default)]
pub(crate) struct Attachments {
    /// The bytes from which it was decoded.
    pub(crate) encoded: Option<Bytes>,
    pub(crate) observer: Option<Arc<dyn WriteObserver>>,
}

impl Attachments {
    pub(crate) fn boxed_unless_empty(self) -> Option<Box<Self>> {
        let is_empty = self.encoded.is_none() && self.observer.is_none();
        if is_empty { None } else { Some(Box::new(self)) }
    }
}

/// What a caller proposes in one call.
pub(crate) enum Proposals<C: RaftTypeConfig> {
    One(C::D),
    /// They follow one another in the log.
    Many(Vec<C::D>),
    InSession(Box<SessionWrite<C>>),
    /// It is proposed only in this term.
    InTerm(Box<(u64, C::D)>),
    /// Edits of the plan, encoded.
    OfPlan(Vec<u8>),
    Decision(Box<Decision<C>>),
}

/// Edits of the plan that end a hold. They are proposed only in this term, and directly under this membership.
pub(crate) struct Decision<C: RaftTypeConfig> {
    pub(crate) term: u64,
    pub(crate) membership: Option<LogIdOf<C>>,
    pub(crate) change: Vec<u8>,
}

/// A write in a client session.
pub(crate) struct SessionWrite<C: RaftTypeConfig> {
    pub(crate) session: ClientSession,
    /// `None` opens the session.
    pub(crate) data: Option<C::D>,
}

impl<C: RaftTypeConfig> Proposals<C> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::One(_) | Self::InSession(_) | Self::InTerm(_) | Self::OfPlan(_) | Self::Decision(_) => 1,
            Self::Many(all) => all.len(),
        }
    }
}

/// A peer's call that waits for its answer. It counts in the limit on peers' messages until it is answered,
/// even if the peer has given up. So fast retries cannot make the core use more memory.
pub(crate) struct PeerCall<T> {
    tx: oneshot::Sender<T>,
    _permit: GatePermit,
}

impl<T> PeerCall<T> {
    pub(crate) fn new(tx: oneshot::Sender<T>, permit: GatePermit) -> Self {
        Self { tx, _permit: permit }
    }

    /// Sends the answer. It is dropped if the peer no longer waits.
    pub(crate) fn answer(self, reply: T) {
        let _ = self.tx.send(reply);
    }
}

/// A message to the core.
pub(crate) enum RaftMsg<C: RaftTypeConfig> {
    /// A caller writes. The inbox keeps writes in a queue of their own, from which the core takes them as one
    /// batch.
    ClientWriteRequest(ClientWriteRequest<C>),
    /// A peer's append; the entries' weight is held in the budget.
    AppendEntries { request: AppendEntriesRequest<C>, tx: PeerCall<AppendReply<C::NodeId>> },
    /// A peer's append whose entries do not fit in the memory budget.
    AppendOverBudget { header: AppendHeader<C::NodeId>, tx: PeerCall<AppendReply<C::NodeId>> },
    /// A peer's heartbeat.
    Heartbeat { request: HeartbeatRequest<C::NodeId>, tx: PeerCall<HeartbeatReply<C::NodeId>> },
    /// A leader's request to campaign immediately.
    TimeoutNow { request: TimeoutNowRequest<C::NodeId>, tx: PeerCall<TimeoutNowReply<C::NodeId>> },
    /// A follower's request for the read index.
    ReadIndex { request: ReadIndexRequest<C::NodeId>, tx: PeerCall<ReadIndexReply<C::NodeId>> },
    /// A peer's vote request.
    Vote { request: VoteRequest<C::NodeId>, tx: PeerCall<VoteReply<C::NodeId>> },
    /// A peer's snapshot, received and durable.
    InstallSnapshot { header: SnapshotHeaderOf<C>, tx: PeerCall<SnapshotReplyOf<C>> },
    /// A caller bootstraps a cluster.
    Initialize {
        nodes: InitialNodes<C::NodeId, C::Node>,
        tx: oneshot::Sender<Result<(), InitializeError<C::NodeId>>>,
    },
    /// A caller wants to read.
    EnsureLinearizable { policy: ReadPolicy, deadline: Timestamp, tx: oneshot::Sender<ReadResult<C>> },
    /// A caller changes the membership.
    ChangeMembership {
        change: MembershipChange<C::NodeId, C::Node>,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
        check: VoterCheck,
        tx: oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>,
    },
    /// A caller raises the version of the cluster, to the given one or to the newest that all members know.
    RaiseVersion {
        to: Option<ClusterVersion>,
        tx: oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>,
    },
    /// A caller raises the version of a new cluster to one that all its first nodes know.
    RaiseAgreedVersion {
        to: ClusterVersion,
        requires_token: bool,
        tx: oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>,
    },
    /// A caller sets whether nodes demand the cluster's token from each other.
    SetTokenRequired {
        required: bool,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
        tx: oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>,
    },
    /// A caller raises the version of the application.
    RaiseAppVersion {
        to: u16,
        preconditions: Vec<ChangePrecondition<C::NodeId>>,
        tx: oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>,
    },
    /// A caller hands leadership over.
    TransferLeader { to: Option<C::NodeId>, tx: oneshot::Sender<Result<(), TransferRefused<C::NodeId>>> },
    /// A caller triggers an action. The answer says whether there was anything to do.
    Trigger { what: Triggered<C>, tx: oneshot::Sender<bool> },
    /// A caller asks for the size of the log from index `first` on.
    LogBytes { first: u64, tx: oneshot::Sender<u64> },
    /// A replication task has put a report into its outbox.
    UpdateReplicationMatched { target: C::NodeId, session: u64 },
    /// A peer has answered a vote request.
    VoteReplied { asked: VoteOf<C>, reply: VoteReply<C::NodeId> },
    /// The outcome of this node's read index request `number`.
    ReadIndexAnswered { number: u64, answer: Result<ReadIndexReply<C::NodeId>, NetworkError> },
    /// The outcome of this node's request `number` for a member's log entries.
    LogRead { number: u64, answer: Result<LogPart<C>, NetworkError> },
    /// The snapshot that this node requested from a member has been received and is durable. `None` if the
    /// fetch failed.
    SnapshotFetched { meta: Option<SnapshotMetaOf<C>> },
    /// A follower lacks an entry that is purged here, or has no space for the entries that it lacks.
    SnapshotWanted { by: ReplicaOf<C> },
    /// A member without a state needs a newer snapshot than this node has.
    BuildSnapshot,
    /// This node's snapshot cannot be read.
    SnapshotCorrupt,
    /// A caller stops the node.
    Shutdown { deadline: Timestamp },
}

/// Whether the voters must answer the leader before a change of members begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VoterCheck {
    Required,
    Skipped,
}

/// What a caller may want done now.
pub(crate) enum Triggered<C: RaftTypeConfig> {
    Elect,
    Heartbeat,
    RetryFollowers,
    Snapshot,
    Purge,
    ForgetLeader,
    DoubtLeader,
    /// Only asks whether the history lacks this entry.
    Lacks(LogIdOf<C>),
    Contradiction,
    ReleaseHold,
    PurgeForSpace {
        end: u64,
        spares_transfers: bool,
    },
}

/// How a node makes sure that a read is linearizable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadPolicy {
    /// The leader asks a quorum to confirm that it still leads (thesis 6.4). This is correct whatever the
    /// clocks do.
    #[default]
    ReadIndex,
    /// The leader reads without asking, as long as the promises of its followers are valid (thesis 6.4.1). It
    /// only waits until it has applied what is committed now. Without valid promises, or if
    /// [`Config::lease_reads`](crate::Config::lease_reads) is not set, this is the same as
    /// [`ReadIndex`](ReadPolicy::ReadIndex). It is correct only if the clocks of all nodes run at about the
    /// same rate and none of them stops: see [`Config::lease_reads`](crate::Config::lease_reads).
    Lease,
    /// A node that does not lead asks the leader for its read index, and then waits until it has applied that
    /// much itself (thesis 6.4). So learners and followers can serve reads too. Each node has one request in
    /// flight at a time; reads that arrive meanwhile share the next one. On the leader this is the same as
    /// [`ReadIndex`](ReadPolicy::ReadIndex).
    Follower,
}

/// The result of a read: the last applied entry, or an error.
pub(crate) type ReadResult<C> = Result<LogIdOf<C>, ReadFailure<<C as RaftTypeConfig>::NodeId>>;

/// Why a read was not served.
#[derive(Clone, Debug)]
pub(crate) enum ReadFailure<NID: openraft_engine::NodeId> {
    Refused(ReadRefused<NID>),
    /// The leader that this node asked did not answer.
    Unanswered {
        leader: NID,
        error: NetworkError,
    },
    TimedOut,
}

/// The results of the core's own I/O.
pub(crate) enum Notification<C: RaftTypeConfig> {
    /// The log lane is durable through write `io`, or failed.
    LogFlushed { io: u64, result: Result<(), StorageError> },
    /// The state machine has applied everything up to `log_id`.
    Applied { log_id: LogIdOf<C> },
    /// The state machine has hashed itself.
    StateHashed { own: StateHash },
    /// Building a snapshot has succeeded or failed.
    SnapshotBuilt { result: Result<SnapshotMetaOf<C>, StorageError>, took: std::time::Duration },
    /// Installing a received snapshot has succeeded or failed.
    SnapshotInstalled { result: Result<(), StorageError> },
    /// A read has hit a corrupt entry.
    EntriesCorrupt { error: StorageError },
    /// The state machine has applied everything before the entry `next`, whose stored copy is corrupt.
    ApplyStopped { next: u64, error: StorageError },
    /// The state machine has applied everything before the entry `next`, and holds that one.
    ApplyHeld { next: u64 },
    /// The state has a fault. If `stopped_at` is set, applying has stopped before that entry.
    StateFault { stopped_at: Option<u64> },
    /// The log store has overwritten corrupt entries with good copies, or failed to.
    EntriesRepaired { result: Result<(), StorageError> },
    /// This group may campaign now.
    MayCampaign { ticket: Ticket },
    /// The state machine cannot continue.
    StateMachineFailed { fatal: Fatal },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::T;

    openraft_adapters::declare_raft_types!(Wide: D = [u64; 20]);

    #[test]
    fn a_proposal_of_160_bytes_in_place_makes_no_message_larger() {
        assert_eq!(size_of::<RaftMsg<Wide>>(), size_of::<RaftMsg<T>>());
    }
}
