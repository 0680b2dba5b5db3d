//! The replicas of a node whose snapshots fail again and again, for its status and its metrics.

use std::collections::BTreeMap;

use openraft_core::{Raft, SnapshotFailure};
use openraft_multi::GroupStatus;

use crate::members::sets::named;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// One failure is only logged: the next attempt often succeeds.
const AGAIN_AND_AGAIN: u64 = 2;

fn failure_of<C: NodeTypeConfig>(raft: &Raft<C>) -> Option<SnapshotFailure> {
    raft.snapshot_failure().filter(|failure| failure.in_a_row >= AGAIN_AND_AGAIN)
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// By group. The replica of the group 0 speaks for the whole node, any other one for itself.
    pub(crate) fn failing_snapshots(&self) -> BTreeMap<u64, SnapshotFailure> {
        let groups = self.replica.own().and_then(|_| self.groups());
        let groups = groups.map(|groups| groups.groups()).unwrap_or_default();
        let others = groups.into_iter().filter_map(|(group, status)| match status {
            GroupStatus::Running(replica) => Some((group, failure_of(&replica.raft)?)),
            _ => None,
        });
        let own = failure_of(self.raft()).map(|failure| (self.replica.group().unwrap_or(0), failure));
        others.chain(own).collect()
    }

    /// A sentence for [`NodeStatus::waiting_for`](crate::NodeStatus::waiting_for).
    pub(crate) fn waits_for_snapshots(&self) -> Option<String> {
        let failing = self.failing_snapshots();
        let (first, SnapshotFailure { in_a_row, cause, .. }) = failing.first_key_value()?;
        let groups = named("group", &failing.keys().copied().collect());
        Some(format!(
            "for a snapshot of {groups}, without which the log is not purged; {in_a_row} in a row have failed in the group {first}: {cause}"
        ))
    }
}
