//! What a state returns for one step of `raftctl usage`.

use openraft_client::shared::usage::UsageQueryError;
use openraft_client::{ReadError, UsageScan, UsageStep};

pub(crate) struct ScannedStep {
    pub(crate) scan: UsageScan,
    pub(crate) end: UsageStep,
    /// The size of the whole state, if the application reports it.
    pub(crate) bytes: Option<u64>,
    /// What its tables take on disk, if it has any.
    pub(crate) disk_bytes: Option<u64>,
}

/// Why a replica could not be read. Nothing is counted then, so another replica can take the same request.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(not(feature = "routes"), allow(dead_code, reason = "only a route asks other nodes"))]
pub(crate) enum ScanError {
    #[error("another node is listening at its address")]
    WrongNode,
    #[error(transparent)]
    Query(#[from] UsageQueryError),
    #[error("the application runs its own state machine, which the node cannot read")]
    CustomStateMachine,
    #[error("the replica is not running")]
    NotRunning,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the application's `scan_usage` panicked: see the node's log")]
    Panicked,
    #[error("the application's `scan_usage` paused without making progress")]
    NoProgress,
    #[error("the read did not finish in time")]
    TooSlow,
    #[error("it is not a member")]
    NotMember,
    #[error("the connection was refused")]
    Refused,
    #[error("the request failed, probably because it needs release 0.6.0")]
    Unsupported,
    /// What another node has answered. Only the text crosses the network.
    #[error("{0}")]
    Remote(String),
}
