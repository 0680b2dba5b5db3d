//! Converts the node's errors into errors of the HTTP interface, and refuses requests that the client wants
//! to send to the leader.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use openraft_node::api::{Code, Effect};
use openraft_node::{BodyError, Consistency as Freshness, HumanTime, Node, ReadError, WriteError};

use crate::limits::LimitError;
use crate::state::KvState;
use crate::wire::{Consistency, ErrorCode, LEADER_ONLY_HEADER, NO_FORWARD_HEADER, SNAPSHOT_PATH};

use super::errors::ApiError;

/// Refuses a request that needs the leader, if another node leads and the client has asked not to forward it.
pub(super) fn refuse_unless_leader(node: &Node<KvState>, headers: &HeaderMap) -> Result<(), ApiError> {
    let (me, leader) = {
        let metrics = node.raft().metrics();
        let metrics = metrics.borrow();
        (metrics.id, metrics.current_leader)
    };
    let node = node.raft_node();
    let leader_only = headers.contains_key(LEADER_ONLY_HEADER) || headers.contains_key(NO_FORWARD_HEADER);
    // A removed node continues, so that it reports its removal instead of naming a leader.
    if leader == Some(me) || !leader_only || node.why_no_member().is_some() {
        return Ok(());
    }
    let address = node.leader_elsewhere();
    let message = match (leader, &address) {
        (Some(id), Some(address)) => format!("this is node {me}; the leader is node {id} at {address}"),
        // This is the address for clients, and the client may be unable to reach the leader.
        (Some(_), None) => return Ok(()),
        (None, _) => node.why_no_leader(),
    };
    Err(ApiError::new(ErrorCode::NotLeader, message).with_leader(address))
}

/// Applies [`refuse_unless_leader`] to the admin routes that change the cluster.
pub(super) async fn refuse_admin_requests_unless_leader(
    State(node): State<Node<KvState>>,
    request: Request,
    next: Next,
) -> Response {
    let needs_leader = request.method() != Method::GET && !SNAPSHOT_PATH.ends_with(request.uri().path());
    match refuse_unless_leader(&node, request.headers()) {
        Err(error) if needs_leader => error.into_response(),
        _ => next.run(request).await,
    }
}

/// Waits until this node's state is as fresh as the client wants. If leases are off, a lease read falls back
/// to a linearizable one.
pub(super) async fn wait_until_readable(node: &Node<KvState>, wanted: Consistency) -> Result<(), ApiError> {
    let wanted = match wanted {
        Consistency::Linearizable | Consistency::Follower => Freshness::Linearizable,
        Consistency::Lease => Freshness::Lease,
        Consistency::Stale => Freshness::Stale,
    };
    let confirmed = match node.confirm_read(wanted).await {
        Err(ReadError::LeasesOff) => node.confirm_read(Freshness::Linearizable).await,
        confirmed => confirmed,
    };
    confirmed.map_err(|error| {
        let (code, message) = match error {
            ReadError::NotConfirmed { within, reason } => (
                ErrorCode::ReadTimedOut,
                format!(
                    "this node could not confirm within {} that it is up to date: {reason}; a read with \
                     consistency stale needs no leader",
                    HumanTime(within)
                ),
            ),
            ReadError::NoMember { reason } | ReadError::Unavailable { reason } => {
                (ErrorCode::NotReady, reason)
            }
            error => (ErrorCode::Stopped, error.to_string()),
        };
        ApiError::new(code, message).with_leader(node.leader_elsewhere())
    })
}

/// Settings that the library's errors mention, each with the option of `serve` for it. The last two have no
/// option.
const OPTIONS: [(&str, &str); 3] = [
    ("memory_budget_bytes", "--memory-budget-mb"),
    (" (or raise max_uncommitted_bytes)", ""),
    (" (or raise max_unapplied_bytes)", ""),
];

/// Rewrites the library's advice in terms of this program's options. This has to work on text, because that
/// is all that a follower receives from the leader.
fn with_options(advice: String) -> String {
    OPTIONS.iter().fold(advice, |advice, (setting, option)| advice.replace(setting, option))
}

/// The error for a request body that could not be read.
pub(super) fn body_error(error: BodyError) -> ApiError {
    match error {
        BodyError::TooLarge { size: Some(size), .. } => LimitError::ValueTooLarge(size).into(),
        BodyError::TooLarge { limit, .. } => {
            ApiError::new(ErrorCode::ValueTooLarge, format!("the value exceeds the limit of {limit} bytes"))
        }
        BodyError::Overloaded { reason } => ApiError::new(ErrorCode::Overloaded, with_options(reason)),
        BodyError::TooSlow { .. } => ApiError::new(ErrorCode::NotProposed, error.to_string()),
        error => ApiError::new(ErrorCode::BadBody, error.to_string()),
    }
}

/// The error for a failed write. It says whether the write certainly had no effect, or its outcome is
/// unknown.
pub(super) fn write_error(node: &Node<KvState>, error: WriteError) -> ApiError {
    let code = error.code();
    let reason = error.into_reason();
    let (code, message) = match code {
        Code::NotProposed => (
            ErrorCode::NotProposed,
            format!(
                "no leader accepted the request in time: {reason}; nothing was written, so it is safe to try \
                 again"
            ),
        ),
        Code::Overloaded => (ErrorCode::Overloaded, with_options(reason)),
        Code::NotReady => (ErrorCode::NotReady, reason),
        Code::Stopped => (ErrorCode::Stopped, reason),
        code if code.effect() == Effect::Refused => (ErrorCode::BadBody, reason),
        _ => (
            ErrorCode::OutcomeUnknown,
            format!(
                "the outcome of the write is unknown ({reason}): it may have taken effect, or may still do \
                 so; {}",
                node.why_no_quorum()
            ),
        ),
    };
    ApiError::new(code, message).with_leader(node.leader_elsewhere())
}

#[cfg(test)]
mod tests {
    use openraft_node::WriteLimit;

    use super::*;

    #[test]
    fn advice_after_overload_names_no_setting_that_this_program_lacks() {
        for limit in [WriteLimit::Memory, WriteLimit::Uncommitted, WriteLimit::Unapplied] {
            let advice = with_options(limit.to_string());
            assert!(!advice.contains('_'), "{advice}");
        }
    }
}
