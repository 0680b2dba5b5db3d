//! What monitors ask: the version, health, and metrics.

use std::fmt::Write;

use openraft_node::axum::Router;
use openraft_node::axum::extract::State;
use openraft_node::axum::http::header::CONTENT_TYPE;
use openraft_node::axum::http::{StatusCode, Uri};
use openraft_node::axum::response::{IntoResponse, Response};
use openraft_node::axum::routing::get;
use openraft_node::{Consistency, PROMETHEUS};
use serde_json::json;

use super::Server;
use crate::api::{ETCD_VERSION, Empty, Error, HealthCheckResponse, ServingStatus};

const JSON: &str = "application/json";

pub(super) fn routes() -> Router<Server> {
    let version = format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"3.5.0"}}"#);
    Router::new()
        .route("/version", get(([(CONTENT_TYPE, JSON)], version)))
        .route("/health", get(health))
        .route("/livez", get("ok\n"))
        .route("/livez/serializable_read", get("ok\n"))
        .route("/readyz", get(readiness))
        .route("/readyz/linearizable_read", get(readiness))
        .route("/metrics", get(metrics))
}

impl Server {
    /// Fails with etcd's words for what is wrong. Alarms of the kinds in `excused` do not count.
    async fn check_health(&self, consistency: Consistency, excused: &[&str]) -> Result<(), String> {
        let (head, is_announced) = {
            let state = self.shared.state();
            (state.head.clone(), state.is_announced)
        };
        if let Some(alarm) = self.alarms(&head).iter().find(|alarm| !excused.contains(&alarm.name())) {
            return Err(format!("ALARM {}", alarm.name()));
        }
        if consistency != Consistency::Stale && (!is_announced || self.check_leader().is_err()) {
            return Err("RAFT NO LEADER".to_owned());
        }
        self.read(consistency, |_| Ok(())).await.map_err(|error| format!("RANGE ERROR:{error}"))
    }

    /// A member without room still serves reads and deletions.
    async fn check_ready(&self) -> Result<(), String> {
        self.check_health(Consistency::Linearizable, &["NOSPACE"]).await
    }

    /// gRPC's own check of health.
    pub async fn health_check(&self, _: Empty) -> Result<HealthCheckResponse, Error> {
        let status =
            if self.check_ready().await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status.into() })
    }
}

async fn health(State(server): State<Server>, uri: Uri) -> Response {
    let options = uri.query().unwrap_or_default().split('&');
    let excused: Vec<&str> = options.clone().filter_map(|option| option.strip_prefix("exclude=")).collect();
    let is_local = options.into_iter().any(|option| option == "serializable=true");
    let checked = server
        .check_health(if is_local { Consistency::Stale } else { Consistency::Linearizable }, &excused)
        .await;
    let status = if checked.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({"health": checked.is_ok().to_string(), "reason": checked.err().unwrap_or_default()});
    (status, [(CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

async fn readiness(State(server): State<Server>) -> (StatusCode, String) {
    match server.check_ready().await {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}

/// Those of etcd's gauges that dashboards and alerts use most, and then all metrics of the library.
async fn metrics(State(server): State<Server>) -> Response {
    let status = server.own_status().await.unwrap_or_default();
    let watchers = server.shared.hub.lock().watchers();
    let (revision, compacted, leases) = {
        let state = server.shared.state();
        (state.head.revision, state.head.compacted, state.deadlines.len())
    };
    let mut text = String::new();
    for (name, help, value) in [
        (
            "etcd_server_has_leader",
            "1 if this member knows a leader.",
            i64::from(server.check_leader().is_ok()),
        ),
        ("etcd_server_is_leader", "1 if this member leads.", i64::from(status.leader == server.id())),
        ("etcd_server_is_learner", "1 if this member has no vote.", i64::from(status.is_learner)),
        ("etcd_mvcc_db_total_size_in_bytes", "What the file of the state takes of the disk.", status.db_size),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "The part of that which holds rows.",
            status.db_size_in_use,
        ),
        ("etcd_debugging_mvcc_current_revision", "The last revision.", revision),
        ("etcd_debugging_mvcc_compact_revision", "The oldest revision that can be read.", compacted.max(0)),
        ("etcd_debugging_mvcc_watcher_total", "The watchers on this member.", watchers as i64),
        ("raft_meta_leases", "The leases of the cluster.", leases as i64),
    ] {
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge\n{name} {value}")
            .expect("a string takes any text");
    }
    ([(CONTENT_TYPE, PROMETHEUS)], text + &server.node.raft_node().prometheus()).into_response()
}
