//! The client of the HTTP interface, for other nodes and for the command line.

use std::sync::Arc;
use std::time::Duration;

use openraft_ctl::access::Access;
use openraft_node::axum::body::Bytes;
use openraft_node::axum::http::{HeaderValue, Method};
use openraft_node::exchange::{Connections, Exchange, Request, env_of_caller};
use openraft_node::network_http::Dialer;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How long a connection may take to be made.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest answer that is read.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// Asks nodes over HTTP. Connections stay open for later requests.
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
    /// A client that shows these certificates and this token.
    pub fn new(Access { tls, token }: Access) -> Self {
        let dialer = Arc::new(Dialer::new(tls, CONNECT_TIMEOUT));
        let exchange = Exchange::new(env_of_caller(), dialer.clone(), Connections::Reused);
        Self { exchange: exchange.with_token(token).with_max_answer_bytes(MAX_ANSWER_BYTES), dialer }
    }

    /// Waits for the name in `target`, before a request that is sent only once.
    pub(crate) async fn look_up(&self, target: &str) {
        self.dialer.look_up(target).await;
    }

    /// Sends a request to the node at `target` and decodes its answer.
    ///
    /// # Errors
    /// What the node says, or why there is no answer.
    pub async fn call<T: DeserializeOwned>(
        &self,
        target: &str,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> Result<T, String> {
        let json = HeaderValue::from_static("application/json");
        let request = Request::new(method, path).header("content-type", json).body(body);
        let answer = self.exchange.ask(target, request, ANSWER_TIMEOUT).await;
        let answer = answer.map_err(|error| format!("{target} {error}"))?;
        if !answer.status.is_success() {
            return Err(format!("{target}: {}: {}", answer.status, String::from_utf8_lossy(&answer.body)));
        }
        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("{target}: the answer is not understood: {error}"))
    }

    /// Like [`call`](Self::call), with a body in JSON.
    ///
    /// # Errors
    /// Like [`call`](Self::call).
    pub async fn post<T: DeserializeOwned>(
        &self,
        target: &str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, String> {
        let body = serde_json::to_vec(body).map_err(|error| error.to_string())?;
        self.call(target, Method::POST, path, body).await
    }
}
