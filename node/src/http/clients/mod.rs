//! The routes through which external clients use the application. [`Client`](crate::Client) is the other side,
//! and `docs/clients.md` describes them for other languages.

mod by_key;
pub(crate) mod cluster_id;
mod forwarding;
mod group_id;
mod place;

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use openraft_adapters::codec::try_encode_value;
use openraft_adapters::{ClientSession, HistoryCut};
use openraft_client::api::{GROUP_HEADER, GROUP_ID_HEADER, HISTORY_CUT_HEADER, LEADER_HEADER, POSTCARD};
use openraft_client::shared::{one_slot, values};
use openraft_client::{Consistency, Listing, Operation, Protocol, ReadError, WriteError};
use openraft_engine::ClusterId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::cluster_id::OfThisCluster;
pub(super) use self::forwarding::FORWARDED_HEADER;
use self::place::{GroupRequest, Named, Place, RequestKind, record_failure};
use super::admin::error::{AdminError, AdminErrorCode};
use super::admin::weak_node::WeakNode;
use crate::base::deadline;

use crate::host::replica::Replica;
use crate::observe::status::leader_elsewhere;
use crate::plan::local::calls;
use crate::plan::local::keyed::{NAMES_NO_GROUP, slots_may_move};
use crate::plan::local::routes::slot_map;
use crate::records::record::RequestRecord;
use crate::request::submit;
use crate::routing::Known;
use crate::routing::calls::Answered;
use crate::state::SharedState;
use crate::state::groups::GroupStates;
use crate::state::keyed::{describe_command, describe_query, read_by_key, write_by_key, write_in};
use crate::state::watching::{await_applied, watched_slot};

/// The part of these routes that knows the application's types. A write or read takes the request body and the
/// slot that the client named, and returns the response body.
#[async_trait]
pub(crate) trait ServedApp: Send + Sync {
    async fn write(
        &self,
        node: &Replica,
        encoding: Encoding,
        session: Option<ClientSession>,
        slot: Option<u16>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError>;

    async fn read(
        &self,
        node: &Replica,
        encoding: Encoding,
        consistency: Consistency,
        slot: Option<u16>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError>;

    /// Routes a request to the group of its key. It is a read if `consistency` is set, and otherwise a write.
    async fn by_key(
        &self,
        node: &Replica,
        encoding: Encoding,
        consistency: Option<Consistency>,
        slot: Option<u16>,
        known: &Known,
        body: Bytes,
    ) -> Result<Answered<Vec<u8>>, AdminError>;

    /// `None` if `body` is not a command.
    fn describe_command(&self, encoding: Encoding, body: &[u8]) -> Option<Operation>;

    /// `None` if `body` is not a query.
    fn describe_query(&self, encoding: Encoding, body: &[u8]) -> Option<Operation>;

    /// Whether clients may list the table with this name.
    fn is_listed(&self, table: &str) -> bool;

    /// Waits until an entry after `index` is applied, or the long poll times out. Returns the last applied
    /// index, or the history cut that lost the entry at `index`. With a `slot`, it uses versions instead of
    /// indexes, because those keep increasing when the slot moves.
    async fn applied(
        &self,
        node: &Replica,
        slot: Option<u16>,
        index: u64,
    ) -> Result<Result<u64, HistoryCut>, AdminError>;
}

/// The time limit for `/applied`. It waits for at most half of this or of the client's timeout, so that the
/// client can still try another node.
const LONG_POLL_MS: u64 = 60_000;

impl<A: Protocol> GroupStates<A> {
    /// The state of `node`, if it can be read.
    fn readable(&self, node: &Replica) -> Result<SharedState<A>, AdminError> {
        let group = node.group().unwrap_or(0);
        let state = self.get(group).ok_or_else(|| no_replica(group))?;
        state.check().map(|()| state).map_err(|error| read_failed(node, &error))
    }
}

#[async_trait]
impl<A: Protocol> ServedApp for GroupStates<A>
where
    A::Query: DeserializeOwned,
    A::Answer: Serialize,
{
    async fn write(
        &self,
        node: &Replica,
        encoding: Encoding,
        session: Option<ClientSession>,
        slot: Option<u16>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError> {
        let command: A::Command = encoding.decode(&body)?;
        drop(body);
        check_slot::<A>(node, slot, &command)?;
        let written =
            write_in::<A>(node, session, command).await.map_err(|error| write_failed(node, error))?;
        encoding.encode_reply(&written.reply)
    }

    async fn read(
        &self,
        node: &Replica,
        encoding: Encoding,
        consistency: Consistency,
        slot: Option<u16>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError> {
        let query: A::Query = encoding.decode(&body)?;
        drop(body);
        RequestRecord::with_current(|record| record.add_read(describe_query::<A>(&query)));
        one_slot(slot, A::keys().and_then(|keys| keys.of_query(&query))).map_err(refused)?;
        let state = self.readable(node)?;
        node.confirmed(consistency).await.map_err(|error| read_failed(node, &error))?;
        let answer = state.query(query).await.map_err(|error| read_failed(node, &error))?;
        encoding.encode(&answer).map_err(|cause| {
            AdminError::new(AdminErrorCode::Refused, format!("the answer cannot be encoded: {cause}"))
        })
    }

    async fn by_key(
        &self,
        node: &Replica,
        encoding: Encoding,
        consistency: Option<Consistency>,
        slot: Option<u16>,
        known: &Known,
        body: Bytes,
    ) -> Result<Answered<Vec<u8>>, AdminError> {
        let Some(consistency) = consistency else {
            let command = encoding.decode(&body)?;
            check_slot::<A>(node, slot, &command)?;
            let written = write_by_key::<A>(node, slot, known, command).await;
            let reply = written.map_err(|error| AdminError::new(error.code().into(), error.into_reason()))?;
            return reply.try_map(|reply| encoding.encode_reply(&reply));
        };
        let read = read_by_key::<A>(node, slot, known, encoding.decode(&body)?, consistency).await;
        let answer = read.map_err(|error| AdminError { leader: None, ..read_failed(node, &error) })?;
        answer.try_map(|answer| encoding.encode_answer(&answer))
    }

    fn describe_command(&self, encoding: Encoding, body: &[u8]) -> Option<Operation> {
        Some(describe_command::<A>(&encoding.decode(body).ok()?))
    }

    fn describe_query(&self, encoding: Encoding, body: &[u8]) -> Option<Operation> {
        Some(describe_query::<A>(&encoding.decode(body).ok()?))
    }

    fn is_listed(&self, table: &str) -> bool {
        A::keys().is_some_and(|keys| keys.is_listed(table))
    }

    async fn applied(
        &self,
        node: &Replica,
        slot: Option<u16>,
        index: u64,
    ) -> Result<Result<u64, HistoryCut>, AdminError> {
        let state = self.readable(node)?;
        let within = deadline::cap_timeout_ms(LONG_POLL_MS) / 2;
        let gauges = state.gauges();
        let version_offset = watched_slot(gauges, slot)
            .map_err(|error| read_failed(node, &error))?
            .map_or(0, |(gate, _)| gate.version_offset());
        let waiting = await_applied(node, gauges, index.saturating_sub(version_offset).saturating_add(1));
        let applied = match node.host.env.timeout(within, waiting).await {
            Ok(applied) => applied,
            // A node that is cut off must not report that nothing is new.
            Err(_) => node.confirmed(Consistency::Linearizable).await.map(|_| gauges.applied().unwrap_or(0)),
        };
        let (applied, cut) = match applied {
            Err(ReadError::HistoryCut(cut)) => (gauges.applied().unwrap_or(0), Some(cut)),
            applied => (applied.map_err(|error| read_failed(node, &error))?, None),
        };
        let watched = watched_slot(gauges, slot).map_err(|error| read_failed(node, &error))?;
        let Some((gate, slot)) = watched else { return Ok(cut.map_or(Ok(applied), Err)) };
        // The client's version may come from another group.
        Ok(gate.cut(slot, index).map_or(Ok(applied + gate.version_offset()), Err))
    }
}

/// Checks that the command's key matches the slot that the client `named`. The log holds only the command, so
/// `apply` could not check the slot otherwise.
fn check_slot<A: Protocol>(
    node: &Replica,
    named: Option<u16>,
    command: &A::Command,
) -> Result<(), AdminError> {
    match A::keys().map(|keys| keys.of_command(command)) {
        Some(None) if named.is_some() && slots_may_move(node) => Err(refused(NAMES_NO_GROUP.to_owned())),
        key => one_slot(named, key.flatten()).map(drop).map_err(refused),
    }
}

fn refused(reason: String) -> AdminError {
    AdminError::new(AdminErrorCode::Refused, reason)
}

fn no_replica(group: u64) -> AdminError {
    AdminError::new(AdminErrorCode::NotReady, format!("this node has no replica of group {group}"))
}

/// Decodes the query string. `usage` describes its parameters, apart from those that select the group.
fn query<T: DeserializeOwned>(uri: &Uri, usage: &str) -> Result<(Named, T), AdminError> {
    let split = Named::split(uri.query().unwrap_or_default());
    let decoded = split.and_then(|(named, rest)| Some((named, serde_urlencoded::from_str(&rest).ok()?)));
    decoded.ok_or_else(|| not_understood(uri, usage))
}

fn not_understood(uri: &Uri, usage: &str) -> AdminError {
    let query = uri.query().unwrap_or_default();
    let message =
        format!("invalid query `{query}`; use {usage}; select a group with group=N, key=KEY or slot=N");
    AdminError::new(AdminErrorCode::BadQuery, message)
}

type Serving = State<(WeakNode, Arc<dyn ServedApp>)>;

/// `/session`, `/write`, `/read`, `/applied`, `/slots` and `/list`. They do not keep the node alive.
pub(crate) fn router(node: &Arc<Replica>, app: Arc<dyn ServedApp>) -> Router {
    Router::new()
        .route("/session", post(open_session))
        .route("/write", post(write))
        .route("/read", post(read))
        .route("/applied", post(applied))
        .route("/slots", post(slots))
        .route("/list", post(list))
        .with_state((WeakNode::of(node), app))
}

/// How the values in a request and its answer are encoded.
#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    Json,
    Postcard,
}

impl Encoding {
    fn of(headers: &HeaderMap) -> Self {
        let kind = headers.get(header::CONTENT_TYPE);
        if kind.is_some_and(|kind| kind == POSTCARD) { Self::Postcard } else { Self::Json }
    }

    fn decode<T: DeserializeOwned>(self, body: &[u8]) -> Result<T, AdminError> {
        let decoded = match self {
            Self::Json => serde_json::from_slice(body).map_err(|error| error.to_string()),
            Self::Postcard => values::decode_request(body),
        };
        decoded.map_err(|cause| {
            let message = format!("the body is not a valid {}: {cause}", std::any::type_name::<T>());
            AdminError::new(AdminErrorCode::BadQuery, message)
        })
    }

    fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, String> {
        match self {
            Self::Json => serde_json::to_vec(value).map_err(|error| error.to_string()),
            Self::Postcard => try_encode_value(value),
        }
    }

    fn encode_reply(self, reply: &impl Serialize) -> Result<Vec<u8>, AdminError> {
        self.encode(reply).map_err(|cause| {
            let message = format!("the write took effect, but its reply cannot be encoded: {cause}");
            AdminError::new(AdminErrorCode::OutcomeUnknown, message)
        })
    }

    fn encode_answer(self, answer: &impl Serialize) -> Result<Vec<u8>, AdminError> {
        self.encode(answer).map_err(|cause| refused(format!("the answer cannot be encoded: {cause}")))
    }

    /// Builds the response of `node` with this body. It names the leader, so that the client can go there
    /// directly next time.
    fn answer(self, node: &Replica, encoded: Vec<u8>) -> Response {
        let kind = match self {
            Self::Json => "application/json",
            Self::Postcard => POSTCARD,
        };
        let mut answer = ([(header::CONTENT_TYPE, kind)], encoded).into_response();
        if let Some(leader) = leader_elsewhere(node).and_then(|leader| leader.parse().ok()) {
            answer.headers_mut().insert(LEADER_HEADER, leader);
        }
        if let Some(group) = node.group() {
            answer.headers_mut().insert(GROUP_HEADER, group.into());
        }
        if let Some(id) = group_id::of(node).and_then(|id| group_id::header(&node.host, id)) {
            answer.headers_mut().insert(GROUP_ID_HEADER, id);
        }
        cluster_id::name(&node.host, &mut answer);
        answer
    }
}

/// Reads the body, up to the size limit of a command.
async fn read_whole_body(node: &Replica, body: Body) -> Result<Bytes, AdminError> {
    let read = node.read_body(body, node.host.config.max_proposal_bytes).await;
    read.map_err(|error| AdminError::new(error.code().into(), error.to_string()))
}

/// The answer of `/session`.
#[derive(Serialize)]
struct SessionAnswer {
    session: String,
}

/// The query string of `/session`.
#[derive(Debug, Deserialize)]
struct SessionQuery {}

async fn open_session(
    State((weak, _)): Serving,
    _: OfThisCluster,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, AdminError> {
    let (named, SessionQuery {}) = query(&uri, "no query for group 0")?;
    let group_0 = weak.node()?;
    let request = GroupRequest::new(&group_0, &named, &uri, &headers, RequestKind::OpenSession);
    let node = match request.find(Body::empty()).await? {
        Place::Here(replica, _) => replica,
        Place::Elsewhere(answer) => return Ok(answer),
    };
    let encoding = Encoding::of(&headers);
    let opened = submit::open_session(&node).await.map_err(|error| write_failed(&node, error));
    let opened = opened.inspect_err(|error| record_failure(&node, error))?;
    let mut session = format!("{:032x}", opened.client_id);
    if let Some(id) = group_id::of(&node) {
        session += &format!(".{id}");
        if let Some(group) = node.group()
            && slots_may_move(&node)
        {
            session += &format!(".{group}");
        }
    }
    let encoded = encoding.encode(&SessionAnswer { session }).map_err(refused)?;
    Ok(encoding.answer(&node, encoded))
}

/// The query string of a write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    session: Option<String>,
    number: Option<u64>,
}

/// The session of a write, including the write's sequence number.
#[derive(Clone, Copy)]
struct InSession {
    write: ClientSession,
    /// For a planned group: its id, and its number if slots may move.
    group_id: Option<ClusterId>,
    group: Option<u64>,
}

impl InSession {
    /// Parses `CLIENT_ID[.GROUP_ID[.GROUP]]`, as `/session` returns it.
    fn parse(session: &str, sequence: u64) -> Option<Self> {
        let mut parts = session.splitn(3, '.');
        let client_id = u128::from_str_radix(parts.next()?, 16).ok()?;
        if client_id == ClientSession::TIME {
            return None;
        }
        let group_id = match parts.next() {
            Some(id) => Some(group_id::parse(id)?),
            None => None,
        };
        let group = parts.next().map(str::parse).transpose().ok()?;
        Some(Self { write: ClientSession { client_id, sequence }, group_id, group })
    }
}

/// The group in the query of a write, and its session if it has one.
fn session(uri: &Uri) -> Result<(Named, Option<InSession>), AdminError> {
    let usage = "?session=SESSION&number=N, where SESSION comes from POST session and N numbers its writes, \
        starting at 1";
    let (named, WriteQuery { session, number }) = query(uri, usage)?;
    let session = match (session, number) {
        (None, None) => None,
        (Some(session), Some(sequence @ 1..)) => {
            Some(InSession::parse(&session, sequence).ok_or_else(|| not_understood(uri, usage))?)
        }
        _ => return Err(not_understood(uri, usage)),
    };
    Ok((named, session))
}

/// Serves a request that `node` [routes by key](Named::is_routed_by). The future is boxed so that those of all
/// other requests stay small.
fn serve_by_key<'a>(
    node: Arc<Replica>,
    app: &'a dyn ServedApp,
    headers: &'a HeaderMap,
    consistency: Option<Consistency>,
    slot: Option<u16>,
    body: Body,
) -> futures::future::BoxFuture<'a, Result<Response, AdminError>> {
    Box::pin(async move {
        forwarding::check_cluster(&node, headers)?;
        let known = group_id::known(&node.host, headers);
        let encoding = Encoding::of(headers);
        let body = read_whole_body(&node, body).await?;
        Ok(by_key::answer(
            encoding,
            &node,
            app.by_key(&node, encoding, consistency, slot, &known, body).await?,
        ))
    })
}

fn write_failed(node: &Replica, error: WriteError) -> AdminError {
    AdminError { code: error.code().into(), message: error.into_reason(), leader: leader_elsewhere(node) }
}

async fn write(
    State((weak, app)): Serving,
    _: OfThisCluster,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, AdminError> {
    let (named, session) = session(&uri)?;
    let group_0 = weak.node()?;
    let slot = named.slot;
    let named = match session {
        None if named.is_routed_by(&group_0) => {
            return serve_by_key(group_0, &*app, &headers, None, slot, body).await;
        }
        None => named,
        Some(session) => named.for_session(&group_0, session.group).await?,
    };
    let kind = RequestKind::Write { in_session: session.is_some() };
    let request = GroupRequest::new(&group_0, &named, &uri, &headers, kind).described_by(&*app);
    let (node, body) = match request.find(body).await? {
        Place::Here(replica, body) => (replica, body),
        Place::Elsewhere(answer) => return Ok(answer),
    };
    let encoding = Encoding::of(&headers);
    let body = read_whole_body(&node, body).await?;
    group_id::check_session(&node, session.and_then(|session| session.group_id))?;
    match app.write(&node, encoding, session.map(|session| session.write), slot, body).await {
        Err(error) if error.code == AdminErrorCode::Moved => Ok(forwarding::final_refusal(error)),
        written => Ok(encoding.answer(&node, written.inspect_err(|error| record_failure(&node, error))?)),
    }
}

/// The query string of a read.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadQuery {
    #[serde(default)]
    consistency: Option<String>,
}

/// The group and the consistency in the query of a read.
fn consistency(uri: &Uri) -> Result<(Named, Consistency), AdminError> {
    let usage = "?consistency=linearizable, lease or stale";
    let (named, ReadQuery { consistency }) = query(uri, usage)?;
    match consistency.as_deref() {
        None | Some("linearizable") => Ok((named, Consistency::Linearizable)),
        Some("lease") => Ok((named, Consistency::Lease)),
        Some("stale") => Ok((named, Consistency::Stale)),
        _ => Err(not_understood(uri, usage)),
    }
}

fn read_failed(node: &Replica, error: &ReadError) -> AdminError {
    let code = match error {
        ReadError::LeasesOff => AdminErrorCode::BadQuery,
        ReadError::HistoryCut(_) | ReadError::Refused { .. } => AdminErrorCode::Refused,
        ReadError::Moved { .. } => AdminErrorCode::Moved,
        ReadError::Stopped(_) => AdminErrorCode::Stopped,
        _ => AdminErrorCode::NotReady,
    };
    AdminError { code, message: error.to_string(), leader: leader_elsewhere(node) }
}

async fn read(
    State((weak, app)): Serving,
    _: OfThisCluster,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, AdminError> {
    let (named, consistency) = consistency(&uri)?;
    let group_0 = weak.node()?;
    if named.is_routed_by(&group_0) {
        return serve_by_key(group_0, &*app, &headers, Some(consistency), named.slot, body).await;
    }
    let request = GroupRequest::new(&group_0, &named, &uri, &headers, RequestKind::Read(consistency))
        .described_by(&*app);
    let (node, body) = match request.find(body).await? {
        Place::Here(replica, body) => (replica, body),
        Place::Elsewhere(answer) => return Ok(answer),
    };
    let encoding = Encoding::of(&headers);
    let body = read_whole_body(&node, body).await?;
    let answer = app.read(&node, encoding, consistency, named.slot, body).await;
    Ok(encoding.answer(&node, answer.inspect_err(|error| record_failure(&node, error))?))
}

/// The query string of `/applied`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AppliedQuery {
    beyond: u64,
}

async fn applied(
    State((weak, app)): Serving,
    _: OfThisCluster,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, AdminError> {
    let (named, AppliedQuery { beyond }) = query(&uri, "?beyond=INDEX")?;
    let group_0 = weak.node()?;
    let request = GroupRequest::new(&group_0, &named, &uri, &headers, RequestKind::LongPoll);
    let node = match request.find(Body::empty()).await? {
        Place::Here(replica, _) => replica,
        Place::Elsewhere(answer) => return Ok(answer),
    };
    let encoding = Encoding::of(&headers);
    let result = app.applied(&node, named.slot, beyond).await;
    match result.inspect_err(|error| record_failure(&node, error))? {
        Ok(applied) => Ok(encoding.answer(&node, encoding.encode(&applied).map_err(refused)?)),
        Err(cut) => {
            let header = [(HISTORY_CUT_HEADER, format!("{}-{}", cut.last_kept, cut.resumed_at))];
            Ok((header, read_failed(&node, &ReadError::HistoryCut(cut))).into_response())
        }
    }
}

async fn slots(
    State((weak, _)): Serving,
    _: OfThisCluster,
    headers: HeaderMap,
) -> Result<Response, AdminError> {
    let node = weak.node()?;
    let encoding = Encoding::of(&headers);
    let slots = slot_map(&node).map_err(|error| AdminError::new(error.code.into(), error.message))?;
    Ok(encoding.answer(&node, encoding.encode(&slots).map_err(refused)?))
}

async fn list(
    State((weak, app)): Serving,
    _: OfThisCluster,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, AdminError> {
    let node = weak.node()?;
    let encoding = Encoding::of(&headers);
    let listing: Listing = encoding.decode(&read_whole_body(&node, body).await?)?;
    if !app.is_listed(&listing.table) {
        return Err(refused(format!(
            "the application does not allow clients to list the table {:?} (`Keys::listed`)",
            listing.table
        )));
    }
    // Release 0.4.0 ignores the query, so an invalid one is ignored here too.
    let group = Named::split(uri.query().unwrap_or_default()).and_then(|(named, _)| named.group);
    let known = Known { group, ..group_id::known(&node.host, &headers) };
    let page = calls::list(&node, listing, &known).await.map_err(|error| read_failed(&node, &error))?;
    Ok(by_key::answer(encoding, &node, page.try_map(|page| encoding.encode_answer(&page))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_travel_in_json_without_a_change() {
        let body = Encoding::Json.encode(&(u128::MAX, 0.1_f32)).unwrap();
        assert_eq!(body, format!("[{},0.1]", u128::MAX).into_bytes());
        for number in (1..=1_000).map(|divisor| 1.0 / f64::from(divisor)) {
            assert_eq!(Encoding::Json.decode::<f64>(&serde_json::to_vec(&number).unwrap()), Ok(number));
        }
    }
}
