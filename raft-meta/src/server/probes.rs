//! What monitors ask: the version, and health in its three forms.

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

use super::{METHODS, Server};
use crate::api::{AlarmType, Empty, Error, HealthCheckRequest, HealthCheckResponse, ServingStatus};

const JSON: &str = "application/json";
/// The checks of `/readyz`. `/livez` has the second.
const CHECKS: [&str; 4] = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"];
/// What `Health/Watch` says of a service that does not exist.
const SERVICE_UNKNOWN: i32 = 3;

pub(super) fn routes() -> Router<Server> {
    let version =
        async |State(server): State<Server>| ([(CONTENT_TYPE, JSON)], server.shared.version().json());
    // A restart helps no member that waits for its state or its disk.
    let alive = async |uri: Uri| report(&uri, vec![(CHECKS[1], Ok(()))]);
    let metrics = async |State(server): State<Server>| ([(CONTENT_TYPE, PROMETHEUS)], server.metrics().await);
    Router::new()
        .route("/version", get(version))
        .route("/health", get(health))
        .route("/livez", get(alive))
        .route("/livez/serializable_read", get(alive))
        .route("/readyz", get(readiness))
        .route("/readyz/{check}", get(readiness))
        .route("/metrics", get(metrics))
}

fn is_served(service: &str) -> bool {
    service.is_empty() || METHODS.iter().any(|method| method.names().0 == service)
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

    /// One of [`CHECKS`].
    async fn run_check(&self, name: &str) -> Result<(), String> {
        let is_corrupt = || {
            let head = self.shared.state().head.clone();
            self.alarms(&head).iter().any(|it| it.alarm() == AlarmType::Corrupt)
        };
        match name {
            "data_corruption" if is_corrupt() => Err("ALARM CORRUPT".to_owned()),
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

    /// gRPC's own check of health, for the whole member.
    pub async fn health_check(&self, _: Empty) -> Result<HealthCheckResponse, Error> {
        let status =
            if self.check_ready().await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status.into() })
    }

    /// The same for one service. All have the health of their member.
    pub async fn health_of_service(&self, request: HealthCheckRequest) -> Result<HealthCheckResponse, Error> {
        match is_served(&request.service) {
            true => self.health_check(Empty {}).await,
            false => Err(Error::new(Code::NotFound, "unknown service")),
        }
    }

    /// Tells whether this member serves, and then each change of that. A short election is none: clients would fail their calls.
    pub async fn watch_health(
        self,
        request: HealthCheckRequest,
    ) -> Result<BoxStream<'static, Result<HealthCheckResponse, Error>>, Error> {
        if !is_served(&request.service) {
            return Ok(stream::iter([Ok(HealthCheckResponse { status: SERVICE_UNKNOWN })])
                .chain(stream::pending())
                .boxed());
        }
        let is_well = |state: &super::shared::State| {
            state.is_announced && !state.is_stuck && state.deadlines.leaderless_since().is_none()
        };
        let next = move |(server, reported): (Self, Option<bool>)| async move {
            match reported {
                Some(true) => drop(server.left_without_leader().await),
                Some(false) => server.shared.until(is_well).await,
                None => {}
            }
            let serves = reported.map_or_else(|| is_well(&server.shared.state()), |served| !served);
            let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
            Some((Ok(HealthCheckResponse { status: status.into() }), (server, Some(serves))))
        };
        Ok(stream::unfold((self, None), next).boxed())
    }
}

fn options(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

fn excluded(uri: &Uri) -> Vec<&str> {
    options(uri).filter_map(|option| option.strip_prefix("exclude=")).collect()
}

async fn health(State(server): State<Server>, uri: Uri) -> Response {
    let is_local = options(&uri).any(|option| option == "serializable=true");
    let consistency = if is_local { Consistency::Stale } else { Consistency::Linearizable };
    let checked = server.check_health(consistency, &excluded(&uri)).await;
    let status = if checked.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({"health": checked.is_ok().to_string(), "reason": checked.err().unwrap_or_default()});
    (status, [(CONTENT_TYPE, JSON)], body.to_string()).into_response()
}

async fn readiness(
    State(server): State<Server>,
    only: Option<Path<String>>,
    uri: Uri,
) -> (StatusCode, String) {
    let (mut results, excluded) = (Vec::new(), excluded(&uri));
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

/// Has a line for each check if one has failed, or if the client asks for `verbose`.
fn report(uri: &Uri, results: Vec<(&str, Result<(), String>)>) -> (StatusCode, String) {
    let line = |(name, result): &(&str, Result<(), String>)| match result {
        Ok(()) => format!("[+]{name} ok\n"),
        Err(reason) => format!("[-]{name} failed: {reason}\n"),
    };
    let lines: String = results.iter().map(line).collect();
    match results.iter().all(|(_, result)| result.is_ok()) {
        false => (StatusCode::SERVICE_UNAVAILABLE, lines),
        true if options(uri).any(|option| option.split('=').next() == Some("verbose")) => {
            (StatusCode::OK, lines + "ok\n")
        }
        true => (StatusCode::OK, "ok\n".to_owned()),
    }
}
