//! The paths and headers of requests to nodes, and the errors in their answers.

use http::StatusCode;
use openraft_client::api;
use openraft_client::api::Code;
pub(crate) use openraft_client::api::GROUPS_HEALTH_PATH;
use serde::{Deserialize, Serialize};

use crate::http::Call;

/// A node that is not the leader normally forwards requests. If a request has this header, an application may
/// respond with `not_leader` instead. This client always sets it, because it finds the leader itself.
pub const LEADER_ONLY_HEADER: &str = "openraft-leader-only";
/// The name of [`LEADER_ONLY_HEADER`] in release 0.2.0. The client sets it too, for applications that know
/// only this one.
#[deprecated(note = "use `LEADER_ONLY_HEADER`")]
pub const NO_FORWARD_HEADER: &str = "x-raft-kv-no-forward";
/// The status of a node.
pub const STATUS_PATH: &str = api::STATUS_PATH;
/// The groups of a node.
pub const GROUPS_PATH: &str = api::GROUPS_PATH;
/// The leader and the voters of every group, which the node gathers from all members.
pub(crate) const MAP_PATH: &str = "/node/v1/cluster/map";
/// What uses a node's disk, memory and open files.
pub(crate) const RESOURCES_PATH: &str = "/node/v1/resources";
/// Transfers the leadership.
pub const TRANSFER_PATH: &str = api::TRANSFER_PATH;
/// Raises the version of the cluster.
pub const RAISE_VERSION_PATH: &str = api::RAISE_VERSION_PATH;
/// The prefix of a member's routes. Append the node id.
pub const MEMBERS_PATH: &str = api::MEMBERS_PATH;
/// Builds a snapshot.
pub const SNAPSHOT_PATH: &str = api::SNAPSHOT_PATH;
/// The liveness probe.
pub const HEALTH_PATH: &str = api::HEALTH_PATH;
/// The readiness probe.
pub const READY_PATH: &str = api::READY_PATH;
/// Returns a backup of the state. Every `openraft-node` node serves this.
pub const BACKUP_PATH: &str = api::BACKUP_PATH;
/// Returns a backup without checking with the leader first, so the state may be stale.
pub const STALE_BACKUP_PATH: &str = api::STALE_BACKUP_PATH;

/// Adds [`LEADER_ONLY_HEADER`] to `call`, under both of its names.
#[allow(deprecated)]
pub(crate) fn leader_only(call: Call) -> Call {
    call.header(LEADER_ONLY_HEADER, "1").header(NO_FORWARD_HEADER, "1")
}

/// The kind of error: either one of the library's [`Code`]s, or one that an application's routes may return.
/// Match on this rather than on the message, which is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// A read found nothing.
    NotFound,
    /// No such path.
    UnknownRoute,
    /// The path does not support this method.
    MethodNotAllowed,
    /// An alias of [`BadQuery`](Self::BadQuery).
    #[deprecated(note = "use `BadQuery`")]
    BadKey,
    /// The request's body is too long.
    ValueTooLarge,
    /// The query string is invalid.
    BadQuery,
    /// The request's body could not be read, or the leader could not decode it.
    BadBody,
    /// This node is not the leader, and was asked not to forward. Nothing was proposed.
    NotLeader,
    /// The write timed out before it was proposed. It is safe to retry.
    NotProposed,
    /// The node has no memory left for proposals. Nothing was proposed.
    Overloaded,
    /// The write may have taken effect, may do so later, or may never do so.
    OutcomeUnknown,
    /// A read could not be confirmed in time.
    ReadTimedOut,
    /// The node has failed or is stopping. Nothing was proposed.
    Stopped,
    /// The node is not ready to serve.
    NotReady,
    /// The leadership transfer failed, and the leader is unchanged.
    TransferFailed,
    /// The membership change was refused.
    ChangeRefused,
    /// A conditional write found a different version than it expected. Nothing was changed.
    VersionMismatch,
    /// `If-Match` or `If-None-Match` does not hold: nothing was changed, or nothing is returned.
    PreconditionFailed,
    /// A code this version does not know.
    #[serde(other)]
    Other,
}

impl ErrorCode {
    /// Returns the library's code with the same effect, or `None` for [`Other`](Self::Other).
    pub fn general(self) -> Option<Code> {
        Some(match self {
            Self::UnknownRoute => Code::UnknownRoute,
            Self::MethodNotAllowed => Code::MethodNotAllowed,
            Self::BadQuery | Self::BadBody => Code::BadQuery,
            #[allow(deprecated)]
            Self::BadKey => Code::BadQuery,
            Self::NotProposed | Self::NotLeader | Self::ReadTimedOut => Code::NotProposed,
            Self::Overloaded => Code::Overloaded,
            Self::OutcomeUnknown => Code::OutcomeUnknown,
            Self::Stopped => Code::Stopped,
            Self::NotReady => Code::NotReady,
            Self::TransferFailed => Code::TransferFailed,
            Self::ChangeRefused => Code::ChangeRefused,
            Self::NotFound | Self::ValueTooLarge | Self::VersionMismatch | Self::PreconditionFailed => {
                Code::Refused
            }
            Self::Other => return None,
        })
    }
}

/// The JSON body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    /// The kind.
    pub code: ErrorCode,
    /// What happened and what to do, in a sentence.
    pub message: String,
    /// The address of the leader, if the node knows it and is not the leader itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// With `version_mismatch`: the version that was found; 0 if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

impl ErrorBody {
    /// Returns the message in an error response, or its status if it has none.
    pub fn message_of(status: StatusCode, body: &[u8]) -> String {
        let body = serde_json::from_slice::<Self>(body);
        body.map_or_else(|_| status.to_string(), |body| body.message)
    }
}
