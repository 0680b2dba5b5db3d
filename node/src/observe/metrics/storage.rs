//! The series of what the node stores, in all groups: its disk, snapshots, backups and states.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_core::GroupTotals;

use super::exposition::Exposition;
use crate::base::status::{DiskStatus, NodeStatus};
use crate::host::counters::label;
use crate::host::replica::Replica;
use crate::observe::failing_snapshots::failing_snapshots;
use crate::safeguards::comparison::advice::{self, replaced_states};
use crate::safeguards::comparison::gaps::gaps;
use crate::safeguards::space::Capacity;

pub(super) fn show_disk(node: &Replica, disk: &DiskStatus, out: &mut Exposition) {
    out.counter("disk_syncs", "Syncs of the log to disk", disk.syncs);
    out.counter("disk_written_bytes", "Bytes written to the log files", disk.bytes);
    out.gauge("disk_free_bytes", "Free space on the node's disk, in bytes", disk.free_bytes);
    out.gauge(
        "disk_needed_bytes",
        "Free space that the node needs to write a snapshot, in bytes",
        disk.needed_bytes,
    );
    let help = "1 if the log or database has failed and accepts no writes until a restart";
    out.gauge("store_failed", help, i64::from(node.host.budget.probe().failure().is_some()));
    let longest = Duration::from_micros(disk.longest_sync_us);
    out.time_gauge("disk_longest_sync", "Duration of the longest log sync", longest);
    if let Some(times) = node.host.budget.probe().sync_times() {
        out.histogram("disk_sync_duration", "Duration of log syncs", times);
    }
}

pub(super) fn show_snapshots(
    node: &Replica,
    status: &NodeStatus,
    totals: &GroupTotals,
    out: &mut Exposition,
) {
    let outgoing = status.snapshot_transfers.iter().filter(|transfer| transfer.sends).count();
    let incoming = status.snapshot_transfers.len() - outgoing;
    let both = [(label("direction", "out"), outgoing), (label("direction", "in"), incoming)];
    out.gauges("snapshot_transfers", "Snapshots being sent to or received from other nodes", both);
    let help = "Groups in which this node's snapshots are failing repeatedly";
    out.gauge("snapshots_failing", help, failing_snapshots(node).len());

    let of_group_0 = node.raft.snapshot_builds();
    let count = of_group_0.count + totals.snapshot_builds.count;
    out.counter("snapshots_built", "Snapshots built by this node's replicas", count);
    let time = of_group_0.time + totals.snapshot_builds.time;
    out.time_counter("snapshot_build", "Time spent building snapshots", time);
}

pub(super) fn show_backups(node: &Replica, out: &mut Exposition) {
    let counters = &node.host.counters;
    let help = "Unix start time of the last backup that this node sent in full, or 0";
    out.gauge("backup_timestamp_seconds", help, counters.last_backup_s.load(Ordering::Relaxed));
    let help = "Unix start time of the last backup reported to this node as stored, or 0";
    out.gauge("backup_stored_timestamp_seconds", help, counters.last_stored_backup_s.load(Ordering::Relaxed));
}

/// Diverged states and repaired log entries.
pub(super) fn show_integrity(node: &Replica, repaired_entries: u64, out: &mut Exposition) {
    let differences = advice::differences(node);
    let outvoted = differences.values().filter(|difference| difference.is_outvoted()).count();
    let help = "1 while a replica on this node has diverged from the majority of voters";
    out.gauge("state_differs", help, i64::from(outvoted > 0));
    let help = "Groups in which this node's state differs from another replica's and no majority agrees";
    out.gauge("states_disputed", help, differences.len() - outvoted);
    let help = "Replicas that diverged once and were repaired with the majority's state";
    out.gauge("states_replaced", help, replaced_states(node));
    let help = "Replicas on this node that should be compared with the others but cannot be";
    out.gauge("states_uncompared", help, gaps(&node.host).len());
    let help = "Corrupt log entries that were repaired with copies from other nodes";
    out.counter("repaired_entries", help, repaired_entries);
}

pub(super) fn show_states(node: &Replica, out: &mut Exposition) {
    let may_be_lost = node.raft.has_state_on_disk() || node.raft.state_fence().is_some();
    let groups = may_be_lost.then(|| node.host.running_groups().map(|(_, raft)| raft));
    let replicas = groups.into_iter().flatten().chain([node.raft.clone()]);
    let lost = replicas.filter(|raft| raft.state_loss().is_some()).count();
    out.gauge("states_lost", "Replicas that are waiting for another member's state", lost);
    let states = Capacity::on(&node.host).states.as_ref();
    let sizes = states.map(|states| states.sizes()).unwrap_or_default();
    out.gauge("state_bytes", "Total size of this node's states, or 0 if unknown", sizes.iter().sum::<u64>());
    out.gauge(
        "state_largest_bytes",
        "Size of this node's largest state, or 0 if unknown",
        sizes.into_iter().max().unwrap_or(0),
    );
    let limit = states.and_then(|states| states.limit()).unwrap_or(0);
    out.gauge(
        "state_limit_bytes",
        "Size at which a state accepts no more data, or 0 if there is no limit",
        limit,
    );
}
