//! The HTTP interface for clients.
//!
//! # Layout
//!
//! - `errors`: every error as JSON with its status; `answers`: converts the node's errors into these.
//! - `kv`: put, get, delete; `preconditions`: `If-Match` and `If-None-Match`.
//! - `list`: keys by their prefix; `export`: everything.
//! - Status, members, transfer of leadership and snapshots are the node's admin routes, here under `/v1` as
//!   well.

mod answers;
mod errors;
mod export;
pub(crate) mod kv;
pub(crate) mod list;
mod preconditions;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use openraft_node::{HealthAnswer, Node, Operation, PROMETHEUS, RequestRecord};
use serde::Deserialize;

use crate::state::KvState;
use crate::wire::{Consistency, EXPORT_PATH, ErrorCode, HEALTH_PATH, LIST_PATH, READY_PATH};

use answers::refuse_admin_requests_unless_leader;
pub(crate) use errors::ApiError;

/// The routes that require the client role: reading and writing keys.
pub(crate) fn for_clients(node: Node<KvState>) -> Router {
    let one_key = get(kv::get).put(kv::put).delete(kv::delete);
    Router::new()
        .route("/v1/kv/{*key}", one_key.clone())
        // A request without a key gets an error that says so, instead of "unknown route".
        .route("/v1/kv/", one_key.clone())
        .route("/v1/kv", one_key)
        .route(LIST_PATH, get(list::list))
        .route(EXPORT_PATH, get(export::export))
        .with_state(node)
        .fallback(unknown_route)
        .method_not_allowed_fallback(method_not_allowed)
}

/// The routes that require the monitor role. Admin routes that make changes check for an operator themselves.
pub(crate) fn for_monitors(node: Node<KvState>) -> Router {
    let admin = node.admin_routes();
    Router::new()
        .route(HEALTH_PATH, get(healthz))
        .route(READY_PATH, get(readyz))
        .route("/metrics", get(metrics))
        .with_state(node.clone())
        .nest("/v1", admin.layer(from_fn_with_state(node, refuse_admin_requests_unless_leader)))
        .method_not_allowed_fallback(method_not_allowed)
}

/// Describes a read for the logs. The node cannot, because these routes read the state without a query.
fn record_read(operation: Operation) {
    if let Some(record) = RequestRecord::current() {
        record.add_read(operation);
    }
}

/// The liveness probe: the process is running and responsive.
async fn healthz() -> Json<HealthAnswer> {
    Json(HealthAnswer { status: "ok".to_owned() })
}

async fn metrics(State(node): State<Node<KvState>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, PROMETHEUS)], node.prometheus())
}

/// The readiness probe: the node can serve reads and writes, locally or by forwarding them.
async fn readyz(State(node): State<Node<KvState>>) -> Result<Json<HealthAnswer>, ApiError> {
    match node.check_ready().await {
        Ok(()) => Ok(Json(HealthAnswer { status: "ready".to_owned() })),
        Err(reason) => {
            let leader = node.leader_elsewhere();
            Err(ApiError::new(ErrorCode::NotReady, reason).with_leader(leader))
        }
    }
}

async fn unknown_route(method: Method, uri: Uri) -> ApiError {
    ApiError::new(
        ErrorCode::UnknownRoute,
        format!(
            "there is no {method} {}; the routes are /v1/kv/KEY, /v1/keys, /v1/status, /v1/export, \
             /v1/members/ID, /v1/transfer-leader, /v1/raise-version, /v1/snapshot, /metrics, /healthz and /readyz",
            uri.path()
        ),
    )
}

async fn method_not_allowed(method: Method, uri: Uri) -> ApiError {
    ApiError::new(
        ErrorCode::MethodNotAllowed,
        format!(
            "{} does not support {method}; use GET, PUT or DELETE for keys, PUT or DELETE for members, POST \
             to transfer leadership, promote a member, raise the version or take a snapshot, and GET for \
             everything else",
            uri.path()
        ),
    )
}

/// The query string of a read.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadQuery {
    #[serde(default)]
    consistency: Consistency,
}

impl ReadQuery {
    pub(crate) fn of(uri: &Uri) -> Result<Consistency, ApiError> {
        axum::extract::Query::<ReadQuery>::try_from_uri(uri).map(|query| query.0.consistency).map_err(|_| {
            ApiError::new(
                ErrorCode::BadQuery,
                format!(
                    "invalid query `{}`; use ?consistency=linearizable (the default), ?consistency=lease, \
                     ?consistency=follower or ?consistency=stale",
                    uri.query().unwrap_or_default()
                ),
            )
        })
    }
}

/// The query string of a write.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WriteQuery {
    /// The version that the key must have; 0: no value.
    pub(crate) if_version: Option<u64>,
}

impl WriteQuery {
    pub(crate) fn of(uri: &Uri) -> Result<Self, ApiError> {
        axum::extract::Query::<WriteQuery>::try_from_uri(uri).map(|query| query.0).map_err(|_| {
            let query = uri.query().unwrap_or_default();
            let message = format!(
                "invalid query `{query}`; use ?if_version=VERSION, where 0 means that the key has no value"
            );
            ApiError::new(ErrorCode::BadQuery, message)
        })
    }
}
