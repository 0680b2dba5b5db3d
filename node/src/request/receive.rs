//! Receives a request that another node has forwarded, and checks that it is meant for this replica.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response};
use openraft_adapters::AUDIT_TARGET;
use openraft_client::api::POSTCARD;
use openraft_engine::ClusterId;

use super::execute::{Calls, execute};
use crate::base::answers::{only_for_nodes, unreadable_body};
use crate::base::bodies::BodyError;
use crate::base::message::{Address, GROUP_QUERY, LeaderRequest, Outcome, Proposal};
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::replica::Replica;

/// Executes a request that another node has forwarded, believing this node to be the leader.
pub(crate) async fn handle_request(
    node: Weak<Replica>,
    max_request_bytes: usize,
    caller: impl Display + Sync,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    if request.method() != Method::POST {
        return only_for_nodes("POST");
    }
    let group = request.uri().query().and_then(|query| query.strip_prefix(GROUP_QUERY)).map(str::to_owned);
    let outcome = match node.upgrade() {
        Some(node) => match node.read_body(request.into_body(), max_request_bytes as u64).await {
            Ok(body) => in_group(&node, group, &caller, &body).await,
            // Report this as an outcome, which followers of all releases understand.
            Err(BodyError::Overloaded { reason }) => Outcome::Overloaded(reason),
            Err(error @ BodyError::TooLarge { .. }) => {
                let message = "the request is too large: split it, or raise max_proposal_bytes on all nodes";
                return unreadable_body(&error, message);
            }
            Err(error) => return unreadable_body(&error, &error.to_string()),
        },
        None => Outcome::NotTaken("the node has stopped".to_owned()),
    };
    let mut answer = Response::new(postcard::to_vec(&outcome).unwrap_or_default().into());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(POSTCARD));
    answer
}

/// Passes the request in `body` to the replica of `group`, which defaults to group 0.
async fn in_group(
    node: &Replica,
    group: Option<String>,
    caller: &(dyn Display + Sync),
    body: &Bytes,
) -> Outcome {
    match group.map(|group| group.parse::<u64>().map_err(|_| group)) {
        None => check_and_execute(&node.host, &*node.raft, 0, node.cluster_id(), caller, body).await,
        Some(Ok(group)) => match node.host.groups().and_then(|groups| groups.replica(group)) {
            Some(replica) => {
                check_and_execute(&node.host, &*replica.raft, group, replica.group_id, caller, body).await
            }
            None => Outcome::NotTaken(format!("the node has no replica of group {group}")),
        },
        Some(Err(group)) => Outcome::Refused(format!("{group:?} is not a group number")),
    }
}

/// Executes the request in `body`, if it is addressed to this node and to the group with the id `cluster_id`,
/// whose replica is `raft`.
async fn check_and_execute(
    host: &Arc<Host>,
    raft: &dyn AnyRaft,
    group: u64,
    cluster_id: Option<ClusterId>,
    caller: &(dyn Display + Sync),
    body: &Bytes,
) -> Outcome {
    let (address, leader_request) = match Address::split(body) {
        Ok(taken) => taken,
        Err(cause) => return Outcome::Refused(raft.foreign_command(&cause)),
    };
    let me = raft.replica().node_id;
    if address.to != me || Some(address.cluster_id) != cluster_id {
        let found = if address.to == me {
            format!("node {me} of another cluster")
        } else {
            format!("node {me} instead of node {}", address.to)
        };
        return Outcome::NotTaken(format!(
            "the node at {} is {found}: check the members' addresses",
            host.address
        ));
    }
    match raft.decode_request(&body.slice_ref(leader_request)) {
        Ok(LeaderRequest::ForReplica(call))
            if let Some(calls) = host.features.get::<Option<Arc<dyn Calls>>>() =>
        {
            calls
                .answer(host, group, address.cluster_id, &call, Duration::from_millis(address.within_ms))
                .await
        }
        Ok(leader_request) => {
            if is_admin_request(&leader_request) {
                tracing::info!(target: AUDIT_TARGET, id = me, group, order = ?leader_request, by = %caller, "an admin request was forwarded");
            }
            let within = Duration::from_millis(address.within_ms);
            execute(raft, host, group, leader_request, body.len(), within).await
        }
        Err(cause) => Outcome::Refused(raft.foreign_command(&cause)),
    }
}

/// Whether the request is logged as an operator's, as opposed to routine traffic.
fn is_admin_request(request: &LeaderRequest<Proposal>) -> bool {
    !matches!(
        request,
        LeaderRequest::Write(_)
            | LeaderRequest::WriteInSession(..)
            | LeaderRequest::OpenSession(_)
            | LeaderRequest::IsRemoved(_)
            | LeaderRequest::ChangePlan(_)
            | LeaderRequest::Hears(_)
    )
}
