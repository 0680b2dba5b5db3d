//! The types in which a node reports its status.

use std::fmt;
use std::sync::Arc;

use openraft_network_http::SnapshotTransfer;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// What an application adds to its node's status.
pub(crate) type Details = Arc<dyn Fn() -> Map<String, Value> + Send + Sync>;

/// A node's own view of itself and its cluster. A log index is `None` if there is no such entry yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The id of the node.
    pub id: u64,
    /// The id of the node's process.
    pub pid: u32,
    /// The release of this library that the node runs.
    pub version: String,
    /// The highest cluster version that this release supports.
    #[serde(default)]
    pub known_version: Option<u16>,
    /// The cluster version, which determines the features that members may use. `None` until the cluster has
    /// one.
    #[serde(default)]
    pub cluster_version: Option<u16>,
    /// The address at which peers and clients reach the node.
    pub address: String,
    /// One of `starting`, `forming`, `joining`, `learner`, `follower`, `pre-candidate`, `candidate`,
    /// `leader`, `removed`, `excluded` or `stopped`.
    pub role: String,
    /// The term of the node's current vote.
    pub term: u64,
    /// The id of the leader, if this node knows one.
    pub leader: Option<u64>,
    /// The address of the leader.
    pub leader_address: Option<String>,
    /// The index of the last entry that this node accepted, which may not be durable yet.
    pub last_log_index: Option<u64>,
    /// The index of the last entry that is durable on this node.
    pub flushed_index: Option<u64>,
    /// The index of the last entry that this node knows to be committed.
    pub committed_index: Option<u64>,
    /// The index of the last entry that this node applied.
    pub applied_index: Option<u64>,
    /// The index of the last entry covered by the snapshot.
    pub snapshot_index: Option<u64>,
    /// The index of the last entry purged from the log.
    pub purged_index: Option<u64>,
    /// The snapshots that the node is currently sending or receiving.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshot_transfers: Vec<TransferStatus>,
    /// The members of the cluster, or the listed nodes during bootstrap.
    pub members: Vec<MemberStatus>,
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the cluster, once the node has bootstrapped or joined it.
    pub cluster_id: Option<String>,
    /// The id of the node's store.
    pub store_id: String,
    /// The memory budget, in bytes.
    pub memory_budget_bytes: u64,
    /// The number of bytes of the memory budget in use.
    pub memory_held_bytes: u64,
    /// The time since the node started, in seconds.
    pub uptime_s: u64,
    /// The number of writes that the node has handled as leader since it started.
    #[serde(default)]
    pub writes: u64,
    /// The total time of those writes from proposal to reply, in microseconds.
    #[serde(default)]
    pub write_time_us: u64,
    /// Why the node last stopped leading, if it stepped down voluntarily. The causes are explained in
    /// `docs/troubleshooting.md`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stepped_down: Option<String>,
    /// Free space and log write statistics, or `None` if the store does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Human-readable descriptions of what the node is waiting for. Empty when it is serving normally.
    pub waiting_for: Vec<String>,
    /// Fields added by the application. In JSON, they appear alongside the fields above.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// The free space on a node's disk, and statistics on its log writes since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// The number of times the log was synced to disk (`fdatasync`).
    pub syncs: u64,
    /// The number of bytes written to the log files.
    pub bytes: u64,
    /// The duration of the slowest sync, in microseconds.
    pub longest_sync_us: u64,
    /// The free space on the disk in bytes, or 0 if the disk is out of inodes.
    pub free_bytes: u64,
    /// The free space in bytes that the node needs to take a snapshot. With less, it takes none and its log
    /// keeps growing.
    pub needed_bytes: u64,
}

impl DiskStatus {
    /// What the node waits for if the disk is nearly full.
    pub(crate) fn shortage(&self) -> Option<String> {
        if self.free_bytes >= self.needed_bytes {
            return None;
        }
        let free = self.free_bytes >> 20;
        let needed = self.needed_bytes >> 20;
        let or_inodes = if self.free_bytes == 0 { " (or no inodes)" } else { "" };
        Some(format!(
            "for free space on its disk: {free} MiB are left{or_inodes}, and below {needed} MiB it takes no \
             snapshots, so its log keeps growing"
        ))
    }
}

/// The result of asking one node of the cluster for its status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FoundNode {
    /// The id of the node.
    pub id: u64,
    /// The address at which other nodes reach it.
    pub address: String,
    /// The status that the node reported, if it responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<NodeStatus>,
    /// The reason its status is unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A snapshot transfer in progress between two nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferStatus {
    /// The node at the other end of the transfer.
    pub peer: String,
    /// `true` if this node is sending the snapshot, `false` if it is receiving it.
    pub sends: bool,
    /// The id of the snapshot.
    pub snapshot: String,
    /// The number of bytes sent or received so far.
    pub bytes: u64,
    /// The total size of the snapshot in bytes, or 0 if it is being generated as it is sent.
    pub length: u64,
    /// The number of times the connection broke.
    pub breaks: u64,
    /// Whether the connection is currently broken and the transfer is waiting to resume.
    pub broken: bool,
    /// The time since the transfer started, in seconds.
    pub age_s: u64,
}

impl From<SnapshotTransfer> for TransferStatus {
    fn from(transfer: SnapshotTransfer) -> Self {
        Self {
            peer: transfer.peer,
            sends: transfer.sends,
            snapshot: transfer.snapshot_id,
            bytes: transfer.bytes,
            length: transfer.length,
            breaks: transfer.breaks,
            broken: transfer.broken,
            age_s: transfer.age.as_secs(),
        }
    }
}

/// A member of the cluster, or a listed node during bootstrap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The id of the node.
    pub id: u64,
    /// The address of the node.
    pub address: String,
    /// Whether the node is a voter.
    pub voter: bool,
    /// For a learner, whether it is promoted to voter automatically once it has caught up.
    #[serde(default)]
    pub promote: bool,
    /// The id of the store that the membership records for this node. `None` until the cluster has
    /// bootstrapped.
    pub store_id: Option<String>,
    /// The index of the last entry known to be durable on the member. Only the leader reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched_index: Option<u64>,
    /// Whether the member is responding. Only the leader reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
    /// The highest cluster version that the member is known to support. Only the leader reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_version: Option<u16>,
    /// The member's median response time in microseconds, rounded up by at most a factor of two. Only nodes
    /// that send it messages report this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer_us: Option<u64>,
}

/// The overall health status of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[doc(alias = "health")]
pub enum Verdict {
    /// Every group has a leader and all its replicas, and every member is reachable.
    Healthy,
    /// Every group has a leader, but a group is short of replicas, a replica is quarantined, a node refuses
    /// new data, a member is unreachable, or states have diverged.
    Degraded,
    /// At least one group has no leader. Other groups may still be serving.
    Down,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_too_little_room_for_a_snapshot_is_told() {
        let disk = |free_mib: u64| DiskStatus {
            free_bytes: free_mib << 20,
            needed_bytes: 20 << 20,
            ..DiskStatus::default()
        };
        assert_eq!(disk(20).shortage(), None);
        let told = disk(19).shortage().unwrap();
        assert!(told.starts_with("for free space on its disk: 19 MiB are left, and below 20"), "{told}");
        let earlier: DiskStatus =
            serde_json::from_str(r#"{"syncs":1,"bytes":2,"longest_sync_us":3}"#).unwrap();
        assert_eq!((earlier.syncs, earlier.shortage()), (1, None), "a node that does not say it");
    }
}
