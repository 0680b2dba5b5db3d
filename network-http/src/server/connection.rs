//! Serves one connection, from the first bytes that select TLS and the HTTP version until it closes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{self, BoxFuture};
use http::Request;
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use openraft_adapters::system::is_simulated;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::sync::{Notify, mpsc, watch};

use super::answer::{Answered, HandlerError};
use super::application::Application;
use super::authority::{AnnouncedLimits, RewritingStream};
use super::joining::JoinedAnswers;
use super::limiter::ConnectionTicket;
use super::merging::{MergingStream, small_frames_warning};
use super::origin::Origin;
use super::routing;
use super::shared::{Phase, SharedServer, reached};
use super::visitor::Visitor;
use crate::options::{HTTP2_FRAME_BYTES, ServerLimits};
use crate::role::Role;
use crate::socket::Socket;
use crate::task;
use crate::tls::{Connection, Tls, TlsMode};

/// How many requests on an HTTP/2 connection may be reset before the server has seen them, for example during
/// a stall, as a multiple of the concurrency limit. Such requests still use memory, so one more closes the
/// connection with all its requests.
const RESET_STREAMS_FACTOR: usize = 8;

/// TCP keepalive for silent clients: the idle time before the first probe, the interval, and the probe count.
const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;

const HTTP2_LIMITS: AnnouncedLimits =
    AnnouncedLimits { head_bytes: 16 << 10, frame_bytes: HTTP2_FRAME_BYTES };

/// Answers the requests of one connection.
type Handler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Answered> + Send>;

/// Serves one connection until it ends, makes no request for too long, or the server stops.
pub(super) async fn run(
    stream: Socket,
    address_serves: Role,
    server: Arc<SharedServer>,
    app: Box<dyn Application>,
    busy: mpsc::Sender<()>,
    ticket: Arc<ConnectionTicket>,
) {
    let Ok(remote) = stream.peer_addr() else { return };
    // If this fails, the connection still works.
    let _ = prepare(&stream);
    let stream = match &server.tls {
        None => Connection::plain(stream),
        Some(tls) => match accept(tls, stream, remote, &server, &ticket).await {
            Some(stream) => stream,
            None => return,
        },
    };
    let certified = stream
        .peer_certificate()
        .map(|peer_certificate| peer_certificate.certified(&server.peers.cluster_name()));
    let only_tls =
        server.tls.as_ref().is_some_and(|tls| tls.present_mode() == TlsMode::Require || tls.has_roles());
    let origin = Arc::new(Origin {
        remote,
        busy: Mutex::new(Some(busy)),
        ticket,
        refused: Notify::new(),
        peer_certificate: stream.peer_certificate().cloned(),
        visitor: Visitor::new(remote, address_serves, certified, only_tls),
        in_plain_text: OnceLock::new(),
    });
    let mut stream = RewritingStream::new(stream, HTTP2_LIMITS);
    if address_serves != Role::Node && !hold_back_grpc(&mut stream, &server, &origin.ticket).await {
        return;
    }
    let builder = builder(&server.limits, server.max_streams);
    let first_request_within = server.limits.header_timeout;
    let phase = server.phase.clone();
    let request_origin = origin.clone();
    // The server keeps the node's store open, and a handler that blocks its thread can keep this task alive
    // for any time. So the task must not own the server.
    let weak_server = Arc::downgrade(&server);
    drop(server);
    let handler = move |request| match weak_server.upgrade() {
        Some(server) => routing::handle(request, &server, &*app, &request_origin),
        None => future::ready(Err(HandlerError::of("the server has stopped"))).boxed(),
    };
    serve(stream, Box::new(handler), builder, first_request_within, phase, origin).await;
}

/// Keeps a gRPC client waiting while the node takes no clients, so that it uses its other addresses. Returns `false` if the
/// connection must close.
async fn hold_back_grpc(
    stream: &mut RewritingStream<Connection>,
    server: &SharedServer,
    ticket: &ConnectionTicket,
) -> bool {
    let Some(mut takes_clients) = server.takes_clients.clone() else { return true };
    tokio::select! {
        biased;
        released = takes_clients.wait_for(|takes| *takes) => released.is_ok(),
        requested = stream.until_first_request() => requested.is_ok(),
        () = reached(server.phase.clone(), Phase::Draining) => false,
        () = ticket.evicted() => false,
        () = tokio::time::sleep(server.limits.header_timeout) => false,
    }
}

/// Without probes, TCP never notices that the machine at the other end has gone.
fn prepare(socket: &Socket) -> std::io::Result<()> {
    let silence = PROBE_AFTER + PROBES * PROBE_EVERY;
    let stream = match socket {
        Socket::Tcp(stream) => stream,
        Socket::Simulated(socket) => {
            socket.break_after(silence);
            return Ok(());
        }
    };
    stream.set_nodelay(true)?;
    // The kernel sends no such probes while an answer waits for a client that reads nothing.
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(silence))?;
    let probes = TcpKeepalive::new().with_time(PROBE_AFTER).with_interval(PROBE_EVERY).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&probes)
}

async fn serve(
    stream: RewritingStream<Connection>,
    handler: Handler,
    builder: auto::Builder<RequestTasks>,
    first_request_within: Duration,
    phase: watch::Receiver<Phase>,
    origin: Arc<Origin>,
) {
    let remote = origin.remote;
    let used = &AtomicBool::new(false);
    let mut answers = JoinedAnswers::new(MergingStream::new(stream));
    let requests = answers.requests();
    let service = service_fn(move |request: Request<Incoming>| {
        used.store(true, Ordering::Relaxed);
        requests.count(request.version(), handler(request))
    });
    let connection = builder.serve_connection(TokioIo::new(answers.socket()), service);
    tokio::pin!(connection);
    let first_request_due = tokio::time::sleep(first_request_within);
    let draining = reached(phase.clone(), Phase::Draining);
    let cut = reached(phase, Phase::Cut);
    tokio::pin!(first_request_due, draining, cut);
    let mut is_closing = false;
    let mut checked = false;
    loop {
        tokio::select! {
            biased;
            () = &mut cut => return,
            result = answers.drive(connection.as_mut()) => {
                if let Err(error) = result {
                    match small_frames_warning(&*error) {
                        Some(reason) => tracing::warn!(%remote, reason, "closed a connection"),
                        None => tracing::debug!(%remote, error, "a connection ended"),
                    }
                }
                return;
            }
            () = origin.ticket.evicted() => {
                tracing::debug!(%remote, "a connection without a request was closed to make room for another");
                return;
            }
            () = origin.refused.notified(), if !is_closing => {
                is_closing = true;
                connection.as_mut().graceful_shutdown();
            }
            () = &mut draining, if !is_closing => {
                is_closing = true;
                connection.as_mut().graceful_shutdown();
            }
            () = &mut first_request_due, if !checked => {
                checked = true;
                if !used.load(Ordering::Relaxed) {
                    tracing::debug!(%remote, "a connection without a request was closed");
                    return;
                }
            }
        }
    }
}

/// Performs the TLS handshake, if the client starts one. Returns `None` if the connection must close.
async fn accept(
    tls: &Tls,
    stream: Socket,
    remote: SocketAddr,
    server: &SharedServer,
    ticket: &ConnectionTicket,
) -> Option<Connection> {
    let accepted = tokio::select! {
        biased;
        accepted = tls.accept(stream) => accepted,
        () = reached(server.phase.clone(), Phase::Draining) => return None,
        () = ticket.evicted() => return None,
        () = tokio::time::sleep(server.limits.header_timeout) => return None,
    };
    match accepted {
        Ok(stream) => Some(stream),
        Err(rejected) => {
            if let Some(rejected) = rejected {
                server.refusals.log_denial(&remote.ip().to_string(), &rejected.reason);
                tokio::select! {
                    biased;
                    () = reached(server.phase.clone(), Phase::Draining) => {}
                    () = ticket.evicted() => {}
                    () = rejected.close() => {}
                }
            }
            None
        }
    }
}

/// Starts each request of an HTTP/2 connection in a task of its own.
#[derive(Clone)]
struct RequestTasks;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for RequestTasks {
    fn execute(&self, request: F) {
        task::spawn(request);
    }
}

fn builder(limits: &ServerLimits, max_streams: u32) -> auto::Builder<RequestTasks> {
    let mut builder = auto::Builder::new(RequestTasks);
    // The date comes from the real clock, and would make two runs of a simulation differ.
    let with_date = !is_simulated();
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .auto_date_header(with_date);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(with_date)
        .keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout)
        .initial_stream_window_size(limits.stream_window)
        .initial_connection_window_size(limits.connection_window)
        .max_header_list_size(HTTP2_LIMITS.head_bytes)
        .max_frame_size(HTTP2_LIMITS.frame_bytes)
        .max_pending_accept_reset_streams(RESET_STREAMS_FACTOR.saturating_mul(max_streams as usize))
        .max_concurrent_streams(max_streams);
    builder
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_is_told_to_cut_off_a_client_that_reads_nothing() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = Socket::connect(None, listener.local_addr().unwrap()).await.unwrap();
        prepare(&socket).unwrap();
        let Socket::Tcp(stream) = socket else { panic!("nothing is simulated") };
        assert_eq!(SockRef::from(&stream).tcp_user_timeout().unwrap(), Some(Duration::from_secs(25)));
    }
}
