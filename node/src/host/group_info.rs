//! The status of a node's replica of a group other than group 0.

use openraft_multi::Standing;
use serde::{Deserialize, Serialize};

use super::quarantine;
use super::reasons::waits_for_state;
use super::role::ReplicaRole;
use crate::erased::groups::{AnyGroupReplica, AnyGroupStatus};
use crate::host::replica::Replica;

/// The status of a node's replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// The number of the group.
    pub group: u64,
    /// One of the values of [`NodeStatus::role`](crate::NodeStatus::role), or `joining`, `failed` (the
    /// replica could not start or stopped on its own), `changing` (the node is starting, halting or removing
    /// it) or `destroyed` (the group no longer exists).
    pub role: String,
    /// The term of the replica's current vote.
    pub term: u64,
    /// The id of the leader, if this replica knows it.
    pub leader: Option<u64>,
    /// The ids of the voters.
    pub voters: Vec<u64>,
    /// The ids of the learners.
    pub learners: Vec<u64>,
    /// The index of the last entry that this replica has applied.
    pub applied_index: Option<u64>,
    /// What the replica is waiting for, or why it is not running.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub waiting_for: String,
}

impl Replica {
    /// See [`RaftNode::group_list`](crate::RaftNode::group_list).
    pub(crate) fn group_list(&self) -> Vec<GroupInfo> {
        self.host.group_statuses().into_iter().map(|(group, status)| info(group, status)).collect()
    }
}

/// The status of a replica for which only the role is known.
fn with_role(group: u64, role: ReplicaRole, waiting_for: String) -> GroupInfo {
    GroupInfo { group, role: role.name().to_owned(), waiting_for, ..GroupInfo::default() }
}

pub(crate) fn info(group: u64, status: AnyGroupStatus) -> GroupInfo {
    let replica = match status {
        AnyGroupStatus::Running(replica) => replica,
        AnyGroupStatus::Changing => return with_role(group, ReplicaRole::Changing, String::new()),
        AnyGroupStatus::Failed { reason, .. } | AnyGroupStatus::Halted { reason, .. } => {
            return with_role(group, ReplicaRole::Failed, reason);
        }
        AnyGroupStatus::Destroyed => return with_role(group, ReplicaRole::Destroyed, String::new()),
    };
    let AnyGroupReplica { raft, standing, waiting, failure, .. } = replica;
    let standing = standing.borrow().clone();
    match standing {
        _ if failure.is_some() => {}
        Standing::Arriving => return with_role(group, ReplicaRole::Joining, waiting.borrow().clone()),
        Standing::Excluded(reason) => return with_role(group, ReplicaRole::Excluded, reason),
        Standing::Member => {}
    }
    let metrics = raft.metrics();
    let membership = &metrics.membership.membership;
    let voters = membership.voter_ids();
    let (role, waiting_for) = match failure {
        Some(cause) => (ReplicaRole::Failed, cause.to_string()),
        None => {
            let awaited = quarantine::advice(&metrics, Some(group)).or_else(|| waits_for_state(&*raft));
            (ReplicaRole::of(&metrics), awaited.unwrap_or_default())
        }
    };
    GroupInfo {
        term: metrics.vote.term,
        leader: metrics.current_leader,
        learners: membership.nodes().keys().filter(|id| !voters.contains(id)).copied().collect(),
        voters: voters.into_iter().collect(),
        applied_index: metrics.applied.map(|log_id| log_id.index),
        ..with_role(group, role, waiting_for)
    }
}

/// The size of a group's state, and its request rates. The rates are averages since an earlier sample, taken
/// at least ten seconds ago.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GroupLoad {
    /// `None` if the application does not report it.
    pub(crate) bytes: Option<u64>,
    /// What the state takes on disk. Release 0.5.0 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk_bytes: Option<u64>,
    pub(crate) writes_per_s: u64,
    pub(crate) reads_per_s: u64,
}

impl GroupLoad {
    /// What another replica would take on disk, as far as that is known.
    pub(crate) fn footprint(&self) -> Option<u64> {
        self.bytes.max(self.disk_bytes)
    }
}
