//! The read-only admin routes, which need only the monitor role.

use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use openraft_client::api::AT_OTHER_ADDRESS;

use super::answers::HealthAnswer;
use super::error::{AdminError, AdminErrorCode};
use super::queries::{ActivityQuery, WithinQuery, query};
use super::weak_node::WeakNode;
use crate::base::at_address::may_name_peers;
use crate::base::status::{FoundNode, MemberStatus, NodeStatus};
use crate::cluster::inventory::INVENTORY_TIMEOUT;
use crate::cluster::inventory::health::{self, GroupMap, GroupsHealth};
use crate::host::group_info::GroupInfo;
use crate::host::history::Recent;
use crate::http::access::Gate;
use crate::observe::activity::{cluster_activity, own_activity};
use crate::observe::health::refresh_health;
use crate::observe::metrics::{PROMETHEUS, prometheus};
use crate::observe::readiness::check_ready;
use crate::observe::recent::{recent, recent_of_all};
use crate::observe::resources::{Resources, resources, resources_of_all};
use crate::observe::status::{self, cluster_status, leader_elsewhere, members};
use crate::plan::admin::status::{PlanStatus, plan_status};
use crate::records::activity::Activity;

pub(super) async fn status(State(weak): State<WeakNode>) -> Result<Json<NodeStatus>, AdminError> {
    let mut status = status::of(&*weak.node()?);
    if !may_name_peers() {
        status.leader_address = None;
        status.details.insert(AT_OTHER_ADDRESS.to_owned(), true.into());
    }
    Ok(Json(status))
}

pub(super) async fn list(State(weak): State<WeakNode>) -> Result<Json<Vec<MemberStatus>>, AdminError> {
    let node = weak.node()?;
    let metrics = node.raft.metrics();
    Ok(Json(members(&metrics)))
}

pub(super) async fn groups(State(weak): State<WeakNode>) -> Result<Json<Vec<GroupInfo>>, AdminError> {
    Ok(Json(weak.node()?.group_list()))
}

pub(super) async fn plan(State(weak): State<WeakNode>) -> Result<Json<Option<PlanStatus>>, AdminError> {
    Ok(Json(plan_status(&*weak.node()?)))
}

/// The status of every node.
pub(super) async fn cluster(State(weak): State<WeakNode>) -> Result<Json<Vec<FoundNode>>, AdminError> {
    Ok(Json(cluster_status(&*weak.node()?).await))
}

/// The cluster's health status, and the state of every member's groups.
pub(super) async fn groups_health(
    State(weak): State<WeakNode>,
    uri: Uri,
) -> Result<Json<GroupsHealth>, AdminError> {
    let WithinQuery { within_ms } = query(&uri, "?within_ms=MILLISECONDS")?;
    let within = within_ms.map_or(INVENTORY_TIMEOUT, Duration::from_millis).min(INVENTORY_TIMEOUT);
    Ok(Json(health::groups_health(&*weak.node()?, within).await))
}

pub(super) async fn group_map(State(weak): State<WeakNode>) -> Result<Json<GroupMap>, AdminError> {
    Ok(Json(health::group_map(&*weak.node()?).await))
}

pub(super) async fn history(State(weak): State<WeakNode>) -> Result<Json<Recent>, AdminError> {
    Ok(Json(recent(&*weak.node()?)))
}

pub(super) async fn cluster_history(State(weak): State<WeakNode>) -> Result<Json<Vec<Recent>>, AdminError> {
    Ok(Json(recent_of_all(&*weak.node()?).await))
}

pub(super) async fn own_resources(State(weak): State<WeakNode>) -> Result<Json<Resources>, AdminError> {
    Ok(Json(resources(&*weak.node()?)))
}

pub(super) async fn cluster_resources(
    State(weak): State<WeakNode>,
) -> Result<Json<Vec<Resources>>, AdminError> {
    Ok(Json(resources_of_all(&*weak.node()?).await))
}

pub(super) async fn activity_of_node(
    State(weak): State<WeakNode>,
    request: Request,
) -> Result<Json<Activity>, AdminError> {
    let node = weak.node()?;
    let mut activity = own_activity(&node);
    if !Gate::on(&node.host).may_show_keys(&request) {
        activity.hide_keys();
    }
    Ok(Json(activity))
}

pub(super) async fn activity_of_cluster(
    State(weak): State<WeakNode>,
    request: Request,
) -> Result<Json<Activity>, AdminError> {
    let node = weak.node()?;
    let ActivityQuery { keys } = query(request.uri(), "?keys=false")?;
    let shows_keys = keys != Some(false) && Gate::on(&node.host).may_show_keys(&request);
    Ok(Json(cluster_activity(&node, shows_keys).await))
}

pub(super) async fn page() -> Response {
    crate::http::page::page().into_response()
}

pub(super) async fn metrics(State(weak): State<WeakNode>) -> Result<Response, AdminError> {
    let node = weak.node()?;
    refresh_health(&node).await;
    let text = prometheus(&node);
    Ok(([(header::CONTENT_TYPE, PROMETHEUS)], text).into_response())
}

/// The liveness probe: the process is running and responsive.
pub(super) async fn health() -> Json<HealthAnswer> {
    Json(HealthAnswer { status: "ok".to_owned() })
}

/// The readiness probe: the node can serve reads and writes.
pub(super) async fn ready(State(weak): State<WeakNode>) -> Result<Json<HealthAnswer>, AdminError> {
    let node = weak.node()?;
    match check_ready(&node).await {
        Ok(()) => Ok(Json(HealthAnswer { status: "ready".to_owned() })),
        Err(message) => {
            Err(AdminError { code: AdminErrorCode::NotReady, message, leader: leader_elsewhere(&node) })
        }
    }
}
