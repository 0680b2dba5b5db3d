//! Serves the requests on a node's port that are not Raft messages. It handles requests from other nodes itself.
//! Every other request goes to the client routes, or to `status_only` in a build without them.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use openraft_client::api::{APP_PATH, Code};
use openraft_network_http::Role;
use tower_service::Service;

use super::access::probes::Probe;
use super::access::{Admitted, Caller, Denied, Gate};
use super::recording::Recording;
use crate::base::answers::{json, only_for_nodes, padded_json, refusal, unreadable_body};
use crate::base::at_address::at_address;
use crate::base::deadline::{Deadline, with_deadline};
use crate::base::message::{MAX_CHANGE_BYTES, REQUEST_PATH};
use crate::cluster::node_inventory::{self, NODE_INVENTORY_PATH};
use crate::cluster::rejoin::{REJOIN_PATH, handle_rejoin_request};
use crate::cluster::skip::report::{self, SKIP_PATH};
use crate::host::replica::Replica;
use crate::observe::readiness::check_ready;
use crate::observe::usage::{MAX_USAGE_REQUEST_BYTES, USAGE_SCAN_PATH, scan_replica};
use crate::peers::report::{DIALS_PATH, PADDING_BYTES, PADDING_HEADERS};
use crate::plan::local::checks::{check_replicas, groups_to_check};
use crate::plan::local::replaced::{REPLACED_PATH, replaced_ids};
use crate::records::recorder::Purpose;
use crate::request::receive::handle_request;
use crate::safeguards::app_version::AppVersion;
use crate::safeguards::comparison::advice::differences;
use crate::safeguards::comparison::{Comparisons, HASHES_PATH};
use crate::safeguards::dials::report::dial_report;
use crate::safeguards::duplicates::{CLAIM_PATH, handle_claim};
use crate::safeguards::space::footprints::{self, FOOTPRINTS_PATH};
use crate::safeguards::space::permit::{self, PERMIT_PATH};

/// The paths that only other nodes use. They need the node role.
const FOR_NODES: &[&str] = &[
    REQUEST_PATH,
    DIALS_PATH,
    NODE_INVENTORY_PATH,
    REJOIN_PATH,
    CLAIM_PATH,
    REPLACED_PATH,
    HASHES_PATH,
    SKIP_PATH,
    PERMIT_PATH,
    FOOTPRINTS_PATH,
    USAGE_SCAN_PATH,
];

/// Checks the credentials of each request. Handles requests from other nodes, and passes all others to
/// `client_routes`. It does not keep the node alive.
#[derive(Clone)]
pub(crate) struct NodeService {
    node: Weak<Replica>,
    gate: Arc<Gate>,
    client_routes: ClientRoutes,
}

impl NodeService {
    pub(crate) fn new(node: &Arc<Replica>, client_routes: ClientRoutes) -> Self {
        Self { node: Arc::downgrade(node), gate: Gate::on(&node.host).clone(), client_routes }
    }

    fn refuse(
        &self,
        denied: Denied,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<Full<Bytes>>> {
        let gate = self.gate.clone();
        async move { gate.discard_body(request.into_body()).map(|()| denied.answer()).await }.boxed()
    }

    fn serve_forwarded(
        &self,
        caller: Caller,
        deadline: Option<Deadline>,
        request: Request<Incoming>,
    ) -> NodeFuture {
        let recording = Recording::begin(&self.gate, &request, Purpose::Forwarded);
        let handling = handle_request(self.node.clone(), self.gate.max_request_bytes, caller, request);
        let answering = recording.record().enclose(with_deadline(deadline, handling));
        answering.map(|answer| Ok(recording.end(answer).map(Either::Left))).boxed()
    }

    #[cfg(feature = "routes")]
    fn serve_client(
        &mut self,
        caller: &Caller,
        deadline: Option<Deadline>,
        request: Request<Incoming>,
    ) -> NodeFuture {
        let purpose = if is_proxied(caller, &request) { Purpose::Forwarded } else { Purpose::Client };
        let recording = Recording::begin(&self.gate, &request, purpose);
        let may_lead_to_page = super::page::is_root_in_a_browser(&request);
        let routing = at_address(caller.is_at_address_for_peers(), self.client_routes.call(request));
        let answering = recording.record().enclose(with_deadline(deadline, routing));
        let answering = answering.map_ok(|answer| recording.end_with_body(answer));
        if may_lead_to_page {
            return answering.map_ok(super::page::redirect_unless_served).boxed();
        }
        answering.map_ok(|answer| answer.map(Either::Right)).boxed()
    }

    #[cfg(not(feature = "routes"))]
    fn serve_client(
        &mut self,
        caller: &Caller,
        _: Option<Deadline>,
        request: Request<Incoming>,
    ) -> NodeFuture {
        let answering = at_address(caller.is_at_address_for_peers(), self.client_routes.call(request));
        answering.map_ok(|answer| answer.map(Either::Right)).boxed()
    }
}

/// What serves the requests of clients.
#[cfg(feature = "routes")]
pub(crate) type ClientRoutes = axum::Router;
#[cfg(not(feature = "routes"))]
pub(crate) type ClientRoutes = super::status_only::StatusOnly;

#[cfg(feature = "routes")]
type RoutesBody = axum::body::Body;
#[cfg(not(feature = "routes"))]
type RoutesBody = Full<Bytes>;

pub(crate) type NodeResponse = Response<Either<Full<Bytes>, RoutesBody>>;
pub(crate) type NodeFuture = BoxFuture<'static, Result<NodeResponse, Infallible>>;

/// The future of a request that is answered without the routes for clients.
pub(crate) fn own_answer(answer: BoxFuture<'static, Response<Full<Bytes>>>) -> NodeFuture {
    answer.map(|answer| Ok(answer.map(Either::Left))).boxed()
}

impl Service<Request<Incoming>> for NodeService {
    type Response = NodeResponse;
    type Error = Infallible;
    type Future = NodeFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Incoming>>::poll_ready(&mut self.client_routes, cx)
    }

    fn call(&mut self, mut request: Request<Incoming>) -> Self::Future {
        let caller = match self.gate.admit(&request) {
            Ok(Admitted::Caller(caller)) => caller,
            Ok(Admitted::Probe(probe)) => return own_answer(answer_probe(self.node.clone(), probe).boxed()),
            Err(denied) => return own_answer(self.refuse(denied, request)),
        };
        request.extensions_mut().insert(caller.clone());
        let deadline = Deadline::of_request(request.headers(), &self.gate.env, || {
            self.node.upgrade().map(|node| (node.raft.replica().store_id, node.host.started))
        });
        let deadline = match deadline {
            Ok(deadline) => deadline,
            Err(not_now) => {
                let gate = self.gate.clone();
                return own_answer(
                    async move { gate.discard_body(request.into_body()).map(|()| not_now.answer()).await }
                        .boxed(),
                );
            }
        };
        // The other routes check the role themselves.
        let needed = match request.uri().path() {
            path if FOR_NODES.contains(&path) => Some(Role::Node),
            path => path.starts_with(APP_PATH).then_some(Role::Client),
        };
        if let Some(Err(denied)) = needed.map(|needed| self.gate.permit(&request, needed)) {
            own_answer(self.refuse(denied, request))
        } else if request.uri().path() == REQUEST_PATH {
            self.serve_forwarded(caller, deadline, request)
        } else if needed == Some(Role::Node) {
            own_answer(answer_member(self.node.clone(), request).boxed())
        } else {
            self.serve_client(&caller, deadline, request)
        }
    }
}

/// Whether another node has passed on this request of its client, and records it.
#[cfg(feature = "routes")]
fn is_proxied(caller: &Caller, request: &Request<Incoming>) -> bool {
    caller.role() == Role::Node
        && request.uri().path().starts_with(APP_PATH)
        && request.headers().contains_key(super::clients::FORWARDED_HEADER)
}

/// Answers a probe that has no credentials.
async fn answer_probe(node: Weak<Replica>, probe: Probe) -> Response<Full<Bytes>> {
    match node.upgrade() {
        Some(node) if probe == Probe::Ready => probe.answer(check_ready(&node).await.is_ok()),
        _ => probe.answer(false),
    }
}

/// Handles a request from another member. A `GET` asks for this node's inventory, dial report or replaced ids. A
/// `POST` carries a rejoin request, a leader claim, a permit for deletions, or a query about some of its replicas.
async fn answer_member(node: Weak<Replica>, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    let has_body =
        [REJOIN_PATH, CLAIM_PATH, PERMIT_PATH, HASHES_PATH, SKIP_PATH, FOOTPRINTS_PATH, USAGE_SCAN_PATH]
            .contains(&&*path);
    let method = if has_body { "POST" } else { "GET" };
    if request.method() != method {
        return only_for_nodes(method);
    }
    let Some(node) = node.upgrade() else { return refusal(Code::Stopped, "the node has stopped") };
    if path == DIALS_PATH {
        let is_padded = request.headers().contains_key(PADDING_HEADERS[0]);
        return padded_json(&dial_report(&node), if is_padded { PADDING_BYTES } else { 0 });
    }
    if path == REPLACED_PATH {
        return json(&*replaced_ids(&node));
    }
    if !has_body {
        return match groups_to_check(request.uri().query()) {
            Some(groups) => json(&check_replicas(&node, &groups).await),
            None => json(&node_inventory::of(&node)),
        };
    }
    let max_bytes = if path == USAGE_SCAN_PATH { MAX_USAGE_REQUEST_BYTES } else { MAX_CHANGE_BYTES as u64 };
    match node.read_body(request.into_body(), max_bytes).await {
        Ok(body) if path == USAGE_SCAN_PATH => match serde_json::from_slice(&body) {
            Ok(scan) => json(&scan_replica(&node, scan).await.map_err(|error| error.to_string())),
            Err(_) => refusal(Code::BadQuery, "the body is not a valid request for a usage scan"),
        },
        Ok(body) if path == HASHES_PATH => match serde_json::from_slice::<Vec<u64>>(&body) {
            Ok(groups) => {
                json(&Comparisons::on(&node.host).report(&groups, AppVersion::on(&node.host).known()))
            }
            Err(_) => refusal(Code::BadQuery, "the body is not a valid list of groups"),
        },
        Ok(body) if path == FOOTPRINTS_PATH => match serde_json::from_slice(&body) {
            Ok(query) => {
                let mut differences = differences(&node);
                let diverged = differences.keys().copied().collect();
                differences.retain(|_, difference| difference.is_fenced());
                let fenced = differences.into_keys().collect();
                json(&footprints::answer(&node, query, &diverged, &fenced).await)
            }
            Err(_) => refusal(Code::BadQuery, "the body is not a valid query for footprints"),
        },
        Ok(body) if path == SKIP_PATH => match serde_json::from_slice(&body) {
            Ok(query) => json(&report::answer(&node, query).await),
            Err(_) => refusal(Code::BadQuery, "the body is not a valid query for failed commands"),
        },
        Ok(body) if path == PERMIT_PATH => match serde_json::from_slice(&body) {
            Ok(seconds) => json(&permit::grant_here(&node, seconds)),
            Err(_) => refusal(Code::BadQuery, "the body is not a number of seconds"),
        },
        Ok(body) if path == CLAIM_PATH => match serde_json::from_slice(&body) {
            Ok(claim) => json(&handle_claim(&node, claim).await),
            Err(_) => refusal(Code::BadQuery, "the body is not a valid leader claim"),
        },
        Ok(body) => match serde_json::from_slice(&body) {
            Ok(rejoin) => json(&handle_rejoin_request(&node, rejoin).await),
            Err(_) => refusal(Code::BadQuery, "the body is not a valid rejoin request"),
        },
        Err(error) => unreadable_body(&error, &error.to_string()),
    }
}
