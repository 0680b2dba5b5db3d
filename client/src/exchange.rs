//! Sends a single request to a single node. If there is no response, the error says whether the request may
//! have arrived.
//!
//! An [`Exchange`] gets its connections from [`Connect`], and its time and tasks from an [`Env`]. It never
//! resends a request that a node may have executed.

mod connect;
mod liveness;
pub(crate) mod order;
mod runtime;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use hyper::{HeaderMap, Method, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::capture_connection;
pub use openraft_adapters::Env;
use openraft_adapters::Opaque;
use openraft_engine::HumanTime;
pub use openraft_network_http::Dialer;
use openraft_network_http::{REQUIRES_TLS_HEADER, innermost};

use crate::Token;
use crate::api::{Effect, HEALTH_PATH, TOKEN_CHALLENGE};
use connect::Connector;
pub use connect::{Connect, HttpVersion, Stream};
use runtime::Runtime;
pub use runtime::env_of_caller;

/// The largest response that is read into memory, unless [`Exchange::with_max_answer_bytes`] sets another.
const MAX_ANSWER_BYTES: usize = 64 << 20;
/// How long an idle connection stays open. A node closes an idle HTTP/1.1 connection after 30 seconds, and a
/// request that is sent at that moment has an unknown outcome.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Effectively infinite: `liveness` decides when a connection is dead, not a late reply to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The HTTP/2 flow control window of one response, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
/// The flow control window of all responses on a connection together, in bytes.
const CONNECTION_WINDOW: u32 = 8 << 20;

/// How requests use connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Connections {
    /// HTTP/2: all requests to a node share one connection, which is closed if the node becomes unresponsive.
    Shared,
    /// HTTP/1.1: each request has a connection to itself, which then stays open for reuse.
    Reused,
    /// HTTP/1.1: each request opens a new connection, so it reaches whichever process is listening now.
    Fresh,
}

/// A request that can be sent to any node.
#[derive(Clone, Debug)]
pub struct Request {
    method: Method,
    path: String,
    headers: HeaderMap,
    body: Bytes,
}

impl Request {
    /// Creates a request with no headers and an empty body. `path` may include a query string.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// Sets a header.
    ///
    /// # Panics
    /// Panics if `name` is not a valid lowercase header name.
    #[must_use]
    pub fn header(mut self, name: &'static str, value: HeaderValue) -> Self {
        self.headers.insert(HeaderName::from_static(name), value);
        self
    }

    /// Sets several headers.
    #[must_use]
    pub fn headers(mut self, headers: HeaderMap) -> Self {
        self.headers.extend(headers);
        self
    }

    pub(crate) fn body_bytes(&self) -> usize {
        self.body.len()
    }

    /// Sets the body.
    #[must_use]
    pub fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }
}

/// A complete response, from a node or from whatever else is listening at its address.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Answer {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

impl Answer {
    /// Returns whether a node refused the request because it was sent in plain text.
    pub fn requires_tls(&self) -> bool {
        self.headers.contains_key(REQUIRES_TLS_HEADER)
    }

    /// Returns whether a node refused the request because it lacked the node's token.
    pub fn requires_token(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
            && self.headers.get(WWW_AUTHENTICATE).is_some_and(|challenge| challenge == TOKEN_CHALLENGE)
    }
}

/// The reason that a request got no response. The message is meant to follow the node's name, as in
/// "10.0.0.1:7000 cannot be reached: …".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoAnswer {
    /// No connection was made, so nothing was sent.
    #[error("cannot be reached: {0}")]
    NotSent(String),
    /// The connection broke or the response could not be read. The request may have arrived.
    #[error("gave no answer: {0}")]
    Broken(String),
    /// No complete response came within this time. The request may have arrived.
    #[error("gave no answer within {}", HumanTime(*.0))]
    Silent(Duration),
    /// The request arrived, but there was no memory to read its response of this many bytes. See
    /// [`Exchange::with_answer_memory`].
    #[error("sent a response of {0} bytes, but other responses are using the memory for it: try again later")]
    NoRoom(u64),
}

impl NoAnswer {
    /// Returns what happened to the request.
    pub fn effect(&self) -> Effect {
        match self {
            Self::NotSent(_) => Effect::NotTaken,
            Self::Broken(_) | Self::Silent(_) | Self::NoRoom(_) => Effect::Unknown,
        }
    }
}

/// Sends requests to nodes. It is cheap to clone, and clones share their connections.
#[derive(Clone)]
pub struct Exchange {
    pool: Arc<Opaque<Client<Connector, Full<Bytes>>>>,
    env: Env,
    token: Option<Token>,
    max_answer_bytes: usize,
    reserve: Option<Arc<Reserve>>,
}

/// Reserves memory for this many bytes until the returned guard is dropped. `None` if there is not enough.
type Reserve = dyn Fn(usize) -> Option<Box<dyn Send>> + Send + Sync;

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exchange").finish_non_exhaustive()
    }
}

impl Exchange {
    /// Creates an exchange. It does not connect to a node until the first request for that node.
    pub fn new(env: Env, connect: Arc<dyn Connect>, connections: Connections) -> Self {
        let runtime = Runtime::new(env.clone());
        let mut pool = Client::builder(runtime.clone());
        pool.timer(runtime.clone()).pool_timer(runtime).pool_idle_timeout(IDLE_TIMEOUT);
        let version = match connections {
            Connections::Shared => {
                pool.http2_only(true);
                pool.http2_keep_alive_interval(liveness::PING_AFTER).http2_keep_alive_timeout(PING_TIMEOUT);
                pool.http2_keep_alive_while_idle(true);
                // A response that crosses the reset of its request counts as a protocol error by the node. By
                // default, the 1,025th such error closes the connection for all callers.
                pool.http2_max_local_error_reset_streams(None);
                pool.http2_initial_stream_window_size(STREAM_WINDOW);
                pool.http2_initial_connection_window_size(CONNECTION_WINDOW);
                HttpVersion::Http2
            }
            Connections::Reused => HttpVersion::Http1,
            Connections::Fresh => {
                pool.pool_max_idle_per_host(0);
                HttpVersion::Http1
            }
        };
        let connector = Connector { connect, version, env: env.clone() };
        let pool = Arc::new(Opaque::new(pool.build(connector)));
        Self { pool, env, token: None, max_answer_bytes: MAX_ANSWER_BYTES, reserve: None }
    }

    /// Sends this token with every request.
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { token, ..self }
    }

    /// Sets the maximum size of a response body, in bytes. The default is 64 MiB.
    #[must_use]
    pub fn with_max_answer_bytes(self, max_answer_bytes: usize) -> Self {
        Self { max_answer_bytes, ..self }
    }

    /// Calls `reserve` with each response's size in bytes before reading it, and holds the returned guard
    /// until the read finishes. If `reserve` returns `None`, the request fails with [`NoAnswer::NoRoom`].
    #[must_use]
    pub fn with_answer_memory(
        self,
        reserve: impl Fn(usize) -> Option<Box<dyn Send>> + Send + Sync + 'static,
    ) -> Self {
        Self { reserve: Some(Arc::new(reserve)), ..self }
    }

    /// Returns the environment whose clock is used for timeouts.
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Sends `request` to `target` (`host:port`) and reads the response. The timeout `within` covers the
    /// whole call, including connecting.
    ///
    /// # Errors
    /// Fails if no complete response arrives. A response with an error status is returned as `Ok`.
    ///
    /// # Cancellation
    /// If the future is dropped, the request may still arrive.
    pub async fn ask(&self, target: &str, request: Request, within: Duration) -> Result<Answer, NoAnswer> {
        let mut request = self.addressed(target, request)?;
        let connection = capture_connection(&mut request);
        match self.env.timeout(within, self.fetch(request)).await {
            Ok(answer) => answer,
            // The request never got a connection, so no byte of it was written, and the timeout has dropped
            // it.
            Err(_) if connection.connection_metadata().is_none() => {
                Err(NoAnswer::NotSent(format!("the connection timed out after {}", HumanTime(within))))
            }
            Err(_) => Err(NoAnswer::Silent(within)),
        }
    }

    /// Like [`ask`](Self::ask), but the timeout only starts once there is a connection. Until then, the
    /// limits of [`Connect`] apply.
    ///
    /// # Errors
    /// Fails like [`ask`](Self::ask).
    pub async fn ask_once_connected(
        &self,
        target: &str,
        request: Request,
        within: Duration,
    ) -> Result<Answer, NoAnswer> {
        let mut request = self.addressed(target, request)?;
        let mut connection = capture_connection(&mut request);
        let silent = async {
            drop(connection.wait_for_connection_metadata().await);
            self.env.sleep(within).await;
        };
        tokio::select! {
            biased;
            answer = self.fetch(request) => answer,
            () = silent => Err(NoAnswer::Silent(within)),
        }
    }

    /// Sends a liveness probe, and returns whether `target` then shows no sign of life for `within`. On a
    /// slow link the probe's response may queue behind others, so those count as signs of life too. This only
    /// works with [`Connections::Shared`].
    pub(crate) async fn is_silent(&self, target: &str, within: Duration) -> bool {
        let Ok(mut request) = self.addressed(target, Request::new(Method::GET, HEALTH_PATH)) else {
            return false;
        };
        let mut connection = capture_connection(&mut request);
        let stays_silent = async {
            let mut extras = hyper::http::Extensions::new();
            connection.wait_for_connection_metadata().await.as_ref()?.get_extras(&mut extras);
            let signs = extras.remove::<liveness::SignsOfLife>()?;
            let before = signs.count();
            self.env.sleep(within).await;
            Some(signs.count() == before)
        };
        tokio::select! {
            biased;
            _ = self.fetch(request) => false,
            is_silent = stays_silent => is_silent == Some(true),
        }
    }

    /// Sends `request` to `target`, and returns the response without reading its body. There is no time or
    /// size limit.
    ///
    /// # Errors
    /// Fails if the response headers do not arrive.
    pub async fn open(&self, target: &str, request: Request) -> Result<Response<Incoming>, NoAnswer> {
        self.head(self.addressed(target, request)?).await
    }

    fn addressed(&self, target: &str, request: Request) -> Result<hyper::Request<Full<Bytes>>, NoAnswer> {
        let Request { method, path, mut headers, body } = request;
        let uri = format!("http://{target}{path}").parse();
        let uri = uri.map_err(|error| NoAnswer::NotSent(format!("the address is invalid: {error}")))?;
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, token.authorization());
        }
        let mut request = hyper::Request::new(Full::new(body));
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        Ok(request)
    }

    /// Sends `request` and waits for the response headers.
    async fn head(&self, request: hyper::Request<Full<Bytes>>) -> Result<Response<Incoming>, NoAnswer> {
        self.pool.request(request).await.map_err(|error| match error.is_connect() {
            true => NoAnswer::NotSent(innermost(&error)),
            false => NoAnswer::Broken(innermost(&error)),
        })
    }

    /// Sends `request` and reads the whole response.
    async fn fetch(&self, request: hyper::Request<Full<Bytes>>) -> Result<Answer, NoAnswer> {
        let (head, body) = self.head(request).await?.into_parts();
        let max_bytes = self.max_answer_bytes as u64;
        let bytes = body.size_hint().upper().map_or(max_bytes, |bytes| bytes.min(max_bytes));
        let _reservation = match &self.reserve {
            Some(reserve) => Some(reserve(bytes as usize).ok_or(NoAnswer::NoRoom(bytes))?),
            None => None,
        };
        let body = Limited::new(body, self.max_answer_bytes).collect().await;
        let body = body.map_err(|error| NoAnswer::Broken(format!("the response is incomplete: {error}")))?;
        Ok(Answer { status: head.status, headers: head.headers, body: body.to_bytes() })
    }
}
