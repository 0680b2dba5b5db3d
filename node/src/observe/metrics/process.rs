//! The series of the process: its budget, its traffic to peers, its certificates and its runtime.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_network_http::{LaneTraffic, PeerTraffic};

use super::Certificates;
use super::exposition::Exposition;
use crate::base::status::NodeStatus;
use crate::host::counters::{Label, label};
use crate::host::replica::Replica;
use crate::observe::resources::Resources;

pub(super) fn show_resources(Resources { disk, memory, files, .. }: Resources, out: &mut Exposition) {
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
        let help = "Time that each write waits because a snapshot transfer keeps the log above its share";
        out.time_gauge("write_delay", help, Duration::from_millis(disk.write_delay_ms));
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

pub(super) fn show_traffic(node: &Replica, out: &mut Exposition) {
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
    out.time_counters("peer_send_wait", help, by_peer(&traffic, |lane| lane.waits.sum()));
    let help = "Responses received from a peer";
    out.counters("peer_answers", help, by_peer(&traffic, |lane| lane.answers.count()));
    let help = "Time spent waiting for a peer's responses";
    out.time_counters("peer_answer", help, by_peer(&traffic, |lane| lane.answers.sum()));
    let help = "Times that a peer refused this node or one of its messages";
    let refusals = traffic.iter().map(|(id, peer)| (label("peer", id), peer.refusals.values().sum()));
    out.counters("peer_refusals", help, refusals.collect());
}

pub(super) fn show_certificates(node: &Replica, out: &mut Exposition) {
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

pub(super) fn show_process(status: &NodeStatus, out: &mut Exposition) {
    let release = label("release", env!("CARGO_PKG_VERSION"));
    out.gauges("build_info", "Always 1, labelled with the library's release", [(release, 1)]);
    if let Some(bytes) = crate::base::process::resident_bytes() {
        out.gauge("resident_bytes", "Resident memory of the whole process", bytes);
    }
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        let tasks = runtime.metrics().num_alive_tasks();
        out.gauge("runtime_tasks", "Live tasks on the node's runtime", tasks);
    }
    out.gauge("uptime_seconds", "Time since the node started", status.uptime_s);
}
