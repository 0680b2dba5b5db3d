//! The types in which a node reports its status.

use std::fmt;
use std::sync::Arc;

use openraft_network_http::SnapshotTransfer;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// What an application adds to its node's status.
pub(crate) type Details = Arc<dyn Fn() -> Map<String, Value> + Send + Sync>;

/// A node's own view of itself and its cluster. An index is `None` if there is no such entry yet.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub id: u64,
    /// Its process.
    pub pid: u32,
    /// The library's version.
    pub version: String,
    /// The newest version of a cluster that the library knows.
    #[serde(default)]
    pub known_version: Option<u16>,
    /// The version of the cluster, once there is one: what all members may make use of.
    #[serde(default)]
    pub cluster_version: Option<u16>,
    /// Where peers and clients reach the node.
    pub address: String,
    /// `starting`, `forming`, `joining`, `learner`, `follower`, `pre-candidate`, `candidate`, `leader`,
    /// `removed`, `excluded` or `stopped`.
    pub role: String,
    /// The term of the vote in force.
    pub term: u64,
    /// Who leads, as far as the node knows.
    pub leader: Option<u64>,
    /// Where the leader is found.
    pub leader_address: Option<String>,
    /// The last entry accepted, flushed or not.
    pub last_log_index: Option<u64>,
    /// The last entry durable on this node.
    pub flushed_index: Option<u64>,
    /// The last entry known to be committed.
    pub committed_index: Option<u64>,
    /// The last entry applied here.
    pub applied_index: Option<u64>,
    /// The last entry that the snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The last entry dropped from the log.
    pub purged_index: Option<u64>,
    /// The snapshots that the node sends to others or receives from them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshot_transfers: Vec<TransferStatus>,
    /// The members of the cluster, or the listed nodes while it forms.
    pub members: Vec<MemberStatus>,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id, once it is formed or joined.
    pub cluster_id: Option<String>,
    /// The store that the node runs on.
    pub store_id: String,
    /// The memory budget, in bytes.
    pub memory_budget_bytes: u64,
    /// How much of it is held.
    pub memory_held_bytes: u64,
    /// How long the node has run, in seconds.
    pub uptime_s: u64,
    /// How many writes the node has carried out as the leader, since it was started.
    #[serde(default)]
    pub writes: u64,
    /// How long they took together, from the proposal to the answer, in microseconds.
    #[serde(default)]
    pub write_time_us: u64,
    /// Why the node last stopped leading, if it gave up its leadership itself. `docs/troubleshooting.md`
    /// explains the causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stepped_down: Option<String>,
    /// What the node has written to its log files; `None` if its store does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// What the node waits for, in sentences; empty when it serves.
    pub waiting_for: Vec<String>,
    /// What the application adds, beside the rest.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// The disk of a node, and what the node has written to its log files since it was started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// How often it made the disk write everything (`fdatasync`).
    pub syncs: u64,
    /// How many bytes it wrote.
    pub bytes: u64,
    /// The longest time that a sync took, in microseconds.
    pub longest_sync_us: u64,
    /// How many bytes are left on the disk; 0 if it has no inodes left.
    pub free_bytes: u64,
    /// If less is left, the node writes no snapshot, and its log grows.
    pub needed_bytes: u64,
}

impl DiskStatus {
    /// What the node waits for if the disk is nearly full.
    pub(crate) fn shortage(&self) -> Option<String> {
        let short = self.free_bytes < self.needed_bytes;
        let (free, needed) = (self.free_bytes >> 20, self.needed_bytes >> 20);
        let or_inodes = if self.free_bytes == 0 { " (or no inodes)" } else { "" };
        short.then(|| {
            format!(
                "for room on its disk: {free} MiB are left{or_inodes}, and below {needed} MiB it takes no \
                 snapshots, so its log keeps growing"
            )
        })
    }
}

/// A node of the cluster, as another one finds it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FoundNode {
    /// The id of the node.
    pub id: u64,
    /// Where the others reach it.
    pub address: String,
    /// What it says of itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<NodeStatus>,
    /// Why it has no status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A snapshot on its way between two nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferStatus {
    /// The other node.
    pub peer: String,
    /// Whether this node sends the snapshot; otherwise it receives it.
    pub sends: bool,
    /// The id of the snapshot.
    pub snapshot: String,
    /// How many bytes were sent or have arrived.
    pub bytes: u64,
    /// The length of the snapshot in bytes. 0 if it is made while it is sent.
    pub length: u64,
    /// How often the connection broke.
    pub breaks: u64,
    /// Whether the connection is broken now, and the transfer waits to continue.
    pub broken: bool,
    /// How many seconds ago the transfer began.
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

/// One member of the cluster, or one listed node while it forms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node.
    pub id: u64,
    /// Where it is found.
    pub address: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether a node that does not vote becomes a voter by itself once it has caught up.
    #[serde(default)]
    pub promote: bool,
    /// The store that counts for this node, once the cluster is formed.
    pub store_id: Option<String>,
    /// What is known to be durable there; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched_index: Option<u64>,
    /// Whether it answers; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reachable: Option<bool>,
    /// The newest version of a cluster that it has shown to know; only the leader knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_version: Option<u16>,
    /// Its median time to answer, in microseconds, rounded up by at most a factor of two. Only nodes that
    /// send it messages know this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer_us: Option<u64>,
}

/// How a cluster is, in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[doc(alias = "health")]
pub enum Verdict {
    /// Every group has a leader and all its replicas, and every member answers.
    Healthy,
    /// Every group has a leader, but one has too few replicas, a node takes no part in one or takes no more data,
    /// a member does not answer, or states differ.
    Degraded,
    /// A group has no leader. The others may serve.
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
        assert!(told.starts_with("for room on its disk: 19 MiB are left, and below 20"), "{told}");
        let earlier: DiskStatus =
            serde_json::from_str(r#"{"syncs":1,"bytes":2,"longest_sync_us":3}"#).unwrap();
        assert_eq!((earlier.syncs, earlier.shortage()), (1, None), "a node that does not say it");
    }
}
