//! The paths and headers of requests to nodes, and the errors in their answers.

use http::StatusCode;
use openraft_client::api;
use openraft_client::api::Code;
pub(crate) use openraft_client::api::GROUPS_HEALTH_PATH;
use serde::{Deserialize, Serialize};

use crate::http::Call;

/// A node that does not lead passes a request on to the leader. An application may answer `not_leader`
/// instead if the request has this header. This client always sets it, because it finds the leader itself.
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
/// A member: this path, then the id of the node.
pub const MEMBERS_PATH: &str = api::MEMBERS_PATH;
/// Builds a snapshot.
pub const SNAPSHOT_PATH: &str = api::SNAPSHOT_PATH;
/// Whether the process runs.
pub const HEALTH_PATH: &str = api::HEALTH_PATH;
/// Whether the node can serve.
pub const READY_PATH: &str = api::READY_PATH;
/// The state as a backup, which every node of `openraft-node` gives.
pub const BACKUP_PATH: &str = api::BACKUP_PATH;
/// The same, but the node does not ask the leader first, so the state may be old.
pub const STALE_BACKUP_PATH: &str = api::STALE_BACKUP_PATH;

/// Adds [`LEADER_ONLY_HEADER`] to `call`, under both of its names.
#[allow(deprecated)]
pub(crate) fn leader_only(call: Call) -> Call {
    call.header(LEADER_ONLY_HEADER, "1").header(NO_FORWARD_HEADER, "1")
}

/// The kind of an error: a [`Code`] of the library, or one that the routes of an application may answer with.
/// Programs decide by this; the message is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// A read has found nothing.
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
    /// The query string is not understood.
    BadQuery,
    /// The request's body could not be read, or not be understood by the leader.
    BadBody,
    /// This node does not lead and was asked not to forward. Nothing was proposed.
    NotLeader,
    /// The write was certainly not proposed within its time. It may be sent again.
    NotProposed,
    /// The node has no memory left for proposals. Nothing was proposed.
    Overloaded,
    /// The write may have taken effect, may take effect later, or never.
    OutcomeUnknown,
    /// A read could not be confirmed in time.
    ReadTimedOut,
    /// The node has failed or is stopping. Nothing was proposed.
    Stopped,
    /// The node is not ready to serve.
    NotReady,
    /// The leadership was not transferred. The leader continues to lead.
    TransferFailed,
    /// The change of the members was refused.
    ChangeRefused,
    /// A conditional write has found another version than it asks for. Nothing was changed.
    VersionMismatch,
    /// `If-Match` or `If-None-Match` does not hold: nothing was changed, or nothing is returned.
    PreconditionFailed,
    /// A code this version does not know.
    #[serde(other)]
    Other,
}

impl ErrorCode {
    /// The code of the library that has the same effect. `None` for [`Other`](Self::Other).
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

/// The body of every answer with an error.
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
    /// The message of an answer with an error. Without one, its status.
    pub fn message_of(status: StatusCode, body: &[u8]) -> String {
        let body = serde_json::from_slice::<Self>(body);
        body.map_or_else(|_| status.to_string(), |body| body.message)
    }
}
