//! `Client`: writes to a cluster and reads from it, in a process that is no node.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, Response};
use openraft_engine::HumanTime;
use openraft_network_http::{Dialer, REQUIRES_TLS_HEADER, Tls, innermost};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::attempts::{Attempts, Refusal};
use crate::http::{HttpClient, MAX_REPLY_BYTES, http_client};
use crate::sessions::{Lent, Sessions};
use crate::targets::Targets;
use crate::{Consistency, Protocol, ReadError, Token, WriteError, values};

/// The type of a body in postcard. Any other body is JSON.
pub const POSTCARD: &str = "application/octet-stream";
/// The address of the leader, in an answer of another node.
pub const LEADER_HEADER: &str = "openraft-leader";
/// How many milliseconds the client still waits. A node that finds no leader says so before that.
pub const WITHIN_HEADER: &str = "openraft-within-ms";

/// How long a call may take, unless [`Client::within`] says otherwise.
const WITHIN: Duration = Duration::from_secs(10);
/// The longest time that a call may take.
const LONGEST: Duration = Duration::from_secs(365 * 24 * 3_600);
/// How long a connection may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// The pause before the next node is asked.
const PAUSE: Duration = Duration::from_millis(50);

/// Pauses before the next attempt of a write. Fails with its outcome if too little time is left then.
async fn pause_before_write(attempts: &Attempts, end: Instant) -> Result<(), WriteError> {
    sleep_until(end.min(Instant::now() + PAUSE)).await;
    attempts.check_time(end.saturating_duration_since(Instant::now()))
}

/// Pauses, and returns whether there is still time for another attempt of a read. One that began just before `end` would time out, and
/// so hide the reason for which the earlier ones have failed.
async fn pause_before_read(end: Instant) -> bool {
    if Instant::now() + PAUSE < end {
        sleep(PAUSE).await;
    }
    Instant::now() + PAUSE < end
}

/// Uses an application from a process that is no node of its cluster. The nodes must have been
/// built with `serve_clients()`.
///
/// ```no_run
/// use openraft_client::{App, Client, Consistency};
/// # use openraft_client::LogId;
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl App for Counter {
/// #     type Command = u64;
/// #     type Reply = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, _: LogId<u64>, add: &u64) -> u64 { self.0 += add; self.0 }
/// #     fn query(&self, _: ()) -> u64 { self.0 }
/// # }
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::<Counter>::connect(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]);
/// println!("{}", client.write(5).await?);
/// println!("{}", client.read((), Consistency::Linearizable).await?);
/// # Ok(())
/// # }
/// ```
///
/// It finds the leader by itself, and goes on with another node if one does not answer. It is cheap to clone, and all clones share
/// their connections.
pub struct Client<A: Protocol> {
    http: HttpClient,
    token: Option<Token>,
    within: Duration,
    targets: Arc<Targets>,
    sessions: Arc<Sessions>,
    app: PhantomData<fn() -> A>,
}

impl<A: Protocol> Clone for Client<A> {
    fn clone(&self) -> Self {
        Self {
            http: self.http.clone(),
            token: self.token.clone(),
            within: self.within,
            targets: self.targets.clone(),
            sessions: self.sessions.clone(),
            app: PhantomData,
        }
    }
}

impl<A: Protocol> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("addresses", &self.targets.addresses).finish_non_exhaustive()
    }
}

/// Why a request has no answer with a value.
enum Failure {
    /// It did not reach the node.
    NotSent(String),
    /// Perhaps the node has carried it out.
    Lost(String),
    /// The node says why.
    Answered(Refusal),
}

/// What a failure means for a write.
fn write_error(failure: Failure) -> WriteError {
    match failure {
        Failure::NotSent(reason) => WriteError::NotWritten { reason },
        Failure::Lost(reason) => WriteError::OutcomeUnknown { reason },
        Failure::Answered(refusal) => refusal.into_error(),
    }
}

impl<A: Protocol> Client<A> {
    /// A client of the cluster with nodes at these addresses, each `"host:port"`. One that answers is enough. This opens no
    /// connection: the first call does.
    pub fn connect<S: Into<String>>(addresses: impl IntoIterator<Item = S>) -> Self {
        Self {
            http: http_client(Dialer::new(None, CONNECT_WITHIN)),
            targets: Arc::new(Targets::new(addresses.into_iter().map(Into::into).collect())),
            token: None,
            within: WITHIN,
            sessions: Arc::default(),
            app: PhantomData,
        }
    }

    /// Encrypts the connections, with certificates on both sides, as the nodes require it with
    /// `NodeBuilder::tls`.
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        Self { http: http_client(Dialer::new(Some(tls), CONNECT_WITHIN)), ..self }
    }

    /// Sends this token, as the nodes require it with `NodeBuilder::token`.
    #[must_use]
    pub fn token(self, token: Token) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Sets how long each call may take, up to a year. Default: 10 seconds.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { within: within.min(LONGEST), ..self }
    }

    /// Writes a command. When this returns, the command is durable on a quorum, and the leader has applied it.
    ///
    /// The command takes effect once, however often the client must send it: it does so until the time is over, in a session
    /// that the nodes know. If the cluster has a [version](openraft_engine::ClusterVersion::SESSIONS) without sessions, the client
    /// does not repeat a command that may have been proposed.
    ///
    /// # Errors
    /// See [`WriteError`]: it says whether nothing was written, or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        let encoded = postcard::to_stdvec(&command).map_err(|error| WriteError::Refused {
            reason: format!("the command cannot be encoded: {error}"),
        })?;
        let (body, end) = (Bytes::from(encoded), Instant::now() + self.within);
        let reply = self.repeat(body, end).await?;
        values::decode(&reply)
            .map_err(|cause| WriteError::OutcomeUnknown { reason: values::foreign_reply::<A::Reply>(&cause) })
    }

    /// Sends a command until it is carried out, is refused, may not be repeated, or its time is over. Returns the reply.
    async fn repeat(&self, body: Bytes, end: Instant) -> Result<Bytes, WriteError> {
        let mut session = self.session(end).await?;
        let mut path = session.next_write();
        let (mut attempts, mut refusal) = (Attempts::new(self.within), None);
        loop {
            match self.ask(&path, body.clone(), end, &mut refusal).await.map_err(write_error) {
                Ok(reply) => return Ok(reply),
                // Nothing was written. Another session will do, or none if the cluster has none any more.
                Err(WriteError::SessionOver { reason } | WriteError::NoSessions { reason })
                    if session.is_open() && !attempts.in_doubt() =>
                {
                    attempts.failed(WriteError::NotWritten { reason }, false)?;
                    session.end();
                    session = self.session(end).await?;
                    path = session.next_write();
                    attempts.check_time(end.saturating_duration_since(Instant::now()))?;
                }
                Err(error) => {
                    attempts.failed(error, session.is_open())?;
                    pause_before_write(&attempts, end).await?;
                }
            }
        }
    }

    /// A session that no other write uses: one that is open already, or a new one.
    async fn session(&self, end: Instant) -> Result<Lent<'_>, WriteError> {
        let (mut attempts, mut refusal) = (Attempts::new(self.within), None);
        loop {
            if let Some(lent) = self.sessions.lend() {
                return Ok(lent);
            }
            let reason = match self.ask("session", Bytes::new(), end, &mut refusal).await {
                Ok(id) => match values::decode(&id) {
                    Ok(id) => return Ok(self.sessions.opened(id)),
                    Err(cause) => return Err(WriteError::Refused { reason: cause }),
                },
                Err(Failure::Answered(Refusal { code, .. }))
                    if matches!(code.as_str(), "no_sessions" | "unknown_route") =>
                {
                    self.sessions.note_none();
                    continue;
                }
                // If a session was opened without an answer, it expires.
                Err(failure) => match write_error(failure) {
                    WriteError::NotWritten { reason } | WriteError::OutcomeUnknown { reason } => reason,
                    error => return Err(error),
                },
            };
            attempts.failed(WriteError::NotWritten { reason }, false)?;
            pause_before_write(&attempts, end).await?;
        }
    }

    /// Asks the state of a node, as soon as that is as new as `consistency` requires.
    ///
    /// # Errors
    /// If no node answers in time, or if the nodes refuse the query.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError>
    where
        A::Query: Serialize,
        A::Answer: DeserializeOwned,
    {
        let refused = |reason: String| ReadError::Refused { reason };
        let encoded = postcard::to_stdvec(&query)
            .map_err(|error| refused(format!("the query cannot be encoded: {error}")))?;
        let (body, end) = (Bytes::from(encoded), Instant::now() + self.within);
        let path = match consistency {
            Consistency::Linearizable => "read",
            Consistency::Lease => "read?consistency=lease",
            Consistency::Stale => "read?consistency=stale",
        };
        let mut refusal = None;
        loop {
            let reason = match self.ask(path, body.clone(), end, &mut refusal).await {
                Ok(answer) => {
                    return values::decode(&answer)
                        .map_err(|cause| refused(values::unreadable::<A::Answer>(&cause)));
                }
                Err(Failure::NotSent(reason) | Failure::Lost(reason)) => reason,
                Err(Failure::Answered(Refusal { code, message })) => match code.as_str() {
                    "not_ready" | "stopped" | "overloaded" => message,
                    _ => return Err(refused(message)),
                },
            };
            if !pause_before_read(end).await {
                return Err(ReadError::NotConfirmed { within: self.within, reason });
            }
        }
    }

    /// Asks one node, until `end`. `refused` keeps the last refusal of a node during this call. If the next node does not answer,
    /// the error repeats it, because it usually names the cause.
    async fn ask(
        &self,
        path: &str,
        body: Bytes,
        end: Instant,
        refused: &mut Option<String>,
    ) -> Result<Bytes, Failure> {
        let Some(target) = self.targets.current() else {
            return Err(Failure::NotSent("the client was given no address".to_owned()));
        };
        let left = end.saturating_duration_since(Instant::now());
        let request = Request::post(format!("http://{target}/node/v1/app/{path}"))
            .header(CONTENT_TYPE, POSTCARD)
            .header(WITHIN_HEADER, left.as_millis().to_string())
            .body(Full::new(body));
        let mut answer = match request {
            Ok(mut request) => {
                if let Some(token) = &self.token {
                    request.headers_mut().insert(AUTHORIZATION, token.authorization());
                }
                let exchange = timeout_at(end, self.exchange(&target, request)).await;
                exchange.unwrap_or_else(|_| {
                    let within = HumanTime(self.within);
                    Err(Failure::Lost(format!("{target} gave no answer within {within}")))
                })
            }
            Err(error) => Err(Failure::NotSent(format!("{target} is not an address: {error}"))),
        };
        if let Err(failure) = &answer {
            self.targets.give_up(&target, !matches!(failure, Failure::NotSent(_)), Instant::now());
        }
        match (&mut answer, &*refused) {
            (Err(Failure::Answered(refusal)), _) => {
                *refused = Some(format!("{target} answered: {}", refusal.message))
            }
            (Err(Failure::NotSent(reason) | Failure::Lost(reason)), Some(earlier)) => {
                *reason = format!("{reason}; earlier, {earlier}")
            }
            _ => {}
        }
        answer
    }

    async fn exchange(&self, target: &str, request: Request<Full<Bytes>>) -> Result<Bytes, Failure> {
        let answer = self.http.request(request).await.map_err(|error| {
            let cause = innermost(&error);
            match error.is_connect() {
                true => Failure::NotSent(format!("{target} cannot be reached: {cause}")),
                false => Failure::Lost(format!("{target} gave no answer: {cause}")),
            }
        })?;
        if answer.headers().contains_key(REQUIRES_TLS_HEADER) {
            let reason = format!("{target} accepts only TLS connections: give the client certificates");
            return Err(Failure::Answered(Refusal { code: "unauthorized".to_owned(), message: reason }));
        }
        if let Some(leader) = answer.headers().get(LEADER_HEADER).and_then(|leader| leader.to_str().ok()) {
            self.targets.learn(leader, Instant::now());
        }
        let status = answer.status();
        let body = read_whole(answer).await;
        let body =
            body.map_err(|cause| Failure::Lost(format!("{target} gave an incomplete answer: {cause}")))?;
        if status.is_success() {
            return Ok(body);
        }
        Err(match Refusal::of(&body) {
            Some(refusal) if refusal.code == "unknown_route" => {
                let message =
                    format!("{target} serves no clients: call serve_clients() when the node is built");
                Failure::Answered(Refusal { message, ..refusal })
            }
            Some(refusal) => Failure::Answered(refusal),
            // A proxy may say this after the node has carried out the request.
            None => Failure::Lost(format!(
                "{target} answered {status}, which is not a node's answer: does a node of this program run there?"
            )),
        })
    }
}

async fn read_whole(answer: Response<hyper::body::Incoming>) -> Result<Bytes, String> {
    let body = Limited::new(answer.into_body(), MAX_REPLY_BYTES).collect().await;
    Ok(body.map_err(|error| error.to_string())?.to_bytes())
}
