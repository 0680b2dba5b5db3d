//! The routes through which programs that are no nodes use the application. [`Client`](crate::Client) is the
//! other side, and `docs/clients.md` describes them for other languages.

pub(crate) mod cluster_id;
mod group_id;
mod routing;

use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use openraft_adapters::{ClientSession, HistoryCut};
use openraft_client::api::{GROUP_HEADER, GROUP_ID_HEADER, HISTORY_CUT_HEADER, LEADER_HEADER, POSTCARD};
use openraft_client::shared::attempts::Sent;
use openraft_client::shared::values;
use openraft_client::{Consistency, Protocol, ReadError, WriteError};
use openraft_engine::ClusterId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::cluster_id::OfThisCluster;
use self::routing::{Forwarded, Named};
use super::admin::error::{AdminError, AdminErrorCode};
use super::admin::weak_node::WeakNode;
use crate::base::deadline;
use crate::base::types::NodeTypes;
use crate::host::replica::Replica;
use crate::observe::status::leader_elsewhere;
use crate::plan::guards::serving_replica;
use crate::plan::routes::slot_map;
use crate::request::submit;
use crate::state::SharedState;
use crate::state::groups::GroupStates;
use crate::state::watching::await_applied;

/// The part of these routes that knows the application's types. Both methods take a body, and return that of
/// the answer.
#[async_trait]
pub(crate) trait ServedApp: Send + Sync {
    async fn write(
        &self,
        node: &Replica,
        form: Encoding,
        session: Option<ClientSession>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError>;

    async fn read(
        &self,
        node: &Replica,
        form: Encoding,
        consistency: Consistency,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError>;

    /// Waits until an entry after `index` is applied, or a while has passed. Returns the last one that is, or the cut
    /// that has lost the entry at `index`.
    async fn applied(&self, node: &Replica, index: u64) -> Result<Result<u64, HistoryCut>, AdminError>;
}

/// The longest time for which `/applied` waits for an entry. It waits at most half of the client's time, so that
/// the client can still ask another node.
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
        form: Encoding,
        session: Option<ClientSession>,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError> {
        let command: A::Command = form.decode(&body)?;
        drop(body);
        let written = submit::write::<NodeTypes<A>>(node, session, command)
            .await
            .map_err(|error| write_failed(node, error))?;
        form.encode(&written.reply).map_err(|cause| {
            let message = format!("the write took effect, but its reply cannot be encoded: {cause}");
            AdminError::new(AdminErrorCode::OutcomeUnknown, message)
        })
    }

    async fn read(
        &self,
        node: &Replica,
        form: Encoding,
        consistency: Consistency,
        body: Bytes,
    ) -> Result<Vec<u8>, AdminError> {
        let query: A::Query = form.decode(&body)?;
        drop(body);
        let state = self.readable(node)?;
        node.confirmed(consistency).await.map_err(|error| read_failed(node, &error))?;
        let answer = state.query(query).await.map_err(|error| read_failed(node, &error))?;
        form.encode(&answer).map_err(|cause| {
            AdminError::new(AdminErrorCode::Refused, format!("the answer cannot be encoded: {cause}"))
        })
    }

    async fn applied(&self, node: &Replica, index: u64) -> Result<Result<u64, HistoryCut>, AdminError> {
        let (state, within) = (self.readable(node)?, deadline::time_for(LONG_POLL_MS) / 2);
        let waiting = await_applied(node, state.gauges(), index.saturating_add(1));
        let applied = match node.host.env.timeout(within, waiting).await {
            Ok(applied) => applied,
            // "Nothing new" must not come from a node that is cut off.
            Err(_) => {
                node.confirmed(Consistency::Linearizable).await.map(|_| state.gauges().applied().unwrap_or(0))
            }
        };
        match applied {
            Err(ReadError::HistoryCut(cut)) => Ok(Err(cut)),
            applied => applied.map(Ok).map_err(|error| read_failed(node, &error)),
        }
    }
}

fn no_replica(group: u64) -> AdminError {
    AdminError::new(AdminErrorCode::NotReady, format!("this node has no replica of the group {group}"))
}

/// Where the group of a request is.
enum Place<'a> {
    /// The first value keeps the node alive, and the second is its replica.
    Here(Arc<Replica>, Arc<Replica>),
    Elsewhere(Forwarded<'a>, Vec<String>),
}

impl<'a> Place<'a> {
    fn of(weak: &WeakNode, named: &Named, uri: &'a Uri, headers: &'a HeaderMap) -> Result<Self, AdminError> {
        let node = weak.node()?;
        routing::check_cluster(&node, headers)?;
        let group = named.group(&node)?;
        if group == 0 {
            return Ok(Self::Here(node.clone(), node));
        }
        let takes_part = |replica: &Replica| {
            let metrics = replica.raft.metrics();
            !metrics.is_broken() && !metrics.removed && replica.raft.state_loss().is_none()
        };
        let replica = serving_replica(&node.host, group);
        replica.iter().try_for_each(|replica| group_id::check_not_replaced(replica, headers))?;
        let replica = match replica {
            Some(replica) if takes_part(&replica) && !replica.raft.refuses_clients() => {
                return Ok(Self::Here(node, Arc::new(replica)));
            }
            other => other,
        };
        let forwarded = Forwarded { node, group, uri, headers };
        match (forwarded.targets(), replica) {
            (Ok(targets), _) => Ok(Self::Elsewhere(forwarded, targets)),
            // It says why it does not serve.
            (Err(_), Some(replica)) => Ok(Self::Here(forwarded.node, Arc::new(replica))),
            (Err(error), None) => Err(error),
        }
    }
}

/// Passes a request on, with its body. In a box, so that the futures of all other requests do not grow.
fn pass_on<'a>(
    forwarded: Forwarded<'a>,
    targets: Vec<String>,
    body: Body,
    sent: Sent,
    limit_ms: u64,
) -> futures::future::BoxFuture<'a, Result<Response, AdminError>> {
    Box::pin(
        async move { forwarded.send(targets, whole(&forwarded.node, body).await?, sent, limit_ms).await },
    )
}

/// Decodes the query string. `usage` says what it may have besides the group.
fn query<T: DeserializeOwned>(uri: &Uri, usage: &str) -> Result<(Named, T), AdminError> {
    let split = Named::split(uri.query().unwrap_or_default());
    let decoded = split.and_then(|(named, rest)| Some((named, serde_urlencoded::from_str(&rest).ok()?)));
    decoded.ok_or_else(|| not_understood(uri, usage))
}

fn not_understood(uri: &Uri, usage: &str) -> AdminError {
    let query = uri.query().unwrap_or_default();
    let message = format!(
        "the query `{query}` is not understood; use {usage}; group=N, key=KEY or slot=N names a group"
    );
    AdminError::new(AdminErrorCode::BadQuery, message)
}

type Serving = State<(WeakNode, Arc<dyn ServedApp>)>;

/// `/session`, `/write`, `/read`, `/applied` and `/slots`. They do not keep the node alive.
pub(crate) fn router(node: &Arc<Replica>, app: Arc<dyn ServedApp>) -> Router {
    Router::new()
        .route("/session", post(open_session))
        .route("/write", post(write))
        .route("/read", post(read))
        .route("/applied", post(applied))
        .route("/slots", post(slots))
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
            Self::Postcard => values::decode(body),
        };
        decoded.map_err(|cause| {
            let message = format!("the body is no {}: {cause}", std::any::type_name::<T>());
            AdminError::new(AdminErrorCode::BadQuery, message)
        })
    }

    fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, String> {
        match self {
            Self::Json => serde_json::to_vec(value).map_err(|error| error.to_string()),
            Self::Postcard => postcard::to_stdvec(value).map_err(|error| error.to_string()),
        }
    }

    /// The answer of `node` with this body. It names the leader, so that the client may go there the next
    /// time.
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
        if let Some(id) = group_id::header(node) {
            answer.headers_mut().insert(GROUP_ID_HEADER, id);
        }
        cluster_id::name(&node.host, &mut answer);
        answer
    }
}

/// The whole body, if it is as small as a command must be.
async fn whole(node: &Replica, body: Body) -> Result<Bytes, AdminError> {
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
    // It may be repeated like a read: a session that nobody uses expires.
    let (named, SessionQuery {}) = query(&uri, "none for the group 0")?;
    let (_alive, node) = match Place::of(&weak, &named, &uri, &headers)? {
        Place::Here(alive, replica) => (alive, replica),
        Place::Elsewhere(forwarded, targets) => {
            let limit_ms = forwarded.node.host.config.write_timeout_ms;
            return pass_on(forwarded, targets, Body::empty(), Sent::Read, limit_ms).await;
        }
    };
    let form = Encoding::of(&headers);
    let opened = submit::open_session(&node).await.map_err(|error| write_failed(&node, error))?;
    let in_group = group_id::of(&node).map(|id| format!(".{id}")).unwrap_or_default();
    let encoded = form.encode(&SessionAnswer { session: format!("{:032x}{in_group}", opened.client_id) });
    Ok(form.answer(&node, encoded.map_err(|cause| AdminError::new(AdminErrorCode::Refused, cause))?))
}

/// The query string of a write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    session: Option<String>,
    number: Option<u64>,
}

/// The group in the query of a write, and its session with the number of the write in it, if there is one. The session
/// of a planned group also has the id of that.
fn session(uri: &Uri) -> Result<(Named, Option<ClientSession>, Option<ClusterId>), AdminError> {
    let usage = "?session=SESSION&number=N, with a session from POST session and the number of the write in it, from 1 on";
    let (named, WriteQuery { session, number }) = query(uri, usage)?;
    let parse = |session: &str, sequence| {
        let (client_id, opened_in) = match session.split_once('.') {
            Some((client_id, opened_in)) => (client_id, Some(group_id::parse(opened_in)?)),
            None => (session, None),
        };
        let client_id = u128::from_str_radix(client_id, 16).ok().filter(|id| *id != ClientSession::TIME)?;
        Some((Some(ClientSession { client_id, sequence }), opened_in))
    };
    let parsed = match (session, number) {
        (None, None) => Some((None, None)),
        (Some(session), Some(sequence @ 1..)) => parse(&session, sequence),
        _ => None,
    };
    parsed.map(|(session, opened_in)| (named, session, opened_in)).ok_or_else(|| not_understood(uri, usage))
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
    let (named, session, opened_in) = session(&uri)?;
    let (_alive, node) = match Place::of(&weak, &named, &uri, &headers)? {
        Place::Here(alive, replica) => (alive, replica),
        Place::Elsewhere(forwarded, targets) => {
            let limit_ms = forwarded.node.host.config.write_timeout_ms;
            return pass_on(forwarded, targets, body, Sent::write(session.is_some(), false), limit_ms).await;
        }
    };
    let form = Encoding::of(&headers);
    let body = whole(&node, body).await?;
    group_id::check_session(&node, opened_in)?;
    let reply = app.write(&node, form, session, body).await?;
    Ok(form.answer(&node, reply))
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
        ReadError::HistoryCut(_) => AdminErrorCode::Refused,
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
    let (_alive, node) = match Place::of(&weak, &named, &uri, &headers)? {
        Place::Here(alive, replica) => (alive, replica),
        Place::Elsewhere(forwarded, targets) => {
            let limit_ms = forwarded.node.host.config.read_timeout_ms;
            return pass_on(forwarded, targets, body, Sent::Read, limit_ms).await;
        }
    };
    let form = Encoding::of(&headers);
    let body = whole(&node, body).await?;
    let answer = app.read(&node, form, consistency, body).await?;
    Ok(form.answer(&node, answer))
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
    let (_alive, node) = match Place::of(&weak, &named, &uri, &headers)? {
        Place::Here(alive, replica) => (alive, replica),
        Place::Elsewhere(forwarded, targets) => {
            return pass_on(forwarded, targets, Body::empty(), Sent::Read, LONG_POLL_MS).await;
        }
    };
    let form = Encoding::of(&headers);
    let encoded = match app.applied(&node, beyond).await? {
        Ok(applied) => form.encode(&applied),
        Err(cut) => {
            let named = [(HISTORY_CUT_HEADER, format!("{}-{}", cut.last_kept, cut.resumed_at))];
            return Ok((named, read_failed(&node, &ReadError::HistoryCut(cut))).into_response());
        }
    };
    Ok(form.answer(&node, encoded.map_err(|cause| AdminError::new(AdminErrorCode::Refused, cause))?))
}

async fn slots(
    State((weak, _)): Serving,
    _: OfThisCluster,
    headers: HeaderMap,
) -> Result<Response, AdminError> {
    let (node, form) = (weak.node()?, Encoding::of(&headers));
    let slots = slot_map(&node).map_err(|error| AdminError::new(error.code.into(), error.message))?;
    Ok(form
        .answer(&node, form.encode(&slots).map_err(|cause| AdminError::new(AdminErrorCode::Refused, cause))?))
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
