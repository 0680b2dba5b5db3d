//! The endpoints for monitoring: the version, and the three kinds of health check.

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use openraft_node::axum::Router;
use openraft_node::axum::extract::{Path, State};
use openraft_node::axum::http::header::CONTENT_TYPE;
use openraft_node::axum::http::{StatusCode, Uri};
use openraft_node::axum::response::{IntoResponse, Response};
use openraft_node::axum::routing::get;
use openraft_node::{Consistency, PROMETHEUS};
use serde_json::json;
use tonic::Code;

use super::{METHODS, Server, Shared};
use crate::api::{AlarmType, Empty, Error, HealthCheckRequest, HealthCheckResponse, ServingStatus};

const JSON: &str = "application/json";
/// The checks of `/readyz`. `/livez` has the second.
const CHECKS: [&str; 4] = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"];
/// The status that `Health/Watch` reports for a service that does not exist.
const SERVICE_UNKNOWN: i32 = 3;

pub(super) fn routes() -> Router<Server> {
    Router::new()
        .route("/version", get(version))
        .route("/health", get(health))
        .route("/livez", get(liveness))
        .route("/livez/serializable_read", get(liveness))
        .route("/readyz", get(readiness))
        .route("/readyz/{check}", get(readiness))
        .route("/metrics", get(metrics))
}

/// The probes of a member that has no data to serve yet, for this `reason`. Those that installers use for liveness succeed.
pub(super) fn routes_before_serving(reason: &'static str) -> Router {
    let health = async move |uri: Uri| {
        health_response(if is_serializable(&uri) { Ok(()) } else { Err(reason.to_owned()) })
    };
    let readiness = async move |uri: Uri| report(&uri, vec![(CHECKS[2], Err(reason.to_owned()))]);
    Router::new()
        .route("/health", get(health))
        .route("/livez", get(liveness))
        .route("/livez/serializable_read", get(liveness))
        .route("/readyz", get(readiness))
}

impl Shared {
    /// Makes `/health` fail with this reason, or with `None` ends that.
    pub(crate) fn report_second_cluster(&self, reason: Option<String>) {
        self.state().second_cluster = reason;
    }
}

async fn version(State(server): State<Server>) -> impl IntoResponse {
    ([(CONTENT_TYPE, JSON)], server.shared.version().json())
}

/// Always succeeds, because a restart does not help a member that is waiting for its state or its disk.
async fn liveness(uri: Uri) -> (StatusCode, String) {
    report(&uri, vec![(CHECKS[1], Ok(()))])
}

async fn metrics(State(server): State<Server>) -> impl IntoResponse {
    ([(CONTENT_TYPE, PROMETHEUS)], server.metrics().await)
}

fn is_serving(state: &super::shared::State) -> bool {
    state.has_caught_up && !state.is_stuck && state.deadlines.leaderless_since().is_none()
}

fn is_served(service: &str) -> bool {
    service.is_empty() || METHODS.iter().any(|method| method.names().0 == service)
}

impl Server {
    /// Fails with etcd's wording for the problem. Alarms whose names are in `excused` are ignored.
    async fn check_health(&self, consistency: Consistency, excused: &[&str]) -> Result<(), String> {
        let (head, has_caught_up) = {
            let state = self.shared.state();
            (state.head.clone(), state.has_caught_up)
        };
        if let Some(alarm) = self.alarms(&head).iter().find(|alarm| !excused.contains(&alarm.name())) {
            return Err(format!("ALARM {}", alarm.name()));
        }
        if consistency != Consistency::Stale && (!has_caught_up || self.check_leader().is_err()) {
            return Err("RAFT NO LEADER".to_owned());
        }
        self.read(consistency, |_| Ok(())).await.map_err(|error| format!("RANGE ERROR:{error}"))
    }

    /// A member that is out of space is still ready, because it serves reads and deletions.
    async fn check_ready(&self) -> Result<(), String> {
        self.check_health(Consistency::Linearizable, &["NOSPACE"]).await
    }

    fn has_corruption_alarm(&self) -> bool {
        let head = self.shared.state().head.clone();
        self.alarms(&head).iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt)
    }

    /// Runs one of the [`CHECKS`].
    async fn run_check(&self, name: &str) -> Result<(), String> {
        match name {
            "data_corruption" if self.has_corruption_alarm() => Err("ALARM CORRUPT".to_owned()),
            "serializable_read" => self.check_health(Consistency::Stale, &["NOSPACE", "CORRUPT"]).await,
            "linearizable_read" => {
                self.check_health(Consistency::Linearizable, &["NOSPACE", "CORRUPT"]).await
            }
            "non_learner" if self.node.status().role == "learner" => {
                Err("not supported for learner".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// The standard gRPC health check, for the whole member.
    pub async fn health_check(&self, _: Empty) -> Result<HealthCheckResponse, Error> {
        let status =
            if self.check_ready().await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status.into() })
    }

    /// The gRPC health check for one service. Every service is as healthy as its member.
    pub async fn health_of_service(&self, request: HealthCheckRequest) -> Result<HealthCheckResponse, Error> {
        match is_served(&request.service) {
            true => self.health_check(Empty {}).await,
            false => Err(Error::new(Code::NotFound, "unknown service")),
        }
    }

    /// Streams whether this member is serving, and then each change. A short election is not reported, because
    /// clients would fail their calls.
    pub async fn watch_health(
        self,
        request: HealthCheckRequest,
    ) -> Result<BoxStream<'static, Result<HealthCheckResponse, Error>>, Error> {
        if !is_served(&request.service) {
            return Ok(stream::iter([Ok(HealthCheckResponse { status: SERVICE_UNKNOWN })])
                .chain(stream::pending())
                .boxed());
        }
        let statuses = stream::unfold((self, None), async |(server, reported): (Self, Option<bool>)| {
            let serves = server.next_health(reported).await;
            let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
            Some((Ok(HealthCheckResponse { status: status.into() }), (server, Some(serves))))
        });
        Ok(statuses.boxed())
    }

    /// Returns whether this member is serving, once that differs from what was last `reported`.
    async fn next_health(&self, reported: Option<bool>) -> bool {
        match reported {
            None => is_serving(&self.shared.state()),
            Some(true) => {
                self.left_without_leader().await;
                false
            }
            Some(false) => {
                self.shared.until(is_serving).await;
                true
            }
        }
    }
}

fn options(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

fn excluded(uri: &Uri) -> Vec<&str> {
    options(uri).filter_map(|option| option.strip_prefix("exclude=")).collect()
}

fn is_serializable(uri: &Uri) -> bool {
    options(uri).any(|option| option == "serializable=true")
}

async fn health(State(server): State<Server>, uri: Uri) -> Response {
    // Installers' probes pass this option. They would restart the member, which does not end a split brain.
    let is_probe = options(&uri).any(|option| option.starts_with("serializable="));
    let second_cluster = server.shared.state().second_cluster.clone();
    if !is_probe && let Some(reason) = second_cluster {
        return health_response(Err(reason));
    }
    let consistency = if is_serializable(&uri) { Consistency::Stale } else { Consistency::Linearizable };
    health_response(server.check_health(consistency, &excluded(&uri)).await)
}

fn health_response(checked: Result<(), String>) -> Response {
    let status = if checked.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({"health": checked.is_ok().to_string(), "reason": checked.err().unwrap_or_default()});
    (status, [(CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

async fn readiness(
    State(server): State<Server>,
    only: Option<Path<String>>,
    uri: Uri,
) -> (StatusCode, String) {
    let mut results = Vec::new();
    let excluded = excluded(&uri);
    for name in CHECKS {
        if only.as_ref().map_or(!excluded.contains(&name), |only| only.0 == name) {
            results.push((name, server.run_check(name).await));
        }
    }
    match only.is_some() && results.is_empty() {
        true => (StatusCode::NOT_FOUND, format!("the checks are {}\n", CHECKS.join(", "))),
        false => report(&uri, results),
    }
}

/// Builds the response. It lists every check if one failed, or if the client asks for `verbose`.
fn report(uri: &Uri, results: Vec<(&str, Result<(), String>)>) -> (StatusCode, String) {
    let lines: String = results
        .iter()
        .map(|(name, result)| match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => format!("[-]{name} failed: {reason}\n"),
        })
        .collect();
    match results.iter().all(|(_, result)| result.is_ok()) {
        false => (StatusCode::SERVICE_UNAVAILABLE, lines),
        true if options(uri).any(|option| option.split('=').next() == Some("verbose")) => {
            (StatusCode::OK, lines + "ok\n")
        }
        true => (StatusCode::OK, "ok\n".to_owned()),
    }
}
