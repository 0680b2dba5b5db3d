//! The client API: `PUT` and `GET /key` for values, `POST` and `DELETE /id` for members.

use bytes::Bytes;
use openraft_node::api::Effect;
use openraft_node::axum::Router;
use openraft_node::axum::body::Body;
use openraft_node::axum::extract::State;
use openraft_node::axum::http::header::{ALLOW, ORIGIN};
use openraft_node::axum::http::{HeaderMap, Method, StatusCode, Uri};
use openraft_node::axum::response::{IntoResponse, Response};
use openraft_node::{Consistency, Node, ReadError, WriteError};

use crate::flags::parse_url;
use crate::store::{Command, Store};

/// The largest value, in bytes.
const MAX_BODY_BYTES: u64 = 2 << 20;

/// An error for the client: a status and a message.
pub(crate) struct ApiError(StatusCode, pub(crate) String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        let status = match error.code().effect() {
            Effect::NotTaken | Effect::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            Effect::Refused => StatusCode::CONFLICT,
            _ => StatusCode::GATEWAY_TIMEOUT,
        };
        Self(status, error.to_string())
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        let message = match error {
            ReadError::NotConfirmed { reason, .. } => {
                format!("no leader confirmed the read: {reason}; ?consistency=stale needs no leader")
            }
            ReadError::NoMember { reason } => {
                format!(
                    "this node is not a member of its cluster: {reason}; ?consistency=stale reads its local \
                     state"
                )
            }
            error => error.to_string(),
        };
        Self(StatusCode::SERVICE_UNAVAILABLE, message)
    }
}

fn bad_request(message: String) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, message)
}

/// Every path is a key, so requests are routed only by their method.
pub(crate) fn router(node: Node<Store>) -> Router {
    Router::new().fallback(answer).with_state(node)
}

async fn answer(
    State(node): State<Node<Store>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let body = match node.read_body(body, MAX_BODY_BYTES).await {
        Ok(body) => body,
        Err(error) => return ApiError(error.status(), error.to_string()).into_response(),
    };
    let answered = match method {
        // This program has no pages. A browser sends the `POST` of any other page without asking, and every
        // method of a page whose name now points to this node (DNS rebinding).
        Method::PUT | Method::POST | Method::DELETE if headers.contains_key(ORIGIN) => {
            Err(ApiError(StatusCode::FORBIDDEN, "web pages are not allowed to make changes".to_owned()))
        }
        Method::PUT => put(&node, &uri, body).await,
        Method::GET => get(&node, &uri).await,
        Method::POST => add(&node, &uri, &body).await,
        Method::DELETE => remove(&node, &uri).await,
        _ => {
            let allowed = [(ALLOW, "PUT, GET, POST, DELETE")];
            return (
                StatusCode::METHOD_NOT_ALLOWED,
                allowed,
                "the supported methods are PUT, GET, POST and DELETE\n",
            )
                .into_response();
        }
    };
    answered.unwrap_or_else(IntoResponse::into_response)
}

fn done() -> Result<Response, ApiError> {
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn put(node: &Node<Store>, uri: &Uri, value: Bytes) -> Result<Response, ApiError> {
    node.write(Command::Put { key: key_of(uri), value }).await?;
    done()
}

async fn get(node: &Node<Store>, uri: &Uri) -> Result<Response, ApiError> {
    let consistency = consistency_of(uri)?;
    let key = key_of(uri);
    match node.read(key.clone(), consistency).await? {
        Some(value) => Ok(value.into_response()),
        None => Err(ApiError(StatusCode::NOT_FOUND, format!("there is no {key}"))),
    }
}

/// The value of `?consistency=`, which is not part of the key.
fn requested_consistency(uri: &Uri) -> Option<&str> {
    uri.query()?.strip_prefix("consistency=")
}

/// The key is the path including its query, as in etcd's example.
pub(crate) fn key_of(uri: &Uri) -> String {
    match uri.query() {
        Some(query) if requested_consistency(uri).is_none() => format!("{}?{query}", uri.path()),
        _ => uri.path().to_owned(),
    }
}

/// How fresh a read must be.
pub(crate) fn consistency_of(uri: &Uri) -> Result<Consistency, ApiError> {
    match requested_consistency(uri) {
        None | Some("linearizable") => Ok(Consistency::Linearizable),
        Some("stale") => Ok(Consistency::Stale),
        Some(other) => Err(bad_request(format!(
            "unknown consistency {other:?}: use consistency=linearizable (the default) or consistency=stale"
        ))),
    }
}

/// Announces a node, so that it is admitted when it asks to join. If it is a member already, it stays one.
async fn add(node: &Node<Store>, uri: &Uri, body: &[u8]) -> Result<Response, ApiError> {
    let (id, address) = announced(uri, body)?;
    // After this read, the node knows every membership change that was finished before.
    node.read(String::new(), Consistency::Linearizable).await?;
    let member = {
        let metrics = node.raft().metrics();
        let metrics = metrics.borrow();
        metrics.membership.membership.nodes().get(&id).map(|member| member.node.addr.clone())
    };
    match member {
        Some(known) if known == address => done(),
        Some(known) => Err(ApiError(
            StatusCode::CONFLICT,
            format!("node {id} is a member at http://{known}: DELETE /{id} first"),
        )),
        None => {
            node.write(Command::Announce { id, address }).await?;
            done()
        }
    }
}

/// The node that is announced, and its address.
pub(crate) fn announced(uri: &Uri, body: &[u8]) -> Result<(u64, String), ApiError> {
    let id = id_of(uri)?;
    let url =
        std::str::from_utf8(body).map_err(|error| bad_request(format!("the body is not a URL: {error}")))?;
    Ok((id, parse_url(url.trim()).map_err(bad_request)?))
}

/// Removes a member. Also succeeds if the node is not a member.
async fn remove(node: &Node<Store>, uri: &Uri) -> Result<Response, ApiError> {
    let id = id_of(uri)?;
    // Withdraw its announcement first. Otherwise it could rejoin immediately.
    node.write(Command::Withdraw { id }).await?;
    node.remove_member(id).await?;
    done()
}

fn id_of(uri: &Uri) -> Result<u64, ApiError> {
    match uri.path().trim_start_matches('/').parse() {
        Ok(id) if id > 0 => Ok(id),
        _ => Err(bad_request(format!("{} is not a node id: use a positive integer, such as /4", uri.path()))),
    }
}
