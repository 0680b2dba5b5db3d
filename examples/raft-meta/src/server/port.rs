//! A port for clients: HTTP/1.1 and HTTP/2, in plain text or TLS, with gRPC, the gateway and the probes.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use openraft_node::axum::Router;
use openraft_node::axum::extract::{Request, State};
use openraft_node::axum::http::header::CONTENT_TYPE;
use openraft_node::axum::response::Response;
use openraft_node::axum::routing::post;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::Code;
use tower_service::Service;

use super::{ClientTls, Credentials, METHODS, Server, gateway, grpc, probes};
use crate::api::Error;

/// How long a connection may be without a request in HTTP/1.1, and without a first byte or a handshake.
const IDLE_FOR: Duration = Duration::from_secs(600);
const SILENT_FOR: Duration = Duration::from_secs(30);
/// In HTTP/2, a quiet client is pinged after this time, and has as long to answer.
const PINGED_AFTER: Duration = Duration::from_secs(60);
const STREAMS_OF_A_CONNECTION: u32 = 16_384;
/// How long the calls that are under way may take when the member closes.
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

fn routes(offer: Offer) -> Router<Server> {
    let mut routes = probes::routes();
    if offer == Offer::Probes {
        return routes;
    }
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

async fn not_served(request: Request) -> Response {
    let path = request.uri().path();
    let error = |code| Error::new(code, format!("raft-meta does not serve {path}"));
    if request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
    {
        grpc::refusal(error(Code::Unimplemented))
    } else if path.ends_with("/maintenance/downgrade") {
        gateway::refusal(error(Code::Unimplemented))
    } else {
        gateway::refusal(error(Code::NotFound))
    }
}

/// Serves a port until the member is closed. Each connection takes a permit of `connections`, which its ports share.
pub async fn serve(server: Server, Port { listener, offer, tls }: Port, connections: Arc<Semaphore>) {
    let (routes, mut tasks) = (routes(offer).with_state(server.clone()), JoinSet::new());
    let env = &server.shared.env;
    loop {
        let accepted = tokio::select! {
            biased;
            () = server.shared.closed() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match (accepted, connections.clone().try_acquire_owned()) {
            (Ok((socket, _)), Ok(permit)) => {
                let serving = serve_connection(server.clone(), socket, tls.clone(), routes.clone());
                tasks.spawn(async move {
                    serving.await;
                    drop(permit);
                });
            }
            (accepted, _) => {
                let reason =
                    accepted.err().map_or("there are too many".to_owned(), |error| error.to_string());
                tracing::warn!(
                    reason,
                    "a client's connection is refused: raise the limit on open files, or close connections"
                );
                env.sleep(Duration::from_millis(100)).await;
            }
        }
    }
    drop(listener);
    drop(env.timeout(FINISHED_WITHIN, tasks.join_all()).await);
}

async fn serve_connection(server: Server, socket: TcpStream, tls: Option<Arc<ClientTls>>, routes: Router) {
    let (env, client) = (&server.shared.env, socket.peer_addr().ok());
    if socket.set_nodelay(true).is_err() || env.timeout(SILENT_FOR, socket.readable()).await.is_err() {
        return;
    }
    let Some(tls) = tls else { return serve_http(&server, Box::new(socket), None, routes).await };
    match env.timeout(SILENT_FOR, tls.acceptor().accept(socket)).await {
        Ok(Ok(stream)) => {
            let common_name = tls.user_of(stream.get_ref().1);
            serve_http(&server, Box::new(stream), common_name, routes).await;
        }
        // A probe that only connects is no client.
        Ok(Err(error)) if error.kind() != std::io::ErrorKind::UnexpectedEof => {
            let is_too_old = error.to_string().contains("UnsupportedCertVersion");
            let hint = if is_too_old {
                ": its certificate is of X.509 version 1. Sign it again, with an extension"
            } else {
                ""
            };
            tracing::warn!(?client, %error, "the handshake of TLS with a client has failed{hint}");
        }
        _ => {}
    }
}

/// Lets hyper's server be compiled once.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

async fn serve_http(
    server: &Server,
    connection: Box<dyn Connection>,
    common_name: Option<Arc<str>>,
    routes: Router,
) {
    let service = service_fn(move |mut request: Request<Incoming>| {
        if common_name.is_some() {
            request.extensions_mut().insert(Credentials { token: None, common_name: common_name.clone() });
        }
        routes.clone().call(request)
    });
    let mut http = Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_FOR);
    http.http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PINGED_AFTER)
        .keep_alive_timeout(PINGED_AFTER)
        .max_concurrent_streams(STREAMS_OF_A_CONNECTION)
        // A client whose deadline passes gives up all its calls at once.
        .max_pending_accept_reset_streams(STREAMS_OF_A_CONNECTION as usize)
        // A stream that is not read must leave room for the others.
        .initial_connection_window_size(8 << 20);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(connection), service));
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = server.shared.closed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    ended.unwrap_or_else(|error| tracing::debug!(error, "a client's connection has broken"));
}
