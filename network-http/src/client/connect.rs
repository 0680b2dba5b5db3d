//! Opens a stream on a new connection: starts HTTP/2, and does the handshake.

use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use hyper::body::Body;
use hyper::client::conn::http2;
use hyper::rt::Executor;
use hyper_util::rt::{TokioIo, TokioTimer};
use openraft_adapters::NetworkError;
use openraft_engine::{ClusterVersion, StoreId};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::bulk;
use super::target::Target;
use crate::body::{FrameBody, FrameReader};
use crate::options::{HTTP2_FRAME_BYTES, HttpOptions, MAX_SMALL_FRAME_BYTES};
use crate::task;
use crate::tls::Connection;
use crate::traffic::Counters;
use crate::wire::handshake::Refusal;
use crate::wire::{self, KNOWN_VERSION_HEADER, RESUME_HEADER, StreamKind, WireError};

/// Why a stream could not be opened.
#[derive(Clone, Debug)]
pub(crate) enum OpenError {
    /// The peer could not be reached.
    Failed(NetworkError),
    /// The peer refused this node.
    Refused(Refusal),
}

impl From<NetworkError> for OpenError {
    fn from(error: NetworkError) -> Self {
        Self::Failed(error)
    }
}

/// An open stream. Dropping it closes the connection.
pub(crate) struct Link {
    /// Reads what the peer sends.
    pub(crate) reader: FrameReader,
    /// The store of the peer, as it stated in the handshake.
    pub(crate) peer_store: StoreId,
    /// The newest cluster version that the peer supports.
    pub(crate) known_version: ClusterVersion,
    /// Whether the peer can resume the transfer of a snapshot.
    pub(crate) resumes: bool,
    pub(crate) connection: OpenConnection,
    pub(crate) small_buffer: Option<bulk::SmallBuffer>,
}

/// The message of the innermost cause. For example, "connection refused" is more useful than "client error".
pub fn innermost(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// The error for a connection that succeeded, but whose other side does not respond like a node.
pub(crate) fn not_a_node(target: &str, error: &dyn std::error::Error) -> NetworkError {
    let cause = innermost(error);
    let reason =
        format!("connected, but the response did not come from a node ({cause}): is a node listening there?");
    NetworkError::unreachable_because(target, reason)
}

/// Builds a request to `path` at `address`. Its headers carry the newest cluster version that this node
/// supports, and the token in `authorization`.
pub(crate) fn post<B>(
    target: &str,
    address: &str,
    path: &str,
    authorization: Option<HeaderValue>,
    body: B,
) -> Result<Request<B>, NetworkError> {
    let uri = Uri::builder().scheme("http").authority(address).path_and_query(path).build();
    uri.and_then(|uri| {
        let mut request = Request::builder().method(Method::POST).uri(uri);
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0).body(body)
    })
    .map_err(|e| {
        let reason = format!("{address:?} is not an address of the form host:port: {e}");
        NetworkError::unreachable_because(target, reason)
    })
}

/// Runs the tasks that hyper starts for one connection.
#[derive(Clone, Default)]
struct Tasks(Arc<Mutex<JoinSet<()>>>);

impl<F> Executor<F> for Tasks
where
    F: Future + Send + 'static,
{
    fn execute(&self, task: F) {
        let mut tasks = self.0.lock();
        // Each request starts a task, and the set keeps the memory of a finished one until it is taken out.
        while tasks.try_join_next().is_some() {}
        task::spawn_in(&mut tasks, async {
            task.await;
        });
    }
}

/// Keeps a connection open. Dropping it closes the connection immediately, even with requests in progress.
pub(crate) struct OpenConnection(Tasks);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.0.lock().abort_all();
    }
}

/// How a connection notices that its peer has gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeepAlive {
    /// The peer must answer regular HTTP/2 pings.
    Pings,
    /// The peer's kernel must acknowledge data: see [`bulk`].
    Tcp,
}

/// Starts HTTP/2 on a connection, without waiting for the peer.
pub(crate) async fn http2<B>(
    target: &str,
    stream: Connection,
    options: &HttpOptions,
    keep_alive: KeepAlive,
) -> Result<(http2::SendRequest<B>, OpenConnection), NetworkError>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let open = OpenConnection(Tasks::default());
    let (sender, connection) = http2::Builder::new(open.0.clone())
        .timer(TokioTimer::new())
        .initial_stream_window_size(options.stream_window)
        .initial_connection_window_size(options.connection_window)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .keep_alive_interval((keep_alive == KeepAlive::Pings).then_some(options.keep_alive_interval))
        .keep_alive_timeout(options.keep_alive_timeout)
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(|e| not_a_node(target, &e))?;
    let name = target.to_owned();
    open.0.execute(async move {
        if let Err(error) = connection.await {
            tracing::debug!(target = name, %error, "a connection ended");
        }
    });
    Ok((sender, open))
}

/// The error if an HTTP/2 server answers that is not a node.
pub(crate) fn another_server(target: &str, status: StatusCode, path: &str) -> NetworkError {
    let reason = format!(
        "another HTTP server is listening there, not a node: it answered {status} to {path}; correct the \
         address, or stop that server"
    );
    NetworkError::unreachable_because(target, reason)
}

/// The peer and the purpose of a stream.
pub(crate) struct Destination<'a> {
    /// The name of the peer in errors.
    pub(crate) name: &'a str,
    pub(crate) target: &'a dyn Target,
    pub(crate) address: &'a str,
    pub(crate) kind: StreamKind,
    /// The approximate round-trip time, if the peer has answered before.
    pub(crate) round_trip: Option<Duration>,
    /// The header with this node's token, if it has one.
    pub(crate) authorization: Option<HeaderValue>,
}

/// Opens a stream for `destination.kind` on a new connection. It sends a hello, and then `body`.
pub(crate) async fn open_stream(
    destination: Destination<'_>,
    stream: Connection,
    body: FrameBody,
    options: &HttpOptions,
) -> Result<Link, OpenError> {
    let Destination { name, target, address, kind, round_trip, authorization } = destination;
    let body = body.preceded_by(target.hello(stream.peer_certificate()).map_err(OpenError::Refused)?);
    let mut request = post(name, address, kind.path(), authorization, body)?;
    if kind == StreamKind::Snapshot {
        request.headers_mut().insert(RESUME_HEADER, 1.into());
        request.headers_mut().insert(wire::PROGRESS_HEADER, 1.into());
    }
    let keep_alive = match kind {
        StreamKind::Control => KeepAlive::Pings,
        StreamKind::Append | StreamKind::Snapshot => KeepAlive::Tcp,
    };
    let mut small_buffer = None;
    if keep_alive == KeepAlive::Tcp {
        let silence = options.keep_alive_interval + options.keep_alive_timeout;
        small_buffer =
            bulk::prepare(&stream, silence, round_trip).map_err(|e| NetworkError::unreachable(name, &e))?;
    }
    let (mut sender, connection) = http2(name, stream, options, keep_alive).await?;
    let opening = async {
        let response = sender.send_request(request).await.map_err(|e| not_a_node(name, &e))?;
        if !response.status().is_success() {
            return Err(another_server(name, response.status(), kind.path()).into());
        }
        let known_version = wire::known_version(response.headers());
        let resumes = response.headers().contains_key(RESUME_HEADER);
        let mut reader = FrameReader::new(response.into_body(), MAX_SMALL_FRAME_BYTES);
        let first = reader.next().await.map_err(|e| NetworkError::unreachable(name, &e))?;
        let Some(first) = first else {
            return Err(
                NetworkError::unreachable_because(name, "it closed the stream during the handshake").into()
            );
        };
        match target.check_reply(&first).map_err(|e| NetworkError::unreachable(name, &e))? {
            Ok(peer_store) => Ok((reader, peer_store, known_version, resumes)),
            Err(refusal) => Err(OpenError::Refused(refusal)),
        }
    };
    let after = options.handshake_timeout;
    let (reader, peer_store, known_version, resumes) = timeout(after, opening)
        .await
        .unwrap_or_else(|_| Err(NetworkError::Timeout { target: name.to_owned(), after }.into()))?;
    Ok(Link { reader, peer_store, known_version, resumes, connection, small_buffer })
}

impl WireError {
    /// Converts an error that `target` sent into the caller's error, and counts it as a refusal.
    pub(crate) fn into_network_error(self, target: &str, counters: &Counters) -> NetworkError {
        match self {
            Self::Overloaded => {
                let reason = "it is overloaded: its message queue is full";
                counters.refused(reason);
                NetworkError::unreachable_because(target, reason)
            }
            Self::Stopped(reason) => {
                counters.refused("it has stopped");
                NetworkError::unreachable_because(target, format!("it has stopped: {reason}"))
            }
            Self::Refused(reason) => {
                counters.refused(&reason);
                NetworkError::Refused { target: target.to_owned(), reason }
            }
        }
    }
}
