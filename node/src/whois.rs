//! Finds out which node answers at an address, so that two processes do not run with the same node id.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use openraft_network_http::{Dialer, REQUIRES_TLS_HEADER};
use tokio::time::timeout;

use crate::served::SCHEME;
use crate::{NodeStatus, Token};

/// How long a connection and the answer on it may take, each.
pub(crate) const WITHIN: Duration = Duration::from_secs(2);
/// A status has some KiB.
const MAX_STATUS_BYTES: usize = 8 << 20;

/// Where a node says who it is.
pub(crate) const STATUS_PATH: &str = "/node/v1/status";

/// What was found at an address.
pub(crate) enum Found {
    /// No connection was accepted.
    Nobody,
    /// A node of this library.
    Node(Box<NodeStatus>),
    /// A connection was accepted and nothing came on it. A process that hangs, or was stopped, looks like that.
    Silent,
    /// A node that requires TLS or a token, and was asked without.
    Closed,
    /// Something that is no node of this library.
    Other,
}

/// Asks for the status of the node that listens at `address`, with `token`.
pub(crate) async fn whois(address: &str, dialer: &Dialer, token: Option<&Token>) -> Found {
    let Ok(stream) = dialer.connect(address).await else { return Found::Nobody };
    let exchange = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        let mut request =
            Request::get(STATUS_PATH).header("host", address).body(Empty::<Bytes>::new()).ok()?;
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
            let body = Limited::new(response.into_body(), MAX_STATUS_BYTES).collect().await.ok()?;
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
    match timeout(WITHIN, exchange).await {
        Err(_) => Found::Silent,
        Ok(found) => found.unwrap_or(Found::Other),
    }
}
