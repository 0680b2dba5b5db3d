//! The id of a planned group in answers, requests and sessions. A recovery gives a group a new id, and its
//! history may then lack acknowledged writes.

use axum::http::{HeaderMap, HeaderValue};
use openraft_client::api::GROUP_ID_HEADER;
use openraft_engine::ClusterId;

use crate::host::Host;
use crate::host::replica::Replica;
use crate::http::admin::error::{AdminError, AdminErrorCode};
use crate::plan::local::Planning;
use crate::routing::Known;

/// The id of the group of `replica`, if the plan has it.
pub(super) fn of(replica: &Replica) -> Option<ClusterId> {
    let group = replica.group()?;
    Planning::on(&replica.host)?.is_open(group).then(|| replica.cluster_id())?
}

/// Group ids are comparable only within one cluster, so the header includes the cluster id.
pub(super) fn header(host: &Host, id: ClusterId) -> Option<HeaderValue> {
    format!("{}.{id}", host.cluster_id()?).parse().ok()
}

pub(super) fn parse(hex: &str) -> Option<ClusterId> {
    u128::from_str_radix(hex, 16).ok().map(ClusterId)
}

/// The group ids that a client has sent, ignoring those of other clusters.
pub(super) fn known(host: &Host, headers: &HeaderMap) -> Known {
    let lists = headers.get_all(GROUP_ID_HEADER).into_iter().filter_map(|list| list.to_str().ok());
    let ids = lists.flat_map(|list| list.split(',')).filter_map(|value| parse_if_local(host, value));
    Known { ids: ids.collect(), group: None }
}

/// Parses `CLUSTER.GROUP`, and returns the group id if the cluster is that of `host`.
fn parse_if_local(host: &Host, value: &str) -> Option<ClusterId> {
    let (cluster, id) = value.trim().split_once('.')?;
    let id = parse(id)?;
    (parse(cluster) == host.cluster_id()).then_some(id)
}

/// Refuses a client that knows a later id of `group` than `serving`.
pub(super) fn check_not_replaced(
    host: &Host,
    headers: &HeaderMap,
    group: u64,
    serving: impl FnOnce() -> Option<ClusterId>,
) -> Result<(), AdminError> {
    let known = known(host, headers);
    if !known.ids.is_empty()
        && let Some(planning) = Planning::on(host)
        && let Some(serving) = serving()
    {
        known
            .check(&**planning, group, serving)
            .map_err(|reason| AdminError::new(AdminErrorCode::NotReady, reason))?;
    }
    Ok(())
}

/// Fails if a session was opened in a group with the id `opened_in`, but `replica` has a different id.
pub(super) fn check_session(replica: &Replica, opened_in: Option<ClusterId>) -> Result<(), AdminError> {
    match opened_in.and_then(|opened_in| Some(opened_in == replica.cluster_id()?)) {
        Some(false) => Err(AdminError::new(
            AdminErrorCode::SessionOver,
            "the group has been recovered or restored since the session was opened",
        )),
        _ => Ok(()),
    }
}
