//! Plain requests between nodes: a connection, a request and its answer.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http2;
use openraft_adapters::NetworkError;
use openraft_engine::HumanTime;
use parking_lot::Mutex;

use super::connect::{self, KeepAlive, OpenConnection};
use super::dialer::Dialer;
use crate::options::HttpOptions;
use crate::wire::addressing::NodeName;
use crate::wire::{VERSION_HEADER, WIRE_VERSION};

/// A plain request.
pub(super) struct PlainRequest<'a> {
    pub(super) path: &'static str,
    /// The receiver, for errors.
    pub(super) target: &'a str,
    pub(super) address: &'a str,
    pub(super) body: Vec<u8>,
    /// The size limit for the response, in bytes.
    pub(super) max_answer: usize,
    /// The node that must answer, if the body does not name it.
    pub(super) recipient: Option<NodeName>,
    /// The header with this node's token, if it has one.
    pub(super) authorization: Option<HeaderValue>,
}

/// A connection with no request in progress.
struct IdleConnection {
    sender: http2::SendRequest<Full<Bytes>>,
    /// Keeps it open.
    _connection: OpenConnection,
}

/// A pool of at most one idle connection per address. A request uses its connection exclusively, and returns
/// it only after a successful response. After a failure, the next request opens a new one.
#[derive(Default)]
pub(super) struct Connections(Mutex<BTreeMap<String, IdleConnection>>);

impl Connections {
    fn take(&self, address: &str) -> Option<IdleConnection> {
        self.0.lock().remove(address).filter(|idle| !idle.sender.is_closed())
    }

    fn give_back(&self, address: &str, idle: IdleConnection) {
        let mut all = self.0.lock();
        all.retain(|_, idle| !idle.sender.is_closed());
        all.insert(address.to_owned(), idle);
    }
}

/// Why a plain request failed.
pub(super) enum PlainError {
    /// The receiver runs an earlier release, which does not know the path of the request.
    UnknownPath { target: String },
    /// Any other failure.
    Network(NetworkError),
}

impl From<NetworkError> for PlainError {
    fn from(error: NetworkError) -> Self {
        Self::Network(error)
    }
}

impl From<PlainError> for NetworkError {
    fn from(error: PlainError) -> Self {
        match error {
            PlainError::UnknownPath { target } => {
                let reason =
                    "it runs an earlier release that does not support this request: upgrade that node";
                Self::Refused { target, reason: reason.to_owned() }
            }
            PlainError::Network(error) => error,
        }
    }
}

impl PlainRequest<'_> {
    /// Sends the request on a connection of `connections` or a new one, and returns the answer.
    ///
    /// # Errors
    /// If the receiver is a node and does not accept the request, [`PlainError::UnknownPath`] or
    /// [`NetworkError::Refused`].
    pub(super) async fn send(
        self,
        dialer: Dialer,
        options: &HttpOptions,
        within: Duration,
        connections: Option<&Connections>,
    ) -> Result<Bytes, PlainError> {
        let target = self.target;
        let address = self.address;
        let mut open = match connections.and_then(|connections| connections.take(address)) {
            Some(idle) => idle,
            None => {
                let stream = dialer.for_http2().dial(address).await;
                let stream = stream.map_err(|reason| NetworkError::unreachable_because(target, reason))?;
                let (sender, connection) = connect::http2(target, stream, options, KeepAlive::Pings).await?;
                IdleConnection { sender, _connection: connection }
            }
        };
        let answer =
            tokio::time::timeout(within, self.exchange(&mut open.sender)).await.unwrap_or_else(|_| {
                let reason = format!(
                    "connected, but got no response within {}: is a node listening there?",
                    HumanTime(within)
                );
                Err(NetworkError::unreachable_because(target, reason).into())
            });
        if answer.is_ok()
            && let Some(connections) = connections
        {
            connections.give_back(address, open);
        }
        answer
    }

    async fn exchange(self, sender: &mut http2::SendRequest<Full<Bytes>>) -> Result<Bytes, PlainError> {
        let Self { path, target, address, body, max_answer, recipient, authorization } = self;
        let mut request = connect::post(target, address, path, authorization, Full::new(Bytes::from(body)))?;
        request.headers_mut().insert(VERSION_HEADER, WIRE_VERSION.into());
        if let Some(recipient) = &recipient {
            recipient.write(request.headers_mut());
        }
        let response = sender.send_request(request).await.map_err(|e| connect::not_a_node(target, &e))?;
        let status = response.status();
        if !response.headers().contains_key(VERSION_HEADER) {
            return Err(connect::another_server(target, status, path).into());
        }
        if let Some((recipient, found)) = recipient.zip(NodeName::read(response.headers())) {
            recipient.check(&found).map_err(|reason| NetworkError::unreachable_because(target, reason))?;
        }
        let body = Limited::new(response.into_body(), max_answer)
            .collect()
            .await
            .map_err(|e| NetworkError::unreachable_because(target, e))?
            .to_bytes();
        if status.is_success() {
            return Ok(body);
        }
        if status == StatusCode::NOT_FOUND {
            return Err(PlainError::UnknownPath { target: target.to_owned() });
        }
        let reason = String::from_utf8_lossy(&body).trim_end().to_owned();
        Err(NetworkError::Refused { target: target.to_owned(), reason }.into())
    }
}
