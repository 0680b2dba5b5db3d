//! A client port of a member that must not serve yet. It tells probes that the process is alive, and refuses all else.
//!
//! Without that, kubelet would kill a member in the middle of its takeover. gRPC connections never become ready, so clients use
//! their other endpoints.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::select_all;
use openraft_node::axum::Router;
use openraft_node::axum::extract::Request;
use tokio::task::JoinSet;

use super::port::{SpareConnections, accept, refusal};
use super::{Endpoint, Shared, probes};
use crate::api::Error;

const REASON: &str = "this member is taking over a restored directory; its log says what it is waiting for";

/// Answers the probes on `endpoints` while `work` runs.
pub(crate) async fn answer_probes_during<T>(
    shared: &Arc<Shared>,
    endpoints: &[Endpoint],
    work: impl Future<Output = T>,
) -> T {
    let mut answering = Vec::new();
    for endpoint in endpoints {
        answering.push(Box::pin(answer_probes(shared, endpoint)));
    }
    tokio::select! {
        biased;
        result = work => result,
        (never, ..) = select_all(answering) => match never {},
    }
}

async fn answer_probes(shared: &Arc<Shared>, endpoint: &Endpoint) -> Infallible {
    let mut connections = SpareConnections::new(endpoint, routes());
    let mut tasks = JoinSet::new();
    loop {
        let (socket, client) = accept(shared, &endpoint.socket).await;
        while tasks.try_join_next().is_some() {}
        tasks.spawn(connections.serve(shared, socket, client));
    }
}

fn routes() -> Router {
    let refuse = async |request: Request| refusal(&request, Error::NO_LEADER.because(REASON));
    probes::routes_before_serving(REASON).fallback(refuse)
}
