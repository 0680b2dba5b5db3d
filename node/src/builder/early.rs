//! Responds on the node's port while startup is waiting for another member's snapshot or for free disk space. The
//! node is live but not ready, and says why.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response};
use openraft_adapters::{
    FormReply, FormRequest, FormationServer, Identity, JoinReply, JoinRequest, JoinServer,
};
use openraft_client::api::{Code, STATUS_PATH};
use openraft_core::FOR_ROOM;
use openraft_engine::{BasicNode, ClusterVersion};
use tokio::sync::watch;

use crate::base::answers::{json, refusal};
use crate::base::requirements::NodeTypeConfig;
use crate::base::status::NodeStatus;
use crate::http::access::probes::Probe;
use crate::http::access::{Admitted, Gate};

const STARTING: &str = "it is starting and is waiting for a snapshot or for free disk space";

/// What startup is waiting for.
enum StartupWait {
    /// The disk is full. The core's `message` already completes "the node is waiting".
    FreeSpace { message: String },
    /// The node cannot restore its own snapshot, because of `cause`.
    Snapshot { cause: String },
}

impl StartupWait {
    /// Classifies the core's report. Its public API delivers that as text, with a documented prefix for a full disk.
    fn from_report(report: String) -> Self {
        if report.starts_with(FOR_ROOM) {
            Self::FreeSpace { message: report }
        } else {
            Self::Snapshot { cause: report }
        }
    }

    /// Completes "the node is waiting".
    fn describe(self) -> String {
        match self {
            Self::FreeSpace { message } => message,
            Self::Snapshot { cause } => format!(
                "for the snapshot of another member, because it cannot restore its own ({cause}). Start \
                 the other members. If all of them have lost their snapshots, restore a backup"
            ),
        }
    }
}

/// Responds to clients during startup.
pub(super) struct StartupAnswers {
    pub(super) gate: Arc<Gate>,
    /// Why startup is waiting, as the core reports it. Empty unless it is waiting.
    pub(super) cause: watch::Receiver<String>,
    /// The status without `waiting_for`. At first it only has the address; [`of_node`](Self::of_node) adds the rest.
    pub(super) status: NodeStatus,
}

impl StartupAnswers {
    /// Fills in the rest of the status from the node's identity.
    pub(super) fn of_node(mut self, known: Identity<u64>) -> Self {
        self.status = NodeStatus {
            id: known.replica.node_id,
            pid: openraft_adapters::system::process_id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            known_version: Some(ClusterVersion::NEWEST.0),
            role: "starting".to_owned(),
            cluster: known.cluster_name,
            cluster_id: known.cluster_id.map(|id| id.to_string()),
            store_id: known.replica.store_id.to_string(),
            ..self.status
        };
        self
    }

    pub(super) fn call(&self, request: Request<Incoming>) -> BoxFuture<'static, Response<Full<Bytes>>> {
        let answer = match self.gate.admit(&request) {
            // Every role may read the status.
            Ok(Admitted::Caller(_)) => self.answer(request.method(), request.uri().path()),
            Ok(Admitted::Probe(probe)) => probe.answer(false),
            Err(denied) => denied.answer(),
        };
        let gate = self.gate.clone();
        async move { gate.discard_body(request.into_body()).map(|()| answer).await }.boxed()
    }

    fn answer(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        let waits = StartupWait::from_report(self.cause.borrow().clone()).describe();
        if self.gate.probes.probe(method, path) == Some(Probe::Health) {
            Probe::Health.answer(false)
        } else if method == Method::GET && [STATUS_PATH, &self.gate.probes.status].contains(&path) {
            json(&NodeStatus { waiting_for: vec![waits], ..self.status.clone() })
        } else {
            refusal(Code::NotReady, &format!("the node is starting and is waiting {waits}"))
        }
    }
}

/// Responds to nodes that want to bootstrap or join a cluster. Both retry.
pub(super) struct NotYet;

#[async_trait]
impl<C: NodeTypeConfig> FormationServer<C> for NotYet {
    async fn form(&self, _: FormRequest<u64>) -> FormReply<u64> {
        FormReply::Refused { reason: STARTING.to_owned() }
    }
}

#[async_trait]
impl<C: NodeTypeConfig> JoinServer<C> for NotYet {
    async fn join(&self, _: JoinRequest<u64, BasicNode>) -> JoinReply<BasicNode> {
        JoinReply::NotNow { reason: STARTING.to_owned() }
    }
}
