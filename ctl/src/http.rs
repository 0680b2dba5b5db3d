//! A small HTTP client. Its errors say whether the request was certainly not sent, or may have arrived.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use openraft_client::api::{APP_PATH, PREFIX, WITHIN_HEADER};
use openraft_client::exchange::{self, Connections, Exchange, NoAnswer, Request, env_of_caller};
use openraft_node::HumanTime;
use openraft_node::adapters::Env;
use openraft_node::network_http::Dialer;

use crate::access::Access;
use crate::no_status::NO_ANSWER_WORDS;

/// The timeout for opening a connection. It is short, so that a node that is down does not delay the request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The largest response that is read into memory. It fits 1 MiB of data, even if JSON escapes every byte as
/// six.
const MAX_ANSWER_BYTES: usize = 7 << 20;

/// Connections to nodes, kept open between requests. A clone shares them.
#[derive(Clone)]
pub struct Http {
    exchange: Exchange,
    dialer: Arc<Dialer>,
}

/// A request to be sent, perhaps more than once.
#[derive(Clone, Debug)]
pub struct Call {
    /// The method.
    pub method: Method,
    /// Path and query.
    pub path: String,
    /// The headers.
    pub headers: Vec<(&'static str, &'static str)>,
    /// The body.
    pub body: Bytes,
}

impl Call {
    /// A request without headers and body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), headers: Vec::new(), body: Bytes::new() }
    }

    /// Adds a header.
    pub fn header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Adds a body.
    pub fn body(mut self, body: Bytes) -> Self {
        self.body = body;
        self
    }

    /// Whether this is a request to an admin route that changes something.
    fn is_admin_request(&self) -> bool {
        !self.method.is_safe() && self.path.starts_with(PREFIX) && !self.path.starts_with(APP_PATH)
    }

    fn request(&self) -> Request {
        let mut request = Request::new(self.method.clone(), &self.path).body(self.body.clone());
        for &(name, value) in &self.headers {
            request = request.header(name, HeaderValue::from_static(value));
        }
        request
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// No connection could be made: nothing was sent.
    #[error("{target} cannot be reached: {cause}")]
    NotSent {
        /// The node that was asked.
        target: String,
        /// Why the connection failed.
        cause: String,
    },
    /// The request may have arrived.
    #[error("{target} {NO_ANSWER_WORDS}: {cause}")]
    NoAnswer {
        /// The node that was asked.
        target: String,
        /// Why no response arrived.
        cause: String,
    },
}

impl HttpError {
    fn of(target: &str, error: NoAnswer) -> Self {
        let target = target.to_owned();
        match error {
            NoAnswer::NotSent(cause) => Self::NotSent { target, cause },
            NoAnswer::Broken(cause) => Self::NoAnswer { target, cause },
            NoAnswer::Silent(within) => {
                Self::NoAnswer { target, cause: format!("timed out after {}", HumanTime(within)) }
            }
            error => Self::NoAnswer { target, cause: error.to_string() },
        }
    }
}

impl Http {
    /// A client without connections yet.
    pub fn new(Access { tls, token }: Access) -> Self {
        let dialer = Arc::new(Dialer::new(tls, CONNECT_TIMEOUT));
        let exchange = Exchange::new(env_of_caller(), dialer.clone(), Connections::Reused);
        Self { exchange: exchange.with_token(token).with_max_answer_bytes(MAX_ANSWER_BYTES), dialer }
    }

    /// Waits up to `within` for the name in `target` to resolve. Call this before a request that is not
    /// retried, because opening a connection does not wait for slow DNS.
    pub(crate) async fn look_up(&self, target: &str, within: Duration) {
        // If the lookup fails, the request itself reports that.
        let _ = self.env().timeout(within, self.dialer.look_up(target)).await;
    }

    pub(crate) fn env(&self) -> &Env {
        self.exchange.env()
    }

    /// Sends `call` to `target` (`host:port`) and reads the whole answer, all within `within`.
    pub async fn call(&self, target: &str, call: &Call, within: Duration) -> Result<Answer, HttpError> {
        self.ask(target, call, call.request(), within).await
    }

    /// Like [`call`](Self::call), but also sends the timeout, so that the node can report what it is waiting
    /// for before the time is up.
    pub(crate) async fn call_with_deadline(
        &self,
        target: &str,
        call: &Call,
        within: Duration,
    ) -> Result<Answer, HttpError> {
        let milliseconds = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        self.ask(target, call, call.request().header(WITHIN_HEADER, milliseconds.into()), within).await
    }

    /// Sends `request`. The node does not start an admin operation after `within`, however late it arrives.
    async fn ask(
        &self,
        target: &str,
        call: &Call,
        request: Request,
        within: Duration,
    ) -> Result<Answer, HttpError> {
        let answer = if call.is_admin_request() {
            self.exchange.order(target, request, within, Duration::ZERO).await
        } else {
            self.exchange.ask(target, request, within).await
        };
        match answer {
            Ok(exchange::Answer { status, headers, body, .. }) => Ok(Answer { status, headers, body }),
            Err(error) => Err(HttpError::of(target, error)),
        }
    }

    /// Sends `call` to `target`, and returns the response without reading its body.
    pub async fn open(&self, target: &str, call: &Call) -> Result<Response<Incoming>, HttpError> {
        self.exchange.open(target, call.request()).await.map_err(|error| HttpError::of(target, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_not_sent_and_a_closed_one_is_no_answer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap().to_string();
        let call = Call::new(Method::GET, "/");
        let http = Http::new(Access::default());

        let hang_up = async {
            // Read the request first. Otherwise the client could tell that it was not received.
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1024];
            tokio::io::AsyncReadExt::read(&mut stream, &mut request).await.unwrap();
        };
        let (result, ()) = tokio::join!(http.call(&target, &call, Duration::from_secs(10)), hang_up);
        assert!(matches!(result, Err(HttpError::NoAnswer { .. })), "{result:?}");

        drop(listener);
        let result = http.call(&target, &call, Duration::from_secs(10)).await;
        assert!(matches!(result, Err(HttpError::NotSent { .. })), "{result:?}");
    }
}
