//! Finds the replicas whose snapshots fail repeatedly, for the node's status and metrics.

use std::collections::BTreeMap;

use openraft_core::SnapshotFailure;

use crate::base::sets::named;
use crate::erased::raft::AnyRaft;
use crate::host::replica::Replica;

/// A single failure is only logged, because the next attempt often succeeds.
const MIN_CONSECUTIVE_FAILURES: u64 = 2;

fn failure_of(raft: &dyn AnyRaft) -> Option<SnapshotFailure> {
    raft.snapshot_failure().filter(|failure| failure.in_a_row >= MIN_CONSECUTIVE_FAILURES)
}

/// The failures by group. The replica of group 0 reports for the whole node, and any other only for itself.
pub(crate) fn failing_snapshots(node: &Replica) -> BTreeMap<u64, SnapshotFailure> {
    let mut failures = BTreeMap::new();
    if let Some(failure) = failure_of(&*node.raft) {
        failures.insert(node.group().unwrap_or(0), failure);
    }
    if node.group_0_details().is_some() {
        for (group, raft) in node.host.running_groups() {
            if let Some(failure) = failure_of(&*raft) {
                failures.insert(group, failure);
            }
        }
    }
    failures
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
