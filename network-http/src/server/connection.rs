//! One connection. Its first bytes decide between HTTP/1.1 and HTTP/2. Each request goes to the application or to the
//! part that serves peers.

use std::error::Error;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use http::header::{ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue, ORIGIN, RETRY_AFTER};
use http::{Method, Request, Response, StatusCode, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Either, Limited};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use openraft_adapters::{
    FormReply, FormRequest, GroupReply, GroupRequest, JoinReply, JoinRequest, RaftTypeConfig, ServerError,
    codec,
};
use openraft_engine::{ClusterVersion, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, watch};
use tower_service::Service;

use super::one_task::OneTask;
use super::places::ConnectionPlace;
use super::requests::Requests;
use super::{Node, Phase, Visitor, guard, peer_stream, reached};
use crate::addressing::Named;
use crate::body::FrameBody;
use crate::frame::Kind;
use crate::handshake::{self, Refusal};
use crate::options::{HTTP2_FRAME_BYTES, MAX_SMALL_FRAME_BYTES, ServerLimits};
use crate::repair::{self, Answer, RepairRequest, Wanted};
use crate::tls::{Connection, InPlainText, REQUIRES_TLS_HEADER, Shown, Tls, TlsMode};
use crate::wire::{
    self, FORM_PATH, GROUP_PATH, HelloReply, JOIN_PATH, KNOWN_VERSION_HEADER, REPAIR_PATH, RESUME_HEADER,
    StreamKind, TOKEN_PATH, VERSION_HEADER, WIRE_VERSION,
};
use crate::{Role, lock};

/// The error of a node that requires TLS, for connections without a certificate. It needs no escaping in JSON.
const ONLY_TLS: &str = "it accepts only TLS connections: connect with a certificate that its CA has signed";
/// Why a request on a path for peers is refused.
const NOT_FOR_PEERS: &str =
    "this is its address for clients or metrics: use the one that the other nodes know";
const NO_NODE: &str = "your certificate is not that of a node: it lacks a DNS name node-ID.CLUSTER";
const FROM_A_PAGE: &str = "only nodes use this path, and this request comes from a web page";

/// How many requests may be under way on one HTTP/2 connection.
const MAX_STREAMS: u32 = 256;
/// How many requests of such a connection may have been given up before the server has seen them, for example while it
/// stalled. One more ends the connection for all its requests, because these still take memory.
const MAX_GIVEN_UP: usize = 8 * MAX_STREAMS as usize;

/// When the kernel begins to ask whether the machine of a silent client is still there, how often it asks, and how many times.
const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;

type BoxError = Box<dyn Error + Send + Sync>;
/// The body of an answer of this crate, or of the application.
type AnyBody = Either<FrameBody, UnsyncBoxBody<Bytes, Failed>>;
type Answered = Result<Response<AnyBody>, Failed>;
/// Answers the requests of one connection.
type Handler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Answered> + Send>;

/// Any error of a handler. With a bare [`BoxError`], the compiler cannot prove that a connection is `Send`.
struct Failed(BoxError);

impl Failed {
    fn of(error: impl Into<BoxError>) -> Self {
        Self(error.into())
    }
}

impl From<Failed> for BoxError {
    fn from(failed: Failed) -> Self {
        failed.0
    }
}

/// What the requests of a connection need to know about it.
pub(super) struct Origin {
    /// The address of the other end.
    pub(super) remote: SocketAddr,
    /// Held while the connection serves clients: when the server stops, it waits for them. A peer's connection drops
    /// it, so that the stop does not wait for peers.
    busy: Mutex<Option<mpsc::Sender<()>>>,
    place: Arc<ConnectionPlace>,
    /// Tells a connection of HTTP/2 to end after its present requests.
    refused: Notify,
    /// The certificate of the other end; `None` if it has shown none.
    shown: Option<Shown>,
    visitor: Visitor,
    /// Set by the first request without a certificate that is no probe.
    in_plain_text: OnceLock<InPlainText>,
}

impl Origin {
    /// Notes that this is the connection of a peer, which has passed the handshake.
    pub(super) fn belongs_to_peer(&self) {
        lock(&self.busy).take();
        self.place.is_for_peer();
    }

    /// Ends the connection after `response`, which answers a request in this version of HTTP.
    fn end_after<B>(&self, version: Version, response: &mut Response<B>) {
        if version < Version::HTTP_2 {
            // Without this, the client might send its next request on a connection that closes.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        } else {
            self.refused.notify_one();
        }
    }

    /// Checks that the certificate of the other end is that of `node_id`, if nodes are bound to theirs.
    ///
    /// # Errors
    /// The refusal to send, if it is not.
    pub(super) fn judge_certificate(&self, node_id: impl NodeId, cluster: &str) -> Result<(), Refusal> {
        let Some(shown) = &self.shown else { return Ok(()) };
        shown.is_of_node("your", &node_id, cluster).map_err(|reason| Refusal { reason, lasting: true })
    }
}

/// Serves one connection until it ends, makes no request for too long, or the server stops.
pub(super) async fn run<C, S, B>(
    stream: TcpStream,
    address_serves: Role,
    node: Arc<Node<C>>,
    app: S,
    busy: mpsc::Sender<()>,
    place: Arc<ConnectionPlace>,
) where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let Ok(remote) = stream.peer_addr() else { return };
    // If this fails, the connection still works.
    let _ = prepare(&stream);
    let stream = match &node.tls {
        None => Connection::plain(stream),
        Some(tls) => match accept(tls, stream, remote, &node, &place).await {
            Some(stream) => stream,
            None => return,
        },
    };
    let certified = stream.shown().map(|shown| shown.certified(&node.identity.identity().cluster_name));
    let only_tls =
        node.tls.as_ref().is_some_and(|tls| tls.present_mode() == TlsMode::Require || tls.has_roles());
    let origin = Arc::new(Origin {
        remote,
        busy: Mutex::new(Some(busy)),
        place,
        refused: Notify::new(),
        shown: stream.shown().cloned(),
        visitor: Visitor::new(remote, address_serves, certified, only_tls),
        in_plain_text: OnceLock::new(),
    });
    let (limits, phase, of_requests) = (node.limits.clone(), node.phase.clone(), origin.clone());
    let handler = move |request| handle(request, node.clone(), app.clone(), of_requests.clone()).boxed();
    in_one_task(stream, Box::new(handler), limits, phase, origin).await;
}

/// Without probes, TCP never notices that the machine at the other end has gone.
fn prepare(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    // The kernel sends no such probes while an answer waits for a client that reads nothing.
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(PROBE_AFTER + PROBES * PROBE_EVERY))?;
    let probes = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

/// Runs the connection and its short requests. Nothing here is generic, so hyper's server is compiled once for all applications.
fn in_one_task(
    stream: Connection,
    handler: Handler,
    limits: ServerLimits,
    phase: watch::Receiver<Phase>,
    origin: Arc<Origin>,
) -> BoxFuture<'static, ()> {
    let (task, connection_and_requests) = OneTask::new();
    task.add(Box::pin(serve(stream, handler, Requests::new(task.clone()), limits, phase, origin)));
    connection_and_requests
}

async fn serve(
    stream: Connection,
    handler: Handler,
    requests: Requests,
    limits: ServerLimits,
    phase: watch::Receiver<Phase>,
    origin: Arc<Origin>,
) {
    let (remote, used) = (origin.remote, &AtomicBool::new(false));
    let builder = builder(&limits, requests);
    let service = service_fn(move |request: Request<Incoming>| {
        used.store(true, Ordering::Relaxed);
        handler(request)
    });
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let patience = tokio::time::sleep(limits.header_timeout);
    let (draining, cut) = (reached(phase.clone(), Phase::Draining), reached(phase, Phase::Cut));
    tokio::pin!(patience, draining, cut);
    let (mut told, mut checked) = (false, false);
    loop {
        tokio::select! {
            biased;
            () = &mut cut => return,
            result = &mut connection => {
                if let Err(error) = result {
                    tracing::debug!(%remote, error, "a connection ended");
                }
                return;
            }
            () = origin.place.must_make_room() => {
                tracing::debug!(%remote, "a connection without a request was closed to make room for another");
                return;
            }
            () = origin.refused.notified(), if !told => {
                told = true;
                connection.as_mut().graceful_shutdown();
            }
            () = &mut draining, if !told => {
                told = true;
                connection.as_mut().graceful_shutdown();
            }
            () = &mut patience, if !checked => {
                checked = true;
                if !used.load(Ordering::Relaxed) {
                    tracing::debug!(%remote, "a connection without a request was closed");
                    return;
                }
            }
        }
    }
}

/// Does the handshake of TLS, if the client begins one. Returns `None` if the connection must close.
async fn accept<C: RaftTypeConfig>(
    tls: &Tls,
    stream: TcpStream,
    remote: SocketAddr,
    node: &Node<C>,
    place: &ConnectionPlace,
) -> Option<Connection> {
    let accepted = tokio::select! {
        biased;
        accepted = tls.accept(stream) => accepted,
        () = reached(node.phase.clone(), Phase::Draining) => return None,
        () = place.must_make_room() => return None,
        () = tokio::time::sleep(node.limits.header_timeout) => return None,
    };
    match accepted {
        Ok(stream) => Some(stream),
        Err(rejected) => {
            if let Some(rejected) = rejected {
                node.refusals.log(&remote.ip().to_string(), &rejected.reason);
                tokio::select! {
                    biased;
                    () = reached(node.phase.clone(), Phase::Draining) => {}
                    () = place.must_make_room() => {}
                    () = rejected.close() => {}
                }
            }
            None
        }
    }
}

fn builder(limits: &ServerLimits, requests: Requests) -> auto::Builder<Requests> {
    let mut builder = auto::Builder::new(requests);
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits.header_timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout)
        .initial_stream_window_size(limits.stream_window)
        .initial_connection_window_size(limits.connection_window)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_pending_accept_reset_streams(MAX_GIVEN_UP)
        .max_concurrent_streams(MAX_STREAMS);
    builder
}

async fn handle<C, S, B>(
    mut request: Request<Incoming>,
    node: Arc<Node<C>>,
    mut app: S,
    origin: Arc<Origin>,
) -> Answered
where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>>,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let (path, visitor) = (request.uri().path(), &origin.visitor);
    if let Some(tls) = node.tls.as_ref().filter(|_| origin.shown.is_none()) {
        let is_probe = matches!(*request.method(), Method::GET | Method::HEAD) && tls.is_open_to_probe(path);
        if !is_probe {
            origin.in_plain_text.get_or_init(|| tls.in_plain_text(origin.remote.ip()));
            if visitor.lacks_certificate() {
                node.refusals.log(&origin.remote.ip().to_string(), "it came without a certificate");
                return Box::pin(refuse(request, &node, &origin, ONLY_TLS)).await;
            }
        }
    }
    if path.starts_with("/raft/") {
        // Here the guard decides about the token, which a peer may lack. Its place is kept after the handshake.
        let refusal = match visitor.role() == Some(Role::Node) {
            false if visitor.address_serves() == Role::Node => Some(NO_NODE),
            false => Some(NOT_FOR_PEERS),
            true => request.headers().contains_key(ORIGIN).then_some(FROM_A_PAGE),
        };
        if let Some(reason) = refusal {
            node.refusals.log(&origin.remote.ip().to_string(), reason);
            return Box::pin(refuse(request, &node, &origin, reason)).await;
        }
        // In a box, because every request of a client would otherwise allocate and copy this large future too.
        return Ok(Box::pin(serve_peer(request, node, origin)).await.map_err(Failed::of)?.map(Either::Left));
    }
    // Who has no role keeps no place: the connection ends after this request, or earlier if another one needs room.
    let role = visitor.role_with_token(node.raft.guard().tokens.get(), request.headers());
    let stays = role.is_some();
    if role == Some(Role::Node) && request.headers().contains_key(KNOWN_VERSION_HEADER) {
        origin.place.is_for_peer();
    } else if stays && !origin.place.is_for_client() {
        let response = full(origin.place.max()).map_err(Failed::of)?;
        return Ok(Box::pin(turn_away(request, &node, &origin, response)).await);
    }
    let version = request.version();
    request.extensions_mut().insert(visitor.clone());
    poll_fn(|cx| app.poll_ready(cx)).await.map_err(Failed::of)?;
    let mut response = app.call(request).await.map_err(Failed::of)?;
    if !stays {
        origin.end_after(version, &mut response);
    }
    Ok(response.map(|body| Either::Right(body.map_err(Failed::of).boxed_unsync())))
}

/// Answers a request that only other nodes send.
async fn serve_peer<C: RaftTypeConfig>(
    request: Request<Incoming>,
    node: Arc<Node<C>>,
    origin: Arc<Origin>,
) -> http::Result<Response<FrameBody>> {
    let resumes = request.headers().contains_key(RESUME_HEADER);
    let mut answered_by = None;
    let body = if request.method() != Method::POST {
        Err((StatusCode::METHOD_NOT_ALLOWED, "only nodes use this path, by POST\n".to_owned()))
    } else if let Some(words) = other_version(&request) {
        Err((StatusCode::BAD_REQUEST, words))
    } else if let Err(reason) = node.raft.guard().judge(request.uri().path(), request.headers()) {
        guard::refuse(request, &node, &origin, reason).await
    } else if request.uri().path() == TOKEN_PATH {
        guard::compare(request.headers(), &node)
    } else if let Some(lane) = StreamKind::from_path(request.uri().path()) {
        Ok(peer_stream::open(lane, request, node, origin))
    } else if request.uri().path() == FORM_PATH {
        let request: Result<FormRequest<C::NodeId>, _> = read(request.into_body(), &node, "form").await;
        match request {
            Ok(request) => {
                Ok(answer(&match origin.judge_certificate(request.from.node_id, &request.cluster_name) {
                    Ok(()) => node.formation.form(request).await,
                    Err(Refusal { reason, .. }) => FormReply::Refused { reason },
                }))
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == JOIN_PATH {
        let (head, body) = request.into_parts();
        let known = wire::known_version(&head.headers);
        let request: Result<JoinRequest<C::NodeId, C::Node>, _> = read(body, &node, "join").await;
        // The token may have become required while the body arrived.
        let token = node.raft.guard().judge(JOIN_PATH, &head.headers);
        let cluster = node.raft.get().map_or(ClusterVersion::FIRST, |raft| raft.cluster_version());
        match request {
            Ok(request) => {
                let verdict = token
                    .map_err(|reason| Refusal { reason, lasting: true })
                    .and_then(|()| handshake::judge_version(known, cluster))
                    .and_then(|()| origin.judge_certificate(request.from.node_id, &request.cluster_name));
                Ok(answer(&match verdict {
                    Ok(()) => node.join.join(request).await,
                    Err(Refusal { reason, .. }) => JoinReply::Refused { reason },
                }))
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == GROUP_PATH {
        let (known, meant) = (wire::known_version(request.headers()), Named::read(request.headers()));
        let request: Result<GroupRequest<C::NodeId, C::Node>, _> =
            read(request.into_body(), &node, "change").await;
        match request {
            Ok(request) => {
                let me = node.identity.identity();
                let verdict = meant.as_ref().map_or(Ok(()), |meant| meant.judge(&Named::of(&me)));
                match verdict {
                    // The address is a mistake, and no node that moves will mend it. The node that asks may give up.
                    Err(_) if request.cluster_name != me.cluster_name => {
                        let reason = handshake::other_name(&me.cluster_name, &request.cluster_name);
                        Ok(answer(&GroupReply::<C::Node>::Refused { reason }))
                    }
                    Err(reason) => Err((StatusCode::MISDIRECTED_REQUEST, reason)),
                    Ok(()) => {
                        answered_by = Some(Named::of(&me));
                        let reply = about_group(&node, &origin, known, request).await;
                        Ok(answer(&if meant.is_some() { reply } else { reply.for_release_0_2() }))
                    }
                }
            }
            Err(error) => Err(error),
        }
    } else if request.uri().path() == REPAIR_PATH {
        let known = wire::known_version(request.headers());
        let wanted: Result<RepairRequest<C::NodeId>, _> = read(request.into_body(), &node, "repair").await;
        match wanted {
            Ok(wanted) => Ok(FrameBody::fixed(help(&node, &origin, known, wanted).await)),
            Err(error) => Err(error),
        }
    } else {
        Err((StatusCode::NOT_FOUND, "no such path between nodes\n".to_owned()))
    };
    let (status, body) = match body {
        Ok(body) => (StatusCode::OK, body),
        Err((status, words)) => (status, FrameBody::fixed(Bytes::from(words))),
    };
    let mut response = Response::builder().status(status).header(VERSION_HEADER, WIRE_VERSION);
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response = response.header(ALLOW, "POST");
    }
    if resumes {
        response = response.header(RESUME_HEADER, 1);
    }
    if let Some((me, headers)) = answered_by.zip(response.headers_mut()) {
        me.write(headers);
    }
    response.header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0).body(body)
}

/// The answer to a question about a group that is meant for this node.
async fn about_group<C: RaftTypeConfig>(
    node: &Node<C>,
    origin: &Origin,
    known: ClusterVersion,
    request: GroupRequest<C::NodeId, C::Node>,
) -> GroupReply<C::Node> {
    let cluster = node.raft.version().unwrap_or(ClusterVersion::FIRST);
    let verdict = handshake::judge_version(known, cluster)
        .and_then(|()| origin.judge_certificate(request.from.node_id, &request.cluster_name));
    match (verdict, node.raft.group_server()) {
        (Ok(()), Some(groups)) => groups.answer(request).await,
        (Ok(()), None) => GroupReply::NotNow { reason: "this node has no groups yet".to_owned() },
        (Err(Refusal { reason, .. }), _) => GroupReply::Refused { reason },
    }
}

/// The answer to a node that asks for what is damaged on its disk. It must be a peer, as if it had opened a stream.
async fn help<C: RaftTypeConfig>(
    node: &Node<C>,
    origin: &Origin,
    known: ClusterVersion,
    RepairRequest { hello, group, wanted }: RepairRequest<C::NodeId>,
) -> Bytes {
    let (me, cluster) = (node.identity.identity(), node.raft.version());
    let verdict = handshake::judge_peer(&me, cluster.is_some(), &hello)
        .and_then(|peer| handshake::judge_version(known, cluster.unwrap_or_default()).map(|()| peer))
        .and_then(|peer| origin.judge_certificate(peer.node_id, &me.cluster_name).map(|()| peer));
    let from = match &wanted {
        Wanted::Entries(request) => request.from,
        Wanted::Snapshot(request) => request.from,
    };
    let core = match (verdict, node.raft.of_group(group)) {
        (Err(Refusal { reason, lasting: true }), _) => Err(ServerError::Refused(reason)),
        (Err(Refusal { reason, .. }), _) => Err(ServerError::Stopped(reason)),
        (Ok(peer), _) if !handshake::may_speak(peer, group, from) => {
            Err(ServerError::Refused(format!("the request names {from}, but its sender is {peer}")))
        }
        (Ok(_), Some(core)) => Ok(core),
        (Ok(_), None) => Err(ServerError::Stopped(format!("it has no replica of the group {group} yet"))),
    };
    repair::encode_answer::<C>(match (core, wanted) {
        (Err(error), _) => Answer::Entries(Err(error)),
        (Ok(core), Wanted::Entries(request)) => Answer::Entries(core.read_log(request).await),
        (Ok(core), Wanted::Snapshot(request)) => Answer::Snapshot(core.read_snapshot(request).await),
    })
}

/// Answers a client that is not served, and ends its connection.
async fn turn_away<C: RaftTypeConfig>(
    request: Request<Incoming>,
    node: &Node<C>,
    origin: &Origin,
    mut response: Response<FrameBody>,
) -> Response<AnyBody> {
    let version = request.version();
    // If the connection closed with a part of the request unread, the client might not get the answer.
    let rest = Limited::new(request.into_body(), MAX_SMALL_FRAME_BYTES as usize).collect();
    let _ = tokio::time::timeout(node.limits.handshake_timeout, rest).await;
    origin.end_after(version, &mut response);
    response.map(Either::Left)
}

/// Refuses a request for good. Nodes of all releases understand the answer, and so do the clients of `openraft-node`: nothing was
/// done.
async fn refuse<C: RaftTypeConfig>(
    request: Request<Incoming>,
    node: &Node<C>,
    origin: &Origin,
    reason: &str,
) -> Answered {
    let body = match request.uri().path() {
        path if StreamKind::from_path(path).is_some() => {
            let refused = HelloReply::<C::NodeId>::Refused { reason: reason.to_owned(), lasting: true };
            let frame = wire::to_versioned_frame(Kind::HelloReply, WIRE_VERSION, &refused);
            return Ok(Response::new(Either::Left(FrameBody::fixed(frame))));
        }
        path if path.starts_with("/raft/") => reason.to_owned(),
        _ => format!("{{\"code\":\"not_ready\",\"message\":\"{reason}\"}}"),
    };
    let mut response = Response::builder().status(StatusCode::FORBIDDEN).header(VERSION_HEADER, WIRE_VERSION);
    if origin.visitor.lacks_certificate() {
        response = response.header(REQUIRES_TLS_HEADER, "1");
    }
    let response =
        response.header(CONTENT_TYPE, "application/json").body(FrameBody::fixed(Bytes::from(body)));
    Ok(turn_away(request, node, origin, response.map_err(Failed::of)?).await)
}

/// The answer to a client for which there is no connection left. It has the form of all errors of `openraft-node`, so that
/// its clients know that nothing was done.
fn full(max: usize) -> http::Result<Response<FrameBody>> {
    let message =
        format!("this node has {max} connections, which is its limit: ask another node, or this one later");
    let body = format!("{{\"code\":\"not_ready\",\"message\":\"{message}\"}}");
    let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).header(RETRY_AFTER, "1");
    response.header(CONTENT_TYPE, "application/json").body(FrameBody::fixed(Bytes::from(body)))
}

/// The error message for a plain request from a node with another wire version; `None` if the version is right. On
/// streams, the handshake checks this.
fn other_version(request: &Request<Incoming>) -> Option<String> {
    if ![FORM_PATH, JOIN_PATH, GROUP_PATH, REPAIR_PATH].contains(&request.uri().path()) {
        return None;
    }
    let theirs =
        request.headers().get(VERSION_HEADER).and_then(|value| value.to_str().ok()).unwrap_or("unknown");
    (theirs != WIRE_VERSION.to_string()).then(|| wire::other_version(theirs))
}

/// Reads the plain request of a node that wants to form, to join or to change the groups of (`what`) a cluster.
async fn read<C: RaftTypeConfig, Q: DeserializeOwned>(
    body: Incoming,
    node: &Node<C>,
    what: &str,
) -> Result<Q, (StatusCode, String)> {
    let bad = |words: String| (StatusCode::BAD_REQUEST, words);
    let reading = Limited::new(body, MAX_SMALL_FRAME_BYTES as usize).collect();
    let bytes = tokio::time::timeout(node.limits.handshake_timeout, reading)
        .await
        .map_err(|_| (StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time\n".to_owned()))?
        .map_err(|e| bad(format!("the request cannot be read: {e}\n")))?
        .to_bytes();
    codec::decode_value(&bytes).map_err(|e| bad(format!("this is not a request to {what} a cluster: {e}\n")))
}

fn answer<A: Serialize>(reply: &A) -> FrameBody {
    FrameBody::fixed(Bytes::from(wire::to_payload(reply)))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_is_told_to_cut_off_a_client_that_reads_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        prepare(&stream).unwrap();
        assert_eq!(SockRef::from(&stream).tcp_user_timeout().unwrap(), Some(Duration::from_secs(25)));
    }
}
