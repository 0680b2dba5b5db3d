//! Responses to requests that are not served. Their connections are closed.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Limited};
use hyper::body::Incoming;

use super::answer::{Answered, AnyBody, HandlerError};
use super::origin::Origin;
use super::shared::SharedServer;
use crate::body::FrameBody;
use crate::options::MAX_SMALL_FRAME_BYTES;
use crate::tls::REQUIRES_TLS_HEADER;
use crate::wire::handshake::Refusal;
use crate::wire::{StreamKind, VERSION_HEADER, WIRE_VERSION};

/// Answers a client that is not served, and ends its connection.
async fn reject_and_close(
    request: Request<Incoming>,
    server: &SharedServer,
    origin: &Origin,
    mut response: Response<FrameBody>,
) -> Response<AnyBody> {
    let version = request.version();
    // If the connection closed with a part of the request unread, the client might not get the answer.
    let rest = Limited::new(request.into_body(), MAX_SMALL_FRAME_BYTES as usize).collect();
    let _ = tokio::time::timeout(server.limits.handshake_timeout, rest).await;
    origin.end_after(version, &mut response);
    response.map(Either::Left)
}

/// Refuses a request permanently. Nodes of all releases and the clients of `openraft-node` understand from the
/// response that nothing was done.
pub(super) async fn refuse(
    request: Request<Incoming>,
    server: Arc<SharedServer>,
    origin: Arc<Origin>,
    reason: &'static str,
) -> Answered {
    let body = match request.uri().path() {
        path if StreamKind::from_path(path).is_some() => {
            let frame = Refusal { reason: reason.to_owned(), lasting: true }.to_frame();
            return Ok(Response::new(Either::Left(FrameBody::fixed(frame))));
        }
        path if path.starts_with("/raft/") => reason.to_owned(),
        _ => not_ready(reason),
    };
    let mut response = Response::builder().status(StatusCode::FORBIDDEN).header(VERSION_HEADER, WIRE_VERSION);
    if origin.visitor.lacks_certificate() {
        response = response.header(REQUIRES_TLS_HEADER, "1");
    }
    let response =
        response.header(CONTENT_TYPE, "application/json").body(FrameBody::fixed(Bytes::from(body)));
    Ok(reject_and_close(request, &server, &origin, response.map_err(HandlerError::of)?).await)
}

/// Rejects a client because the connection limit has been reached.
pub(super) async fn too_many_connections(
    request: Request<Incoming>,
    server: Arc<SharedServer>,
    origin: Arc<Origin>,
) -> Answered {
    let max = origin.ticket.max();
    let message =
        format!("this node has reached its limit of {max} connections: try another node, or try again later");
    let body = not_ready(&message);
    let response = Response::builder().status(StatusCode::SERVICE_UNAVAILABLE).header(RETRY_AFTER, "1");
    let response =
        response.header(CONTENT_TYPE, "application/json").body(FrameBody::fixed(Bytes::from(body)));
    Ok(reject_and_close(request, &server, &origin, response.map_err(HandlerError::of)?).await)
}

/// The body for a client that is not served: nothing was done, and another node may take the request. The
/// clients of `openraft-node` read it as an error of a node.
fn not_ready(message: &str) -> String {
    serde_json::json!({ "code": "not_ready", "message": message }).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_refusal_is_json_whatever_its_reason_contains() {
        assert_eq!(super::not_ready("a \"name\""), r#"{"code":"not_ready","message":"a \"name\""}"#);
    }
}
