//! Sends an order to the leader, and finds out from the answer, or from the error, whether the leader certainly did not
//! carry it out.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::AUTHORIZATION;
use hyper::{Request, StatusCode};
use openraft_adapters::Env;
use openraft_client::shared::attempts::Refusal;
use openraft_client::shared::{HttpClient, MAX_REPLY_BYTES, http_client};
use openraft_engine::{ClusterId, ClusterVersion, HumanTime};
use openraft_network_http::{Dialer, KNOWN_VERSION_HEADER, REQUIRES_TLS_HEADER, innermost};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::order::Outcome;
use crate::whois::{self, Found, whois};
use crate::{Token, WriteError, values};

/// The path at which a node receives orders from its peers.
pub(crate) const ORDER_PATH: &str = "/node/v1/order";

/// The query of an order for another group than the node's own, before the number of the group. Release 0.1.0 ignores it, and
/// refuses the order because the group's id is not that of its cluster.
pub(crate) const GROUP_QUERY: &str = "group=";

/// How much longer than the order's own time limit this node waits. The leader answers at that limit at the latest, and
/// its answer needs some time to arrive.
const MARGIN: Duration = Duration::from_millis(500);

/// The largest encoded size of an [`Address`], in bytes.
pub(crate) const MAX_ADDRESS_BYTES: usize = 64;

/// The receiver of an order, encoded in postcard before the order itself. A port may meanwhile be used by another node,
/// or by a node of another cluster. That node must not carry out the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Address {
    /// The node.
    pub(crate) to: u64,
    /// The cluster of this node, or the id of the group.
    pub(crate) cluster_id: ClusterId,
    /// How long the order may take, in milliseconds.
    pub(crate) within_ms: u64,
}

impl Address {
    /// Decodes the receiver of the order in `body`. Also returns the order, which is still encoded.
    ///
    /// # Errors
    /// The error of the decoder, as a text.
    pub(crate) fn split(body: &[u8]) -> Result<(Self, &[u8]), String> {
        postcard::take_from_bytes(body).map_err(|error| error.to_string())
    }
}

/// Sends orders to other nodes. All orders to a node share one connection, which stays open for later ones.
#[derive(Clone)]
pub(crate) struct Forwarder {
    client: HttpClient,
    dialer: Dialer,
    token: Option<Token>,
    env: Env,
}

impl Forwarder {
    pub(crate) fn new(env: Env, dialer: Dialer, token: Option<Token>) -> Self {
        Self { client: http_client(dialer.clone()), dialer, token, env }
    }

    /// Asks who listens at `address`, on a connection of its own.
    pub(crate) async fn whois(&self, address: &str) -> Found {
        whois(address, &self.dialer, self.token.as_ref()).await
    }

    /// Asks the node at `address` for the JSON at `path`.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, address: &str, path: &str) -> Found<T> {
        whois::ask(address, &self.dialer, self.token.as_ref(), path, None, whois::WITHIN).await
    }

    /// Sends `message` in JSON to the node at `address`, and waits `within` for its answer.
    pub(crate) async fn tell<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        message: &(impl Serialize + Sync),
        within: Duration,
    ) -> Found<T> {
        let body = serde_json::to_vec(message).unwrap_or_default().into();
        whois::ask(address, &self.dialer, self.token.as_ref(), path, Some(body), within).await
    }

    /// Sends an order, encoded, to the node that listens at `target`. `group` is set if the order is for another group than the
    /// node's own.
    pub(crate) async fn send(
        &self,
        target: &str,
        group: Option<u64>,
        address: Address,
        order: &[u8],
    ) -> Outcome {
        let mut body = postcard::to_stdvec(&address).unwrap_or_default();
        body.extend_from_slice(order);
        let query = group.map(|group| format!("?{GROUP_QUERY}{group}")).unwrap_or_default();
        let request = Request::post(format!("http://{target}{ORDER_PATH}{query}"))
            .header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0)
            .body(Full::new(Bytes::from(body)));
        let mut request = match request {
            Ok(request) => request,
            Err(error) => return Outcome::NotTaken(format!("{target} is not an address: {error}")),
        };
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.authorization());
        }
        let exchange = async {
            let response = self.client.request(request).await.map_err(|error| {
                let cause = innermost(&error);
                if error.is_connect() {
                    Outcome::NotTaken(format!("the leader {target} cannot be reached: {cause}"))
                } else {
                    Outcome::Unknown(format!("the leader {target} gave no answer: {cause}"))
                }
            })?;
            let status = response.status();
            if response.headers().contains_key(REQUIRES_TLS_HEADER) {
                return Err(Outcome::NotTaken(format!(
                    "the leader {target} accepts only TLS connections, and this node connects in plain text"
                )));
            }
            let body = Limited::new(response.into_body(), MAX_REPLY_BYTES).collect().await;
            let body = body
                .map_err(|error| {
                    Outcome::Unknown(format!("the leader {target} gave an incomplete answer: {error}"))
                })?
                .to_bytes();
            if !status.is_success() {
                return Err(not_carried_out(target, status, &body));
            }
            values::decode(&body).map_err(|error| {
                Outcome::Unknown(format!("the answer of the leader {target} is not understood: {error}"))
            })
        };
        let within = Duration::from_millis(address.within_ms) + MARGIN;
        match self.env.timeout(within, exchange).await {
            Ok(Ok(outcome) | Err(outcome)) => outcome,
            Err(_) => Outcome::Unknown(format!(
                "no answer came from the leader {target} within {}",
                HumanTime(within)
            )),
        }
    }
}

/// What an answer other than an [`Outcome`] means. Nodes of earlier releases refuse an order that is too large or incomplete with
/// a bare status. That cannot be told from a proxy's answer, so its outcome is unknown too.
fn not_carried_out(target: &str, status: StatusCode, body: &[u8]) -> Outcome {
    let Some(refusal) = Refusal::of(body) else {
        return Outcome::Unknown(format!(
            "{target}, the address of the leader, answered {status} to a forwarded request, which is not a node's answer: is there \
             a proxy, or another program?"
        ));
    };
    if refusal.code == "unauthorized" {
        return Outcome::NotTaken(format!(
            "the leader {target} refuses the requests of this node: both need the same token"
        ));
    }
    let answers = |reason: String| format!("the leader {target} answers: {reason}");
    match refusal.into_error() {
        WriteError::NotWritten { reason } => Outcome::NotTaken(answers(reason)),
        WriteError::Refused { reason } => Outcome::Refused(answers(reason)),
        error => Outcome::Unknown(answers(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_never_takes_more_than_the_room_it_is_given() {
        let largest = Address { to: u64::MAX, cluster_id: ClusterId(u128::MAX), within_ms: u64::MAX };
        assert!(postcard::to_stdvec(&largest).unwrap().len() <= MAX_ADDRESS_BYTES);
    }
}
