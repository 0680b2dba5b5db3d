//! The node's metrics in the Prometheus text format. `docs/monitoring.md` lists them.
//!
//! | module | subject |
//! |---|---|
//! | `group_0` | The role, log and members of group 0 |
//! | `groups` | The other groups, and the cluster's health |
//! | `requests` | Clients' requests, and the writes and reads behind them |
//! | `operations` | Resizes, drains and replica moves |
//! | `storage` | The disk, snapshots, backups and states |
//! | `process` | The budget, the network and the process itself |
//!
//! Each adds its series to an `exposition`. A scrape only reads what the replicas have published, so it wakes none of them.
//! Labels never come from clients, and only a few groups get their own series.

mod exposition;
mod group_0;
mod groups;
mod operations;
mod process;
mod requests;
mod storage;

use openraft_network_http::{ServerTls, Tls};
use prometheus_client::encoding::prometheus_text;

use self::exposition::Exposition;
use super::health::last_health;
use super::resources::resources;
use super::status;
use crate::host::replica::Replica;

/// The `content-type` header value for the output of [`RaftNode::prometheus`](crate::RaftNode::prometheus).
pub const PROMETHEUS: &str = prometheus_text::CONTENT_TYPE;

/// The certificates whose expiry times the metrics show.
pub(crate) struct Certificates {
    pub(crate) of_node: Option<Tls>,
    /// The certificates of an additional port that the application serves.
    pub(crate) of_server: Option<ServerTls>,
}

/// See [`RaftNode::prometheus`](crate::RaftNode::prometheus).
pub(crate) fn prometheus(node: &Replica) -> String {
    let status = status::of(node);
    let metrics = node.raft.metrics();
    // Group 0 keeps its own counters, so these are of the other groups.
    let totals = node.host.groups().map(|groups| groups.totals()).unwrap_or_default();
    let health = last_health(node);
    let mut out = Exposition::new();

    group_0::show_role(node, &status, &metrics, &mut out);
    group_0::show_log(&metrics, &mut out);
    group_0::show_members(&metrics, &mut out);
    group_0::show_entry_memory(&metrics, &mut out);

    groups::show_groups(node, &metrics, &totals, &mut out);
    if let Some((age, health)) = &health {
        groups::show_health(*age, health, &mut out);
    }
    // Only the leader is sure to have the current plan.
    if metrics.leads() {
        operations::show_operations(node, health.as_ref().map(|(_, health)| health), &mut out);
    }

    requests::show_requests(&node.host.recorder, &mut out);
    requests::show_writes(node, &totals, &mut out);
    requests::show_reads(node, &mut out);

    if let Some(disk) = &status.disk {
        storage::show_disk(node, disk, &mut out);
    }
    storage::show_snapshots(node, &status, &totals, &mut out);
    storage::show_backups(node, &mut out);
    storage::show_integrity(node, metrics.repaired_entries + totals.repaired_entries, &mut out);
    storage::show_states(node, &mut out);

    process::show_resources(resources(node), &mut out);
    process::show_traffic(node, &mut out);
    process::show_certificates(node, &mut out);
    process::show_process(&status, &mut out);
    out.into_text()
}
