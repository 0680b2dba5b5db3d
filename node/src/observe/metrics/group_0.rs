//! The series of group 0: its role, log, members and entries in memory, and whether the node can serve.

use openraft_adapters::engine::LogIdOptionExt;

use super::exposition::Exposition;
use crate::base::status::NodeStatus;
use crate::erased::metrics::Metrics;
use crate::host::counters::label;
use crate::host::replica::Replica;
use crate::observe::readiness::why_not_ready;
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::problems::{Problems, Severity};

pub(super) fn show_role(node: &Replica, status: &NodeStatus, metrics: &Metrics, out: &mut Exposition) {
    let roles = ["leader", "follower", "learner", "candidate", "pre-candidate"];
    let roles = roles.map(|role| (label("role", role), i64::from(status.role == role)));
    out.gauges("role", "1 for the node's current role", roles);
    out.gauge("term", "The current term", status.term);
    out.gauge("leader", "The id of the current leader, or 0 if none is known", status.leader.unwrap_or(0));
    // A replica acknowledges nothing after a corrupt entry, or while it is quarantined.
    let serves = why_not_ready(node).is_none()
        && metrics.corrupt_index.is_none()
        && node.quarantine_advice_for_groups().is_empty();
    out.gauge("serves", "1 if the node can serve requests", i64::from(serves));
    let help = "Nodes that lead one of this node's groups and that it cannot connect to";
    out.gauge("leaders_undialled", help, Dials::on(&node.host).lock().lost_leaders().len());
    let help = "Members at whose address this node has found a second cluster (re-bootstrapped, restored or \
        recovered)";
    out.gauge("members_in_second_cluster", help, Dials::on(&node.host).lock().members_in_second_cluster());
    let help = "Faults that the application has reported on this node, which `health --cluster` describes";
    out.gauge("application_faults", help, Problems::on(&node.host).messages(Severity::Fault).len());
    let changes = node.host.counters.leader_changes.clone();
    out.metric("leader_changes", "Leader changes seen by this node", changes);
}

pub(super) fn show_log(metrics: &Metrics, out: &mut Exposition) {
    out.index("log_last_index", "Index of the last log entry, durable or not", metrics.last_log.index());
    out.index(
        "log_flushed_index",
        "Index of the last entry that is durable on this node",
        metrics.flushed.index(),
    );
    out.index(
        "log_committed_index",
        "Index of the last entry known to be committed",
        metrics.committed.index(),
    );
    out.index("log_applied_index", "Index of the last entry applied on this node", metrics.applied.index());
    out.index(
        "log_snapshot_index",
        "Index of the last entry that the snapshot covers",
        metrics.snapshot.index(),
    );
    out.index("log_purged_index", "Index of the last entry purged from the log", metrics.purged.index());
}

pub(super) fn show_members(metrics: &Metrics, out: &mut Exposition) {
    let membership = &metrics.membership.membership;
    let voters = membership.voter_ids().len();
    let learners = membership.nodes().len() - voters;
    let members = [(label("kind", "voter"), voters), (label("kind", "learner"), learners)];
    out.gauges("members", "Cluster members, by kind", members);
    let end = metrics.last_log.next_index();
    let lags = metrics
        .followers
        .iter()
        .map(|(id, follower)| (label("follower", id), end.saturating_sub(follower.matched.next_index())));
    let help = "On the leader: how many entries a follower is behind";
    out.gauges("follower_lag_entries", help, lags);
    let answers =
        metrics.followers.iter().map(|(id, follower)| (label("follower", id), i64::from(follower.reachable)));
    let help = "On the leader: 1 if the follower is responding";
    out.gauges("follower_answers", help, answers);
}

pub(super) fn show_entry_memory(metrics: &Metrics, out: &mut Exposition) {
    let help = "Bytes of entries that count against the memory budget";
    out.gauge("memory_held_bytes", help, metrics.held_bytes);
    out.gauge("memory_limit_bytes", "The limit for raft_memory_held_bytes", metrics.held_bytes_limit);
    out.gauge("uncommitted_bytes", "Bytes of entries that are not yet committed", metrics.uncommitted_bytes);
    let help = "Bytes of committed entries that are not yet applied";
    out.gauge("unapplied_bytes", help, metrics.unapplied_bytes);
}
