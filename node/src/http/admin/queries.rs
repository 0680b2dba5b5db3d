//! The paths and query strings of the admin routes.

use std::collections::BTreeSet;
use std::fmt::Display;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query};
use axum::http::Uri;
use openraft_engine::{BasicNode, LogId, NewNode, StoreId};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::{AdminError, AdminErrorCode};
use crate::base::check;
use crate::plan::admin::pins::GroupMove;
use crate::plan::admin::recover::GroupRecovery;

/// The query string of `uri`. `usage` describes it in the error.
pub(super) fn query<T: DeserializeOwned>(uri: &Uri, usage: &str) -> Result<T, AdminError> {
    Query::try_from_uri(uri).map(|Query(query)| query).map_err(|_| {
        let query = uri.query().unwrap_or_default();
        AdminError::new(AdminErrorCode::BadQuery, format!("invalid query `{query}`; use {usage}"))
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeletionsQuery {
    pub(super) seconds: u64,
}

/// The node in the path.
pub(super) type Id = Result<Path<u64>, PathRejection>;

pub(super) fn id_of(id: Id) -> Result<u64, AdminError> {
    match id {
        Ok(Path(id)) if id > 0 => Ok(id),
        _ => {
            let message = "specify the node by its id, a positive integer, as in members/4";
            Err(AdminError::new(AdminErrorCode::BadQuery, message))
        }
    }
}

/// The query string of `cluster/groups`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WithinQuery {
    pub(super) within_ms: Option<u64>,
}

/// The query string of `cluster/activity`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ActivityQuery {
    /// `false` leaves out keys and callers, even for an operator.
    pub(super) keys: Option<bool>,
}

/// The query string of a promotion.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ForceQuery {
    #[serde(default)]
    pub(super) force: bool,
}

/// The query string of a removal.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RemoveQuery {
    pub(super) force: bool,
    pub(super) despite_groups: bool,
}

/// The query string of a replacement.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplaceQuery {
    pub(super) address: Option<String>,
}

/// The query string of a backup.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BackupQuery {
    #[serde(default)]
    pub(super) stale: bool,
    /// Every release refuses a parameter that it does not know, so none ignores this one.
    #[serde(default, deserialize_with = "comma_separated")]
    pub(super) leave_out: BTreeSet<u64>,
    /// Another member sets these two to request one group's part of a backup.
    pub(super) group: Option<u64>,
    pub(super) group_id: Option<String>,
}

fn comma_separated<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<u64>, D::Error> {
    let list = String::deserialize(deserializer)?;
    list.split(',').map(|number| number.parse().map_err(serde::de::Error::custom)).collect()
}

/// The query string of the report that a backup has been stored.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredQuery {
    /// When that backup began, in seconds since 1970.
    pub(super) stored: u64,
}

/// The query string of a resize.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ResizeQuery {
    pub(super) groups: u16,
}

/// The query string of a group move.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MoveQuery {
    from: Option<u64>,
    to: Option<u64>,
    leader: Option<u64>,
    release: bool,
}

/// Parses the group in the path, and the requested move.
pub(super) fn group_move(group: Id, uri: &Uri) -> Result<(u64, GroupMove), AdminError> {
    let usage = "groups/GROUP/move with ?from=ID&to=ID, ?leader=ID or ?release=true";
    let MoveQuery { from, to, leader, release } = query(uri, usage)?;
    match (group, from, to, leader, release) {
        (Ok(Path(group)), Some(from), Some(to), None, false) => Ok((group, GroupMove::Replica { from, to })),
        (Ok(Path(group)), None, None, Some(leader), false) => Ok((group, GroupMove::Leader(leader))),
        (Ok(Path(group)), None, None, None, true) => Ok((group, GroupMove::Release)),
        _ => Err(AdminError::new(AdminErrorCode::BadQuery, format!("use {usage}"))),
    }
}

/// The query string of a group recovery.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RecoveryQuery {
    groups: Option<String>,
    accept_loss: bool,
    empty: bool,
    /// In JSON: `[[GROUP,TERM,LEADER,INDEX],…]`.
    at_least: Option<String>,
    lost_nodes_are_off: bool,
}

/// Parses a recovery request. `changes` is false if the request only inspects the groups.
pub(super) fn group_recovery(uri: &Uri, changes: bool) -> Result<GroupRecovery, AdminError> {
    let usage = "?groups=7,8 to check; a POST needs ?groups=7,8&accept_loss=true, and may add &empty=true";
    let RecoveryQuery { groups, accept_loss, empty, at_least, lost_nodes_are_off } = query(uri, usage)?;
    let at_least = serde_json::from_str::<Vec<[u64; 4]>>(at_least.as_deref().unwrap_or("[]"));
    let groups: Result<BTreeSet<u64>, _> =
        groups.iter().flat_map(|list| list.split(',')).map(str::parse).collect();
    match (groups, at_least) {
        (Ok(groups), Ok(at_least)) if accept_loss == changes && !(changes && groups.is_empty()) => {
            let at_least = at_least
                .into_iter()
                .map(|[group, term, node, index]| (group, LogId::new(term, node, index)))
                .collect();
            Ok(GroupRecovery {
                groups,
                accepts_loss: accept_loss,
                may_be_empty: empty,
                at_least,
                lost_nodes_are_off,
            })
        }
        _ => Err(AdminError::new(AdminErrorCode::BadQuery, format!("use {usage}"))),
    }
}

/// The query string of an addition.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddQuery {
    address: String,
    store_id: String,
    #[serde(default)]
    learner: bool,
}

/// The node that the query of an addition describes.
pub(crate) fn new_node(uri: &Uri) -> Result<NewNode<BasicNode>, AdminError> {
    let Query(query): Query<AddQuery> =
        Query::try_from_uri(uri).map_err(|error| invalid_addition(uri, &error))?;
    check::reachable("the node", &query.address).map_err(|error| invalid_addition(uri, &error))?;
    let store_id =
        u128::from_str_radix(&query.store_id, 16).map_err(|error| invalid_addition(uri, &error))?;
    Ok(NewNode { store_id: StoreId(store_id), node: BasicNode::new(query.address), promote: !query.learner })
}

fn invalid_addition(uri: &Uri, cause: &dyn Display) -> AdminError {
    let query = uri.query().unwrap_or_default();
    let message = format!(
        "invalid query `{query}` ({cause}); the parameters are address=HOST:PORT, store_id=STORE and \
         learner=true"
    );
    AdminError::new(AdminErrorCode::BadQuery, message)
}

/// The query string of a leadership transfer or a version raise.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToQuery<T> {
    to: Option<T>,
}

/// The value of `?to=`, if there is one. `what` describes it in the error.
pub(super) fn to<T: DeserializeOwned>(uri: &Uri, what: &str) -> Result<Option<T>, AdminError> {
    query(uri, &format!("?to={what}")).map(|ToQuery { to }| to)
}

/// The target of a transfer, if the query names one.
pub(crate) fn transfer_target(uri: &Uri) -> Result<Option<u64>, AdminError> {
    to(uri, "ID")
}
