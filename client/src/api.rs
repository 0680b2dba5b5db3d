//! The HTTP API between nodes and their clients: paths, headers and error codes.

use hyper::StatusCode;
use serde::{Deserialize, Serialize};

/// The prefix of all of a node's routes.
pub const PREFIX: &str = "/node/v1";
/// Returns the node's status.
pub const STATUS_PATH: &str = "/node/v1/status";
/// The liveness probe, which succeeds while the process is running.
pub const HEALTH_PATH: &str = "/node/v1/health";
/// The readiness probe, which succeeds while the node can serve requests.
pub const READY_PATH: &str = "/node/v1/ready";
/// Lists the node's groups.
pub const GROUPS_PATH: &str = "/node/v1/groups";
/// Returns the status of every member.
pub const CLUSTER_PATH: &str = "/node/v1/cluster";
/// Returns the state of the groups on all members.
pub const GROUPS_HEALTH_PATH: &str = "/node/v1/cluster/groups";
/// Returns the recent requests that have arrived at one node.
pub const ACTIVITY_PATH: &str = "/node/v1/activity";
/// Returns the recent requests of all members.
pub const CLUSTER_ACTIVITY_PATH: &str = "/node/v1/cluster/activity";
/// Reads the states of all groups page by page, and returns what takes their space.
pub const CLUSTER_USAGE_PATH: &str = "/node/v1/cluster/usage";
/// Returns the plan, which assigns groups to nodes.
pub const PLAN_PATH: &str = "/node/v1/plan";
/// `POST` starts changing the number of groups, `DELETE` stops the resize, and `GET` shows its progress.
pub const RESIZE_PATH: &str = "/node/v1/plan/resize";
/// Inspects and recovers groups that have lost their quorum.
pub const RECOVER_GROUPS_PATH: &str = "/node/v1/recover-groups";
/// The prefix of a member's routes. Append the node id.
pub const MEMBERS_PATH: &str = "/node/v1/members/";
/// Transfers leadership to another node.
pub const TRANSFER_PATH: &str = "/node/v1/transfer-leader";
/// Raises the cluster version.
pub const RAISE_VERSION_PATH: &str = "/node/v1/raise-version";
/// Lets deletions through on full disks, for `?seconds=SECONDS`.
pub const ALLOW_DELETIONS_PATH: &str = "/node/v1/allow-deletions";
/// Raises the application version.
pub const RAISE_APP_VERSION_PATH: &str = "/node/v1/raise-app-version";
/// `POST` makes the nodes require the token from each other, and `DELETE` lifts the requirement.
pub const REQUIRE_TOKEN_PATH: &str = "/node/v1/require-token";
/// Builds a snapshot.
pub const SNAPSHOT_PATH: &str = "/node/v1/snapshot";
/// Returns a backup of the state.
pub const BACKUP_PATH: &str = "/node/v1/backup";
/// Returns a backup without checking with the leader first, so the state may be stale.
pub const STALE_BACKUP_PATH: &str = "/node/v1/backup?stale=true";
/// The prefix of the application's routes. Append `session`, `write`, `read`, `applied`, `slots` or `list`.
pub const APP_PATH: &str = "/node/v1/app/";

/// The content type of a postcard-encoded body. Any other body is JSON.
pub const POSTCARD: &str = "application/octet-stream";
/// The response header in which a node that is not the leader gives the leader's address.
pub const LEADER_HEADER: &str = "openraft-leader";
/// The response header that names the group that answered. It is absent for group 0.
pub const GROUP_HEADER: &str = "openraft-group";
/// The header with the id of the planned group that answered. A client sends back the last id it received
/// from that group, so that it is never served by a replica whose id a recovery has replaced. If it lets the
/// node find the group, it sends those of all groups, separated by commas.
pub const GROUP_ID_HEADER: &str = "openraft-group-id";
/// The header with the cluster id, in responses from the application's routes. A client sends back the first
/// id it received, and nodes of any other cluster refuse to serve it.
pub const CLUSTER_ID_HEADER: &str = "openraft-cluster-id";
/// The header with which a node that refuses a client's cluster id echoes that id, if the node's own cluster
/// was restored or recovered from that cluster.
pub const REPLACES_HEADER: &str = "openraft-replaces";
/// The header with which `applied` is refused if a restore or recovery lost the entry that the client saw.
/// Its value is the index of the last entry kept, a hyphen, and the index at which the history resumes.
pub const HISTORY_CUT_HEADER: &str = "openraft-history-cut";
/// The header that marks a [`Code::Moved`] error as coming from the group itself. It guarantees that no
/// attempt with this session and sequence number has taken effect, or ever will.
pub const FINAL_HEADER: &str = "openraft-final";
/// The request header that says how many more milliseconds the client will wait. A node that cannot find a
/// leader reports that before the time is up.
pub const WITHIN_HEADER: &str = "openraft-within-ms";
/// A status field that is `true` if the request arrived at the node's client or metrics address. The status
/// then omits `leader_address`, which the client may be unable to reach.
pub const AT_OTHER_ADDRESS: &str = "at_other_address";
/// A status field that is `true` while the node requires the token from other nodes, and absent otherwise.
pub const REQUIRES_TOKEN: &str = "requires_token";
/// A status field with the cluster's application version. It is absent if the application declares no versions.
pub const APP_VERSION: &str = "app_version";
/// A status field with the newest application version that the node supports. It is absent like [`APP_VERSION`].
pub const KNOWN_APP_VERSION: &str = "known_app_version";
/// A status field that maps decimal member ids to names. It is absent if the members have no names.
pub const MEMBER_NAMES: &str = "names";
/// The value of `WWW-Authenticate` in the response to a request that lacks the token.
pub const TOKEN_CHALLENGE: &str = "Bearer realm=\"openraft\"";

/// What happened to a failed request. [`Code::effect`] maps a node's error code to its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// The request had no effect. Retry it on another node, or on this one later.
    NotTaken,
    /// The request had no effect, because the node is overloaded. Retry it on the same node after a pause.
    Overloaded,
    /// The request had no effect, and retrying will not help.
    Refused,
    /// The request may have taken effect, may do so later, or may never do so.
    Unknown,
    /// The request took effect, but its reply is not available.
    Done,
}

/// The kind of error that a node returned. Match on this rather than on the message, which is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Code {
    /// The path does not exist.
    UnknownRoute,
    /// The path does not support this method.
    MethodNotAllowed,
    /// The request lacks a valid token (401), or the caller is not allowed to do this (403).
    Unauthorized,
    /// The path, query string or body is invalid.
    BadQuery,
    /// The request timed out before anything was proposed.
    NotProposed,
    /// The request may or may not take effect, now or later.
    OutcomeUnknown,
    /// The membership change was refused.
    ChangeRefused,
    /// The leadership transfer failed, and the leader is unchanged.
    TransferFailed,
    /// The node has failed or is stopping.
    Stopped,
    /// The node is not ready to serve, or is not a member.
    NotReady,
    /// The node is overloaded.
    Overloaded,
    /// The request was refused, and every other node would refuse it too.
    Refused,
    /// The client session has expired, or a later write in it was executed first.
    SessionOver,
    /// The write took effect in an earlier request, and its reply is no longer available.
    ReplyDropped,
    /// The cluster does not support client sessions.
    NoSessions,
    /// The request's slot belongs to another group, or is moving to one.
    Moved,
}

impl Code {
    fn status_and_effect(self) -> (StatusCode, Effect) {
        match self {
            Self::NotProposed => (StatusCode::GATEWAY_TIMEOUT, Effect::NotTaken),
            Self::NotReady | Self::Stopped => (StatusCode::SERVICE_UNAVAILABLE, Effect::NotTaken),
            Self::Overloaded => (StatusCode::TOO_MANY_REQUESTS, Effect::Overloaded),
            Self::BadQuery => (StatusCode::BAD_REQUEST, Effect::Refused),
            Self::Unauthorized => (StatusCode::UNAUTHORIZED, Effect::Refused),
            Self::UnknownRoute => (StatusCode::NOT_FOUND, Effect::Refused),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, Effect::Refused),
            Self::ChangeRefused
            | Self::TransferFailed
            | Self::SessionOver
            | Self::NoSessions
            | Self::Moved => (StatusCode::CONFLICT, Effect::Refused),
            Self::Refused => (StatusCode::UNPROCESSABLE_ENTITY, Effect::Refused),
            Self::OutcomeUnknown => (StatusCode::GATEWAY_TIMEOUT, Effect::Unknown),
            Self::ReplyDropped => (StatusCode::GONE, Effect::Done),
        }
    }

    /// Returns the usual HTTP status for this code. Clients should not rely on the status, because a proxy
    /// may have set it.
    pub fn status(self) -> StatusCode {
        self.status_and_effect().0
    }

    /// Returns what happened to a request that failed with this code.
    pub fn effect(self) -> Effect {
        self.status_and_effect().1
    }
}

/// The JSON body of a node's error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ErrorBody {
    /// The kind of error.
    pub code: Code,
    /// A sentence that says what happened and what to do.
    pub message: String,
    /// The leader's address, if the leader is known and is not the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

impl ErrorBody {
    /// Creates an error without a leader address.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), leader: None }
    }

    /// Parses the body of an error response. Returns `None` if it did not come from a node: proxies may also
    /// respond with JSON, but they use different codes.
    pub fn of(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_codes_of_nodes_count_as_the_word_of_a_node() {
        for code in ["14", r#""timeout""#, r#""not_found""#, "null"] {
            let body = format!(r#"{{"code": {code}, "message": ""}}"#);
            assert_eq!(ErrorBody::of(body.as_bytes()), None, "{body}");
        }
        assert_eq!((ErrorBody::of(b""), ErrorBody::of(b"<html>")), (None, None));
    }

    #[test]
    fn every_code_has_the_status_that_the_page_for_clients_states() {
        let page = include_str!("../../docs/clients.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | `"));
        let mut checked = 0;
        for (statuses, rest) in rows.filter(|(statuses, _)| statuses.starts_with(char::is_numeric)) {
            for name in rest.split(" | ").next().unwrap().split(", ") {
                let code: Code = serde_json::from_value(name.trim_matches('`').into()).unwrap();
                assert!(statuses.contains(code.status().as_str()), "{name}: {statuses}");
                checked += 1;
            }
        }
        assert!(checked >= 11, "the table was not found");
    }
}
