//! The replicas of a node whose snapshots fail again and again, for its status and its metrics.

use std::collections::BTreeMap;

use openraft_core::SnapshotFailure;

use crate::base::sets::named;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

/// One failure is only logged: the next attempt often succeeds.
const MIN_CONSECUTIVE_FAILURES: u64 = 2;

fn failure_of(raft: &dyn AnyRaft) -> Option<SnapshotFailure> {
    raft.snapshot_failure().filter(|failure| failure.in_a_row >= MIN_CONSECUTIVE_FAILURES)
}

/// By group. The replica of the group 0 speaks for the whole node, any other one for itself.
pub(crate) fn failing_snapshots(node: &Replica) -> BTreeMap<u64, SnapshotFailure> {
    let groups = node.own().into_iter().flat_map(|_| node.host.running_groups());
    let others = groups.filter_map(|(group, raft)| Some((group, failure_of(&*raft)?)));
    let own = failure_of(&*node.raft).map(|failure| (node.group().unwrap_or(0), failure));
    others.chain(own).collect()
}

/// A sentence for [`NodeStatus::waiting_for`](crate::NodeStatus::waiting_for).
pub(crate) fn waits_for_snapshots(node: &Replica) -> Option<String> {
    let failing = failing_snapshots(node);
    let (first, SnapshotFailure { in_a_row, cause, .. }) = failing.first_key_value()?;
    let groups = named("group", &failing.keys().copied().collect());
    Some(format!(
        "for a snapshot of {groups}, without which the log cannot be purged; {in_a_row} attempts in a row \
         have failed in group {first}: {cause}"
    ))
}
