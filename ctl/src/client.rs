//! A client that finds the leader among the endpoints, and retries requests when that is safe. Its errors say
//! whether a request had no effect or has an unknown outcome.

use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::Method;
use openraft_client::shared::Targets;
use openraft_client::shared::attempts::{Sent, has_time};
use openraft_node::adapters::engine::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::access::Access;
#[doc(inline)]
pub use crate::call_error::CallError;
use crate::exit::Failure;
use crate::http::{Answer, Call, Http, HttpError};
#[doc(inline)]
pub use crate::verdict::Repeat;
use crate::verdict::{self, Verdict};
use crate::wire::{STATUS_PATH, leader_only};

/// How long one attempt may take before the client tries another node. This is longer than a node's default
/// write timeout, because the node's own error is more informative than a timeout.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a node may take to report the leader. It is short, so that a hung node causes little delay.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The first pause between two attempts. Later ones get [longer](longer_pause).
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// The shortest pause after a leader has answered that it is overloaded.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(200);

/// Returns the pause that follows `pause`. Each one equals the first pause plus an eighth of all earlier
/// ones, so the client's total wait is only slightly longer than the outage.
fn longer_pause(pause: Duration) -> Duration {
    (pause + pause / 8).min(MAX_PAUSE)
}

/// Sends requests to a cluster. It can be used for many requests concurrently.
pub struct Client {
    http: Http,
    targets: Targets,
    /// When the last search for the leader began. The request that is searching holds the lock, and the
    /// others wait for its result.
    last_search: tokio::sync::Mutex<Option<Timestamp>>,
    timeout: Duration,
    /// Whether the client waits indefinitely for an overloaded leader.
    patient: bool,
}

/// Which node must answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recipient {
    Leader,
    /// Any endpoint.
    Anyone,
}

/// The fields of a node's status that identify the leader.
#[derive(Deserialize)]
struct LeaderHint {
    id: u64,
    leader: Option<u64>,
    leader_address: Option<String>,
}

/// The answer to a request that succeeded, and how it was obtained.
#[derive(Debug)]
pub struct Answered {
    /// The answer.
    pub answer: Answer,
    /// How many attempts there were, at least one.
    pub attempts: u32,
    /// Whether the client had to wait for an overloaded leader.
    pub waited: bool,
}

impl Answered {
    /// Decodes the body. If it is invalid, the error begins with `done`, which says what has happened anyway.
    pub fn json<T: DeserializeOwned>(&self, done: &str) -> Result<T, Failure> {
        serde_json::from_slice(&self.answer.body)
            .map_err(|e| Failure::error(format!("{done}, but the response cannot be parsed: {e}")))
    }
}

impl Client {
    /// Creates a client for the nodes at `endpoints`. `timeout` limits each request, including its retries.
    ///
    /// # Panics
    /// If there are no endpoints.
    pub fn new(endpoints: Vec<String>, timeout: Duration) -> Self {
        assert!(!endpoints.is_empty(), "a client needs at least one endpoint");
        Self {
            http: Http::new(Access::default()),
            targets: Targets::new(endpoints),
            last_search: tokio::sync::Mutex::default(),
            timeout,
            patient: false,
        }
    }

    /// Adds a certificate and a token, if there are any.
    pub fn with_access(self, access: Access) -> Self {
        Self { http: Http::new(access), last_search: tokio::sync::Mutex::default(), ..self }
    }

    /// Returns a client with the same connections and timeout for other `endpoints`, or `None` if that is
    /// empty.
    pub(crate) fn with_endpoints(&self, endpoints: Vec<String>) -> Option<Self> {
        (!endpoints.is_empty())
            .then(|| Self { http: self.http.clone(), ..Self::new(endpoints, self.timeout) })
    }

    /// Restarts a request's timeout whenever the leader reports that it is overloaded. Use this for bulk
    /// work.
    pub fn patient(self) -> Self {
        Self { patient: true, ..self }
    }

    /// Sends `call` to the leader until it succeeds, is refused, cannot safely be retried, or times out.
    pub async fn call(&self, call: &Call, repeat: Repeat) -> Result<Answered, CallError> {
        self.call_at(Recipient::Leader, call, repeat).await
    }

    /// Sends `call`, which must be safe to retry, to each endpoint in turn until it succeeds, is refused, or
    /// times out. It always starts with the first endpoint, so a node that has recovered is used again.
    pub async fn call_anyone(&self, call: &Call) -> Result<Answered, CallError> {
        self.call_at(Recipient::Anyone, call, Repeat::Freely).await
    }

    async fn call_at(
        &self,
        recipient: Recipient,
        call: &Call,
        repeat: Repeat,
    ) -> Result<Answered, CallError> {
        let call = leader_only(call.clone());
        let env = self.http.env();
        let is_read = call.method == Method::GET && repeat == Repeat::Freely;
        let mut end = env.now() + self.timeout;
        let mut waited = false;
        let mut pause = FIRST_PAUSE;
        let mut attempts = 0;
        // If one attempt has an unknown outcome, so does the whole request, unless a later attempt succeeds.
        let mut unknown: Option<String> = None;
        let mut last = "none (no node reported a leader in time)".to_owned();
        // The last refusal from a node. It usually names the cause, unlike the error for a node that is down.
        let mut refused: Option<String> = None;
        loop {
            let target = match recipient {
                Recipient::Leader => {
                    // If the leader is not found in time, the request goes to an endpoint.
                    let _ = env.timeout(end.since(env.now()), self.find_leader()).await;
                    self.targets.current().expect("there is an endpoint")
                }
                Recipient::Anyone => self.endpoints()[attempts as usize % self.endpoints().len()].clone(),
            };
            let left = end.since(env.now());
            let sent = if is_read {
                Sent::Read
            } else {
                Sent::write(repeat != Repeat::OnlyIfNotDone, unknown.is_some())
            };
            if left.is_zero() || (attempts > 0 && !has_time(sent, self.timeout, left)) {
                return Err(self.out_of_time(unknown, last));
            }
            let result = self.http.call_with_deadline(&target, &call, left.min(ATTEMPT_TIMEOUT)).await;
            attempts += 1;
            let answered = result.is_ok();
            last = match verdict::judge_sent(result, sent, unknown.as_deref()) {
                Verdict::Done(answer) => return Ok(Answered { answer, attempts, waited }),
                Verdict::Stop(error) => {
                    // The node may be hung, so the next request should go elsewhere.
                    if matches!(error, CallError::OutcomeUnknown { .. }) {
                        self.targets.failed(&target);
                    }
                    return Err(error);
                }
                Verdict::Later { reason } => {
                    waited = true;
                    pause = pause.max(OVERLOAD_PAUSE);
                    if self.patient {
                        end = env.now() + self.timeout;
                    }
                    reason
                }
                Verdict::Ask { leader, reason } if recipient == Recipient::Leader => {
                    tracing::debug!(%target, %leader, %reason, "following a redirect");
                    self.targets.leads(&leader, env.now());
                    // Follow the first redirect immediately. Pause before later ones, because two nodes might
                    // redirect to each other.
                    if attempts == 1 {
                        refused = Some(format!("{target} answered: {reason}"));
                        last = reason;
                        continue;
                    }
                    reason
                }
                Verdict::Ask { reason, .. } => {
                    self.targets.failed(&target);
                    reason
                }
                Verdict::Next { reason, maybe_done } => {
                    tracing::debug!(%target, %reason, "asking another node");
                    self.targets.failed(&target);
                    // If this attempt just had too little time to connect or respond, keep the earlier error,
                    // which is more informative.
                    let cut_short = attempts > 1 && left < ATTEMPT_TIMEOUT && is_read;
                    let timed_out = maybe_done || env.now() >= end;
                    let reason = match &refused {
                        _ if timed_out && cut_short && !answered => last,
                        Some(earlier) if !answered => format!("{reason}; earlier, {earlier}"),
                        _ => reason,
                    };
                    if maybe_done {
                        unknown = Some(reason.clone());
                    }
                    reason
                }
            };
            if answered {
                refused = Some(format!("{target} answered: {last}"));
            }
            if env.now() + pause >= end {
                return Err(self.out_of_time(unknown, last));
            }
            env.sleep(pause).await;
            pause = longer_pause(pause);
        }
    }

    /// Returns the error for a request that has timed out. `unknown` is set if an attempt had an unknown
    /// outcome, and says why.
    fn out_of_time(&self, unknown: Option<String>, last: String) -> CallError {
        match unknown {
            Some(reason) => CallError::OutcomeUnknown { reason },
            None => CallError::Unavailable { within: self.timeout, last },
        }
    }

    /// If the leader is unknown, asks all endpoints concurrently, and takes the first response that names
    /// one. A leader that has just failed may be partitioned and still name itself, so it is only believed if
    /// no other node names a leader.
    ///
    /// At its client address, a node reports only the leader's id. The client then prefers the endpoint that
    /// is the leader, and otherwise uses one that knows the leader and can forward requests.
    async fn find_leader(&self) {
        let env = self.http.env();
        let arrived = env.now();
        let mut last_began = self.last_search.lock().await;
        // If several requests are waiting for a leader, one search serves them all.
        if self.targets.knows_leader() || last_began.is_some_and(|began| began >= arrived) {
            return;
        }
        *last_began = Some(env.now());
        let call = Call::new(Method::GET, STATUS_PATH);
        let mut answers: FuturesUnordered<_> = self
            .endpoints()
            .iter()
            .map(|endpoint| {
                let answer = self.http.call(endpoint, &call, STATUS_TIMEOUT.min(self.timeout / 2));
                answer.map(move |answer| (endpoint, answer))
            })
            .collect();
        let doubted = self.targets.doubted();
        let mut found = None;
        while let Some((endpoint, answer)) = answers.next().await {
            let hint = answer.ok().and_then(|answer| serde_json::from_slice::<LeaderHint>(&answer.body).ok());
            let Some(LeaderHint { id, leader: Some(leader), leader_address }) = hint else { continue };
            let only_forwards = leader_address.is_none() && leader != id;
            let address = leader_address.unwrap_or_else(|| endpoint.clone());
            let is_doubted = leader == id && Some(&address) == doubted.as_ref();
            if !is_doubted || found.is_none() {
                found = Some(address);
            }
            if !is_doubted && !only_forwards {
                break;
            }
        }
        if let Some(leader) = found {
            self.targets.leads(&leader, env.now());
        }
    }

    /// Sends `call` once to one endpoint.
    pub async fn ask(&self, endpoint: &str, call: &Call) -> Result<Answer, HttpError> {
        self.look_up(endpoint).await;
        self.http.call(endpoint, call, self.timeout).await
    }

    /// Resolves the name in `endpoint`, so that slow DNS does not count against the node's response time.
    pub(crate) async fn look_up(&self, endpoint: &str) {
        self.http.look_up(endpoint, self.timeout).await;
    }

    /// Resolves the names of all endpoints concurrently.
    pub(crate) async fn look_up_all(&self) {
        futures::future::join_all(self.endpoints().iter().map(|endpoint| self.look_up(endpoint))).await;
    }

    /// The endpoints as given.
    pub fn endpoints(&self) -> &[String] {
        self.targets.addresses()
    }

    /// The underlying HTTP client.
    pub fn http(&self) -> &Http {
        &self.http
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::StatusCode;

    use super::*;

    /// A node that refuses so many requests and then gives this answer. Returns its address.
    async fn node(body: &str, refusals: usize) -> String {
        let body = body.to_owned();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asked = AtomicUsize::new(0);
        let answer = move || match asked.fetch_add(1, Ordering::Relaxed) < refusals {
            true => (StatusCode::SERVICE_UNAVAILABLE, body.clone()),
            false => (StatusCode::OK, body.clone()),
        };
        let answer = std::sync::Arc::new(answer);
        let router = openraft_node::axum::Router::new().fallback(move || std::future::ready(answer()));
        tokio::spawn(openraft_node::axum::serve(listener, router).into_future());
        address
    }

    #[tokio::test]
    async fn a_read_that_anyone_may_answer_begins_at_the_first_endpoint_again_after_that_has_failed() {
        let client = Client::new(vec![node("a", 1).await, node("b", 0).await], Duration::from_secs(60));
        let call = Call::new(Method::GET, "/");
        for answered_by in ["b", "a"] {
            assert_eq!(client.call_anyone(&call).await.unwrap().answer.body, answered_by);
        }
    }

    #[tokio::test]
    async fn a_read_that_runs_out_of_time_says_what_a_node_gave_as_the_reason() {
        let refuses = node(r#"{"code": "not_ready", "message": "node 2 is away"}"#, usize::MAX).await;
        let hangs = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![refuses, hangs.local_addr().unwrap().to_string()];
        let client = Client::new(endpoints, Duration::from_secs(2));
        let error = client.call_anyone(&Call::new(Method::GET, "/")).await.unwrap_err();
        assert!(error.to_string().contains("node 2 is away"), "{error}");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_read_that_runs_out_of_time_while_it_connects_says_why_the_attempt_before_has_failed() {
        let [down, full] = [(); 2].map(|()| tokio::net::TcpSocket::new_v4().unwrap());
        let addresses = [&down, &full].map(|socket| {
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket.local_addr().unwrap()
        });
        // One connection fills the queue of this listener. Linux then ignores further ones.
        let _full = (full.listen(0).unwrap(), tokio::net::TcpStream::connect(addresses[1]).await.unwrap());
        let client =
            Client::new(addresses.map(|address| address.to_string()).to_vec(), Duration::from_secs(1));
        let error = client.call_anyone(&Call::new(Method::GET, "/")).await.unwrap_err();
        assert!(error.to_string().contains("nothing is listening"), "{error}");
    }

    #[tokio::test]
    async fn the_explanation_of_a_node_is_not_hidden_by_nodes_that_are_down() {
        // A port that is bound and does not listen refuses connections.
        let down = tokio::net::TcpSocket::new_v4().unwrap();
        down.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // So many that the time is over before the first node is asked again.
        let mut endpoints = vec![down.local_addr().unwrap().to_string(); 100];
        endpoints[0] = node(r#"{"code": "not_ready", "message": "no quorum"}"#, usize::MAX).await;
        let client = Client::new(endpoints, Duration::from_secs(3));
        let error = client.call_anyone(&Call::new(Method::GET, "/")).await.unwrap_err();
        assert!(error.to_string().contains("no quorum"), "{error}");
    }

    #[tokio::test]
    async fn a_write_is_not_repeated_when_too_little_time_is_left_for_the_answer() {
        use openraft_node::axum::{Router, routing::put, serve};

        let refuses_late = || async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            (StatusCode::SERVICE_UNAVAILABLE, r#"{"code": "not_ready", "message": "no leader"}"#)
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(vec![listener.local_addr().unwrap().to_string()], Duration::from_secs(4));
        tokio::spawn(serve(listener, Router::new().route("/order", put(refuses_late))).into_future());
        let error = client.call(&Call::new(Method::PUT, "/order"), Repeat::Freely).await.unwrap_err();
        assert!(matches!(error, CallError::Unavailable { .. }), "{error}");
    }

    #[tokio::test]
    async fn a_node_is_told_how_long_the_attempt_may_take() {
        use openraft_node::axum::{Router, serve};

        let echo = async |headers: http::HeaderMap| headers["openraft-within-ms"].as_bytes().to_vec();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(vec![listener.local_addr().unwrap().to_string()], Duration::from_secs(600));
        tokio::spawn(serve(listener, Router::new().fallback(echo)).into_future());
        let told = client.call_anyone(&Call::new(Method::GET, "/")).await.unwrap().answer.body;
        assert_eq!(told, ATTEMPT_TIMEOUT.as_millis().to_string());
    }

    #[tokio::test]
    async fn a_leader_that_failed_is_believed_of_itself_only_if_nobody_names_another() {
        let node_1_names =
            |id, leader| format!(r#"{{"id": 1, "leader": {id}, "leader_address": "{leader}"}}"#);
        let (deposed, follower) =
            (node(&node_1_names(1, "old:1"), 0).await, node(&node_1_names(2, "new:1"), 0).await);
        for (endpoints, leader) in [(vec![deposed.clone(), follower], "new:1"), (vec![deposed], "old:1")] {
            let client = Client::new(endpoints, Duration::from_secs(60));
            client.targets.leads("old:1", Timestamp::ZERO);
            client.targets.failed("old:1");
            client.find_leader().await;
            assert_eq!(client.targets.current().unwrap(), leader);
        }
    }

    #[test]
    fn a_client_that_waits_for_a_leader_loses_an_eighth_of_the_wait_and_asks_ever_more_seldom() {
        let (mut waited, mut pause, mut attempts) = (Duration::ZERO, FIRST_PAUSE, 1);
        while pause < MAX_PAUSE {
            assert!(pause <= FIRST_PAUSE + waited / 8, "{pause:?} after {waited:?}");
            waited += pause;
            pause = longer_pause(pause);
            attempts += 1;
        }
        assert!(waited < Duration::from_secs(5) && attempts < 40, "{attempts} attempts in {waited:?}");
        assert_eq!(longer_pause(pause), MAX_PAUSE);
    }
}
