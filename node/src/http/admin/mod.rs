//! The admin routes: the JSON API for operators. `docs/routes.md` lists them.

pub(crate) mod answers;
pub(crate) mod error;
mod monitor;
mod operator;
pub(crate) mod queries;
mod skip;
mod usage;
pub(crate) mod weak_node;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post, put};
use openraft_network_http::Role;

use self::weak_node::WeakNode;
use super::access::Gate;
use super::guards::needing;
use crate::host::replica::Replica;

/// See [`RaftNode::admin_routes`](crate::RaftNode::admin_routes).
pub(crate) fn admin_routes(node: &Arc<Replica>) -> Router {
    monitor_routes(node).merge(operator_routes(node)).reset_fallback()
}

/// See [`RaftNode::monitor_routes`](crate::RaftNode::monitor_routes).
pub(crate) fn monitor_routes(node: &Arc<Replica>) -> Router {
    let routes = Router::new()
        .route("/status", get(monitor::status))
        .route("/members", get(monitor::list))
        .route("/groups", get(monitor::groups))
        .route("/members/{id}/drain", get(operator::drain))
        .route("/plan", get(monitor::plan))
        .route("/plan/resize", get(operator::resize))
        .route("/cluster", get(monitor::cluster))
        .route("/cluster/groups", get(monitor::groups_health))
        .route("/cluster/map", get(monitor::group_map))
        .route("/cluster/history", get(monitor::cluster_history))
        .route("/cluster/resources", get(monitor::cluster_resources))
        .route("/cluster/activity", get(monitor::activity_of_cluster))
        .route("/activity", get(monitor::activity_of_node))
        .route("/resources", get(monitor::own_resources))
        .route("/history", get(monitor::history))
        .route("/ui", get(monitor::page))
        .route("/metrics", get(monitor::metrics))
        .route("/health", get(monitor::health))
        .route("/ready", get(monitor::ready));
    guarded(node, Role::Monitor, routes).reset_fallback()
}

fn operator_routes(node: &Arc<Replica>) -> Router {
    let routes = Router::new()
        .route("/groups/{group}/discard", post(operator::discard))
        .route("/groups/{group}/rebuild-state", post(operator::rebuild_state))
        .route("/groups/{group}/skip", get(skip::skip).post(skip::skip))
        .route("/groups/{group}/move", post(operator::move_group))
        .route("/plan/resize", post(operator::resize).delete(operator::resize))
        .route("/recover-groups", get(operator::recover_groups).post(operator::recover_groups))
        .route("/members/{id}", put(operator::add).delete(operator::remove))
        .route("/members/{id}/promote", post(operator::promote))
        .route("/members/{id}/drain", post(operator::drain).delete(operator::drain))
        .route("/members/{id}/replace", post(operator::replace))
        .route("/transfer-leader", post(operator::transfer))
        .route("/raise-version", post(operator::raise_version))
        .route("/raise-app-version", post(operator::raise_app_version))
        .route("/require-token", post(operator::require_token).delete(operator::require_token))
        .route("/allow-deletions", post(operator::allow_deletions))
        .route("/cluster/usage", post(usage::usage))
        .route("/snapshot", post(operator::snapshot))
        .route("/backup", get(operator::backup).post(operator::backup_stored));
    guarded(node, Role::Operator, routes)
}

fn guarded(node: &Arc<Replica>, role: Role, routes: Router<WeakNode>) -> Router {
    needing(role, Gate::on(&node.host), routes.with_state(WeakNode::of(node)))
}
