//! The HTTP client, used by the command line and for requests between nodes.

use std::sync::Arc;
use std::time::Duration;

use openraft_ctl::access::Access;
use openraft_node::WriteError;
use openraft_node::api::Effect;
use openraft_node::axum::body::Bytes;
use openraft_node::axum::http::{HeaderValue, Method, StatusCode};
use openraft_node::exchange::{Connections, Exchange, Request, env_of_caller};
use openraft_node::network_http::Dialer;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest answer that is read.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// Why one attempt at a request has failed.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) reason: String,
    /// Whether the request may have taken effect anyway, or may still do so.
    pub(crate) may_take_effect: bool,
    /// Whether every node would give the same answer, so that trying another is pointless.
    pub(crate) is_final: bool,
}

impl Failed {
    pub(crate) fn new(reason: impl ToString, effect: Effect) -> Self {
        let may_take_effect = !matches!(effect, Effect::NotTaken | Effect::Overloaded | Effect::Refused);
        Self { reason: reason.to_string(), may_take_effect, is_final: false }
    }

    pub(crate) fn in_partition(self, partition: u64) -> Self {
        let doubt = if self.may_take_effect { "it may have been written: " } else { "" };
        Self { reason: format!("partition {partition}: {doubt}{}", self.reason), ..self }
    }

    /// The answer for a client.
    pub(crate) fn for_client(self) -> (StatusCode, String) {
        let status =
            if self.may_take_effect { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::SERVICE_UNAVAILABLE };
        (status, self.reason)
    }

    /// The answer for another node. It is not 503, which release 0.2.0 also sends after an unknown outcome.
    pub(crate) fn for_node(self) -> (StatusCode, String) {
        let status =
            if self.may_take_effect { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::MISDIRECTED_REQUEST };
        (status, self.reason)
    }
}

impl From<WriteError> for Failed {
    fn from(error: WriteError) -> Self {
        Self::new(&error, error.code().effect())
    }
}

/// Sends HTTP requests to nodes, and reuses connections.
#[derive(Clone, Debug)]
pub struct Client {
    exchange: Exchange,
    dialer: Arc<Dialer>,
}

impl Default for Client {
    fn default() -> Self {
        Self::new(Access::default())
    }
}

impl Client {
    /// Creates a client that presents these certificates and this token.
    pub fn new(Access { tls, token }: Access) -> Self {
        let dialer = Arc::new(Dialer::new(tls, CONNECT_TIMEOUT));
        let exchange = Exchange::new(env_of_caller(), dialer.clone(), Connections::Reused);
        Self { exchange: exchange.with_token(token).with_max_answer_bytes(MAX_ANSWER_BYTES), dialer }
    }

    /// Resolves the host name in `target`, ahead of a request that is sent only once.
    pub(crate) async fn look_up(&self, target: &str) {
        self.dialer.look_up(target).await;
    }

    /// Sends a request to the node at `target` and decodes its answer.
    ///
    /// # Errors
    /// The node's error message, or the reason why it did not answer.
    pub async fn call<T: DeserializeOwned>(
        &self,
        target: &str,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<T, String> {
        self.attempt(target, method, path, body.into()).await.map_err(|failed| failed.reason)
    }

    pub(crate) async fn attempt<T: DeserializeOwned>(
        &self,
        target: &str,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, Failed> {
        let json = HeaderValue::from_static("application/json");
        let request = Request::new(method, path).header("content-type", json).body(body);
        let answer = self.exchange.ask(target, request, ANSWER_TIMEOUT).await;
        let answer = answer.map_err(|error| Failed::new(format!("{target} {error}"), error.effect()))?;
        if !answer.status.is_success() {
            let reason = format!("{target}: {}: {}", answer.status, String::from_utf8_lossy(&answer.body));
            let is_final = [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&answer.status)
                && !answer.body.is_empty();
            return Err(Failed { reason, may_take_effect: !answer.status.is_client_error(), is_final });
        }
        serde_json::from_slice(&answer.body).map_err(|error| {
            Failed::new(format!("{target}: cannot parse the response: {error}"), Effect::Done)
        })
    }

    /// Like [`call`](Self::call), but with a JSON body. For requests between nodes.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Failed> {
        let body = serde_json::to_vec(body).map_err(|error| Failed::new(error, Effect::Refused))?;
        self.attempt(target, Method::POST, path, body.into()).await
    }
}
