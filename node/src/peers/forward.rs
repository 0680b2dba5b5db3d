//! Sends queries to other nodes, and forwards requests to the leader. It works out from the response or the error
//! whether the leader has certainly not executed a forwarded request.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, Response, StatusCode};
use openraft_adapters::Env;
use openraft_client::Token;
use openraft_client::api::{Code, Effect, ErrorBody, STATUS_PATH};
use openraft_client::exchange::{Answer, Connect, Connections, Exchange, NoAnswer, Request};
#[cfg(feature = "routes")]
use openraft_client::shared::Suspects;
use openraft_client::shared::values;
use openraft_engine::ClusterVersion;
use openraft_network_http::KNOWN_VERSION_HEADER;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::budget::RequestBudget;
use super::report::{DIALS_PATH, PADDING_BYTES, PADDING_HEADERS};
use super::stores::NoDuplicates;
use super::whois::{self, Found};
use crate::base::deadline;
use crate::base::message::{Address, GROUP_QUERY, LeaderRequest, Outcome, REQUEST_PATH};
use crate::erased::raft::AnyRaft;
use crate::records::calls::Forwarding;

/// How much longer than the request's own timeout this node waits. The leader responds by that timeout, and its
/// response takes some time to arrive.
const MARGIN: Duration = Duration::from_millis(500);

/// Sends requests and queries to other nodes.
#[derive(Clone)]
pub(crate) struct Forwarder {
    /// All forwarded requests to a node share one connection, which stays open for later ones.
    requests: Exchange,
    /// For requests that wait for events. They must not use up the streams of the others.
    long_polls: Exchange,
    /// Each query gets a new connection, because another process may be listening at the address by now.
    queries: Exchange,
    /// For periodic queries. These connections stay open, so they work even when no new one can be made. Unlike a
    /// shared connection, an idle one does not delay the other node's shutdown.
    regular: Exchange,
    /// For backups, which must not fill the flow-control windows of other requests. The connection closes if the
    /// node stops responding.
    downloads: Exchange,
    budget: RequestBudget,
    /// The nodes that have not responded to proxied client requests.
    #[cfg(feature = "routes")]
    suspects: Arc<Suspects>,
    /// For proxied client requests. A connection has a limited number of streams, so clients must not use up those
    /// of forwarded requests, nor long polls those of other clients.
    #[cfg(feature = "routes")]
    proxied: [Exchange; 3],
}

/// The kind of a client's request. It is an index into `Forwarder::proxied`.
#[cfg(feature = "routes")]
#[derive(Clone, Copy)]
pub(crate) enum ProxiedKind {
    /// It may have taken effect, so its reply is always read.
    Write,
    /// Its response must fit into the budget. It shares its connections with writes.
    Read,
    LongPoll,
}

impl Forwarder {
    pub(crate) fn new(env: Env, connect: impl Connect, token: Option<Token>, budget: RequestBudget) -> Self {
        let connect: Arc<dyn Connect> = Arc::new(connect);
        let exchange = |kind| Exchange::new(env.clone(), connect.clone(), kind).with_token(token.clone());
        Self {
            requests: exchange(Connections::Shared),
            long_polls: exchange(Connections::Shared),
            queries: exchange(Connections::Fresh),
            regular: exchange(Connections::Reused),
            downloads: exchange(Connections::Shared),
            #[cfg(feature = "routes")]
            suspects: Arc::default(),
            #[cfg(feature = "routes")]
            proxied: {
                let writes = exchange(Connections::Shared);
                let budget = budget.clone();
                let reads = writes.clone().with_answer_memory(move |bytes| budget.take_for_answer(bytes));
                [writes, reads, exchange(Connections::Shared)]
            },
            budget,
        }
    }

    /// Like [`new`](Self::new), for the node whose replica of group 0 is `raft`. It never forwards anything to a
    /// member's duplicate, or takes a backup from one.
    pub(crate) fn of_member(
        env: Env,
        connect: impl Connect + Clone,
        token: Option<Token>,
        budget: RequestBudget,
        raft: &dyn AnyRaft,
    ) -> Self {
        let metrics = raft.metrics_reader();
        let own_store_id = raft.replica().store_id;
        let plain = Self::new(env.clone(), connect.clone(), token.clone(), budget.clone());
        let connect =
            NoDuplicates { connect: Arc::new(connect), forwarder: plain.clone(), metrics, own_store_id };
        Self { queries: plain.queries, regular: plain.regular, ..Self::new(env, connect, token, budget) }
    }

    /// A forwarder that [sends](Self::send) on the connections for long polls.
    pub(crate) fn for_long_polls(&self) -> Self {
        Self { requests: self.long_polls.clone(), ..self.clone() }
    }

    pub(super) fn env(&self) -> &Env {
        self.queries.env()
    }

    /// Asks who listens at `address`.
    pub(crate) async fn whois(&self, address: &str) -> Found {
        self.ask(address, STATUS_PATH).await
    }

    /// Asks the node at `address` for the JSON at `path`.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, address: &str, path: &str) -> Found<T> {
        let request = peer_request(Method::GET, path);
        self.queries.ask_once_connected(address, request, whois::TIMEOUT).await.into()
    }

    /// Asks the node at `address` which nodes it could dial. `within` counts from when there is a connection.
    pub(crate) async fn ask_for_dials(&self, address: &str, within: Duration) -> Result<Answer, NoAnswer> {
        self.regular.ask_once_connected(address, peer_request(Method::GET, DIALS_PATH), within).await
    }

    /// The same on a new connection, to find out whether one can be made and carries large packets.
    pub(crate) async fn dial(&self, address: &str, within: Duration) -> Result<Answer, NoAnswer> {
        static PADDING: [u8; PADDING_BYTES / PADDING_HEADERS.len()] = [b'X'; _];
        let padding = HeaderValue::from_bytes(&PADDING).expect("letters are valid in a header");
        let mut request = peer_request(Method::GET, DIALS_PATH);
        for name in PADDING_HEADERS {
            request = request.header(name, padding.clone());
        }
        self.queries.ask_once_connected(address, request, within).await
    }

    /// Like [`dial`](Self::dial), but in small packets.
    pub(crate) async fn dial_without_padding(
        &self,
        address: &str,
        within: Duration,
    ) -> Result<Answer, NoAnswer> {
        self.queries.ask_once_connected(address, peer_request(Method::GET, DIALS_PATH), within).await
    }

    /// Requests a long response from the node at `address`, and returns once that starts to arrive.
    pub(crate) async fn download(&self, address: &str, path: String) -> Result<Response<Incoming>, NoAnswer> {
        self.downloads.open(address, peer_request(Method::GET, path)).await
    }

    /// Sends `message` as JSON to the node at `address`, and waits up to `within` for the response.
    pub(crate) async fn post_json<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        message: &(impl Serialize + Sync),
        within: Duration,
    ) -> Found<T> {
        let request = peer_request(Method::POST, path).body(serde_json::to_vec(message).unwrap_or_default());
        self.queries.ask_once_connected(address, request, within).await.into()
    }

    /// Like [`post_json`](Self::post_json), but on the connection of forwarded requests.
    pub(crate) async fn forward_json<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        message: &(impl Serialize + Sync),
        within: Duration,
    ) -> Found<T> {
        let request = peer_request(Method::POST, path).body(serde_json::to_vec(message).unwrap_or_default());
        self.requests.ask(address, request, within).await.into()
    }

    /// Sends an encoded request to the node that listens at `target`. `group` is set for a group other than 0.
    pub(crate) async fn send(
        &self,
        target: &str,
        group: Option<u64>,
        address: Address,
        encoded: &[u8],
    ) -> Outcome {
        let Some(_held) = self.budget.take(encoded.len()) else {
            let limit = self.budget.limit();
            return Outcome::Overloaded(format!(
                "writes waiting for the leader {target} have used up their budget of {limit} bytes: try \
                 again later, or raise memory_budget_bytes"
            ));
        };
        let mut body = postcard::to_vec(&address).unwrap_or_default();
        body.extend_from_slice(encoded);
        let query = group.map(|group| format!("?{GROUP_QUERY}{group}")).unwrap_or_default();
        let request = peer_request(Method::POST, format!("{REQUEST_PATH}{query}")).body(body);
        let (forwarding, request) = Forwarding::begin(address.to, request);
        let within = Duration::from_millis(address.within_ms);
        let needs_deadline = postcard::from_bytes::<LeaderRequest>(encoded)
            .is_ok_and(|decoded| decoded.must_start_before_deadline());
        let answer = if needs_deadline {
            Box::pin(self.requests.order(target, request, deadline::cap_timeout(within), MARGIN)).await
        } else {
            self.requests.ask(target, request, within + MARGIN).await
        };
        forwarding.end(answer.as_ref().ok());
        match answer {
            Ok(answer) if answer.status.is_success() => {
                values::decode(&answer.body).unwrap_or_else(|error| {
                    Outcome::Unknown(format!("cannot decode the response from the leader {target}: {error}"))
                })
            }
            Ok(answer) => not_carried_out(target, &answer),
            Err(error) => Outcome::failed(error.effect(), format!("the leader {target} {error}")),
        }
    }
}

#[cfg(feature = "routes")]
impl Forwarder {
    /// Proxies a client's request; see [`Suspects::ask`]. An error has the effect and the reason.
    pub(crate) async fn proxy(
        &self,
        target: &str,
        request: Request,
        body: bytes::Bytes,
        within: Duration,
        is_short: bool,
        kind: ProxiedKind,
    ) -> Result<Answer, (Effect, String)> {
        let counted = match kind {
            ProxiedKind::Read => body.len().min(self.budget.limit() as usize / 2),
            ProxiedKind::Write | ProxiedKind::LongPoll => body.len(),
        };
        let Some(_held) = self.budget.take(counted) else {
            return Err((
                Effect::Overloaded,
                "too many requests are waiting for other nodes: try again later".to_owned(),
            ));
        };
        let exchange = &self.proxied[kind as usize];
        let answer = self.suspects.ask(exchange, target, request.body(body), within, is_short).await;
        answer.map_err(|error| {
            // A read has no effect.
            let effect =
                if matches!(error, NoAnswer::NoRoom(_)) { Effect::Overloaded } else { error.effect() };
            (effect, format!("{target} {error}"))
        })
    }
}

/// A request whose connection may use one of the slots that a node reserves for its peers.
fn peer_request(method: Method, path: impl Into<String>) -> Request {
    Request::new(method, path).header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0.into())
}

/// Interprets a response that is not an [`Outcome`]. Nodes of earlier releases refuse a request that is too large or
/// incomplete with a bare status. That is indistinguishable from a proxy's response, so its outcome is unknown too.
fn not_carried_out(target: &str, answer: &Answer) -> Outcome {
    let (effect, reason) = match ErrorBody::of(&answer.body) {
        _ if answer.requires_tls() => (
            Effect::NotTaken,
            format!("the leader {target} accepts only TLS connections, but this node connects in plain text"),
        ),
        // The next leader may grant this node its role, or share its token.
        Some(ErrorBody { code: Code::Unauthorized, message, .. })
            if answer.status == StatusCode::FORBIDDEN =>
        {
            (Effect::NotTaken, format!("the leader {target} refuses this node's requests: {message}"))
        }
        Some(ErrorBody { code: Code::Unauthorized, .. }) => (
            Effect::NotTaken,
            format!("the leader {target} refuses this node's requests: both need the same token"),
        ),
        Some(error) => (error.code.effect(), format!("the leader {target} responded: {}", error.message)),
        None => (
            Effect::Unknown,
            format!(
                "the leader's address {target} responded to a forwarded request with {}, which is not a \
                 node's response: is a proxy or another program listening there?",
                answer.status
            ),
        ),
    };
    Outcome::failed(effect, reason)
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};
    use openraft_engine::ClusterId;
    use openraft_network_http::Dialer;

    use super::*;
    use crate::base::bodies::FREE_BYTES;

    #[tokio::test]
    async fn large_orders_that_wait_for_a_silent_leader_take_no_more_than_their_room() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let target = silent.local_addr().unwrap().to_string();
        let dialer = Dialer::new(None, Duration::from_secs(60));
        let forwarder = Forwarder::new(Env::tokio(), dialer, None, RequestBudget::new(100_000));
        let (address, order) =
            (Address { to: 1, cluster_id: ClusterId(1), within_ms: 60_000 }, vec![0; 200_000]);
        let send = |bytes: usize| forwarder.send(&target, None, address, &order[..bytes]).boxed();

        let mut first = send(60_000);
        assert!(poll!(&mut first).is_pending());
        assert!(matches!(send(60_000).now_or_never(), Some(Outcome::Overloaded(_))));
        drop(first);
        let mut alone = send(200_000);
        assert!(poll!(&mut alone).is_pending());
        assert!(send(FREE_BYTES).now_or_never().is_none(), "a small one is sent anyway");
    }
}
