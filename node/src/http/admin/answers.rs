//! What the admin routes answer if they succeed.

use serde::{Deserialize, Serialize};

/// The answer to a successful membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersAnswer {
    /// The index of the log entry that states them; `null` if there was nothing to change.
    pub log_index: Option<u64>,
}

/// The answer when leadership was handed over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferAnswer {
    /// Who led before.
    pub from: u64,
}

/// The answer when the cluster has the version that was asked for, or a greater one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionAnswer {
    /// Its version now.
    pub cluster_version: u16,
}

/// The answer to `POST` and `DELETE require-token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenAnswer {
    /// Whether the nodes demand the token from each other.
    pub required: bool,
}

/// The answer to the order to take a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// The node that was asked.
    pub node: u64,
    /// Whether one is being made now.
    pub ordered: bool,
    /// A description of the result.
    pub message: String,
    /// The last entry applied.
    pub applied_index: Option<u64>,
    /// The last entry in the node's present snapshot.
    pub snapshot_index: Option<u64>,
}

/// The answer of `/health` and of a ready `/ready`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthAnswer {
    /// `ok` or `ready`.
    pub status: String,
}
