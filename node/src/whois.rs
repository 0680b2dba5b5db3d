//! Finds out which node answers at an address, so that two processes do not run with the same node id, and asks other nodes
//! questions in JSON.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use openraft_network_http::{Dialer, REQUIRES_TLS_HEADER};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::served::SCHEME;
use crate::{NodeStatus, Token};

/// How long a connection and the answer on it may take, each.
pub(crate) const WITHIN: Duration = Duration::from_secs(2);
/// The largest answer. A status has some KiB, and a node tells about 500 bytes of each of its groups.
const MAX_ANSWER_BYTES: usize = 64 << 20;

/// Where a node says who it is.
pub(crate) const STATUS_PATH: &str = "/node/v1/status";

/// What was found at an address.
pub(crate) enum Found<T = NodeStatus> {
    /// No connection was accepted.
    Nobody,
    /// A node of this library, with its answer.
    Node(Box<T>),
    /// A connection was accepted and nothing came on it. A process that hangs, or was stopped, looks like that.
    Silent,
    /// A node that requires TLS or a token, and was asked without.
    Closed,
    /// Something that is no node of this library, or a node that does not know the question.
    Other,
}

/// Asks for the status of the node that listens at `address`, with `token`.
pub(crate) async fn whois(address: &str, dialer: &Dialer, token: Option<&Token>) -> Found {
    ask(address, dialer, token, STATUS_PATH, None, WITHIN).await
}

/// Asks for `path` on a connection of its own. A request with a `body` is a POST.
pub(crate) async fn ask<T: DeserializeOwned>(
    address: &str,
    dialer: &Dialer,
    token: Option<&Token>,
    path: &str,
    body: Option<Bytes>,
    within: Duration,
) -> Found<T> {
    let Ok(stream) = dialer.connect(address).await else { return Found::Nobody };
    let exchange = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let request = Request::builder().method(method).uri(path).header("host", address);
        let mut request = request.body(Full::new(body.unwrap_or_default())).ok()?;
        if let Some(token) = token {
            request.headers_mut().insert(AUTHORIZATION, token.authorization());
        }
        let answer = async {
            let response = sender.send_request(request).await.ok()?;
            let headers = response.headers();
            let no_token = response.status() == StatusCode::UNAUTHORIZED
                && headers.get(WWW_AUTHENTICATE).is_some_and(|scheme| scheme == SCHEME);
            if no_token || headers.contains_key(REQUIRES_TLS_HEADER) {
                return Some(Found::Closed);
            }
            let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await.ok()?;
            Some(Found::Node(serde_json::from_slice(&body.to_bytes()).ok()?))
        };
        // The connection must be polled for the request to proceed. If it ends first, there is no answer.
        tokio::pin!(answer);
        tokio::select! {
            biased;
            found = &mut answer => found,
            _ = connection => answer.await,
        }
    };
    match timeout(within, exchange).await {
        Err(_) => Found::Silent,
        Ok(found) => found.unwrap_or(Found::Other),
    }
}
