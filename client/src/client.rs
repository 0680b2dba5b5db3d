//! [`Client`] writes to and reads from a cluster, in a process that is not a node.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Method};
use openraft_adapters::Env;
use openraft_adapters::codec::try_encode_value;
use openraft_engine::{HumanTime, Timestamp};
use openraft_network_http::{Dialer, Tls};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::{
    CLUSTER_ID_HEADER, Code, Effect, ErrorBody, FINAL_HEADER, GROUP_ID_HEADER, HISTORY_CUT_HEADER,
    LEADER_HEADER, POSTCARD, WITHIN_HEADER,
};
use crate::attempts::{self, Attempts, Next, Sent};
use crate::cluster::{Epoch, KnownCluster};
use crate::exchange::{Answer, Connect, Connections, Exchange, NoAnswer, Request, env_of_caller};
use crate::keys::one_slot;
use crate::routes::{Route, Routes};
use crate::sessions::SessionInUse;
use crate::suspects::SHORT_TRIES;
use crate::{
    Consistency, HistoryCut, Key, Listing, Page, Protocol, ReadError, SlotMap, Token, WriteError, slot_of,
    values,
};

/// The timeout of a call, unless [`Client::within`] sets another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// [`Client::within`] reduces any longer timeout to this.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// A client for an application, for use in processes outside the cluster. The nodes must be built with
/// `serve_clients()`.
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
/// The client finds the leader automatically, and fails over to another node if one does not respond. It is
/// cheap to clone, and clones share their connections.
///
/// The client sticks to the first cluster that serves it, and skips nodes of any other. If that cluster is
/// restored or recovered, the client logs a warning and switches to the new one. A write that may have taken
/// effect before the switch fails with [`WriteError::OutcomeUnknown`].
pub struct Client<A: Protocol> {
    exchange: Exchange,
    connect: Arc<dyn Connect>,
    token: Option<Token>,
    within: Duration,
    /// The group that this client sends its requests to.
    route: Arc<Route>,
    /// The slot of the client's [key](Self::key), if it has one. Each call then looks up the slot's group
    /// first.
    slot: Option<u16>,
    /// Whether the caller chose a [group](Self::group). The application's keys then do not affect routing.
    names_group: bool,
    routes: Arc<Routes>,
    requires_sessions: bool,
    /// Whether an address begins with `https://` although the client has no certificates.
    lacks_tls: bool,
    app: PhantomData<fn() -> A>,
}

impl<A: Protocol> Clone for Client<A> {
    fn clone(&self) -> Self {
        Self {
            exchange: self.exchange.clone(),
            connect: self.connect.clone(),
            token: self.token.clone(),
            within: self.within,
            route: self.route.clone(),
            slot: self.slot,
            names_group: self.names_group,
            routes: self.routes.clone(),
            requires_sessions: self.requires_sessions,
            lacks_tls: self.lacks_tls,
            app: PhantomData,
        }
    }
}

impl<A: Protocol> fmt::Debug for Client<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("addresses", &self.route.targets.addresses()).finish_non_exhaustive()
    }
}

impl<A: Protocol> Client<A> {
    /// Creates a client for the nodes at these `"host:port"` addresses. Only one of them needs to respond. No
    /// connection is opened until the first call.
    ///
    /// An address may also be written as `"http://host:port"` or `"https://host:port"`. With `https`, every
    /// call fails unless you give the client [certificates](Self::tls).
    pub fn connect<S: Into<String>>(addresses: impl IntoIterator<Item = S>) -> Self {
        let dialer = Arc::new(Dialer::new(None, CONNECT_TIMEOUT));
        let given: Vec<String> = addresses.into_iter().map(Into::into).collect();
        let routes =
            Arc::new(Routes::new(given.iter().map(|given| host_and_port(given).to_owned()).collect()));
        Self {
            exchange: Exchange::new(env_of_caller(), dialer.clone(), Connections::Shared),
            connect: dialer,
            route: routes.of(0),
            slot: None,
            names_group: false,
            routes,
            token: None,
            within: DEFAULT_TIMEOUT,
            requires_sessions: false,
            lacks_tls: given.iter().any(|given| after_scheme(given, "https://").is_some()),
            app: PhantomData,
        }
    }

    /// Secures connections with mutual TLS (mTLS). Use this if the nodes are built with `NodeBuilder::tls`.
    #[doc(alias("mTLS", "mutual TLS"))]
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        let env = self.env().clone();
        self.through(env, Arc::new(Dialer::new(Some(tls), CONNECT_TIMEOUT)))
    }

    /// Uses `env` for time and tasks, and `connect` for connections, such as a `Dialer` with a custom
    /// [`Resolver`](crate::Resolver). This overrides any earlier call to [`tls`](Self::tls).
    #[must_use]
    pub fn through(self, env: Env, connect: Arc<dyn Connect>) -> Self {
        let exchange =
            Exchange::new(env, connect.clone(), Connections::Shared).with_token(self.token.clone());
        let routes = Arc::new(Routes::new(self.route.targets.addresses().to_vec()));
        Self { exchange, connect, route: routes.of(self.route.group), routes, lacks_tls: false, ..self }
    }

    /// Returns a client for another group (shard), with the same connections and settings. If the group is in
    /// the cluster's plan, any node forwards calls to it. Otherwise one of the client's addresses must host a
    /// replica of the group.
    ///
    /// This is cheap: all clients derived from one [`connect`](Self::connect) share each group's known leader
    /// and sessions.
    #[doc(alias = "shard")]
    #[must_use]
    pub fn group(&self, group: u64) -> Self {
        Self { route: self.routes.of(group), slot: None, names_group: true, ..self.clone() }
    }

    /// Returns a client for the group that owns the [slot](crate::slot_of) of `key` in the cluster's plan.
    /// This is as cheap as [`group`](Self::group). If the cluster has no plan, the client's calls are
    /// refused. If the application [has keys](Protocol::keys), writes and reads are routed automatically and
    /// do not need this.
    ///
    /// ```no_run
    /// # use openraft_client::{Client, Protocol, WriteError};
    /// # async fn run<A: Protocol<Command = (String, u64)>>(client: Client<A>) -> Result<(), WriteError> {
    /// client.key("alice").write(("alice".to_owned(), 5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn key(&self, key: impl AsRef<[u8]>) -> Self {
        Self { slot: Some(slot_of(key.as_ref())), names_group: false, ..self.clone() }
    }

    /// Returns the map from slots to groups, which is useful for visiting every group or batching keys by
    /// group. The client caches the map until a node reports that a slot has moved. If the application has
    /// [keys](Protocol::keys), every call fetches it again. Groups can then split at any time, so prefer
    /// [`list`](Self::list) to querying each group.
    ///
    /// # Errors
    /// Fails if no node responds in time, or if the cluster has no plan.
    ///
    /// # Cancellation
    /// The future can safely be dropped at any time.
    pub async fn slots(&self) -> Result<SlotMap, ReadError> {
        if A::keys().is_some() {
            self.routes.forget_slots();
        }
        self.slots_until(self.env().now() + self.within).await
    }

    async fn slots_until(&self, end: Timestamp) -> Result<SlotMap, ReadError> {
        if let Some(slots) = self.routes.slots.lock().clone() {
            return Ok(slots);
        }
        let answer = self.group(0).read_from_group("slots", Bytes::new(), end).await?;
        let slots: SlotMap = values::decode(&answer).map_err(|reason| ReadError::Refused { reason })?;
        Ok(self.routes.slots.lock().insert(slots).clone())
    }

    /// Returns the slot that routes a request with this `key`, or `None` if it goes to this client's group.
    fn slot_for(&self, key: Option<Key>) -> Result<Option<u16>, String> {
        let slot = one_slot(self.slot, key)?;
        Ok(if self.names_group { None } else { slot })
    }

    /// Returns a copy of this client that is routed to the group that owns `slot`.
    async fn routed(&self, slot: u16, end: Timestamp) -> Result<Self, ReadError> {
        // Unless the caller asked for a key, the request also works in a cluster without a plan.
        let is_optional = self.slot.is_none();
        let lacks_plan = &self.routes.lacks_plan;
        if is_optional && lacks_plan.load(Ordering::Relaxed) {
            return Ok(self.clone());
        }
        match self.slots_until(end).await {
            Ok(slots) => {
                Ok(Self { route: self.routes.of(slots.group_of(slot)), slot: Some(slot), ..self.clone() })
            }
            // If the cluster does have a plan, it answers the unrouted request with "moved", which resets the
            // flag.
            Err(ReadError::Refused { .. }) if is_optional => {
                lacks_plan.store(true, Ordering::Relaxed);
                Ok(self.clone())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns one page of a slotted table's rows, across all groups. The application must [allow
    /// this](crate::Keys::listed). The pages are [not a point-in-time snapshot](Page).
    ///
    /// ```no_run
    /// # use openraft_client::{Client, Listing, Protocol, ReadError};
    /// # async fn run<A: Protocol>(client: Client<A>) -> Result<(), ReadError> {
    /// let mut next = Some(Listing::of("objects"));
    /// while let Some(listing) = next {
    ///     let page = client.list(&listing).await?;
    ///     page.rows.iter().for_each(|row| println!("{:?}", row.key));
    ///     next = page.next;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`read`](Self::read). It is safe to request the same page again.
    ///
    /// # Cancellation
    /// The future can safely be dropped at any time.
    pub async fn list(&self, listing: &Listing) -> Result<Page, ReadError> {
        let body = postcard::to_vec(listing).unwrap_or_default().into();
        let answer =
            self.group(0).read_with_retries(crate::listing::first_slot(listing), "list", body).await?;
        values::decode(&answer).map_err(|reason| ReadError::Refused { reason })
    }

    /// Sends this token with every request. Use this if the nodes are built with `NodeBuilder::token`.
    #[must_use]
    pub fn token(self, token: Token) -> Self {
        Self { exchange: self.exchange.with_token(Some(token.clone())), token: Some(token), ..self }
    }

    /// Sets the timeout for each call. The default is 10 seconds, and the maximum is one year.
    #[must_use]
    pub fn within(self, within: Duration) -> Self {
        Self { within: within.min(MAX_TIMEOUT), ..self }
    }

    /// Makes [`write`](Self::write) fail with [`WriteError::NoSessions`] if the cluster does not support
    /// sessions. By default, the client writes without a session instead, and logs a warning once a minute.
    #[must_use]
    pub fn require_sessions(self) -> Self {
        Self { requires_sessions: true, ..self }
    }

    /// Writes a command and returns its reply. On success, the command is durable on a quorum, and the leader
    /// has applied it.
    ///
    /// The client retries until the call times out, using a session so that the command takes effect only
    /// once, however often it is sent. If the [cluster version](openraft_engine::ClusterVersion::SESSIONS)
    /// does not support sessions, the client never retries a command that may have been proposed.
    ///
    /// # Errors
    /// The [`WriteError`] tells you whether nothing was written or the outcome is unknown.
    ///
    /// # Cancellation
    /// If the future is dropped, the write may still take effect.
    pub async fn write(&self, command: A::Command) -> Result<A::Reply, WriteError> {
        let encoded = try_encode_value(&command).map_err(|error| WriteError::Refused {
            reason: format!("the command cannot be encoded: {error}"),
        })?;
        let body = Bytes::from(encoded);
        let end = self.env().now() + self.within;
        let key = A::keys().and_then(|keys| keys.of_command(&command));
        let reply = match self.slot_for(key).map_err(|reason| WriteError::Refused { reason })? {
            None => self.write_with_retries(body, end).await.map_err(|error| match error {
                WriteError::Moved { reason } if !self.names_group => WriteError::Refused { reason },
                error => error,
            })?,
            Some(slot) => Box::pin(self.write_to_slot(slot, body, end)).await?,
        };
        values::decode(&reply)
            .map_err(|cause| WriteError::OutcomeUnknown { reason: values::foreign_reply::<A::Reply>(&cause) })
    }

    /// Writes to the group that owns `slot`. It follows the slot to another group only after a definite
    /// refusal: if an attempt may have taken effect, only the session in the old group knows its outcome.
    async fn write_to_slot(&self, slot: u16, body: Bytes, end: Timestamp) -> Result<Bytes, WriteError> {
        loop {
            let routed = self.routed(slot, end).await.map_err(|error| match error {
                ReadError::Refused { reason } => WriteError::Refused { reason },
                error => WriteError::NotWritten { reason: error.to_string() },
            })?;
            match routed.write_with_retries(body.clone(), end).await {
                Err(WriteError::Moved { reason }) => {
                    if !attempts::has_time(Sent::Write, self.within, self.pause(end).await) {
                        return Err(WriteError::NotWritten { reason });
                    }
                }
                done => return done,
            }
        }
    }

    /// Sends a command until it is applied, is refused, cannot safely be retried, or times out. Returns the
    /// encoded reply.
    async fn write_with_retries(&self, body: Bytes, end: Timestamp) -> Result<Bytes, WriteError> {
        let mut session = self.session(end).await?;
        let mut path = session.next_write();
        let mut attempts = Attempts::new(self.within);
        let mut tries = CallState::default();
        loop {
            tries.may_retry = session.is_open();
            tries.session_epoch = session.epoch();
            let answer = self.ask(&path, body.clone(), end, &mut tries).await;
            match answer.map_err(|error| write_error(error, tries.is_final || !attempts.in_doubt())) {
                Ok(reply) => return Ok(reply),
                // Nothing was written, so it is safe to retry in a new session, or without one if the cluster
                // has stopped supporting them.
                Err(WriteError::SessionOver { reason } | WriteError::NoSessions { reason })
                    if session.is_open() && !attempts.in_doubt() =>
                {
                    attempts.failed(WriteError::NotWritten { reason }, false)?;
                    session.end();
                    session = self.session(end).await?;
                    path = session.next_write();
                    attempts.check_time(end.since(self.env().now()))?;
                }
                Err(error) => {
                    attempts.failed(error, session.is_open())?;
                    attempts.check_time(self.pause(end).await)?;
                }
            }
        }
    }

    /// Returns a session that no other write is using. Opens a new one if none is free.
    async fn session(&self, end: Timestamp) -> Result<SessionInUse<'_>, WriteError> {
        let mut attempts = Attempts::new(self.within);
        let mut tries = CallState::default();
        loop {
            let epoch = self.routes.cluster.known().epoch;
            if let Some(lent) = self.route.sessions.lend(self.requires_sessions, epoch) {
                return Ok(lent);
            }
            let reason = match self.ask("session", Bytes::new(), end, &mut tries).await {
                Ok(id) => match values::decode(&id) {
                    Ok(id) => return Ok(self.route.sessions.opened(id, epoch)),
                    Err(cause) => return Err(WriteError::Refused { reason: cause }),
                },
                Err(ErrorBody { code: Code::NoSessions | Code::UnknownRoute, message, .. }) => {
                    if self.requires_sessions {
                        return Err(WriteError::NoSessions { reason: message });
                    }
                    self.route.sessions.record_unsupported(&message);
                    continue;
                }
                // An unknown outcome is harmless here: a session whose id never arrived simply expires.
                Err(error) => match write_error(error, true) {
                    WriteError::NotWritten { reason } | WriteError::OutcomeUnknown { reason } => reason,
                    error => return Err(error),
                },
            };
            attempts.failed(WriteError::NotWritten { reason }, false)?;
            attempts.check_time(self.pause(end).await)?;
        }
    }

    /// Runs a query on a node, once that node's state is as fresh as `consistency` requires.
    ///
    /// # Errors
    /// Fails if no node responds in time, or if the nodes refuse the query.
    ///
    /// # Cancellation
    /// The future can safely be dropped at any time.
    pub async fn read(&self, query: A::Query, consistency: Consistency) -> Result<A::Answer, ReadError>
    where
        A::Query: Serialize,
        A::Answer: DeserializeOwned,
    {
        let encoded = try_encode_value(&query).map_err(|error| ReadError::Refused {
            reason: format!("the query cannot be encoded: {error}"),
        })?;
        let path = match consistency {
            Consistency::Linearizable => "read",
            Consistency::Lease => "read?consistency=lease",
            Consistency::Stale => "read?consistency=stale",
        };
        let key = A::keys().and_then(|keys| keys.of_query(&query));
        let slot = self.slot_for(key).map_err(|reason| ReadError::Refused { reason })?;
        let answer = self.read_with_retries(slot, path, encoded.into()).await?;
        values::decode(&answer)
            .map_err(|cause| ReadError::Refused { reason: values::unreadable::<A::Answer>(&cause) })
    }

    /// Waits until an entry after `index` has been applied, and returns the last applied index. A subsequent
    /// linearizable read sees that entry. To implement a watch, store events in the state and read the new
    /// ones after each call:
    ///
    /// ```no_run
    /// # use openraft_client::{Client, Consistency, Protocol, ReadError};
    /// # async fn run<A: Protocol<Query = usize, Answer = Vec<String>>>(client: Client<A>) -> Result<(), ReadError> {
    /// let (mut index, mut seen) = (0, 0);
    /// loop {
    ///     index = client.applied_beyond(index).await?;
    ///     for event in client.read(seen, Consistency::Linearizable).await? {
    ///         seen += 1;
    ///         println!("{event}");
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// This can wait indefinitely, and fails over to another node if one is partitioned or shuts down. A
    /// client for a [`key`](Self::key) follows its slot between groups, so it gets numbers that keep
    /// increasing across moves instead of one group's log indexes.
    ///
    /// # Errors
    /// Fails if no node that has a leader responds within the [call timeout](Self::within). Returns
    /// [`ReadError::HistoryCut`] if a restore or recovery lost the entry at `index`. With
    /// [keys](Protocol::keys) and a plan, the call is refused unless this client names a key or a group.
    ///
    /// # Cancellation
    /// The future can safely be dropped at any time.
    pub async fn applied_beyond(&self, index: u64) -> Result<u64, ReadError> {
        self.check_group_is_known().await?;
        let path = format!("applied?beyond={index}");
        loop {
            let answer = self.read_with_retries(self.slot, &path, Bytes::new()).await?;
            let applied: u64 = values::decode(&answer).map_err(|reason| ReadError::Refused { reason })?;
            if applied > index {
                return Ok(applied);
            }
        }
    }

    /// Refuses a keyless call that would silently go to group 0, although the plan puts all keys elsewhere.
    async fn check_group_is_known(&self) -> Result<(), ReadError> {
        if A::keys().is_none() || self.names_group || self.slot.is_some() {
            return Ok(());
        }
        // Any slot will do: a client stays unrouted only if there is no plan.
        let routed = self.routed(0, self.env().now() + self.within).await?;
        if routed.slot.is_some() {
            let reason = "the cluster has a group plan: choose what to watch with `key` or `group`";
            return Err(ReadError::Refused { reason: reason.to_owned() });
        }
        Ok(())
    }

    /// Retries a read-only request until a node answers or refuses it. With a `slot`, it follows that slot
    /// from group to group.
    async fn read_with_retries(
        &self,
        slot: Option<u16>,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, ReadError> {
        let end = self.env().now() + self.within;
        let Some(slot) = slot else { return self.read_from_group(path, body, end).await };
        loop {
            let routed = Box::pin(self.routed(slot, end)).await?;
            match Box::pin(routed.read_from_group(path, body.clone(), end)).await {
                Err(ReadError::Moved { reason }) => {
                    if !attempts::has_time(Sent::Read, self.within, self.pause(end).await) {
                        return Err(ReadError::NotConfirmed { within: self.within, reason });
                    }
                }
                done => return done,
            }
        }
    }

    /// Retries a read-only request in this client's group, until `end`.
    async fn read_from_group(&self, path: &str, body: Bytes, end: Timestamp) -> Result<Bytes, ReadError> {
        let mut tries = CallState::default();
        loop {
            let reason = match self.ask(path, body.clone(), end, &mut tries).await {
                Ok(answer) => return Ok(answer),
                Err(ErrorBody { code: Code::Moved, message, .. }) => {
                    return Err(ReadError::Moved { reason: message });
                }
                Err(error) => match attempts::next(Sent::Read, error.code.effect()) {
                    Next::Again | Next::AgainInDoubt | Next::Later | Next::LaterOrStop => error.message,
                    Next::Stop | Next::StopInDoubt => {
                        return Err(tries
                            .cut
                            .map_or(ReadError::Refused { reason: error.message }, ReadError::HistoryCut));
                    }
                },
            };
            if !attempts::has_time(Sent::Read, self.within, self.pause(end).await) {
                return Err(ReadError::NotConfirmed { within: self.within, reason });
            }
        }
    }

    fn env(&self) -> &Env {
        self.exchange.env()
    }

    /// Pauses before the next attempt, and returns the time that is left until `end`.
    async fn pause(&self, end: Timestamp) -> Duration {
        self.env().sleep_until(end.min(self.env().now() + PAUSE)).await;
        end.since(self.env().now())
    }

    /// Makes one attempt on one node, which may last until `end`. If no node responds, the error has the code
    /// that a node would use for the same effect.
    async fn ask(
        &self,
        path: &str,
        body: Bytes,
        end: Timestamp,
        tries: &mut CallState,
    ) -> Result<Bytes, ErrorBody> {
        if self.lacks_tls {
            let message =
                "an address starts with https://, but TLS is not configured: give the client certificates";
            return Err(ErrorBody::new(Code::Unauthorized, message));
        }
        let Some(target) = self.target() else {
            return Err(ErrorBody::new(Code::NotProposed, "the client has no addresses to connect to"));
        };
        let KnownCluster { id: cluster_id, epoch } = self.routes.cluster.known();
        // The new cluster may have the session, but lack the write that an earlier attempt made in it.
        if tries.session_epoch.is_some_and(|opened_in| opened_in != epoch) {
            let message = "the cluster was restored or recovered after the session was opened";
            return Err(ErrorBody::new(Code::SessionOver, message));
        }
        let left = end.since(self.env().now());
        let names_group_0 = self.names_group && A::keys().is_some();
        let mut request = Request::new(Method::POST, self.route.path(path, self.slot, names_group_0))
            .header("content-type", HeaderValue::from_static(POSTCARD))
            .header(WITHIN_HEADER, HeaderValue::from(left.as_millis() as u64))
            .body(body);
        if let Some(cluster_id) = cluster_id {
            request = request.header(CLUSTER_ID_HEADER, cluster_id);
        }
        let group_id = self.route.id.lock().clone();
        if let Some(group_id) = &group_id {
            request = request.header(GROUP_ID_HEADER, group_id.clone());
        }
        let has_others = self.route.targets.addresses().iter().any(|other| *other != target);
        let is_short = tries.may_retry && tries.unanswered < SHORT_TRIES && has_others;
        let answer = self.routes.suspects.ask(&self.exchange, &target, request, left, is_short).await;
        if answer.is_err() {
            tries.unanswered += 1;
        }
        let (effect, problem) = match answer {
            Ok(answer)
                if answer.status.is_success() && !self.routes.cluster.served(epoch, &answer.headers) =>
            {
                (Effect::Unknown, "belongs to a different cluster than the one this client uses".to_owned())
            }
            Ok(answer) => {
                let leader = answer.headers.get(LEADER_HEADER).and_then(|leader| leader.to_str().ok());
                if let Some(leader) = leader {
                    self.route.targets.leads(leader, self.env().now());
                }
                if answer.status.is_success() {
                    self.route.record_id(group_id.as_ref(), answer.headers.get(GROUP_ID_HEADER));
                    return Ok(answer.body);
                }
                if let Some(mut error) = refusal(&target, &answer) {
                    add_release_hint(path, &mut error);
                    self.reroute_after_refusal(&target, epoch, error.code, &answer.headers);
                    tries.record_refusal(&target, &error, &answer.headers);
                    return Err(error);
                }
                // A proxy may send this after the node has executed the request.
                let problem = format!(
                    "answered {}, which is not a node's response: is a node of this application running \
                     there?",
                    answer.status
                );
                (Effect::Unknown, problem)
            }
            // Report the timeout that the caller knows: that of the whole call, not of its last attempt.
            Err(NoAnswer::Silent(_)) => {
                (Effect::Unknown, format!("gave no answer within {}", HumanTime(self.within)))
            }
            Err(error) => {
                // If DNS is slow, a call does not have the time to resolve the names one after another.
                for address in self.route.targets.addresses() {
                    self.connect.prepare(address);
                }
                (error.effect(), error.to_string())
            }
        };
        let code = if effect == Effect::NotTaken {
            self.route.targets.avoid(&target, self.env().now());
            Code::NotProposed
        } else {
            self.route.targets.failed(&target);
            Code::OutcomeUnknown
        };
        let earlier =
            tries.refusal.as_ref().map(|earlier| format!("; earlier, {earlier}")).unwrap_or_default();
        Err(ErrorBody::new(code, format!("{target} {problem}{earlier}")))
    }

    /// Updates where the next attempt goes, after `target` refused a request that was sent in `epoch`.
    fn reroute_after_refusal(&self, target: &str, epoch: Epoch, code: Code, headers: &HeaderMap) {
        self.routes.cluster.refused(headers);
        // If the client has just switched to this node's cluster, the node will serve the next attempt.
        if self.routes.cluster.known().epoch == epoch {
            self.route.targets.failed(target);
        }
        if code == Code::Moved {
            self.routes.forget_slots();
            // The node that supplied the slot map may be partitioned, so fetch the next one elsewhere.
            let group_0 = self.routes.of(0);
            if let Some(source) = group_0.targets.current() {
                group_0.targets.failed(&source);
            }
        }
    }

    /// Picks the node for the next attempt. Skips nodes that recently failed to respond, unless all of them
    /// did.
    fn target(&self) -> Option<String> {
        let targets = &self.route.targets;
        let suspects = &self.routes.suspects;
        let now = self.env().now();
        let mut target = targets.current()?;
        if suspects.has(&target, now) && !targets.addresses().iter().all(|address| suspects.has(address, now))
        {
            for _ in 0..=targets.addresses().len() {
                targets.failed(&target);
                target = targets.current()?;
                if !suspects.has(&target, now) {
                    break;
                }
            }
        }
        Some(target)
    }
}

/// What one call remembers between its attempts.
struct CallState {
    /// Whether the request may be retried if it gets no response.
    may_retry: bool,
    /// For a write in a session, the epoch in which the session was opened.
    session_epoch: Option<Epoch>,
    /// How many attempts got no response.
    unanswered: u32,
    /// The last refusal from a node. It usually names the cause, so the error includes it if the next node
    /// does not respond.
    refusal: Option<String>,
    /// The history cut that the last refusal reported.
    cut: Option<HistoryCut>,
    /// Whether the last refusal also covers all earlier attempts. See [`FINAL_HEADER`].
    is_final: bool,
}

impl Default for CallState {
    fn default() -> Self {
        Self {
            may_retry: true,
            session_epoch: None,
            unanswered: 0,
            refusal: None,
            cut: None,
            is_final: false,
        }
    }
}

impl CallState {
    fn record_refusal(&mut self, target: &str, error: &ErrorBody, headers: &HeaderMap) {
        self.is_final = headers.contains_key(FINAL_HEADER);
        self.cut = headers.get(HISTORY_CUT_HEADER).and_then(history_cut);
        self.refusal = Some(format!("{target} answered: {}", error.message));
    }
}

/// Extends the advice for an unknown route if `path` is one that older releases do not have.
fn add_release_hint(path: &str, error: &mut ErrorBody) {
    if error.code != Code::UnknownRoute {
        return;
    }
    match path {
        "slots" => error.message += ". If the application already does, keys require release 0.3.0 or later",
        "list" => {
            error.message += ". If the application already does, listing requires release 0.4.0 or later"
        }
        _ => {}
    }
}

/// Converts a node's error into a write error. A node may answer "moved" based only on its copy of the plan,
/// which says nothing about earlier attempts. So unless the refusal `is_certain`, the write is retried in the
/// same group.
fn write_error(error: ErrorBody, is_certain: bool) -> WriteError {
    match error.code {
        Code::Moved if is_certain => WriteError::Moved { reason: error.message },
        Code::Moved => WriteError::NotWritten { reason: error.message },
        _ => error.into(),
    }
}

/// Parses the value of a [`HISTORY_CUT_HEADER`].
fn history_cut(header: &HeaderValue) -> Option<HistoryCut> {
    let (last_kept, resumed_at) = header.to_str().ok()?.split_once('-')?;
    Some(HistoryCut::new(last_kept.parse().ok()?, resumed_at.parse().ok()?))
}

fn after_scheme<'a>(address: &'a str, scheme: &str) -> Option<&'a str> {
    let (prefix, rest) = address.split_at_checked(scheme.len())?;
    prefix.eq_ignore_ascii_case(scheme).then_some(rest)
}

/// The `host:port` of an address that may be written as a URL.
fn host_and_port(address: &str) -> &str {
    let rest = after_scheme(address, "https://").or_else(|| after_scheme(address, "http://"));
    rest.map_or(address, |rest| rest.trim_end_matches('/'))
}

/// Extracts the error from `target`'s response. Returns `None` if the response did not come from a node.
fn refusal(target: &str, answer: &Answer) -> Option<ErrorBody> {
    if answer.requires_tls() {
        let message = format!("{target} accepts only TLS connections: give the client certificates");
        return Some(ErrorBody::new(Code::Unauthorized, message));
    }
    let mut error = ErrorBody::of(&answer.body)?;
    if error.code == Code::UnknownRoute {
        error.message =
            format!("{target} does not serve clients: call serve_clients() when building the node");
    }
    Some(error)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use super::*;
    use crate::{App, LogId, Resolver};

    #[derive(Clone, Default, Serialize, serde::Deserialize)]
    struct Nothing;

    impl App for Nothing {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, _: LogId<u64>, _: &()) {}

        fn query(&self, _: ()) {}
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_may_be_a_url_and_one_with_https_is_never_reached_in_plain_text() {
        let client =
            Client::<Nothing>::connect(["127.0.0.1:0", "http://127.0.0.2:0/", "HTTPS://127.0.0.3:0"]);
        assert_eq!(client.route.targets.addresses(), ["127.0.0.1:0", "127.0.0.2:0", "127.0.0.3:0"]);
        let error = client.write(()).await.unwrap_err();
        assert!(
            matches!(&error, WriteError::Refused { reason } if reason.contains("certificates")),
            "{error}"
        );
    }

    #[test]
    fn a_cut_is_two_indexes_and_nothing_else() {
        let (mut state, parse) = (1_u64, |text: String| history_cut(&text.parse().unwrap()));
        for shift in 0..64 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let kept = state >> shift;
            assert_eq!(parse(format!("{kept}-{state}")), Some(HistoryCut::new(kept, state)));
            for wrong in
                [format!("{kept}"), format!("{kept}-"), format!("-{state}"), format!("{kept}-{state}-1")]
            {
                assert_eq!(parse(wrong), None);
            }
        }
    }

    /// Notes when it is asked, and never answers.
    #[derive(Default)]
    struct Hanging(std::sync::Mutex<Vec<tokio::time::Instant>>);

    #[async_trait::async_trait]
    impl Resolver for Hanging {
        async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
            self.0.lock().unwrap().push(tokio::time::Instant::now());
            std::future::pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_one_slow_name_all_others_are_looked_up_together() {
        let (resolver, begun) = (Arc::new(Hanging::default()), tokio::time::Instant::now());
        let dialer = Dialer::new(None, CONNECT_TIMEOUT).with_resolver(resolver.clone());
        let client = Client::<Nothing>::connect((1..=7).map(|id| format!("node-{id}:7000")));
        let error = client.through(env_of_caller(), Arc::new(dialer)).write(()).await.unwrap_err();
        assert!(
            matches!(&error, WriteError::NotWritten { reason } if reason.contains("cannot be resolved")),
            "{error}"
        );
        let asked: Vec<_> = resolver.0.lock().unwrap().iter().map(|at| (*at - begun).as_secs()).collect();
        assert_eq!(asked, [0, 2, 2, 2, 2, 2, 2]);
    }
}
