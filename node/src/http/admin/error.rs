//! The errors with which the routes of a node answer.

use axum::Json;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};
use openraft_client::api::Code;
use serde::{Deserialize, Serialize};

/// What kind of error it is. Programs decide by this, people read the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AdminErrorCode {
    /// No such path.
    UnknownRoute,
    /// The path does not take this method.
    MethodNotAllowed,
    /// The request lacks the node's token, or its sender may not do this. Nothing was done.
    Unauthorized,
    /// Path or query string are not understood.
    BadQuery,
    /// The time limit was over before anything was done. It is safe to try again.
    NotProposed,
    /// The request may or may not take effect, now or later. It may be repeated.
    OutcomeUnknown,
    /// The membership change was refused.
    ChangeRefused,
    /// The transfer has failed, and the leader stays.
    TransferFailed,
    /// The node has failed or is stopping.
    Stopped,
    /// The node is not ready to serve, or is no member.
    NotReady,
    /// Certainly nothing was written, because too much waits. Try again after a pause.
    Overloaded,
    /// Certainly nothing was written, and trying again does not help.
    Refused,
    /// This request wrote nothing, because its client session has expired or a later write of the session
    /// came first.
    SessionOver,
    /// The write took effect in an earlier request, and its reply is no longer kept.
    ReplyDropped,
    /// The cluster has no client sessions. Nothing was done.
    NoSessions,
    /// The slot of the request belongs to another group, or is on its way to one. Nothing was done.
    Moved,
}

/// The body of every answer of an admin route that is not a success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminError {
    /// The kind.
    pub code: AdminErrorCode,
    /// A sentence for people: what happened and what to do.
    pub message: String,
    /// The address of the leader, where it is known and is not the answering node.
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
        "there is no {method} {}; the routes are GET ui, status, cluster, cluster/groups, members, groups, plan, metrics, backup, health and ready, PUT and DELETE members/ID, POST \
         members/ID/promote, members/ID/replace, groups/GROUP/discard, groups/GROUP/move, transfer-leader, raise-version, raise-app-version and snapshot, POST and DELETE require-token and members/ID/drain, GET and POST recover-groups, GET, POST and DELETE plan/resize",
        uri.path()
    );
    AdminError::new(AdminErrorCode::UnknownRoute, message).into_response()
}

/// The answer if a route exists, but not for this method.
pub(crate) async fn method_not_allowed(method: Method, uri: Uri) -> Response {
    let message = format!(
        "{} does not take {method}; members take PUT and DELETE, a promotion, a replacement, a transfer, a raised version and a snapshot POST, all else GET",
        uri.path()
    );
    AdminError::new(AdminErrorCode::MethodNotAllowed, message).into_response()
}
