//! What nodes and their clients say to each other over HTTP: paths, headers, and errors with their codes.

use hyper::StatusCode;
use serde::{Deserialize, Serialize};

/// The routes of a node are below this path.
pub const PREFIX: &str = "/node/v1";
/// The status of a node.
pub const STATUS_PATH: &str = "/node/v1/status";
/// Whether the process runs.
pub const HEALTH_PATH: &str = "/node/v1/health";
/// Whether the node can serve.
pub const READY_PATH: &str = "/node/v1/ready";
/// The groups of a node.
pub const GROUPS_PATH: &str = "/node/v1/groups";
/// The status of every member.
pub const CLUSTER_PATH: &str = "/node/v1/cluster";
/// The state of the groups of all members.
pub const GROUPS_HEALTH_PATH: &str = "/node/v1/cluster/groups";
/// The plan of groups.
pub const PLAN_PATH: &str = "/node/v1/plan";
/// `POST` changes the number of groups, `DELETE` stops that, and `GET` shows the progress.
pub const RESIZE_PATH: &str = "/node/v1/plan/resize";
/// Looks at groups that have lost their majority, and recovers them.
pub const RECOVER_GROUPS_PATH: &str = "/node/v1/recover-groups";
/// A member: this path, then the id of the node.
pub const MEMBERS_PATH: &str = "/node/v1/members/";
/// Transfers the leadership.
pub const TRANSFER_PATH: &str = "/node/v1/transfer-leader";
/// Raises the version of the cluster.
pub const RAISE_VERSION_PATH: &str = "/node/v1/raise-version";
/// Raises the version of the application.
pub const RAISE_APP_VERSION_PATH: &str = "/node/v1/raise-app-version";
/// `POST` makes the nodes demand the token from each other, and `DELETE` takes that back.
pub const REQUIRE_TOKEN_PATH: &str = "/node/v1/require-token";
/// Builds a snapshot.
pub const SNAPSHOT_PATH: &str = "/node/v1/snapshot";
/// The state as a backup.
pub const BACKUP_PATH: &str = "/node/v1/backup";
/// The same, but the node does not ask the leader first, so the state may be old.
pub const STALE_BACKUP_PATH: &str = "/node/v1/backup?stale=true";
/// The application: this path, then `session`, `write`, `read`, `applied`, `slots` or `list`.
pub const APP_PATH: &str = "/node/v1/app/";

/// The type of a body in postcard. Any other body is JSON.
pub const POSTCARD: &str = "application/octet-stream";
/// The address of the leader, in an answer of another node.
pub const LEADER_HEADER: &str = "openraft-leader";
/// The group that has answered, unless it is the group 0.
pub const GROUP_HEADER: &str = "openraft-group";
/// The id of the planned group that has answered. A client sends the last one that it has got, so that no replica
/// serves it whose id a recovery has replaced.
pub const GROUP_ID_HEADER: &str = "openraft-group-id";
/// The id of the cluster, in the answers of the application's routes. A client sends the first one that it has got,
/// and a node of another cluster does not serve it.
pub const CLUSTER_ID_HEADER: &str = "openraft-cluster-id";
/// In such a refusal: the id that the client has sent, if the node's cluster was restored or recovered from that one.
pub const REPLACES_HEADER: &str = "openraft-replaces";
/// In the refusal of `applied`, if a restore or a recovery has lost the entry that the client has seen: the index of the
/// last entry that was kept, a hyphen, and the index at which the history goes on.
pub const HISTORY_CUT_HEADER: &str = "openraft-history-cut";
/// In a refusal with [`Code::Moved`], if the group itself has refused the write: no attempt with this session and number has
/// taken effect, or ever will.
pub const FINAL_HEADER: &str = "openraft-final";
/// How many milliseconds the client still waits. A node that finds no leader says so before that.
pub const WITHIN_HEADER: &str = "openraft-within-ms";
/// A field of the status, `true` if the node was asked at its address for clients or for metrics. The status
/// then has no `leader_address`, because the client may be unable to reach that.
pub const AT_OTHER_ADDRESS: &str = "at_other_address";
/// A field of the status, `true` while the node demands the token from other nodes. Otherwise it is absent.
pub const REQUIRES_TOKEN: &str = "requires_token";
/// A field of the status: the names of the members by their decimal ids. It is absent if they have none.
pub const MEMBER_NAMES: &str = "names";
/// What the answer to a request without the token says in the header `WWW-Authenticate`.
pub const TOKEN_CHALLENGE: &str = "Bearer realm=\"openraft\"";

/// What has become of a request that failed. [`Code::effect`] gives it for the errors of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// Nothing was done. Another node may take the request, or this one later.
    NotTaken,
    /// Nothing was done, because too much waits. The same node may take the request after a pause.
    Overloaded,
    /// Nothing was done, and sending the request again does not help.
    Refused,
    /// The request may have taken effect, may take effect later, or never.
    Unknown,
    /// The request has taken effect, but there is no reply.
    Done,
}

/// The kind of an error of a node. Programs decide by this; the message is for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Code {
    /// No such path.
    UnknownRoute,
    /// The path does not take this method.
    MethodNotAllowed,
    /// The request lacks the node's token (401), or its sender may not do this (403).
    Unauthorized,
    /// Path, query string or body are not understood.
    BadQuery,
    /// The time was over before anything was proposed.
    NotProposed,
    /// The request may or may not take effect, now or later.
    OutcomeUnknown,
    /// The membership change was refused.
    ChangeRefused,
    /// The transfer has failed, and the leader stays.
    TransferFailed,
    /// The node has failed or is stopping.
    Stopped,
    /// The node is not ready to serve, or is no member.
    NotReady,
    /// Too much waits.
    Overloaded,
    /// No node takes this request.
    Refused,
    /// The client session has expired, or a later write of it came first.
    SessionOver,
    /// The write took effect in an earlier request, and its reply is no longer kept.
    ReplyDropped,
    /// The cluster has no client sessions.
    NoSessions,
    /// The slot of the request belongs to another group, or is on its way to one.
    Moved,
}

impl Code {
    fn row(self) -> (StatusCode, Effect) {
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

    /// The usual status of an answer with this code. Clients do not decide by a status, because a proxy may
    /// have set it.
    pub fn status(self) -> StatusCode {
        self.row().0
    }

    /// What has become of a request that is answered with this code.
    pub fn effect(self) -> Effect {
        self.row().1
    }
}

/// The body of a node's answer with an error, in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ErrorBody {
    /// The kind.
    pub code: Code,
    /// What happened and what to do, in a sentence.
    pub message: String,
    /// The address of the leader, where it is known and is not the answering node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

impl ErrorBody {
    /// An error that names no leader.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), leader: None }
    }

    /// The error in the body of an answer. `None` if no node has sent it: proxies may answer in JSON too, but
    /// with other codes.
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
