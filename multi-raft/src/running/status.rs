//! What callers see of a replica: `GroupReplica` and `GroupStatus`.

use std::fmt;

use openraft_adapters::RaftTypeConfig;
use openraft_core::{Fatal, Raft};
use openraft_engine::ClusterId;
use tokio::sync::watch;

use crate::running::arrival::Standing;
use crate::running::replica::Running;

/// A node's replica of a group.
#[non_exhaustive]
pub struct GroupReplica<C: RaftTypeConfig> {
    /// The replica itself.
    pub raft: Raft<C>,
    /// The random id of the group. `None` until the group has admitted the replica.
    pub group_id: Option<ClusterId>,
    /// Like `group_id`, but before admission, the id of the group that the replica is asking to join.
    pub named_group: Option<ClusterId>,
    /// Whether the replica is joining, a member, or refused. The channel reports every change.
    pub standing: watch::Receiver<Standing>,
    /// While the replica is joining: what it is waiting for, as text for an operator.
    pub waiting: watch::Receiver<String>,
}

impl<C: RaftTypeConfig> fmt::Debug for GroupReplica<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupReplica({}, {:?})", self.raft.replica(), *self.standing.borrow())
    }
}

/// Why a replica whose metrics show `fatal` has stopped, unless it was asked to.
pub(crate) fn failure(fatal: Option<Fatal>) -> Option<Fatal> {
    fatal.filter(|fatal| *fatal != Fatal::Stopped)
}

impl<C: RaftTypeConfig> GroupReplica<C> {
    /// Why the replica has stopped unexpectedly, if it has. For example, its state machine may have panicked.
    /// It is started again when the node restarts.
    pub fn failure(&self) -> Option<Fatal> {
        failure(self.raft.metrics().borrow().fatal.clone())
    }

    pub(crate) fn of<I: RaftTypeConfig>(running: &Running<I>) -> Self {
        let arriving = running.arriving();
        Self {
            raft: running.raft.typed().clone(),
            group_id: running.identity.record().group_id,
            named_group: running.identity.group_id(),
            standing: arriving.standing.clone(),
            waiting: arriving.waiting.clone(),
        }
    }
}

/// What a node has of a group.
#[non_exhaustive]
pub enum GroupStatus<C: RaftTypeConfig> {
    /// A replica that was started. It may have [failed](GroupReplica::failure) since.
    Running(GroupReplica<C>),
    /// A replica that could not be started, or whose data could not be removed. If it only lacks its
    /// snapshot, the node keeps asking the other members for one.
    Failed {
        /// The cause.
        reason: String,
    },
    /// Nothing: the group was destroyed.
    Destroyed,
    /// A replica that is not running at the moment, because it is being created, started, halted or removed,
    /// or the node is shutting down. It may have data.
    Changing,
}

impl<C: RaftTypeConfig> fmt::Debug for GroupStatus<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Running(replica) => f.debug_tuple("Running").field(replica).finish(),
            Self::Failed { reason } => f.debug_tuple("Failed").field(reason).finish(),
            Self::Destroyed => f.write_str("Destroyed"),
            Self::Changing => f.write_str("Changing"),
        }
    }
}
