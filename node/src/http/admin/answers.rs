//! The success responses of the admin routes.

use serde::{Deserialize, Serialize};

/// The response to a successful membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersAnswer {
    /// The index of the log entry with the new membership, or `null` if there was nothing to change.
    pub log_index: Option<u64>,
}

/// The response to a successful leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferAnswer {
    /// The id of the previous leader.
    pub from: u64,
}

/// The response once the cluster version is at least the requested one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionAnswer {
    /// The current cluster version.
    pub cluster_version: u16,
}

/// The response to `POST` and `DELETE require-token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenAnswer {
    /// Whether the nodes require the token from each other.
    pub required: bool,
}

/// The response to a snapshot request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// The id of the node that received the request.
    pub node: u64,
    /// Whether the request started a snapshot.
    pub ordered: bool,
    /// A description of the result.
    pub message: String,
    /// The index of the last applied entry.
    pub applied_index: Option<u64>,
    /// The index of the last entry in the node's current snapshot.
    pub snapshot_index: Option<u64>,
}

/// The response from `/health`, and from `/ready` if the node is ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthAnswer {
    /// `ok` or `ready`.
    pub status: String,
}
