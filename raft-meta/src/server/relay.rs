//! Lets a stuck member have the leader renew its clients' leases.
//!
//! A member normally learns the outcome of a write by applying it. One whose disk hangs cannot, and its clients would lose
//! their leases although the cluster is healthy. So it sends the renewal to the leader, which writes it, applies it, and
//! returns the outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft_node::Node;
use openraft_node::axum::extract::{DefaultBodyLimit, State};
use openraft_node::axum::http::StatusCode;
use openraft_node::axum::routing::post;
use openraft_node::axum::{Json, Router};
use serde::{Deserialize, Serialize};
use tonic::Code;

use super::{Server, Shared, WAIT_TIMEOUT, stuck};
use crate::api::Error;
use crate::store::{Action, Command, Outcome, Renewal, Store};

/// Members of release 0.5.0 do not have this route.
const RENEW_PATH: &str = "/raft-meta/v1/renew";
/// Enough for a full batch of renewals whose callers have long names.
const MAX_REQUEST_BYTES: usize = 16 << 20;
/// How long a stuck member refuses renewals after the leader has failed to write one.
const REFUSE_FOR: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct RelayedRenewal {
    /// Any member of this cluster may write the renewal, but no other.
    cluster_id: u64,
    command: Command,
}

/// The outcome of a renewal, as it is sent between members.
#[derive(Serialize, Deserialize)]
struct Renewed {
    revision: i64,
    ttls: Vec<Result<i64, Refusal>>,
}

#[derive(Serialize, Deserialize)]
struct Refusal {
    code: i32,
    message: String,
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { code: error.code.into(), message: error.message.into_owned() }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(Code::from(refusal.code), refusal.message)
    }
}

/// The route on which a leader renews leases for stuck members. It trusts the callers that a request names, so add it with
/// `routes_for(Role::Node, …)`.
pub fn renewal_routes(node: Node<Store>, shared: Arc<Shared>) -> Router {
    Router::new()
        .route(RENEW_PATH, post(renew_for_peer))
        .layer(DefaultBodyLimit::max(MAX_REQUEST_BYTES))
        .with_state(Server::new(node, shared))
}

async fn renew_for_peer(
    State(server): State<Server>,
    body: Bytes,
) -> Result<Json<Renewed>, (StatusCode, String)> {
    let relayed: RelayedRenewal =
        serde_json::from_slice(&body).map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    if relayed.cluster_id != server.cluster_id() {
        return Err((StatusCode::CONFLICT, "this member belongs to another cluster".to_owned()));
    }
    let Some(Action::Renew(renewal)) = relayed.command.action else {
        return Err((StatusCode::BAD_REQUEST, "the command is not a renewal".to_owned()));
    };
    match server.renew_here(renewal).await {
        Ok(outcome) => {
            let ttls = outcome.ttls.into_iter().map(|ttl| ttl.map_err(Refusal::from)).collect();
            Ok(Json(Renewed { revision: outcome.revision, ttls }))
        }
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

impl Server {
    /// Waits until this member is stuck, and then has the leader write `renewal`. Keeps trying until it has an outcome.
    pub(super) async fn renew_through_leader(&self, renewal: &Renewal) -> Outcome {
        loop {
            self.shared.until(|state| state.is_stuck).await;
            let outcome = self.relay(renewal).await;
            let failed_at = if outcome.is_some() { None } else { Some(self.shared.env.now()) };
            self.shared.change(|state| state.relay_failed_at = failed_at);
            if let Some(outcome) = outcome {
                return outcome;
            }
            self.shared.env.sleep(WAIT_TIMEOUT / 10).await;
        }
    }

    async fn relay(&self, renewal: &Renewal) -> Option<Outcome> {
        let command = Command::from(Action::Renew(renewal.clone()));
        let relayed = RelayedRenewal { cluster_id: self.cluster_id(), command };
        let Renewed { revision, ttls } =
            self.node.raft_node().post_to_leader(RENEW_PATH, &relayed, WAIT_TIMEOUT).await?;
        if ttls.len() != renewal.ids.len() {
            return None;
        }
        let ttls = ttls.into_iter().map(|ttl| ttl.map_err(Error::from)).collect();
        Some(Outcome { revision, ttls, ..Outcome::default() })
    }

    /// Lets clients try again some time after a failure. Nothing else would find out that the leader can be reached again.
    pub(super) fn forget_old_relay_failure(&self) {
        let failed_at = self.shared.state().relay_failed_at;
        if failed_at.is_some_and(|failed_at| self.shared.env.now().since(failed_at) >= REFUSE_FOR) {
            self.shared.change(|state| state.relay_failed_at = None);
        }
    }

    /// Like [`check_is_led`](Self::check_is_led), but a stuck member passes until the leader has failed to renew for it.
    pub(super) fn check_can_renew(&self) -> Result<(), Error> {
        self.check_leader()?;
        if self.shared.state().cannot_renew() { Err(stuck()) } else { Ok(()) }
    }

    /// Completes when clients should renew their leases through another member.
    pub(super) async fn left_without_renewals(&self) -> Error {
        tokio::select! {
            biased;
            () = self.shared.until(|state| state.cannot_renew()) => stuck(),
            error = self.without_leader_for_long() => error,
        }
    }
}
