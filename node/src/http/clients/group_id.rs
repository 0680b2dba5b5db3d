//! The id of a planned group in answers, requests and sessions. A recovery gives a group a new id, and its history may
//! then lack acknowledged writes.

use axum::http::{HeaderMap, HeaderValue};
use openraft_client::api::GROUP_ID_HEADER;
use openraft_engine::ClusterId;

use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::plan::{Planning, generation};

/// Generations can be compared only within one cluster, so the header has its id too.
fn cluster_of(replica: &Replica) -> Option<ClusterId> {
    replica.host.cluster_id()
}

/// The id of the group of `replica`, if the plan has it.
pub(super) fn of(replica: &Replica) -> Option<ClusterId> {
    let group = replica.group()?;
    Planning::on(&replica.host)?.is_open(group).then(|| replica.cluster_id())?
}

pub(super) fn header(replica: &Replica) -> Option<HeaderValue> {
    let id = of(replica)?;
    format!("{}.{id}", cluster_of(replica)?).parse().ok()
}

pub(super) fn parse(hex: &str) -> Option<ClusterId> {
    u128::from_str_radix(hex, 16).ok().map(ClusterId)
}

/// Refuses a client that knows a later id than that of `replica`.
pub(super) fn check_not_replaced(replica: &Replica, headers: &HeaderMap) -> Result<(), AdminError> {
    let is_replaced = || {
        let (cluster, known) = headers.get(GROUP_ID_HEADER)?.to_str().ok()?.split_once('.')?;
        Some(
            generation(parse(known)?) > generation(replica.cluster_id()?)
                && parse(cluster) == cluster_of(replica),
        )
    };
    match is_replaced() {
        Some(true) => {
            Err(AdminError::new(AdminErrorCode::NotReady, "a recovery has replaced this node's replica"))
        }
        _ => Ok(()),
    }
}

/// Ends a session that was opened in a group with the id `opened_in`, if `replica` has another one.
pub(super) fn check_session(replica: &Replica, opened_in: Option<ClusterId>) -> Result<(), AdminError> {
    match opened_in.and_then(|opened_in| Some(opened_in == replica.cluster_id()?)) {
        Some(false) => Err(AdminError::new(
            AdminErrorCode::SessionOver,
            "the group has been recovered or restored since the session was opened",
        )),
        _ => Ok(()),
    }
}
