//! The errors that callers get: one small enum for each operation.

use openraft_adapters::{
    Fatal, LogIdOf, MembershipOf, NetworkError, RaftTypeConfig, SessionError, StorageError,
};
use openraft_engine::{ClusterVersion, Replica};

use crate::InvalidConfig;

/// This node does not lead. Contains the leader, if this node knows it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node is not the leader{}",
    .leader.as_ref().map(|(id, _)| format!("; node {id} is"))
        .unwrap_or_else(|| ", and does not know who is".into())
)]
pub struct ForwardToLeader<C: RaftTypeConfig> {
    /// The id of the leader, and its address as the membership has it.
    pub leader: Option<(C::NodeId, C::Node)>,
}

impl<C: RaftTypeConfig> ForwardToLeader<C> {
    /// The leader, with its address from `membership`.
    pub(crate) fn of(membership: &MembershipOf<C>, leader: Option<C::NodeId>) -> Self {
        let nodes = membership.nodes();
        Self { leader: leader.and_then(|id| nodes.get(&id).map(|member| (id, member.node.clone()))) }
    }
}

/// Why a write has no reply. Unless the error is [`OutcomeUnknown`](WriteError::OutcomeUnknown),
/// [`Session`](WriteError::Session) or [`Fatal`](WriteError::Fatal), the write has no effect, and will have
/// none.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError<C: RaftTypeConfig> {
    /// Not proposed: this node does not lead. Or it led when it proposed the write, and the next leader has
    /// committed another entry in its place. Ask the leader.
    #[error(transparent)]
    NotLeader(#[from] ForwardToLeader<C>),
    /// Not proposed: too many bytes are still being processed. Try again after a pause.
    #[error("overloaded: {held} of {limit} bytes {by}")]
    Overloaded {
        /// Which limit was reached.
        by: WriteLimit,
        /// How many bytes count for this limit now.
        held: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// Not proposed: it is larger than `max_proposal_bytes`.
    #[error("the proposal is {size} bytes, but the limit is {limit}: split it, or raise max_proposal_bytes")]
    TooLarge {
        /// The size of its stored form, in bytes.
        size: u64,
        /// The limit, in bytes.
        limit: u64,
    },
    /// Not proposed: its deadline passed while it waited to be proposed.
    #[error("the write's deadline passed before it was proposed")]
    NotProposedInTime,
    /// It was proposed. It may be committed already, may be committed later, or never.
    #[error("the outcome is unknown: {reason}")]
    OutcomeUnknown {
        /// Why the outcome is unknown.
        reason: &'static str,
    },
    /// Not proposed: this cluster accepts no writes in client sessions.
    #[error("cannot write in a client session: {reason}")]
    NoSessions {
        /// Why not, and what to do.
        reason: &'static str,
    },
    /// It was proposed in a client session, and was not executed. But if the client has sent it before, it
    /// may have been executed then.
    #[error("not executed: {0}")]
    Session(#[from] SessionError),
    /// The node has stopped. If the write had been proposed, its outcome is unknown.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Not proposed: the state has reached its size limit, the command needs a newer application version, or
    /// its key belongs to another group.
    #[error("refused: {reason}")]
    Refused {
        /// Why, and what to do.
        reason: String,
    },
}

/// The limit for which a write was refused as overloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteLimit {
    /// Half of `memory_budget_bytes`: entries that are still being processed use all of it.
    Memory,
    /// `max_uncommitted_bytes`: a quorum is slow or does not answer.
    Uncommitted,
    /// `max_unapplied_bytes`: the state machine is slow.
    Unapplied,
}

impl std::fmt::Display for WriteLimit {
    /// Says what the bytes are waiting for, and what to do.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            WriteLimit::Memory => "are held by pending writes; try again later, or raise memory_budget_bytes",
            WriteLimit::Uncommitted => {
                "are waiting for a quorum to commit them; try again later, and check for slow or unreachable \
                 followers (or raise max_uncommitted_bytes)"
            }
            WriteLimit::Unapplied => {
                "are committed and waiting for the state machine; try again later, and check why it is slow \
                 (or raise max_unapplied_bytes)"
            }
        })
    }
}

impl<C: RaftTypeConfig> WriteError<C> {
    /// Whether the write may still take effect, or may already have done so.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Session(SessionError::Moved | SessionError::OtherSlot | SessionError::Skipped) => false,
            Self::OutcomeUnknown { .. } | Self::Session(_) | Self::Fatal(_) => true,
            _ => false,
        }
    }
}

/// Why a linearizable read was not served. It is safe to ask again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadIndexError<C: RaftTypeConfig> {
    /// This node does not lead. Ask the leader.
    #[error(transparent)]
    NotLeader(#[from] ForwardToLeader<C>),
    /// Too many reads wait. Try again after a pause.
    #[error("overloaded: too many reads are waiting (max_waiting_reads); try again later")]
    Overloaded,
    /// No quorum confirmed the leader in time, or this node did not apply the entries in time.
    #[error("the read timed out: no quorum confirmed the leader, or this node did not catch up with it")]
    TimedOut,
    /// This node asked its leader for the read index and got no answer. If the leader has failed, another one
    /// will be elected.
    #[error("the leader, node {leader}, did not answer the read index request: {error}")]
    Unanswered {
        /// The leader that was asked.
        leader: C::NodeId,
        /// Why there was no answer.
        error: NetworkError,
    },
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why leadership was not handed over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError<C: RaftTypeConfig> {
    /// This node does not lead. Ask the leader.
    #[error(transparent)]
    NotLeader(#[from] ForwardToLeader<C>),
    /// There is no suitable target, or it did not take over in time. This node continues to lead.
    #[error(transparent)]
    Refused(openraft_engine::TransferRefused<C::NodeId>),
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why the membership was not changed. Unless the error is a refusal with [`ChangeRefused::LeadershipLost`],
/// or [`Fatal`](ChangeMembershipError::Fatal), no change was begun.
///
/// [`ChangeRefused::LeadershipLost`]: openraft_engine::ChangeRefused::LeadershipLost
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeMembershipError<C: RaftTypeConfig> {
    /// This node does not lead. Ask the leader.
    #[error(transparent)]
    NotLeader(#[from] ForwardToLeader<C>),
    /// The leader refuses the change, or it lost its leadership meanwhile.
    #[error(transparent)]
    Refused(openraft_engine::ChangeRefused<C::NodeId>),
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// Why a cluster was not initialised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InitializeError<C: RaftTypeConfig> {
    /// The list of nodes is invalid or does not contain this node, or this node already has a log.
    #[error(transparent)]
    Refused(openraft_engine::InitializeError<C::NodeId>),
    /// The node has stopped.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// The prefix of what a start [reports](crate::Raft::start_reporting) while the disk is full. The cause
/// follows it.
pub const FOR_ROOM: &str = "for free space on its disk";

/// Why a node did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StartError<C: RaftTypeConfig> {
    /// The configuration cannot work.
    #[error("invalid configuration: {0}")]
    Config(#[from] InvalidConfig),
    /// The log store or the state machine cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The cluster is at a version that this binary does not support.
    #[error(
        "the cluster is at version {cluster}, but this binary only supports versions up to {}: run the newer \
         release that this node ran before",
        ClusterVersion::NEWEST
    )]
    NewerVersion {
        /// The version of the cluster.
        cluster: ClusterVersion,
    },
    /// According to the log, this node runs on another store.
    #[error("the log records a different store for node {} than {me}: was a directory copied?", me.node_id)]
    OtherStore {
        /// This node, and the store on which it was started.
        me: Replica<C::NodeId>,
    },
    /// The state machine has applied less than its own snapshot covers. The entries between the two would
    /// never be applied.
    #[error(
        "the state machine has applied {}, but its own snapshot covers {}: \
         it must restore the snapshot before it reports what it has applied",
        entries_up_to(*applied),
        entries_up_to(*snapshot)
    )]
    BehindSnapshot {
        /// The last entry applied.
        applied: Option<u64>,
        /// The last entry that the snapshot covers.
        snapshot: Option<u64>,
    },
    /// The log and the state machine do not match: entries are missing between them.
    #[error(
        "the state machine has applied {}, but the log has {}: {}",
        entries_up_to(*applied),
        entries_between(*purged, *last),
        gap_remedy(applied > last)
    )]
    Gap {
        /// The last entry applied.
        applied: Option<u64>,
        /// The last entry purged.
        purged: Option<u64>,
        /// The last entry of the log.
        last: Option<u64>,
    },
    /// The state was not built from this log: it belongs to another cluster or another history.
    #[error(
        "the state machine has applied entry {}, but the log has {} at that index: this state does not \
         belong to this log; put the node's own state back, or move this one aside",
        .applied, .logged
    )]
    ForeignState {
        /// The last entry applied.
        applied: LogIdOf<C>,
        /// The entry of the log with the same index.
        logged: LogIdOf<C>,
    },
    /// The replica needs the snapshot of another member, and none has sent one. Only
    /// [`Raft::try_start_group`](crate::Raft::try_start_group) returns this: try again later.
    #[error("it is waiting for a snapshot from another member, because it cannot restore its own ({cause})")]
    NoSnapshotYet {
        /// Why its own state cannot be restored.
        cause: String,
    },
    /// The disk has no free space for what an on-disk state must write at startup. Only
    /// [`Raft::try_start_group`](crate::Raft::try_start_group) returns this: try again later.
    #[error("it waits {FOR_ROOM} ({cause})")]
    NoRoomYet {
        /// The operation that failed.
        cause: String,
    },
}

fn gap_remedy(state_is_ahead: bool) -> &'static str {
    match state_is_ahead {
        true => {
            "the state machine's files and the log come from different points in time or different stores; \
             put the matching log back, or, to rejoin with a new store, move the state machine's files aside \
             too and restart"
        }
        false => {
            "the snapshot is corrupt or missing; replace this member (`raftctl member replace ID`), or restore \
             a backup if it is the only member"
        }
    }
}

fn entries_up_to(last: Option<u64>) -> String {
    last.map_or_else(|| "no entries".to_owned(), |last| format!("all entries up to {last}"))
}

/// Describes the contents of a log that ends at `last` and was purged up to `purged`.
fn entries_between(purged: Option<u64>, last: Option<u64>) -> String {
    let first = purged.map_or(0, |purged| purged + 1);
    match last.filter(|last| *last >= first) {
        Some(last) => format!("only entries {first} to {last}"),
        None => format!("no entries left, and its next index is {first}"),
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::declare_raft_types;

    use super::*;

    declare_raft_types!(T: D = u64);

    #[test]
    fn a_gap_between_state_and_log_is_told_in_words() {
        let words = |applied, purged, last| StartError::<T>::Gap { applied, purged, last }.to_string();
        for (gap, told) in [
            (
                words(None, Some(301), Some(302)),
                "has applied no entries, but the log has only entries 302 to 302:",
            ),
            (
                words(Some(9), None, Some(4)),
                "has applied all entries up to 9, but the log has only entries 0 to 4:",
            ),
            (
                words(None, Some(301), Some(301)),
                "has applied no entries, but the log has no entries left, and its next index is 302:",
            ),
        ] {
            assert!(gap.contains(told), "{gap}");
        }
    }
}
