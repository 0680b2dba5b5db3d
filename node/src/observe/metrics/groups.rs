//! The series of the groups other than 0, and of the cluster's health.
//!
//! A node may have thousands of replicas, so most of these are sums.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_core::GroupTotals;

use super::exposition::Exposition;
use crate::base::status::Verdict;
use crate::cluster::inventory::health::GroupsHealth;
use crate::erased::backlog::Backlog;
use crate::erased::groups::AnyGroupStatus;
use crate::erased::metrics::Metrics;
use crate::host::counters::label;
use crate::host::group_info::{self, GroupLoad};
use crate::host::replica::Replica;
use crate::safeguards::space::Capacity;

/// How many of the largest replicas, and how many of the busiest, get their own series.
const TOP_REPLICAS: usize = 10;

/// This node's replicas, summed in one pass.
#[derive(Default)]
struct Census {
    groups: usize,
    led: usize,
    leaderless: usize,
    failed: usize,
    backlog: Backlog,
}

impl Census {
    fn of(node: &Replica, own_id: u64) -> Self {
        let mut census = Self::default();
        for (group, status) in node.host.group_statuses() {
            if let AnyGroupStatus::Running(replica) = &status {
                replica.raft.add_backlog_to(&mut census.backlog);
            }
            let info = group_info::info(group, status);
            census.groups += 1;
            if info.leader == Some(own_id) {
                census.led += 1;
            }
            if info.leader.is_none() && info.role != "destroyed" {
                census.leaderless += 1;
            }
            if info.role == "failed" {
                census.failed += 1;
            }
        }
        census
    }
}

pub(super) fn show_groups(node: &Replica, group_0: &Metrics, totals: &GroupTotals, out: &mut Exposition) {
    let census = Census::of(node, group_0.id);
    out.gauge("groups", "Groups with a replica on this node, excluding group 0", census.groups);
    out.gauge("groups_led", "Groups that this node leads, excluding group 0", census.led);
    let help = "Groups on this node with no known leader, excluding group 0";
    out.gauge("groups_without_leader", help, census.leaderless);
    let help = "Replicas on this node that failed to start or have stopped, excluding group 0";
    out.gauge("groups_failed", help, census.failed);
    let help = "Leader changes seen by this node's replicas, excluding group 0";
    out.counter("groups_leader_changes", help, totals.leader_changes);
    let help = "Leader changes beyond the fifth in one group within ten minutes, excluding group 0";
    out.counter("groups_leader_flaps", help, totals.leader_flaps);
    let help = "Committed entries that this node has not yet applied, excluding group 0";
    out.gauge("groups_unapplied_entries", help, census.backlog.unapplied_entries);
    if census.groups > 0 {
        show_followers(census.backlog, group_0, out);
        show_loads(node, out);
    }
}

fn show_followers(backlog: Backlog, group_0: &Metrics, out: &mut Exposition) {
    let mut followers = backlog.followers;
    // Every peer keeps its series while leaderships move.
    for id in group_0.membership.membership.nodes().keys() {
        if *id != group_0.id {
            followers.entry(*id).or_default();
        }
    }
    let lags = followers.iter().map(|(id, follower)| (label("follower", id), follower.lag_entries));
    let help =
        "How many entries a voter is behind, summed over the groups that this node leads, excluding group 0";
    out.gauges("groups_follower_lag_entries", help, lags);
    let silences = followers.iter().map(|(id, follower)| (label("follower", id), follower.silent_groups));
    let help = "Groups that this node leads in which the follower is not responding, excluding group 0";
    out.gauges("groups_follower_silent", help, silences);
}

fn show_loads(node: &Replica, out: &mut Exposition) {
    let loads = Capacity::loads(&node.host);
    let groups = largest_and_busiest(&loads);
    let top = groups.iter().map(|group| (label("group", group), loads[group]));
    let help = "State size of this node's largest and busiest replicas, or 0 if unknown";
    out.gauges("group_state_bytes", help, top.clone().map(|(label, load)| (label, load.bytes.unwrap_or(0))));
    let help = "Commands applied per second by this node's largest and busiest replicas";
    out.gauges("group_writes_per_second", help, top.clone().map(|(label, load)| (label, load.writes_per_s)));
    let help = "Queries answered per second by this node's largest and busiest replicas";
    out.gauges("group_reads_per_second", help, top.map(|(label, load)| (label, load.reads_per_s)));
}

fn largest_and_busiest(loads: &BTreeMap<u64, GroupLoad>) -> BTreeSet<u64> {
    let largest = top_groups(loads, |load| load.bytes.unwrap_or(0));
    let busiest = top_groups(loads, |load| load.writes_per_s + load.reads_per_s);
    largest.chain(busiest).collect()
}

/// Ties go to the lower group number, so that an idle node keeps its series.
fn top_groups(loads: &BTreeMap<u64, GroupLoad>, measure: fn(&GroupLoad) -> u64) -> impl Iterator<Item = u64> {
    let mut ranked: Vec<_> = loads.iter().map(|(group, load)| (Reverse(measure(load)), *group)).collect();
    ranked.sort_unstable();
    ranked.into_iter().take(TOP_REPLICAS).map(|(_, group)| group)
}

pub(super) fn show_health(age: Duration, health: &GroupsHealth, out: &mut Exposition) {
    let statuses = [Verdict::Healthy, Verdict::Degraded, Verdict::Down];
    let statuses =
        statuses.map(|status| (label("verdict", status), i64::from(health.verdict == Some(status))));
    out.gauges("cluster_verdict", "1 for the cluster's current health status", statuses);
    out.gauge(
        "cluster_verdict_age_seconds",
        "Time since the members were polled for the health status",
        age.as_secs(),
    );
    let help = "How many more nodes can fail without any group losing its majority";
    out.gauge("cluster_bears_failures", help, health.bears_failures);
    let groups = [
        ("all", health.groups),
        ("without_leader", health.leaderless.len()),
        ("too_few_replicas", health.too_few_replicas.len()),
        ("moving", health.moving.len()),
    ];
    let groups = groups.map(|(state, count)| (label("state", state), count));
    out.gauges("cluster_groups", "Groups in the whole cluster, by state", groups);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ten_largest_and_the_ten_busiest_of_a_thousand_replicas_have_series() {
        let load = |group: u64| GroupLoad {
            disk_bytes: None,
            bytes: Some(group),
            writes_per_s: u64::from(group == 500),
            reads_per_s: u64::from(group == 600),
        };
        let loads: BTreeMap<_, _> = (1..=1_000).map(|group| (group, load(group))).collect();
        let expected: BTreeSet<u64> = (1..=8).chain([500, 600]).chain(991..=1_000).collect();
        assert_eq!(largest_and_busiest(&loads), expected);
    }
}
