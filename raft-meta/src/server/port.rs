//! A port for clients: HTTP/1.1 and HTTP/2, in plain text or TLS, with gRPC, the gateway and the probes.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use openraft_node::adapters::AUDIT_TARGET;
use openraft_node::adapters::system::adopt;
use openraft_node::adapters::system::net::SimulatedListener;
use openraft_node::axum::Router;
use openraft_node::axum::extract::{Request, State};
use openraft_node::axum::http::StatusCode;
use openraft_node::axum::http::header::CONTENT_TYPE;
use openraft_node::axum::response::{IntoResponse, Redirect, Response};
use openraft_node::axum::routing::{get, post};
use openraft_node::network_http::{
    AnnouncedLimits, JoinedAnswers, MergingStream, RewritingStream, small_frames_warning,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tonic::Code;
use tower_service::Service;

use super::permits::ConnectionPermits;
use super::records::ClientAddress;
use super::{ClientTls, Credentials, METHODS, Server, Shared, gateway, grpc, probes};
use crate::api::Error;

/// How long an HTTP/1.1 connection may wait between requests, and any connection for its first byte or
/// handshake.
const IDLE_FOR: Duration = Duration::from_secs(600);
const SILENT_FOR: Duration = Duration::from_secs(30);
/// In HTTP/2, a quiet client is pinged after this time, and has as long to answer.
const PINGED_AFTER: Duration = Duration::from_secs(60);
/// The TCP keepalive interval. The kernel closes a connection after nine unanswered probes.
const PROBED_EVERY: Duration = Duration::from_secs(15);
/// The first byte of a connection with TLS.
const HANDSHAKE: u8 = 0x16;
const HTTP2_LIMITS: AnnouncedLimits = AnnouncedLimits { head_bytes: 256 << 10, frame_bytes: 16 << 10 };
/// How much a client may send on one stream before the member has read it.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The same for all its streams. h2 counts each unread frame as at least 256 bytes, and closes the connection when that
/// overhead reaches half of this window. A gRPC message can be as short as five bytes, and Go sends each in its own frame.
/// So this must be over 100 times a stream's window, for flow control to stop such a client first.
const CONNECTION_WINDOW_BYTES: u32 = 128 * STREAM_WINDOW_BYTES;
const MAX_STREAMS_PER_CONNECTION: u32 = 16_384;
/// How many connections a port accepts for probes alone, once clients hold all others.
pub(crate) const SPARE_CONNECTIONS: usize = 8;
/// How long such a connection may stay open.
const SPARE_FOR: Duration = Duration::from_secs(10);
/// How long it may take to send its request. A gRPC client sends none, because it waits for the server.
const PROBE_SENT_WITHIN: Duration = Duration::from_millis(500);
/// How often a connection that is held back checks whether the member can serve it.
const HELD_BACK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long calls in flight may take to finish when the member shuts down.
const FINISHED_WITHIN: Duration = Duration::from_secs(3);

/// What a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offer {
    /// All calls, and the probes.
    Everything,
    /// Version, health and metrics.
    Probes,
}

/// Where clients connect.
pub struct Port {
    /// Its socket.
    pub listener: TcpListener,
    /// What it serves.
    pub offer: Offer,
    /// With this, it speaks only TLS.
    pub tls: Option<Arc<ClientTls>>,
}

/// A socket for clients, which may accept both plain text and TLS.
pub(crate) struct Endpoint {
    pub(crate) socket: Socket,
    pub(crate) plain: Option<Offer>,
    pub(crate) encrypted: Option<(Offer, Arc<ClientTls>)>,
}

pub(crate) enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
    Simulated(Arc<dyn SimulatedListener>),
}

/// A new connection, and its client's address if it has one.
type Accepted = (Box<dyn Connection>, Option<SocketAddr>);

impl Socket {
    pub(crate) async fn accept(&self) -> std::io::Result<Accepted> {
        match self {
            Self::Tcp(listener) => {
                let (stream, client) = listener.accept().await?;
                let probes = TcpKeepalive::new().with_time(PROBED_EVERY).with_interval(PROBED_EVERY);
                // These fail only if the client has gone, and then so does the first read.
                drop((stream.set_nodelay(true), SockRef::from(&stream).set_tcp_keepalive(&probes)));
                Ok((Box::new(stream), Some(client)))
            }
            Self::Unix(listener) => Ok((Box::new(listener.accept().await?.0), None)),
            Self::Simulated(listener) => {
                let socket = poll_fn(|context| listener.poll_accept(context)).await;
                let client = socket.peer();
                Ok((Box::new(socket), Some(client)))
            }
        }
    }
}

/// The routes of an endpoint, for plain text and for TLS.
type Routes = (Option<Router>, Option<(Router, Arc<ClientTls>)>);

fn routes(offer: Offer, server: &Server) -> Router {
    match offer {
        Offer::Everything => client_routes().with_state(server.clone()),
        Offer::Probes if server.shared.shows_status_page.load(Ordering::Relaxed) => {
            let probes = probes::routes().with_state(server.clone());
            let to_page = get(async || Redirect::temporary("/node/v1/ui"));
            probes.nest("/node/v1", server.node.raft_node().monitor_routes()).route("/", to_page)
        }
        Offer::Probes => probes::routes().with_state(server.clone()),
    }
}

fn client_routes() -> Router<Server> {
    let mut routes = probes::routes();
    for method in METHODS {
        routes =
            routes.route(method.grpc, post(|State(server), request| grpc::call(server, method, request)));
        for path in method.gateway.iter().flat_map(|path| [format!("/v3/{path}"), format!("/v3beta/{path}")])
        {
            routes =
                routes.route(&path, post(|State(server), request| gateway::call(server, method, request)));
        }
    }
    routes.fallback(not_served)
}

/// The routes of a spare connection.
fn spare_routes() -> Router<Server> {
    probes::routes().fallback(async |request: Request| {
        let error = Error::new(Code::Unavailable, "this member has too many connections: try another one");
        refusal(&request, error)
    })
}

/// Refuses `request` in its own protocol.
pub(super) fn refusal(request: &Request, error: Error) -> Response {
    if is_grpc(request) { grpc::refusal(error) } else { gateway::refusal(error) }
}

fn is_grpc(request: &Request) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

async fn not_served(request: Request) -> Response {
    let path = request.uri().path();
    let message = format!("raft-meta does not serve {path}");
    if is_grpc(&request) {
        grpc::refusal(Error::new(Code::Unimplemented, message))
    } else if path.ends_with("/maintenance/downgrade") {
        gateway::refusal(Error::new(Code::Unimplemented, message))
    } else if path.starts_with("/node/") {
        let message =
            "this is raft-meta's client port: its commands and status page use the peer port, usually 2380";
        let body = serde_json::json!({"code": "not_found", "message": message}).to_string();
        (StatusCode::NOT_FOUND, [(CONTENT_TYPE, "application/json")], body).into_response()
    } else {
        gateway::refusal(Error::new(Code::NotFound, message))
    }
}

/// Serves a port until the member is closed. Each connection takes a permit from `connections`, which all ports
/// of the member share. If there is none, the port still accepts a few connections for probes.
pub async fn serve(server: Server, Port { listener, offer, tls }: Port, connections: Arc<Semaphore>) {
    let plain = tls.is_none().then_some(offer);
    let encrypted = tls.map(|tls| (offer, tls));
    serve_endpoint(server, Endpoint { socket: Socket::Tcp(listener), plain, encrypted }, connections).await;
}

pub(crate) async fn serve_endpoint(server: Server, endpoint: Endpoint, connections: Arc<Semaphore>) {
    let shared = &server.shared;
    let mut spare_connections = SpareConnections::new(&endpoint, spare_routes().with_state(server.clone()));
    let Endpoint { socket: listener, plain, encrypted } = endpoint;
    let routes: Routes = (
        plain.map(|offer| routes(offer, &server)),
        encrypted.map(|(offer, tls)| (routes(offer, &server), tls)),
    );
    let mut tasks = JoinSet::new();
    loop {
        let (socket, client) = tokio::select! {
            biased;
            () = shared.closed() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = accept(shared, &listener) => accepted,
        };
        let Ok(permit) = connections.clone().try_acquire_owned() else {
            warn_of_refusal(shared, "too many connections");
            tasks.spawn(spare_connections.serve(shared, socket, client));
            continue;
        };
        let place = Place::Regular(server.clone());
        let serving = serve_connection(shared.clone(), socket, client, routes.clone(), place);
        tasks.spawn(adopt(Box::pin(async move {
            serving.await;
            drop(permit);
        })));
    }
    drop(listener);
    drop(shared.env.timeout(FINISHED_WITHIN, tasks.join_all()).await);
}

/// Waits for the next connection, and retries after errors.
pub(super) async fn accept(shared: &Shared, listener: &Socket) -> Accepted {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => warn_of_refusal(shared, &error.to_string()),
        }
        shared.env.sleep(ACCEPT_RETRY_INTERVAL).await;
    }
}

fn warn_of_refusal(shared: &Shared, reason: &str) {
    if let Some(suppressed) = shared.connection_warnings.admit("", reason) {
        tracing::warn!(
            reason,
            suppressed,
            "refused a client connection: raise the open file limit, or close some connections"
        );
    }
}

/// A port's connections that are only for probes.
pub(super) struct SpareConnections {
    routes: Routes,
    /// The open ones, oldest first. Dropping a sender closes its connection.
    open: VecDeque<oneshot::Sender<()>>,
}

impl SpareConnections {
    pub(super) fn new(endpoint: &Endpoint, routes: Router) -> Self {
        let plain = endpoint.plain.map(|_| routes.clone());
        let encrypted = endpoint.encrypted.as_ref().map(|(_, tls)| (routes, tls.clone()));
        Self { routes: (plain, encrypted), open: VecDeque::new() }
    }

    /// Returns the task for a new connection. This evicts the oldest one if necessary, because a probe needs only a moment.
    pub(super) fn serve(
        &mut self,
        shared: &Arc<Shared>,
        socket: Box<dyn Connection>,
        client: Option<SocketAddr>,
    ) -> BoxFuture<'static, ()> {
        self.open.retain(|connection| !connection.is_closed());
        if self.open.len() >= SPARE_CONNECTIONS {
            self.open.pop_front();
        }
        let (keeps_open, evicted) = oneshot::channel();
        self.open.push_back(keeps_open);

        let serving = serve_connection(shared.clone(), socket, client, self.routes.clone(), Place::Spare);
        let env = shared.env.clone();
        let task = async move {
            tokio::select! {
                biased;
                _ = evicted => {}
                _ = env.timeout(SPARE_FOR, serving) => {}
            }
        };
        adopt(task.boxed())
    }
}

/// Which of a port's connections a client has got.
enum Place {
    Regular(Server),
    /// One of the [`SPARE_CONNECTIONS`].
    Spare,
}

async fn serve_connection(
    shared: Arc<Shared>,
    socket: Box<dyn Connection>,
    client: Option<SocketAddr>,
    routes: Routes,
    place: Place,
) {
    let env = &shared.env;
    // The buffer only serves to peek at the first byte. Longer reads bypass it.
    let mut socket = BufReader::with_capacity(1, socket);
    let Ok(Ok(&[first])) = env.timeout(SILENT_FOR, socket.fill_buf()).await else { return };
    let (routes, tls) = match routes {
        (Some(routes), encrypted) if encrypted.is_none() || first != HANDSHAKE => {
            return serve_http(&shared, Box::new(socket), client, None, routes, place).await;
        }
        (_, Some(encrypted)) => encrypted,
        (_, None) => return,
    };
    match env.timeout(SILENT_FOR, tls.accept(Box::new(socket))).await {
        Ok(Ok((stream, common_name))) => {
            serve_http(&shared, stream, client, common_name, routes, place).await
        }
        Ok(Err(Some(reason))) => {
            if let Some(suppressed) = shared.connection_warnings.admit(&host_of(client), &reason) {
                tracing::warn!(target: AUDIT_TARGET, ?client, reason, suppressed, "TLS handshake with a client failed");
            }
        }
        // A probe that only opens a connection is not worth a warning.
        _ => {}
    }
}

/// Identifies a client across its connections. All clients of a Unix socket count as one.
fn host_of(client: Option<SocketAddr>) -> String {
    client.map(|address| address.ip().to_string()).unwrap_or_default()
}

/// Erases the stream's type, so that hyper's server is compiled only once.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Keeps a gRPC client waiting while this member cannot serve it, so that it uses its other endpoints. Returns `false` if the
/// connection must close.
async fn hold_back_grpc(
    shared: &Shared,
    connection: &mut RewritingStream<Box<dyn Connection>>,
    place: &Place,
) -> bool {
    let Place::Regular(server) = place else {
        let requested = shared.env.timeout(PROBE_SENT_WITHIN, connection.until_first_request()).await;
        return matches!(requested, Ok(Ok(())));
    };
    tokio::select! {
        biased;
        () = until_clients_are_taken(server) => true,
        requested = connection.until_first_request() => requested.is_ok(),
        () = shared.closed() => false,
    }
}

async fn until_clients_are_taken(server: &Server) {
    loop {
        let has_caught_up = server.shared.state().has_caught_up;
        let has_state = server.node.raft().state_loss().is_none();
        // A member whose state is fenced takes clients, because it must show its alarm.
        let is_fenced = server.check_state().is_err();
        if (has_caught_up && has_state) || is_fenced {
            return;
        }
        server.shared.env.sleep(HELD_BACK_CHECK_INTERVAL).await;
    }
}

async fn serve_http(
    shared: &Shared,
    connection: Box<dyn Connection>,
    client: Option<SocketAddr>,
    common_name: Option<Arc<str>>,
    routes: Router,
    place: Place,
) {
    let mut connection = RewritingStream::new(connection, HTTP2_LIMITS);
    if !hold_back_grpc(shared, &mut connection, &place).await {
        return;
    }
    let mut answers = JoinedAnswers::new(MergingStream::new(connection));
    let permits = ConnectionPermits::new();
    let requests = answers.requests();
    let service = service_fn(move |mut request: Request<Incoming>| {
        if common_name.is_some() {
            request.extensions_mut().insert(Credentials { token: None, common_name: common_name.clone() });
        }
        if let Some(address) = client {
            request.extensions_mut().insert(ClientAddress(address));
        }
        request.extensions_mut().insert(permits.clone());
        requests.count(request.version(), routes.clone().call(request))
    });
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_FOR)
        .keep_alive(matches!(place, Place::Regular(_)));
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PINGED_AFTER)
        .keep_alive_timeout(PINGED_AFTER)
        .max_header_list_size(HTTP2_LIMITS.head_bytes)
        .max_frame_size(HTTP2_LIMITS.frame_bytes)
        .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
        // When its deadline passes, a client may reset all its calls at the same time.
        .max_pending_accept_reset_streams(MAX_STREAMS_PER_CONNECTION as usize)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(answers.socket()), service));
    let ended = tokio::select! {
        biased;
        ended = answers.drive(connection.as_mut()) => ended,
        () = shared.closed() => {
            connection.as_mut().graceful_shutdown();
            answers.drive(connection).await
        }
    };
    if let Err(error) = ended {
        match small_frames_warning(&*error) {
            Some(reason) => tracing::warn!(reason, "closed a connection"),
            None => tracing::debug!(error, "a client's connection has broken"),
        }
    }
}
