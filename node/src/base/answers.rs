//! JSON responses that need no router.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use openraft_client::api::{Code, ErrorBody};
use serde::Serialize;

use super::bodies::BodyError;

/// An error response in the node's standard format, which tells the receiver that it did not come from a proxy.
pub(crate) fn refusal(code: Code, message: &str) -> Response<Full<Bytes>> {
    with_status(code.status(), json(&ErrorBody::new(code, message)))
}

fn with_status(status: StatusCode, mut answer: Response<Full<Bytes>>) -> Response<Full<Bytes>> {
    *answer.status_mut() = status;
    answer
}

pub(crate) fn json(value: &impl Serialize) -> Response<Full<Bytes>> {
    padded_json(value, 0)
}

/// Like [`json`], but spaces follow the value until the body has `min_bytes`.
pub(crate) fn padded_json(value: &impl Serialize, min_bytes: usize) -> Response<Full<Bytes>> {
    let mut body = serde_json::to_vec(value).unwrap_or_default();
    body.resize(body.len().max(min_bytes), b' ');
    let mut answer = Response::new(Full::from(body));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// The response to any method other than `allowed` on a node-to-node path.
pub(crate) fn only_for_nodes(allowed: &'static str) -> Response<Full<Bytes>> {
    let mut answer = refusal(Code::MethodNotAllowed, "this path is only for requests between nodes");
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    answer
}

/// The response to a request whose body could not be read.
pub(crate) fn unreadable_body(error: &BodyError, message: &str) -> Response<Full<Bytes>> {
    with_status(error.status(), refusal(error.code(), message))
}
