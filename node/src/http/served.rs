//! Serves the requests on a node's port that are not Raft messages. It handles the orders and questions of other nodes.
//! Every other request goes to the routes for clients, or to [`Bare`] in a build without them.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{self, BoxFuture, FutureExt, MapOk, TryFutureExt};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use openraft_client::api::{APP_PATH, Code, ErrorBody, POSTCARD};
use openraft_client::shared::values;
use openraft_core::{Config, Raft};
use openraft_engine::ClusterId;
use openraft_network_http::Role;
use serde::Serialize;
use tower_service::Service;

use super::access::probes::Probe;
use super::access::{Admitted, AtAddress, Caller, Denied, Gate, at_address};
use super::bodies::BodyError;
use super::deadline::{Deadline, InTime, in_time};
use crate::arrival::rejoining::REJOIN_PATH;
use crate::dials::DIALS_PATH;
use crate::host::Host;
use crate::members::holdings::HOLDINGS_PATH;
use crate::order::carry_out::{ORDER_OVERHEAD_BYTES, Order, Outcome, carry_out};
use crate::order::forward::{Address, GROUP_QUERY, MAX_ADDRESS_BYTES, ORDER_PATH};
use crate::parts::NodeTypeConfig;
use crate::raft_node::{RaftNode, WeakNode};

/// The largest order besides a write: a change of the members.
const MAX_CHANGE_BYTES: usize = 64 * 1024;

/// The paths that only other nodes use. They need the role node.
const FOR_NODES: &[&str] = &[ORDER_PATH, DIALS_PATH, HOLDINGS_PATH, REJOIN_PATH];

/// The largest order that is read, with its address, in bytes.
pub(crate) fn largest_order(config: &Config) -> usize {
    let proposal = usize::try_from(config.max_proposal_bytes).unwrap_or(usize::MAX);
    proposal.saturating_add(ORDER_OVERHEAD_BYTES).max(MAX_CHANGE_BYTES).saturating_add(MAX_ADDRESS_BYTES)
}

/// Checks the credentials of each request. Handles the orders of other nodes, and passes all other requests to `rest`.
/// It does not keep the node alive.
pub(crate) struct Served<C: NodeTypeConfig, S> {
    node: WeakNode<C>,
    gate: Arc<Gate>,
    rest: S,
}

impl<C: NodeTypeConfig, S> Served<C, S> {
    pub(crate) fn new(node: &RaftNode<C>, rest: S) -> Self {
        Self { node: node.downgrade(), gate: node.host().gate.clone(), rest }
    }

    fn refuse(
        &self,
        denied: Denied,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Full<Bytes>>> {
        let gate = self.gate.clone();
        async move { gate.read_rest(request.into_body()).map(|()| denied.answer()).await }.boxed()
    }
}

impl<C: NodeTypeConfig, S: Clone> Clone for Served<C, S> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), gate: self.gate.clone(), rest: self.rest.clone() }
    }
}

type Answer<B> = Response<Either<Full<Bytes>, B>>;

impl<C, S, B> Service<Request<Incoming>> for Served<C, S>
where
    C: NodeTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible>,
{
    type Response = Answer<B>;
    type Error = Infallible;
    type Future = future::Either<
        BoxFuture<'static, Result<Answer<B>, Infallible>>,
        MapOk<InTime<AtAddress<S::Future>>, fn(Response<B>) -> Answer<B>>,
    >;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.rest.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Incoming>) -> Self::Future {
        let here = |answer: BoxFuture<'static, Response<Full<Bytes>>>| -> Self::Future {
            future::Either::Left(answer.map(|answer| Ok(answer.map(Either::Left))).boxed())
        };
        let caller = match self.gate.admit(&request) {
            Ok(Admitted::Caller(caller)) => caller,
            Ok(Admitted::Probe(probe)) => return here(answer_probe(self.node.clone(), probe).boxed()),
            Err(denied) => return here(self.refuse(denied, request)),
        };
        request.extensions_mut().insert(caller.clone());
        // The other routes are behind checks of their own.
        let needed = match request.uri().path() {
            path if FOR_NODES.contains(&path) => Some(Role::Node),
            path => path.starts_with(APP_PATH).then_some(Role::Client),
        };
        if let Some(Err(denied)) = needed.map(|needed| self.gate.permit(&request, needed)) {
            here(self.refuse(denied, request))
        } else if request.uri().path() == ORDER_PATH {
            here(take_order(self.node.clone(), self.gate.largest, caller, request).boxed())
        } else if needed == Some(Role::Node) {
            here(answer_member(self.node.clone(), request).boxed())
        } else {
            let deadline = Deadline::of(request.headers(), &self.gate.env);
            let answer = at_address(caller.is_at_address_for_peers(), self.rest.call(request));
            future::Either::Right(in_time(deadline, answer).map_ok(|answer| answer.map(Either::Right)))
        }
    }
}

/// Answers a probe that has no credentials.
async fn answer_probe<C: NodeTypeConfig>(node: WeakNode<C>, probe: Probe) -> Response<Full<Bytes>> {
    match node.upgrade() {
        Some(node) if probe == Probe::Ready => probe.answer(node.check_ready().await.is_ok()),
        _ => probe.answer(false),
    }
}

/// An error in the form of all errors of a node. By this form, the receiver knows that no proxy has sent it.
pub(crate) fn refusal(code: Code, message: &str) -> Response<Full<Bytes>> {
    with_status(code.status(), json(&ErrorBody::new(code, message)))
}

fn with_status(status: StatusCode, mut answer: Response<Full<Bytes>>) -> Response<Full<Bytes>> {
    *answer.status_mut() = status;
    answer
}

pub(crate) fn json(value: &impl Serialize) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::from(serde_json::to_vec(value).unwrap_or_default()));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// Tells another member what this node has or whom it could dial, or takes its order to join again.
async fn answer_member<C: NodeTypeConfig>(
    node: WeakNode<C>,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let is_order = request.uri().path() == REJOIN_PATH;
    let method = if is_order { "POST" } else { "GET" };
    if request.method() != method {
        return only_for_nodes(method);
    }
    let Some(node) = node.upgrade() else { return refusal(Code::Stopped, "the node has ended") };
    if request.uri().path() == DIALS_PATH {
        return json(&node.dial_report());
    }
    if !is_order {
        return json(&node.holdings());
    }
    match node.read_body(request.into_body(), MAX_CHANGE_BYTES as u64).await {
        Ok(body) => match serde_json::from_slice(&body) {
            Ok(order) => json(&node.take_rejoin_order(order).await),
            Err(_) => refusal(Code::BadQuery, "this is no order to join again"),
        },
        Err(error) => unread(&error, &error.to_string()),
    }
}

/// The answer to another method than `allowed`, on a path between nodes.
fn only_for_nodes(allowed: &'static str) -> Response<Full<Bytes>> {
    let mut answer = refusal(Code::MethodNotAllowed, "only other nodes use this path");
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    answer
}

/// The answer to a request whose body was not read.
fn unread(error: &BodyError, message: &str) -> Response<Full<Bytes>> {
    with_status(error.status(), refusal(error.code(), message))
}

/// Carries out an order that another node has forwarded, because it takes this node for the leader.
async fn take_order<C: NodeTypeConfig>(
    node: WeakNode<C>,
    largest: usize,
    caller: Caller,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    if request.method() != Method::POST {
        return only_for_nodes("POST");
    }
    let group = request.uri().query().and_then(|query| query.strip_prefix(GROUP_QUERY)).map(str::to_owned);
    let outcome = match node.upgrade() {
        Some(node) => match node.read_body(request.into_body(), largest as u64).await {
            Ok(body) => in_group(&node, group, &caller, &body).await,
            // As an outcome, because followers of all releases understand that.
            Err(BodyError::Overloaded { reason }) => Outcome::Overloaded(reason),
            Err(error @ BodyError::TooLarge { .. }) => {
                let message =
                    "it accepts nothing so large: split it, or raise max_proposal_bytes on all nodes";
                return unread(&error, message);
            }
            Err(error) => return unread(&error, &error.to_string()),
        },
        None => Outcome::NotTaken("the node has ended".to_owned()),
    };
    let mut answer = Response::new(postcard::to_stdvec(&outcome).unwrap_or_default().into());
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(POSTCARD));
    answer
}

/// Passes the order in `body` to the replica of `group`, or of the node's own group.
async fn in_group<C: NodeTypeConfig>(
    node: &RaftNode<C>,
    group: Option<String>,
    caller: &Caller,
    body: &[u8],
) -> Outcome {
    match group.map(|group| group.parse::<u64>().map_err(|_| group)) {
        None => judge(node.host(), node.raft(), node.replica.cluster_id(), caller, body).await,
        Some(Ok(group)) => match node.groups().and_then(|groups| groups.replica(group)) {
            Some(replica) => judge(node.host(), &replica.raft, replica.group_id, caller, body).await,
            None => Outcome::NotTaken(format!("the node has no replica of the group {group}")),
        },
        Some(Err(group)) => Outcome::Refused(format!("{group:?} is not a group number")),
    }
}

/// Carries out the order in `body`, if it is meant for this node and for the group with the id `cluster_id`, whose replica
/// is `raft`.
async fn judge<C: NodeTypeConfig>(
    host: &Host<C>,
    raft: &Raft<C>,
    cluster_id: Option<ClusterId>,
    caller: &Caller,
    body: &[u8],
) -> Outcome {
    let not_understood = |cause: String| Outcome::Refused(values::foreign_command::<C::D>(&cause));
    let (address, order) = match Address::split(body) {
        Ok(taken) => taken,
        Err(cause) => return not_understood(cause),
    };
    let me = raft.replica().node_id;
    if address.to != me || Some(address.cluster_id) != cluster_id {
        let found = match address.to == me {
            true => format!("node {me} of another cluster"),
            false => format!("node {me} instead of node {}", address.to),
        };
        return Outcome::NotTaken(format!(
            "at {} there is {found}: check the addresses of the members",
            host.address
        ));
    }
    match values::decode::<Order<C::D>>(order) {
        Ok(order) => {
            if !matches!(
                order,
                Order::Write(_) | Order::WriteInSession(..) | Order::OpenSession(_) | Order::IsRemoved(_)
            ) {
                tracing::info!(id = me, ?order, by = %caller, "another node passes an order on");
            }
            let within = Duration::from_millis(address.within_ms);
            carry_out(raft, host, order, within).await
        }
        Err(cause) => not_understood(cause),
    }
}

/// Serves only the status, in a build without routes for clients. Other nodes read it to identify the node at an
/// address.
#[cfg(not(feature = "routes"))]
pub(crate) struct Bare<C: NodeTypeConfig>(WeakNode<C>);

#[cfg(not(feature = "routes"))]
impl<C: NodeTypeConfig> Bare<C> {
    pub(crate) fn new(node: &RaftNode<C>) -> Self {
        Self(node.downgrade())
    }
}

#[cfg(not(feature = "routes"))]
impl<C: NodeTypeConfig> Clone for Bare<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(not(feature = "routes"))]
impl<C: NodeTypeConfig> Service<Request<Incoming>> for Bare<C> {
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = future::Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        let mut answer = Response::new(Full::default());
        let asked = request.method() == Method::GET && request.uri().path() == crate::api::STATUS_PATH;
        match self.0.upgrade().filter(|_| asked) {
            Some(node) => answer = json(&node.status()),
            None => *answer.status_mut() = StatusCode::NOT_FOUND,
        }
        future::ready(Ok(answer))
    }
}
