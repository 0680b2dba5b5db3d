//! The error responses of a node's routes.

use axum::Json;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use openraft_client::api::Code;
use serde::{Deserialize, Serialize};

/// The kind of an error. Programs should match on this code; the message is meant for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AdminErrorCode {
    /// The path does not exist.
    UnknownRoute,
    /// The path does not accept this method.
    MethodNotAllowed,
    /// The request lacks the node's token, or the caller is not allowed to make it. Nothing was done.
    Unauthorized,
    /// The path or query string is invalid.
    BadQuery,
    /// The request timed out before anything was done. It is safe to retry.
    NotProposed,
    /// The request may or may not take effect, now or later. It can be retried.
    OutcomeUnknown,
    /// The membership change was refused.
    ChangeRefused,
    /// The leadership transfer failed, and the leader is unchanged.
    TransferFailed,
    /// The node has failed or is stopping.
    Stopped,
    /// The node is not ready to serve, or is not a member.
    NotReady,
    /// Too many requests are pending. Nothing was written, so retry after a pause.
    Overloaded,
    /// The request was refused. Nothing was written, and retrying will not help.
    Refused,
    /// This request wrote nothing, because its client session has expired or a later write in the session
    /// arrived first.
    SessionOver,
    /// An earlier attempt of this write took effect, but its reply is no longer stored.
    ReplyDropped,
    /// The cluster does not support client sessions. Nothing was done.
    NoSessions,
    /// The request's slot belongs to another group, or is moving to one. Nothing was done.
    Moved,
}

/// The body of every error response from an admin route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminError {
    /// The kind of error.
    pub code: AdminErrorCode,
    /// A human-readable message that says what happened and what to do.
    pub message: String,
    /// The leader's address, if the leader is known and is not the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

impl AdminError {
    pub(crate) fn new(code: AdminErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), leader: None }
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        (Code::from(self.code).status(), Json(self)).into_response()
    }
}

/// Converts between the two enums, which have the same variants.
macro_rules! same_codes {
    ($($code:ident),*) => {
        impl From<AdminErrorCode> for Code {
            fn from(code: AdminErrorCode) -> Self {
                match code {
                    $(AdminErrorCode::$code => Self::$code,)*
                }
            }
        }

        impl From<Code> for AdminErrorCode {
            fn from(code: Code) -> Self {
                match code {
                    $(Code::$code => Self::$code,)*
                    // A later version of `openraft-client` may have more codes. This one promises nothing.
                    _ => Self::OutcomeUnknown,
                }
            }
        }
    };
}

same_codes! {
    UnknownRoute, MethodNotAllowed, Unauthorized, BadQuery, NotProposed, OutcomeUnknown, ChangeRefused,
    TransferFailed, Stopped, NotReady, Overloaded, Refused, SessionOver, ReplyDropped, NoSessions, Moved
}

/// The answer for an unknown route under `/node/`.
pub(crate) async fn unknown_route(method: Method, uri: Uri) -> Response {
    let message = format!(
        "there is no route {method} {}; the routes are: GET ui, status, cluster, cluster/groups, \
         cluster/activity, members, groups, plan, resources, metrics, backup, health and ready; PUT and DELETE members/ID; POST \
         cluster/usage, members/ID/promote, members/ID/replace, groups/GROUP/discard, groups/GROUP/move, \
         groups/GROUP/rebuild-state, transfer-leader, raise-version, raise-app-version, allow-deletions and snapshot; \
         POST and DELETE require-token and members/ID/drain; GET and POST recover-groups; GET, POST and DELETE plan/resize",
        uri.path()
    );
    AdminError::new(AdminErrorCode::UnknownRoute, message).into_response()
}

/// The answer if a route exists, but not for this method.
pub(crate) async fn method_not_allowed(method: Method, uri: Uri) -> Response {
    let message = format!(
        "{} does not accept {method}; use GET to read, PUT or DELETE for members/ID, and POST for most other \
         changes (see docs/routes.md)",
        uri.path()
    );
    AdminError::new(AdminErrorCode::MethodNotAllowed, message).into_response()
}
