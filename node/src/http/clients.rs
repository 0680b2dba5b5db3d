//! The routes through which programs that are no nodes use the application. [`Client`](crate::Client) is the other side, and
//! `docs/clients.md` describes them for other languages.

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use openraft_adapters::ClientSession;
use openraft_client::api::{LEADER_HEADER, POSTCARD};
use openraft_client::shared::values;
use openraft_client::{App, Consistency, ReadError, WriteError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::admin::error::{AdminError, AdminErrorCode};
use crate::app::shared::SharedApp;
use crate::app::types::NodeTypes;
use crate::raft_node::{RaftNode, WeakNode};

/// The node and its state. It does not keep the node alive.
struct Served<A: App> {
    node: WeakNode<NodeTypes<A>>,
    state: SharedApp<A>,
}

impl<A: App> Clone for Served<A> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), state: self.state.clone() }
    }
}

impl<A: App> Served<A> {
    fn node(&self) -> Result<RaftNode<NodeTypes<A>>, AdminError> {
        let gone = || AdminError::new(AdminErrorCode::Stopped, "the node has ended");
        self.node.upgrade().ok_or_else(gone)
    }
}

/// `/session`, `/write` and `/read`.
pub(crate) fn router<A: App>(node: &RaftNode<NodeTypes<A>>, state: SharedApp<A>) -> Router
where
    A::Query: DeserializeOwned,
    A::Answer: Serialize,
{
    Router::new()
        .route("/session", post(open_session::<A>))
        .route("/write", post(write::<A>))
        .route("/read", post(read::<A>))
        .with_state(Served { node: node.downgrade(), state })
}

/// How the values in a request and its answer are encoded.
#[derive(Clone, Copy)]
enum Form {
    Json,
    Postcard,
}

impl Form {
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

    /// The answer with `value`. A client may go to the leader itself the next time.
    fn answer(self, value: &impl Serialize, leader: Option<String>) -> Result<Response, String> {
        let mut answer = match self {
            Self::Json => {
                let encoded = serde_json::to_vec(value).map_err(|error| error.to_string())?;
                ([(header::CONTENT_TYPE, "application/json")], encoded).into_response()
            }
            Self::Postcard => {
                let encoded = postcard::to_stdvec(value).map_err(|error| error.to_string())?;
                ([(header::CONTENT_TYPE, POSTCARD)], encoded).into_response()
            }
        };
        if let Some(leader) = leader.and_then(|leader| leader.parse().ok()) {
            answer.headers_mut().insert(LEADER_HEADER, leader);
        }
        Ok(answer)
    }
}

/// The whole body, if it is as small as a command must be.
async fn whole<A: App>(node: &RaftNode<NodeTypes<A>>, body: Body) -> Result<bytes::Bytes, AdminError> {
    let read = node.read_body(body, node.config().max_proposal_bytes).await;
    read.map_err(|error| AdminError::new(error.code().into(), error.to_string()))
}

/// The answer of `/session`.
#[derive(Serialize)]
struct SessionAnswer {
    session: String,
}

async fn open_session<A: App>(
    State(served): State<Served<A>>,
    headers: HeaderMap,
) -> Result<Response, AdminError> {
    let node = served.node()?;
    let opened = node.open_session().await.map_err(|error| write_failed(&node, error))?;
    let answer = SessionAnswer { session: format!("{:032x}", opened.client_id) };
    Form::of(&headers)
        .answer(&answer, node.leader_elsewhere())
        .map_err(|cause| AdminError::new(AdminErrorCode::Refused, cause))
}

/// The query string of a write.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteQuery {
    session: Option<String>,
    number: Option<u64>,
}

/// The session in the query of a write, if there is one, and the number of the write in it.
fn session(uri: &Uri) -> Result<Option<ClientSession>, AdminError> {
    let asked = Query::try_from_uri(uri).map(|Query(WriteQuery { session, number })| (session, number));
    let session = match asked {
        Ok((None, None)) => return Ok(None),
        Ok((Some(session), Some(sequence @ 1..))) => u128::from_str_radix(&session, 16)
            .ok()
            .filter(|client_id| *client_id != ClientSession::TIME)
            .map(|client_id| ClientSession { client_id, sequence }),
        _ => None,
    };
    session.map(Some).ok_or_else(|| {
        let query = uri.query().unwrap_or_default();
        let message = format!(
            "the query `{query}` is not understood; use ?session=SESSION&number=N, with a session from POST session and \
             the number of the write in it, from 1 on"
        );
        AdminError::new(AdminErrorCode::BadQuery, message)
    })
}

fn write_failed<A: App>(node: &RaftNode<NodeTypes<A>>, error: WriteError) -> AdminError {
    AdminError { code: error.code().into(), message: error.into_reason(), leader: node.leader_elsewhere() }
}

async fn write<A: App>(
    State(served): State<Served<A>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, AdminError> {
    let (node, form, session) = (served.node()?, Form::of(&headers), session(&uri)?);
    let command: A::Command = form.decode(&whole::<A>(&node, body).await?)?;
    let written = node.write_in(session, command).await.map_err(|error| write_failed(&node, error))?;
    form.answer(&written.reply, node.leader_elsewhere()).map_err(|cause| {
        let message = format!("the write took effect, but its reply cannot be encoded: {cause}");
        AdminError::new(AdminErrorCode::OutcomeUnknown, message)
    })
}

/// The query string of a read.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadQuery {
    #[serde(default)]
    consistency: Option<String>,
}

fn consistency(uri: &Uri) -> Result<Consistency, AdminError> {
    let asked = Query::try_from_uri(uri).map(|Query(ReadQuery { consistency })| consistency);
    match asked.as_ref().map(|asked| asked.as_deref()) {
        Ok(None | Some("linearizable")) => Ok(Consistency::Linearizable),
        Ok(Some("lease")) => Ok(Consistency::Lease),
        Ok(Some("stale")) => Ok(Consistency::Stale),
        _ => {
            let query = uri.query().unwrap_or_default();
            let message = format!(
                "the query `{query}` is not understood; use ?consistency=linearizable, lease or stale"
            );
            Err(AdminError::new(AdminErrorCode::BadQuery, message))
        }
    }
}

async fn read<A: App>(
    State(served): State<Served<A>>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, AdminError>
where
    A::Query: DeserializeOwned,
    A::Answer: Serialize,
{
    let (node, form, consistency) = (served.node()?, Form::of(&headers), consistency(&uri)?);
    let query: A::Query = form.decode(&whole::<A>(&node, body).await?)?;
    node.confirm_read(consistency).await.map_err(|error| {
        let code = match &error {
            ReadError::LeasesOff => AdminErrorCode::BadQuery,
            ReadError::Stopped(_) => AdminErrorCode::Stopped,
            _ => AdminErrorCode::NotReady,
        };
        AdminError { leader: node.leader_elsewhere(), ..AdminError::new(code, error.to_string()) }
    })?;
    let answer = served.state.query(query).await;
    form.answer(&answer, node.leader_elsewhere()).map_err(|cause| {
        AdminError::new(AdminErrorCode::Refused, format!("the answer cannot be encoded: {cause}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn numbers_travel_in_json_without_a_change() {
        let answer = Form::Json.answer(&(u128::MAX, 0.1_f32), None).unwrap();
        let body = axum::body::to_bytes(answer.into_body(), 100).await.unwrap();
        assert_eq!(body, format!("[{},0.1]", u128::MAX));
        for number in (1..=1_000).map(|divisor| 1.0 / f64::from(divisor)) {
            assert_eq!(Form::Json.decode::<f64>(&serde_json::to_vec(&number).unwrap()), Ok(number));
        }
    }
}
