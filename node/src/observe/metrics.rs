//! The node's metrics in the Prometheus text format. `docs/monitoring.md` lists them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_core::TimeCounts;
use openraft_network_http::{LaneTraffic, PeerTraffic, ServerTls, Tls};
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::failing_snapshots::failing_snapshots;
use super::health::last_health;
use super::readiness::why_not_ready;
use super::resources::{Resources, resources};
use super::status;
use crate::base::status::{DiskStatus, NodeStatus, Verdict};
use crate::erased::metrics::Metrics;
use crate::host::counters::{Label, label};
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;
use crate::safeguards::comparison::advice::{self, replaced_states};
use crate::safeguards::comparison::gaps::gaps;
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::problems::{Problems, Severity};
use crate::safeguards::space::Capacity;

/// The `content-type` header value for the output of [`RaftNode::prometheus`](crate::RaftNode::prometheus).
pub const PROMETHEUS: &str = prometheus_text::CONTENT_TYPE;

/// How many of the largest replicas, and how many of the busiest, get their own series. A node may have
/// thousands.
const TOP_REPLICAS: usize = 10;

/// The certificates whose expiry times the metrics show.
pub(crate) struct Certificates {
    pub(crate) of_node: Option<Tls>,
    /// The certificates of an additional port that the application serves.
    pub(crate) of_server: Option<ServerTls>,
}

/// A histogram of times that were counted elsewhere.
#[derive(Debug)]
struct Times(TimeCounts);

impl EncodeMetric for Times {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let mut buckets = Vec::new();
        for &(limit, count) in &self.0.counts {
            let seconds = if limit == Duration::MAX { f64::INFINITY } else { limit.as_secs_f64() };
            buckets.push((seconds, count));
        }
        let all = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(self.0.sum.as_secs_f64(), all, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The metrics for one scrape.
struct Exposition(Registry);

impl Exposition {
    fn gauge(&mut self, name: &str, help: &str, value: impl TryInto<i64>) {
        let gauge = Gauge::<i64>::default();
        gauge.set(value.try_into().unwrap_or(i64::MAX));
        self.0.register(name, help, gauge);
    }

    /// A gauge for a log index. It is omitted before the first entry.
    fn index(&mut self, name: &str, help: &str, index: Option<u64>) {
        if let Some(index) = index {
            self.gauge(name, help, index);
        }
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        let counter = Counter::<u64>::default();
        counter.inc_by(value);
        self.0.register(name, help, counter);
    }

    fn counters(&mut self, name: &str, help: &str, values: Vec<(Label, u64)>) {
        let family = Family::<Label, Counter>::default();
        for (label, value) in values {
            family.get_or_create(&label).inc_by(value);
        }
        self.0.register(name, help, family);
    }

    fn seconds(&mut self, name: &str, help: &str, microseconds: Vec<(Label, u64)>) {
        let family = Family::<Label, Counter<f64, AtomicU64>>::default();
        for (label, value) in microseconds {
            family.get_or_create(&label).inc_by(value as f64 / 1e6);
        }
        self.0.register_with_unit(name, help, Unit::Seconds, family);
    }

    fn gauges<T: TryInto<i64>>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (Label, T)>,
    ) {
        let family = Family::<Label, Gauge>::default();
        for (label, value) in values {
            family.get_or_create(&label).set(value.try_into().unwrap_or(i64::MAX));
        }
        self.0.register(name, help, family);
    }
}

/// See [`RaftNode::prometheus`](crate::RaftNode::prometheus).
pub(crate) fn prometheus(node: &Replica) -> String {
    let status = status::of(node);
    let metrics = node.raft.metrics();
    let mut out = Exposition(Registry::with_prefix("raft"));
    show_role(node, &status, &metrics, &mut out);
    show_log(&metrics, &mut out);
    show_members(&metrics, &mut out);
    show_writes(node, &metrics, &mut out);
    if let Some(disk) = &status.disk {
        show_disk(node, disk, &mut out);
    }
    show_resources(resources(node), &mut out);
    show_traffic(node, &mut out);
    show_service(node, &mut out);
    let help = "Bytes of committed entries that are not yet applied";
    out.gauge("unapplied_bytes", help, metrics.unapplied_bytes);
    show_snapshots(node, &status, &mut out);
    show_integrity(node, &metrics, &mut out);
    show_states(node, &mut out);
    show_groups(node, &mut out);
    show_health(node, &mut out);
    show_certificates(node, &mut out);
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let tasks = runtime.metrics().num_alive_tasks();
        out.gauge("runtime_tasks", "Live tasks on the node's runtime", tasks);
    }
    out.gauge("uptime_seconds", "Time since the node started", status.uptime_s);

    let mut text = String::new();
    prometheus_text::encode(&mut text, &out.0).expect("a string takes everything");
    text
}

fn show_role(node: &Replica, status: &NodeStatus, metrics: &Metrics, out: &mut Exposition) {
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
    out.0.register("leader_changes", "Leader changes seen by this node", changes);
}

fn show_log(metrics: &Metrics, out: &mut Exposition) {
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

fn show_members(metrics: &Metrics, out: &mut Exposition) {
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

fn show_writes(node: &Replica, metrics: &Metrics, out: &mut Exposition) {
    let counters = &node.host.counters;
    let help = "Proposals that this node handled as leader, by outcome";
    out.0.register("writes", help, counters.by_outcome.clone());
    let help = "Time from a proposal to its reply, on the leader";
    out.0.register_with_unit("write_duration", help, Unit::Seconds, counters.duration.clone());
    let times = node.raft.write_times();
    let help = "Time from a proposal until the leader knew that it was committed";
    out.0.register_with_unit("write_commit", help, Unit::Seconds, Times(times.commit));
    let help = "Time from a proposal's commit until the leader applied it";
    out.0.register_with_unit("write_apply", help, Unit::Seconds, Times(times.apply));
    out.gauge(
        "memory_held_bytes",
        "Bytes of entries that count against the memory budget",
        metrics.held_bytes,
    );
    out.gauge("memory_limit_bytes", "The limit for raft_memory_held_bytes", metrics.held_bytes_limit);
    out.gauge("uncommitted_bytes", "Bytes of entries that are not yet committed", metrics.uncommitted_bytes);
}

fn show_disk(node: &Replica, disk: &DiskStatus, out: &mut Exposition) {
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
    let longest = Gauge::<f64, AtomicU64>::default();
    longest.set(disk.longest_sync_us as f64 / 1e6);
    let help = "Duration of the longest log sync";
    out.0.register_with_unit("disk_longest_sync", help, Unit::Seconds, longest);
}

fn show_snapshots(node: &Replica, status: &NodeStatus, out: &mut Exposition) {
    let outgoing = status.snapshot_transfers.iter().filter(|transfer| transfer.sends).count();
    let incoming = status.snapshot_transfers.len() - outgoing;
    let both = [(label("direction", "out"), outgoing), (label("direction", "in"), incoming)];
    out.gauges("snapshot_transfers", "Snapshots being sent to or received from other nodes", both);
    let help = "Groups in which this node's snapshots are failing repeatedly";
    out.gauge("snapshots_failing", help, failing_snapshots(node).len());
}

/// Diverged states and repaired log entries.
fn show_integrity(node: &Replica, metrics: &Metrics, out: &mut Exposition) {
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
    out.counter("repaired_entries", help, metrics.repaired_entries);
}

fn show_groups(node: &Replica, out: &mut Exposition) {
    let groups = node.group_list();
    out.gauge("groups", "Groups with a replica on this node, excluding group 0", groups.len());
    let leaderless = groups.iter().filter(|group| group.leader.is_none() && group.role != "destroyed");
    out.gauge(
        "groups_without_leader",
        "Groups on this node with no known leader, excluding group 0",
        leaderless.count(),
    );
    let failed = groups.iter().filter(|group| group.role == "failed");
    out.gauge(
        "groups_failed",
        "Replicas on this node that failed to start or have stopped, excluding group 0",
        failed.count(),
    );
    if !groups.is_empty() {
        show_loads(node, out);
    }
}

fn show_certificates(node: &Replica, out: &mut Exposition) {
    let Certificates { of_node, of_server } = node.host.features.get();
    if of_node.is_none() && of_server.is_none() {
        return;
    }
    let of_node = of_node.iter().flat_map(|tls| tls.certificate_ends()).map(|end| ("", end));
    let of_server = of_server.iter().flat_map(|tls| tls.certificate_ends()).map(|end| ("server-", end));
    let expiries = of_node.chain(of_server).map(|(prefix, end)| {
        (label("certificate", format!("{prefix}{}", end.link.name())), end.unix_seconds)
    });
    let help = "Unix time at which a certificate in the node's chain expires";
    out.gauges("certificate_expiry_timestamp_seconds", help, expiries);
}

fn show_resources(Resources { disk, memory, files, .. }: Resources, out: &mut Exposition) {
    if let Some(disk) = disk {
        out.gauge("log_bytes", "Size of the log's files, for all groups", disk.log_bytes);
        out.gauge(
            "log_share_bytes",
            "Log size above which the oldest entries are purged",
            disk.log_share_bytes,
        );
        out.gauge("disk_reserve_bytes", "Free space that new data must leave", disk.reserve_bytes);
        out.gauge("disk_for_new_data_bytes", "Disk space left for new data", disk.for_new_data_bytes);
        let help = "Disk space left for splits and rebalancing";
        out.gauge("disk_for_background_bytes", help, disk.for_background_bytes);
        let delay = Gauge::<f64, AtomicU64>::default();
        delay.set(disk.write_delay_ms as f64 / 1e3);
        let help = "Time that each write waits because a snapshot transfer keeps the log above its share";
        out.0.register_with_unit("write_delay", help, Unit::Seconds, delay);
    }
    let help = "The memory limit that queues and caches are sized for, or 0 if there is none";
    out.gauge("resident_limit_bytes", help, memory.limit_bytes.unwrap_or(0));
    let used = [("entries", memory.entry_bytes), ("tables", memory.table_bytes)];
    let help = "Memory used by the entries of all groups, and by unflushed table changes";
    out.gauges("memory_used_bytes", help, used.map(|(part, bytes)| (label("part", part), bytes)));
    let shares = [
        ("entries", Some(memory.entry_share_bytes)),
        ("tables", memory.table_share_bytes),
        ("caches", memory.cache_share_bytes),
    ];
    let shares = shares.into_iter().filter_map(|(part, bytes)| Some((label("part", part), bytes?)));
    out.gauges("memory_share_bytes", "The most memory that each part may use", shares);
    let help = "Files and sockets that the process has open, or 0 if unknown";
    out.gauge("open_files", help, files.open.unwrap_or(0));
    out.gauge("open_files_limit", "The limit on open files, or 0 if there is none", files.limit.unwrap_or(0));
    out.gauge("replicas", "Replicas that count against raft_replicas_limit", files.replicas);
    let help = "Replicas that the limit on open files allows besides group 0, or 0 if there is no limit";
    out.gauge("replicas_limit", help, files.replica_limit.unwrap_or(0));
    out.gauge("connections_limit", "Connections that the node may accept", files.connection_limit);
}

/// One series per peer, with `count` summed over the peer's lanes.
fn by_peer(traffic: &BTreeMap<u64, PeerTraffic>, count: fn(&LaneTraffic) -> u64) -> Vec<(Label, u64)> {
    let mut series = Vec::new();
    for (id, peer) in traffic {
        series.push((label("peer", id), count(&peer.control) + count(&peer.append) + count(&peer.snapshot)));
    }
    series
}

fn show_traffic(node: &Replica, out: &mut Exposition) {
    let traffic = node.host.traffic.list();
    let help = "Connections opened to a peer";
    out.counters("peer_connections", help, by_peer(&traffic, |lane| lane.connections));
    let help = "Connections to a peer that broke or could not be opened";
    out.counters("peer_connection_failures", help, by_peer(&traffic, |lane| lane.failures + lane.breaks));
    let help = "Bytes sent to a peer";
    out.counters("peer_sent_bytes", help, by_peer(&traffic, |lane| lane.bytes));
    let help = "Messages sent to a peer";
    out.counters("peer_sent_messages", help, by_peer(&traffic, |lane| lane.batches.sum()));
    let help = "Batches of messages sent to a peer";
    out.counters("peer_sent_batches", help, by_peer(&traffic, |lane| lane.batches.count()));
    let help = "Time that batches for a peer spent waiting to be sent";
    out.seconds("peer_send_wait", help, by_peer(&traffic, |lane| lane.waits.sum()));
    let help = "Responses received from a peer";
    out.counters("peer_answers", help, by_peer(&traffic, |lane| lane.answers.count()));
    let help = "Time spent waiting for a peer's responses";
    out.seconds("peer_answer", help, by_peer(&traffic, |lane| lane.answers.sum()));
    let help = "Times that a peer refused this node or one of its messages";
    let refusals = traffic.iter().map(|(id, peer)| (label("peer", id), peer.refusals.values().sum()));
    out.counters("peer_refusals", help, refusals.collect());
}

/// The process, and its reads, snapshots and backups.
fn show_service(node: &Replica, out: &mut Exposition) {
    let counters = &node.host.counters;
    let release = label("release", env!("CARGO_PKG_VERSION"));
    out.gauges("build_info", "Always 1, labelled with the library's release", [(release, 1)]);
    if let Some(bytes) = crate::base::process::resident_bytes() {
        out.gauge("resident_bytes", "Resident memory of the whole process", bytes);
    }
    let help = "Time taken to confirm a linearizable or lease read";
    out.0.register_with_unit("read_confirm", help, Unit::Seconds, counters.read_duration.clone());
    out.0.register(
        "reads_failed",
        "Linearizable or lease reads that could not be confirmed",
        counters.failed_reads.clone(),
    );
    let replicas = node.host.running_groups().map(|(_, raft)| raft).chain([node.raft.clone()]);
    let builds: Vec<_> = replicas.map(|raft| raft.snapshot_builds()).collect();
    out.counter(
        "snapshots_built",
        "Snapshots built by this node's current replicas",
        builds.iter().map(|build| build.count).sum(),
    );
    let time = Counter::<f64, AtomicU64>::default();
    time.inc_by(builds.iter().map(|build| build.time).sum::<Duration>().as_secs_f64());
    out.0.register_with_unit("snapshot_build", "Time spent building snapshots", Unit::Seconds, time);
    let help = "Unix start time of the last backup that this node sent in full, or 0";
    out.gauge("backup_timestamp_seconds", help, counters.last_backup_s.load(Ordering::Relaxed));
    let help = "Unix start time of the last backup reported to this node as stored, or 0";
    out.gauge("backup_stored_timestamp_seconds", help, counters.last_stored_backup_s.load(Ordering::Relaxed));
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

fn show_health(node: &Replica, out: &mut Exposition) {
    let Some((age, health)) = last_health(node) else { return };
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

fn show_states(node: &Replica, out: &mut Exposition) {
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
