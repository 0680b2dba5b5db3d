//! Reads one of this node's states for a limited time, for `raftctl usage`. `cluster_usage` decides which.

use std::time::Duration;

use openraft_client::shared::usage::{UsageQuery, UsageTally};
use openraft_client::{UsageScan, UsageStep};
use serde::{Deserialize, Serialize};

use crate::base::usage::ScanError;
use crate::host::replica::Replica;
use crate::safeguards::space::Capacity;

pub(crate) const USAGE_SCAN_PATH: &str = "/node/v1/usage-scan";
/// A request contains a position, which may be as long as a key.
pub(crate) const MAX_USAGE_REQUEST_BYTES: u64 = 8 << 20;
/// No request makes a node read for longer, so it soon stops if the operator has gone.
pub(super) const MAX_SCAN_TIME: Duration = Duration::from_millis(2_500);
/// A step that hangs must not keep the node's other groups from being read.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks a node to read its replica of a group. This is a wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ScanRequest {
    /// Another node may be listening at its address by now.
    pub(super) node: u64,
    pub(super) group: u64,
    pub(super) query: UsageQuery,
    pub(super) position: Vec<u8>,
    /// No step begins after this time, except for the first.
    pub(super) time: Duration,
}

/// What a node has read. This is a wire format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ScanResult {
    pub(super) tally: UsageTally,
    /// `None` if the group is done.
    pub(super) next_position: Option<Vec<u8>>,
    pub(super) has_breakdown: bool,
    pub(super) bytes: Option<u64>,
    pub(super) disk_bytes: Option<u64>,
}

pub(crate) async fn scan_replica(node: &Replica, request: ScanRequest) -> Result<ScanResult, ScanError> {
    if request.node != node.raft.replica().node_id {
        return Err(ScanError::WrongNode);
    }
    request.query.check()?;
    let Some(states) = &Capacity::on(&node.host).states else {
        return Err(ScanError::CustomStateMachine);
    };

    let env = &node.host.env;
    let end = env.now() + request.time.min(MAX_SCAN_TIME);
    let mut scan = UsageScan::new(request.query, request.position);
    loop {
        let step = env.timeout(STEP_TIMEOUT, states.scan_usage(env, request.group, scan)).await;
        let step = step.map_err(|_| ScanError::TooSlow)??;
        scan = step.scan;
        let has_breakdown = step.end != UsageStep::Unsupported;
        let next_position = match step.end {
            UsageStep::PausedAt(position) if position.is_empty() || position == scan.position() => {
                return Err(ScanError::NoProgress);
            }
            UsageStep::PausedAt(position) if env.now() < end => {
                scan.resume_at(position);
                continue;
            }
            UsageStep::PausedAt(position) => Some(position),
            _ => None,
        };
        let mut tally = scan.into_tally();
        tally.keep_largest();
        return Ok(ScanResult {
            tally,
            next_position,
            has_breakdown,
            bytes: step.bytes,
            disk_bytes: step.disk_bytes,
        });
    }
}
