//! The engine's output: commands, which are plain data that the driver executes.
//!
//! Commands run on lanes: the log (`SaveVote`, `AppendInputEntries`, `AppendOwnEntry`, `TruncateLog`,
//! `PurgeLog`, `SaveCommitted`), the state machine (`LeaderCommit`, `FollowerCommit`, `BuildSnapshot`,
//! `InstallSnapshot`), and one lane for each peer. The driver submits the commands of a lane in the order in
//! which the engine emitted them. Different lanes do not wait for each other. The driver never has to delay a
//! command: if one depends on the result of another lane, the engine emits it only after the driver has
//! reported that result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    AppendReply, ChangePrecondition, ClusterVersion, HeartbeatReply, InvalidChange, LeaderId, LogId,
    Membership, Node, NodeId, ReadIndexReply, Replica, SnapshotMeta, SnapshotReply, TimeoutNowReply,
    TimeoutNowRequest, Vote, VoteReply, VoteRequest,
};

/// Something for the driver to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum Command<NID: NodeId, N: Node> {
    /// Log lane: save the vote as write `io`.
    SaveVote {
        /// The write's number; report it with
        /// [`Engine::handle_log_flushed`](crate::Engine::handle_log_flushed).
        io: u64,
        /// The vote to save.
        vote: Vote<NID>,
        /// The longest promise that the node may give under this vote. Save it in the same record, see
        /// [`SavedVote`](crate::SavedVote).
        promise_cap: Duration,
    },
    /// Log lane: append the entries from `first` to `last` as write `io`. The driver has them: they were just
    /// proposed, or came with the append just handled. They become part of the log in memory immediately, before
    /// they are durable.
    AppendInputEntries {
        /// The write's number.
        io: u64,
        /// The first index.
        first: u64,
        /// The last entry.
        last: LogId<NID>,
    },
    /// Log lane: append an entry that the engine itself writes.
    AppendOwnEntry {
        /// The write's number.
        io: u64,
        /// The log id of the entry.
        log_id: LogId<NID>,
        /// The content of the entry.
        payload: OwnPayload<NID, N>,
    },
    /// Log lane: drop the entries from `since` on.
    TruncateLog {
        /// The write's number.
        io: u64,
        /// The first index dropped.
        since: u64,
    },
    /// Log lane: drop the entries up to `upto`, which a durable snapshot covers.
    PurgeLog {
        /// The write's number.
        io: u64,
        /// The last entry to drop. If the log does not have this entry, drop the whole log.
        upto: LogId<NID>,
    },
    /// Log lane: save the commit hint, which speeds up the next start. The driver does not report the
    /// completion of this write.
    SaveCommitted {
        /// The last entry that is committed, and durable here.
        committed: LogId<NID>,
    },
    /// State machine lane: apply these entries and answer the writes that wait for them.
    LeaderCommit {
        /// The first index.
        since: u64,
        /// The last entry.
        upto: LogId<NID>,
    },
    /// State machine lane: apply these entries, and answer the writes that wait for them. This node may have
    /// proposed them while it was the leader.
    FollowerCommit {
        /// The first index.
        since: u64,
        /// The last entry.
        upto: LogId<NID>,
    },
    /// State machine lane: build a snapshot of the state as it is after the lane's earlier commands. Report
    /// it with [`Engine::handle_snapshot_built`](crate::Engine::handle_snapshot_built).
    BuildSnapshot,
    /// State machine lane: install the snapshot that was received. Report it with
    /// [`Engine::handle_snapshot_installed`](crate::Engine::handle_snapshot_installed).
    InstallSnapshot {
        /// Describes the snapshot.
        meta: SnapshotMeta<NID, N>,
    },
    /// Start and stop replication tasks. All others continue.
    RebuildReplications {
        /// The followers that get a task.
        start: Vec<ReplicationTarget<NID, N>>,
        /// The sessions whose tasks end.
        stop: Vec<u64>,
    },
    /// Peer lanes, all followers: the log now ends with `last`, so there are entries to send.
    ReplicateInputEntries {
        /// The last entry.
        last: LogId<NID>,
    },
    /// Peer lanes, all followers: the log is committed up to `committed`.
    ReplicateCommitted {
        /// The last committed entry.
        committed: LogId<NID>,
    },
    /// Peer lanes, all followers: send a heartbeat with this position.
    SendHeartbeat {
        /// The position to send.
        position: u64,
    },
    /// Ask `to` for its vote.
    SendVote {
        /// The receiver.
        to: NID,
        /// Its address.
        node: N,
        /// The request.
        request: VoteRequest<NID>,
    },
    /// Tell `to` to campaign immediately.
    SendTimeoutNow {
        /// The receiver.
        to: NID,
        /// Its address.
        node: N,
        /// The request.
        request: TimeoutNowRequest<NID>,
    },
    /// Answer the call that came with `token`.
    Respond {
        /// The token of the call.
        token: u64,
        /// The answer.
        reply: Reply<NID>,
    },
    /// This node has lost its leadership, so the next leader decides the fate of every write that was proposed
    /// here at index `since` or later. Answer each that its outcome is unknown, either immediately or once
    /// nothing has been applied at its index for some time.
    AbandonWrites {
        /// The first index that is not known to be committed.
        since: u64,
    },
}

impl<NID: NodeId, N: Node> Command<NID, N> {
    /// The number of the log write that this command requests. `None` if it requests no write, or one whose
    /// completion is not reported.
    pub fn io(&self) -> Option<u64> {
        match self {
            Command::SaveVote { io, .. }
            | Command::AppendInputEntries { io, .. }
            | Command::AppendOwnEntry { io, .. }
            | Command::TruncateLog { io, .. }
            | Command::PurgeLog { io, .. } => Some(*io),
            _ => None,
        }
    }
}

/// An entry that the engine writes itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum OwnPayload<NID: NodeId, N: Node> {
    /// A new leader's first entry.
    Blank,
    /// A membership.
    Membership(Membership<NID, N>),
}

/// A follower that gets a replication task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound = "")]
pub struct ReplicationTarget<NID: NodeId, N: Node> {
    /// The follower, and its store.
    pub replica: Replica<NID>,
    /// Its address.
    pub node: N,
    /// Identifies this task in all of its reports.
    pub session: u64,
    /// The last entry of the leader's log when the task starts.
    pub last: Option<LogId<NID>>,
}

/// An answer to a call that came with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub enum Reply<NID: NodeId> {
    /// To [`Engine::handle_vote_request`](crate::Engine::handle_vote_request).
    Vote(VoteReply<NID>),
    /// To [`Engine::handle_heartbeat`](crate::Engine::handle_heartbeat).
    Heartbeat(HeartbeatReply<NID>),
    /// To [`Engine::handle_timeout_now`](crate::Engine::handle_timeout_now).
    TimeoutNow(TimeoutNowReply<NID>),
    /// To [`Engine::change_membership`](crate::Engine::change_membership),
    /// [`Engine::force_membership_change`](crate::Engine::force_membership_change) and
    /// [`Engine::raise_version`](crate::Engine::raise_version): the committed entry that holds the final
    /// membership, or the reason why nothing was changed or why the outcome is unknown.
    Membership(Result<LogId<NID>, ChangeRefused<NID>>),
    /// To [`Engine::transfer_leader`](crate::Engine::transfer_leader): `Ok` when this node no longer leads,
    /// or why leadership was not handed over.
    Transfer(Result<(), TransferRefused<NID>>),
    /// To [`Engine::handle_append`](crate::Engine::handle_append).
    Append(AppendReply<NID>),
    /// To [`Engine::handle_install_snapshot`](crate::Engine::handle_install_snapshot).
    Snapshot(SnapshotReply<NID>),
    /// To [`Engine::initialize`](crate::Engine::initialize): `Ok` when the initial membership is durable.
    Initialize(Result<(), InitializeError<NID>>),
    /// To [`Engine::read_index`](crate::Engine::read_index) and
    /// [`Engine::read_lease`](crate::Engine::read_lease): the state machine has applied everything up to this
    /// entry, which includes everything that was committed when the read arrived. Or to
    /// [`Engine::await_applied`](crate::Engine::await_applied): the state machine has applied the entry that
    /// was asked for.
    Read(Result<LogId<NID>, ReadRefused<NID>>),
    /// To [`Engine::handle_read_index`](crate::Engine::handle_read_index).
    ReadIndex(ReadIndexReply<NID>),
}

/// Why a cluster was not initialised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum InitializeError<NID: NodeId> {
    /// The node has a log already, so it belongs to a cluster.
    #[error(
        "this node already belongs to a cluster: its log ends with {}, and its vote is {vote}",
        named(.last_log_id)
    )]
    NotAllowed {
        /// The last entry.
        last_log_id: Option<LogId<NID>>,
        /// The vote.
        vote: Vote<NID>,
    },
    /// The initial list does not name this node on this store.
    #[error("the initial member list does not include this node with its current store, {me}")]
    NotInList {
        /// This node.
        me: Replica<NID>,
    },
    /// The initial list does not give a valid membership.
    #[error("the initial member list is invalid: {0}")]
    Invalid(String),
}

/// Why a membership was not changed. Except for [`LeadershipLost`](ChangeRefused::LeadershipLost), no change
/// has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum ChangeRefused<NID: NodeId> {
    /// This node does not lead.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NID>,
    },
    /// Leadership is being handed over.
    #[error("leadership is being transferred to node {to}; try again when the transfer has finished")]
    Transferring {
        /// The node that leadership is being handed to.
        to: NID,
    },
    /// This leadership has just begun: its first entry is not committed yet (Ongaro, "bug in single-server
    /// membership changes", 2015).
    #[error("the leader was just elected; try again once its first entry is committed")]
    NotReady,
    /// Another change is under way.
    #[error("another membership change is in progress, to voters {}", list(.voters))]
    InProgress {
        /// The entry that holds the current membership.
        log_id: LogId<NID>,
        /// The voters after that change.
        voters: BTreeSet<NID>,
    },
    /// A precondition does not hold.
    #[error(
        "precondition failed: {expected}, but the membership is from entry {}, the log ends with {}, and the \
         leader is {leader}",
        named(.membership), named(.last_log)
    )]
    Precondition {
        /// The precondition.
        expected: ChangePrecondition<NID>,
        /// The entry that holds the current membership.
        membership: Option<LogId<NID>>,
        /// The last entry of the log.
        last_log: Option<LogId<NID>>,
        /// The leader.
        leader: LeaderId<NID>,
    },
    /// The change does not lead to a valid membership.
    #[error(transparent)]
    Invalid(InvalidChange<NID>),
    /// A node that would become a voter is lagging, so the cluster would have to wait for it (thesis 4.2.1).
    #[error(
        "node {id} has not caught up (replicated: {}; leader's last entry: {}){}: add it as a learner with \
         automatic promotion, or try again later",
        index(.matched), index(.last), if *.reachable { "" } else { " and is not responding" }
    )]
    NotCaughtUp {
        /// The node.
        id: NID,
        /// The last index that is known to be durable there.
        matched: Option<u64>,
        /// The last index of the leader's log.
        last: Option<u64>,
        /// Whether it answers.
        reachable: bool,
    },
    /// Some voters are not responding. Without them, the cluster could commit nothing after the change: no
    /// write, and no further membership change.
    #[error(
        "voters {} are not responding, and after this change the cluster would have no quorum without them: \
         start them or remove them from the cluster first, or force the change if you are sure",
        list(.silent)
    )]
    VotersSilent {
        /// The voters that did not answer.
        silent: BTreeSet<NID>,
    },
    /// The requested version is newer than this binary supports.
    #[error(
        "this binary only supports cluster versions up to {}, not {to}: upgrade all nodes first",
        ClusterVersion::NEWEST
    )]
    UnknownVersion {
        /// The version that was asked for.
        to: ClusterVersion,
    },
    /// Not all members have shown that they understand the version, and the version of the cluster never
    /// exceeds what a member understands.
    #[error("cannot raise the cluster to version {to}: {}", who_is_behind(.behind))]
    MembersBehind {
        /// The version that was asked for.
        to: ClusterVersion,
        /// The members that are behind, each with the newest version that it has reported. `None` if it has
        /// reported none, or is not responding.
        behind: BTreeMap<NID, Option<ClusterVersion>>,
    },
    /// This node lost its leadership during the change. The next leader finishes the change if its log has
    /// the change's first entry. Otherwise nothing was changed.
    #[error("leadership was lost after the change started, so its outcome is unknown: check the membership")]
    LeadershipLost,
    /// The change needs a later version of the cluster.
    #[error(
        "this requires cluster version {needed}, but the cluster is at version {version}: finish the upgrade \
         with `raise-version` first"
    )]
    VersionTooLow {
        /// The version of the cluster.
        version: ClusterVersion,
        /// The first version that allows the change.
        needed: ClusterVersion,
    },
}

/// The log id as text for an operator, `nothing` if there is none.
fn named<NID: NodeId>(log_id: &Option<LogId<NID>>) -> String {
    log_id.map_or_else(|| "nothing".to_owned(), |log_id| log_id.to_string())
}

/// The index as text for an operator, `nothing` if there is none.
fn index(index: &Option<u64>) -> String {
    index.map_or_else(|| "nothing".to_owned(), |index| format!("index {index}"))
}

/// The members that do not understand a version, as text for an operator.
fn who_is_behind<NID: NodeId>(members: &BTreeMap<NID, Option<ClusterVersion>>) -> String {
    let each = members.iter().map(|(id, known)| match known {
        Some(known) => format!("node {id} only supports versions up to {known}, so upgrade it first"),
        None => format!("node {id} is not responding, so start or remove it first"),
    });
    each.collect::<Vec<_>>().join("; ")
}

/// The ids as text for an operator.
fn list<NID: NodeId>(ids: &BTreeSet<NID>) -> String {
    let names: Vec<String> = ids.iter().map(NID::to_string).collect();
    format!("{{{}}}", names.join(","))
}

/// Why this node does not serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum ReadRefused<NID: NodeId> {
    /// This node does not lead, or has lost its leadership while the read waited.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NID>,
    },
    /// Too many reads are already waiting.
    Overloaded,
}

/// Why leadership was not handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum TransferRefused<NID: NodeId> {
    /// This node does not lead, or has lost its leadership for another reason.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NID>,
    },
    /// The requested target is not another voter, or is not responding. If no target was given, no other
    /// voter is responding.
    #[error("no transfer target: it must be another voter that is responding")]
    NoTarget,
    /// Another transfer is under way.
    #[error("leadership is already being transferred to node {to}")]
    InProgress {
        /// The node that leadership is being handed to.
        to: NID,
    },
    /// The target did not take over in time. This node is still the leader, and accepts proposals again.
    #[error("node {to} did not take over in time; this node remains the leader")]
    TimedOut {
        /// The target.
        to: NID,
    },
}
