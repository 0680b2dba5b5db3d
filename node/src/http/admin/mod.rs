//! The admin routes: what an operator asks a node for, over HTTP and in JSON. The table is in the crate's documentation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, State};
use axum::http::{Method, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use openraft_adapters::engine::LogIdOptionExt;
use openraft_client::api::{AT_OTHER_ADDRESS, Code};
use openraft_client::{Consistency, ReadError, WriteError};
use openraft_engine::{BasicNode, ClusterVersion, MembershipChange, NewNode, StoreId};
use openraft_network_http::Role;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::access::may_name_peers;
use super::routes::needing;
use crate::app::groups::GroupInfo;
use crate::backup::BackupError;
use crate::builder::check;
use crate::members::census::{CENSUS_WITHIN, GroupsHealth};
use crate::members::removal::Removal;
use crate::members::replacement::Replacement;
use crate::observe::metrics::PROMETHEUS;
use crate::observe::status::{FoundNode, MemberStatus, NodeStatus, members};
use crate::parts::NodeTypeConfig;
use crate::raft_node::{RaftNode, WeakNode};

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
    /// This request wrote nothing, because its client session has expired or a later write of the session came first.
    SessionOver,
    /// The write took effect in an earlier request, and its reply is no longer kept.
    ReplyDropped,
    /// The cluster has no client sessions. Nothing was done.
    NoSessions,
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

/// The answer to a successful membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersAnswer {
    /// The index of the log entry that states them; `null` if there was nothing to change.
    pub log_index: Option<u64>,
}

/// The answer when leadership was handed over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferAnswer {
    /// Who led before.
    pub from: u64,
}

/// The answer when the cluster has the version that was asked for, or a greater one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionAnswer {
    /// Its version now.
    pub cluster_version: u16,
}

/// The answer to the order to take a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// The node that was asked.
    pub node: u64,
    /// Whether one is being made now.
    pub ordered: bool,
    /// A description of the result.
    pub message: String,
    /// The last entry applied.
    pub applied_index: Option<u64>,
    /// The last entry in the node's present snapshot.
    pub snapshot_index: Option<u64>,
}

/// The answer of `/health` and of a ready `/ready`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthAnswer {
    /// `ok` or `ready`.
    pub status: String,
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
    TransferFailed, Stopped, NotReady, Overloaded, Refused, SessionOver, ReplyDropped, NoSessions
}

/// A weak reference to the node, so that its routes do not keep it alive.
struct Held<C: NodeTypeConfig>(WeakNode<C>);

impl<C: NodeTypeConfig> Clone for Held<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: NodeTypeConfig> Held<C> {
    fn node(&self) -> Result<RaftNode<C>, AdminError> {
        let gone = || AdminError::new(AdminErrorCode::Stopped, "the node has ended");
        self.0.upgrade().ok_or_else(gone)
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The admin routes: `/status`, `/members` and so on, as in the table of the crate's documentation. The node serves
    /// them under `/node/v1`. Use this to serve them under another path too: with `routes_for` and [`Role::Monitor`], since each checks
    /// the role that it needs itself. On a server of your own, they check no credentials. They have no fallbacks, and do not keep
    /// the node alive.
    pub fn admin_routes(&self) -> Router {
        let reading = Router::new()
            .route("/status", get(status::<C>))
            .route("/members", get(list::<C>))
            .route("/groups", get(groups::<C>))
            .route("/cluster", get(cluster::<C>))
            .route("/cluster/groups", get(groups_health::<C>))
            .route("/ui", get(page))
            .route("/metrics", get(metrics::<C>))
            .route("/health", get(health))
            .route("/ready", get(ready::<C>));
        let orders = Router::new()
            .route("/groups/{group}/discard", post(discard::<C>))
            .route("/members/{id}", put(add::<C>).delete(remove::<C>))
            .route("/members/{id}/promote", post(promote::<C>))
            .route("/members/{id}/replace", post(replace::<C>))
            .route("/transfer-leader", post(transfer::<C>))
            .route("/raise-version", post(raise_version::<C>))
            .route("/require-token", post(require_token::<C>).delete(require_token::<C>))
            .route("/snapshot", post(snapshot::<C>))
            .route("/backup", get(backup::<C>));
        let guarded = |role, routes: Router<Held<C>>| {
            needing(role, &self.host().gate, routes.with_state(Held(self.downgrade())))
        };
        guarded(Role::Monitor, reading).merge(guarded(Role::Operator, orders)).reset_fallback()
    }

    /// Converts the error of a membership change or a leader transfer into an answer of the admin routes.
    fn admin_error(&self, error: WriteError, refused: AdminErrorCode) -> AdminError {
        let (code, reason) = (error.code(), error.into_reason());
        let (code, message) = match code {
            Code::NotProposed | Code::Overloaded => (
                AdminErrorCode::NotProposed,
                format!(
                    "no leader accepted the request in time: {reason}; nothing was changed, it is safe to try again"
                ),
            ),
            Code::OutcomeUnknown => {
                (code.into(), format!("{reason}; it is safe to try again; {}", self.why_no_quorum()))
            }
            Code::Refused => (refused, reason),
            code => (code.into(), reason),
        };
        AdminError { code, message, leader: self.leader_elsewhere() }
    }
}

/// The answer for an unknown route under `/node/`.
pub(crate) async fn unknown_route(method: Method, uri: Uri) -> Response {
    let message = format!(
        "there is no {method} {}; the routes are GET ui, status, cluster, cluster/groups, members, groups, metrics, backup, health and ready, PUT and DELETE members/ID, POST \
         members/ID/promote, members/ID/replace, groups/GROUP/discard, transfer-leader, raise-version and snapshot, POST and DELETE require-token",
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

async fn status<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Json<NodeStatus>, AdminError> {
    let mut status = held.node()?.status();
    if !may_name_peers() {
        status.leader_address = None;
        status.details.insert(AT_OTHER_ADDRESS.to_owned(), true.into());
    }
    Ok(Json(status))
}

async fn list<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Json<Vec<MemberStatus>>, AdminError> {
    let node = held.node()?;
    let metrics = node.raft().metrics();
    Ok(Json(members(&metrics.borrow())))
}

async fn groups<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Json<Vec<GroupInfo>>, AdminError> {
    Ok(Json(held.node()?.group_list()))
}

/// The status of every node.
async fn cluster<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Json<Vec<FoundNode>>, AdminError> {
    Ok(Json(held.node()?.cluster_status().await))
}

/// The query string of `uri`. `usage` describes it in the error.
fn query<T: DeserializeOwned>(uri: &Uri, usage: &str) -> Result<T, AdminError> {
    Query::try_from_uri(uri).map(|Query(query)| query).map_err(|_| {
        let query = uri.query().unwrap_or_default();
        AdminError::new(
            AdminErrorCode::BadQuery,
            format!("the query `{query}` is not understood; use {usage}"),
        )
    })
}

/// The query string of the health of groups.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WithinQuery {
    within_ms: Option<u64>,
}

/// The state of the groups of all members.
async fn groups_health<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    uri: Uri,
) -> Result<Json<GroupsHealth>, AdminError> {
    let WithinQuery { within_ms } = query(&uri, "?within_ms=MILLISECONDS")?;
    let within = within_ms.map_or(CENSUS_WITHIN, Duration::from_millis).min(CENSUS_WITHIN);
    Ok(Json(held.node()?.groups_health(within).await))
}

/// A page that shows the cluster.
async fn page() -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache"),
        // It loads nothing and sends nothing, except to this node.
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; connect-src 'self'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
    ];
    (headers, include_str!("ui.html")).into_response()
}

async fn metrics<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Response, AdminError> {
    let text = held.node()?.prometheus();
    Ok(([(header::CONTENT_TYPE, PROMETHEUS)], text).into_response())
}

/// The process runs and answers.
async fn health() -> Json<HealthAnswer> {
    Json(HealthAnswer { status: "ok".to_owned() })
}

/// The node can serve reads and writes.
async fn ready<C: NodeTypeConfig>(State(held): State<Held<C>>) -> Result<Json<HealthAnswer>, AdminError> {
    let node = held.node()?;
    match node.check_ready().await {
        Ok(()) => Ok(Json(HealthAnswer { status: "ready".to_owned() })),
        Err(message) => {
            Err(AdminError { code: AdminErrorCode::NotReady, message, leader: node.leader_elsewhere() })
        }
    }
}

/// The node in the path.
type Id = Result<Path<u64>, PathRejection>;

fn id_of(id: Id) -> Result<u64, AdminError> {
    match id {
        Ok(Path(id)) if id > 0 => Ok(id),
        _ => {
            let message = "name the node by its id, a whole number from 1 on, as in members/4";
            Err(AdminError::new(AdminErrorCode::BadQuery, message))
        }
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
    let not_understood = |what: String| {
        let query = uri.query().unwrap_or_default();
        let message = format!(
            "the query `{query}` is not understood ({what}); the parameters are address=HOST:PORT, store_id=STORE and \
             learner=true"
        );
        AdminError::new(AdminErrorCode::BadQuery, message)
    };
    let Query(query): Query<AddQuery> =
        Query::try_from_uri(uri).map_err(|error| not_understood(error.to_string()))?;
    check::reachable("the node", &query.address).map_err(|error| not_understood(error.to_string()))?;
    let store_id =
        u128::from_str_radix(&query.store_id, 16).map_err(|error| not_understood(error.to_string()))?;
    Ok(NewNode { store_id: StoreId(store_id), node: BasicNode::new(query.address), promote: !query.learner })
}

/// Adds a node with the given store, or changes the address of a member.
async fn add<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let new = new_node(&uri)?;
    change(&held, MembershipChange::AddLearners(BTreeMap::from([(id, new)])), false).await
}

/// The query string of a promotion.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ForceQuery {
    #[serde(default)]
    force: bool,
}

/// The query string of a removal.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RemoveQuery {
    force: bool,
    despite_groups: bool,
}

/// Removes a node, a voter or not.
async fn remove<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let RemoveQuery { force, despite_groups } = query(&uri, "?force=true, ?despite_groups=true, or both")?;
    let node = held.node()?;
    let removed = node.remove(Removal { id, force, despite_groups }).await;
    let log_index = removed.map_err(|error| node.admin_error(error, AdminErrorCode::ChangeRefused))?;
    Ok(Json(MembersAnswer { log_index }))
}

/// The query string of a replacement.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplaceQuery {
    address: Option<String>,
}

/// Lets a node come back with a new store.
async fn replace<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    id: Id,
    uri: Uri,
) -> Result<Json<Replacement>, AdminError> {
    let id = id_of(id)?;
    let ReplaceQuery { address } = query(&uri, "?address=HOST:PORT")?;
    let node = held.node()?;
    let replaced = node.replace_member(id, address.as_deref()).await;
    replaced.map(Json).map_err(|error| node.admin_error(error, AdminErrorCode::ChangeRefused))
}

/// Drops this node's replica of a group.
#[cfg(feature = "sled")]
async fn discard<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    group: Id,
    uri: Uri,
) -> Result<Json<serde_json::Value>, AdminError> {
    use crate::{Discard, GroupError};
    let Ok(Path(group)) = group else {
        let message = "name the group by its number, as in groups/7/discard";
        return Err(AdminError::new(AdminErrorCode::BadQuery, message));
    };
    let ForceQuery { force } = query(&uri, "?force=true")?;
    let (code, error) = match held.node()?.discard(Discard { group, force }).await {
        Ok(place) => return Ok(Json(serde_json::json!({ "kept_in": place.to_string_lossy() }))),
        Err(error @ GroupError::Stopped) => (AdminErrorCode::Stopped, error),
        Err(error @ GroupError::Failed { .. }) => (AdminErrorCode::OutcomeUnknown, error),
        Err(error) => (AdminErrorCode::ChangeRefused, error),
    };
    Err(AdminError::new(code, error.to_string()))
}

#[cfg(not(feature = "sled"))]
async fn discard<C: NodeTypeConfig>(_: State<Held<C>>) -> AdminError {
    AdminError::new(AdminErrorCode::ChangeRefused, crate::app::groups::DISCARDS_ITSELF)
}

/// Makes a voter of a learner that has caught up.
async fn promote<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    id: Id,
    uri: Uri,
) -> Result<Json<MembersAnswer>, AdminError> {
    let id = id_of(id)?;
    let ForceQuery { force } = query(&uri, "?force=true")?;
    change(&held, MembershipChange::AddVoters(BTreeSet::from([id])), force).await
}

async fn change<C: NodeTypeConfig>(
    held: &Held<C>,
    change: MembershipChange<u64, BasicNode>,
    force: bool,
) -> Result<Json<MembersAnswer>, AdminError> {
    let node = held.node()?;
    let changed = match force {
        true => node.force_change_members(change).await,
        false => node.change_members(change).await,
    };
    match changed {
        Ok(log_index) => Ok(Json(MembersAnswer { log_index })),
        Err(error) => Err(node.admin_error(error, AdminErrorCode::ChangeRefused)),
    }
}

/// The query string of a transfer, and of a raised version.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ToQuery<T> {
    to: Option<T>,
}

/// The value of `?to=`, if there is one. `what` describes it in the error.
fn to<T: DeserializeOwned>(uri: &Uri, what: &str) -> Result<Option<T>, AdminError> {
    query(uri, &format!("?to={what}")).map(|ToQuery { to }| to)
}

/// The target of a transfer, if the query names one.
pub(crate) fn transfer_target(uri: &Uri) -> Result<Option<u64>, AdminError> {
    to(uri, "ID")
}

async fn transfer<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    uri: Uri,
) -> Result<Json<TransferAnswer>, AdminError> {
    let to = transfer_target(&uri)?;
    let node = held.node()?;
    match node.transfer_leader(to).await {
        Ok(from) => Ok(Json(TransferAnswer { from })),
        Err(error) => Err(node.admin_error(error, AdminErrorCode::TransferFailed)),
    }
}

async fn raise_version<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    uri: Uri,
) -> Result<Json<VersionAnswer>, AdminError> {
    let to = to(&uri, "VERSION")?.map(ClusterVersion);
    let node = held.node()?;
    match node.raise_version(to).await {
        Ok(version) => Ok(Json(VersionAnswer { cluster_version: version.0 })),
        Err(error) => Err(node.admin_error(error, AdminErrorCode::ChangeRefused)),
    }
}

/// The answer to `POST` and `DELETE require-token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TokenAnswer {
    /// Whether the nodes demand the token from each other.
    pub required: bool,
}

async fn require_token<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
    method: Method,
    uri: Uri,
) -> Result<Json<TokenAnswer>, AdminError> {
    if uri.query().is_some() {
        return Err(AdminError::new(
            AdminErrorCode::BadQuery,
            "there is no query: DELETE takes it back".to_owned(),
        ));
    }
    let (node, required) = (held.node()?, method == Method::POST);
    match node.set_token_required(required).await {
        Ok(()) => Ok(Json(TokenAnswer { required })),
        Err(error) => Err(node.admin_error(error, AdminErrorCode::ChangeRefused)),
    }
}

/// The query string of a backup.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupQuery {
    #[serde(default)]
    stale: bool,
}

/// The state of the application, from the node that is asked.
async fn backup<C: NodeTypeConfig>(State(held): State<Held<C>>, uri: Uri) -> Result<Response, AdminError> {
    let BackupQuery { stale } = query(&uri, "?stale=true")?;
    let node = held.node()?;
    let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
    match node.backup(consistency).await {
        Ok(pieces) => {
            let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
            Ok((kind, Body::from_stream(pieces)).into_response())
        }
        Err(error) => {
            let code = match &error {
                BackupError::Read(ReadError::Stopped(_)) => AdminErrorCode::Stopped,
                BackupError::Read(_) | BackupError::NoSnapshot { .. } => AdminErrorCode::NotReady,
                // No other node would give one either.
                _ => AdminErrorCode::Refused,
            };
            let message = match error {
                BackupError::Read(ReadError::NotConfirmed { reason, .. }) => {
                    format!(
                        "this node could not make sure that it is up to date: {reason}; a stale backup needs no leader"
                    )
                }
                BackupError::Read(ReadError::NoMember { reason }) => {
                    format!(
                        "this node is not a member of its cluster: {reason}; a stale backup has what it holds"
                    )
                }
                error => error.to_string(),
            };
            Err(AdminError { code, message, leader: node.leader_elsewhere() })
        }
    }
}

/// Starts a snapshot on this node only. Answers at once; the status shows when the snapshot is done.
async fn snapshot<C: NodeTypeConfig>(
    State(held): State<Held<C>>,
) -> Result<Json<SnapshotAnswer>, AdminError> {
    let node = held.node()?;
    let ordered = node.raft().trigger().snapshot().await;
    let ordered = ordered.map_err(|fatal| AdminError::new(AdminErrorCode::Stopped, fatal.to_string()))?;
    let (applied, held) = {
        let metrics = node.raft().metrics();
        let metrics = metrics.borrow();
        (metrics.applied.index(), metrics.snapshot.index())
    };
    let message = match (ordered, held) {
        (true, _) => "a snapshot is being made; the status shows when it is done".to_owned(),
        (false, Some(held)) if applied == Some(held) => {
            format!("nothing was applied since the snapshot at log index {held}")
        }
        (false, _) => "one is being made or received already, or nothing was applied yet".to_owned(),
    };
    Ok(Json(SnapshotAnswer {
        node: node.replica().node_id,
        ordered,
        message,
        applied_index: applied,
        snapshot_index: held,
    }))
}
