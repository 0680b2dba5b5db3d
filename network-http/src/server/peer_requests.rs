//! The requests that only other nodes send: those that open a stream, and the plain ones.

use std::sync::Arc;

use bytes::Bytes;
use http::header::ALLOW;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use openraft_adapters::JoinReply;
use openraft_engine::{BasicNode, ClusterVersion};

use super::origin::Origin;
use super::service::GroupAnswer;
use super::shared::SharedServer;
use super::stream;
use crate::body::FrameBody;
use crate::options::MAX_SMALL_FRAME_BYTES;
use crate::wire::addressing::NodeName;
use crate::wire::handshake::Refusal;
use crate::wire::{
    self, FORM_PATH, GROUP_PATH, JOIN_PATH, KNOWN_VERSION_HEADER, REPAIR_PATH, RESUME_HEADER, StreamKind,
    TOKEN_PATH, VERSION_HEADER, WIRE_VERSION,
};

/// The body of an answer, or the status and the text of an error.
type PeerAnswer = Result<FrameBody, (StatusCode, String)>;

/// Answers a request that only other nodes send.
pub(super) async fn serve_peer(
    request: Request<Incoming>,
    server: Arc<SharedServer>,
    origin: Arc<Origin>,
) -> http::Result<Response<FrameBody>> {
    let resumes = request.headers().contains_key(RESUME_HEADER);
    let mut answered_by = None;
    let body = if request.method() != Method::POST {
        Err((StatusCode::METHOD_NOT_ALLOWED, "this path is for nodes only, and requires POST\n".to_owned()))
    } else if let Some(message) = other_version(&request) {
        Err((StatusCode::BAD_REQUEST, message))
    } else if let Err(reason) = server.guard.check(request.uri().path(), request.headers()) {
        refuse_token(request, &server, &origin, reason).await
    } else if let Some(kind) = StreamKind::from_path(request.uri().path()) {
        Ok(stream::open(kind, request, server, origin))
    } else {
        serve_plain(request, &server, &origin, &mut answered_by).await
    };
    let (status, body) = match body {
        Ok(body) => (StatusCode::OK, body),
        Err((status, message)) => (status, FrameBody::fixed(Bytes::from(message))),
    };
    let mut response = Response::builder().status(status).header(VERSION_HEADER, WIRE_VERSION);
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response = response.header(ALLOW, "POST");
    }
    if resumes {
        response = response.header(RESUME_HEADER, 1);
    }
    if let Some((me, headers)) = answered_by.zip(response.headers_mut()) {
        me.write(headers);
    }
    response.header(KNOWN_VERSION_HEADER, ClusterVersion::NEWEST.0).body(body)
}

/// Answers a request that opens no stream. Sets `answered_by` if the answer must name this node.
async fn serve_plain(
    request: Request<Incoming>,
    server: &SharedServer,
    origin: &Origin,
    answered_by: &mut Option<NodeName>,
) -> PeerAnswer {
    let (head, body) = request.into_parts();
    let headers = &head.headers;
    let peers = &*server.peers;
    let known = wire::known_version(headers);
    let answer: Bytes = match head.uri.path() {
        TOKEN_PATH => {
            if !peers.is_running() {
                return Err((StatusCode::FORBIDDEN, "it is starting".to_owned()));
            }
            if let Err(reason) = server.guard.compare(headers) {
                server.refusals.log_denial(&origin.remote.ip().to_string(), reason);
                return Err((StatusCode::FORBIDDEN, reason.to_owned()));
            }
            peers.own_replica().into()
        }
        FORM_PATH => {
            let body = read(body, server).await?;
            peers.form(&body, origin).await.map_err(|e| undecodable("bootstrap", &e))?.into()
        }
        JOIN_PATH => {
            let body = read(body, server).await?;
            // The token may have become required while the body arrived.
            let token = server.guard.check(JOIN_PATH, headers);
            peers.join(&body, known, origin, token).await.map_err(|e| undecodable("join", &e))?.into()
        }
        GROUP_PATH => {
            let body = read(body, server).await?;
            let answer = peers.about_group(&body, known, origin, NodeName::read(headers)).await;
            match answer.map_err(|e| undecodable("group", &e))? {
                GroupAnswer::Reply(reply, by) => {
                    *answered_by = by;
                    reply.into()
                }
                GroupAnswer::Misdirected(reason) => return Err((StatusCode::MISDIRECTED_REQUEST, reason)),
            }
        }
        REPAIR_PATH => {
            let body = read(body, server).await?;
            peers.repair(&body, known, origin).await.map_err(|e| undecodable("repair", &e))?
        }
        _ => return Err((StatusCode::NOT_FOUND, "no such peer endpoint\n".to_owned())),
    };
    Ok(FrameBody::fixed(answer))
}

/// Refuses a request for its token, in the form that nodes of all releases expect on its path.
async fn refuse_token(
    request: Request<Incoming>,
    server: &SharedServer,
    origin: &Origin,
    reason: String,
) -> PeerAnswer {
    server.refusals.log_denial(&origin.remote.ip().to_string(), &reason);
    if StreamKind::from_path(request.uri().path()).is_some() {
        return Ok(FrameBody::fixed(Refusal { reason, lasting: true }.to_frame()));
    }
    let joins = request.uri().path() == JOIN_PATH;
    // If a part of the request stayed unread, the peer might not get the answer.
    let _ = read(request.into_body(), server).await;
    if joins {
        // The node would retry after an HTTP error. A refusal contains no node, so the node type does not
        // matter.
        return Ok(FrameBody::fixed(wire::to_payload(&JoinReply::<BasicNode>::Refused { reason }).into()));
    }
    Err((StatusCode::FORBIDDEN, reason))
}

/// The error message for a plain request from a node with another wire version; `None` if the version is
/// right. On streams, the handshake checks this.
fn other_version(request: &Request<Incoming>) -> Option<String> {
    if ![FORM_PATH, JOIN_PATH, GROUP_PATH, REPAIR_PATH].contains(&request.uri().path()) {
        return None;
    }
    let theirs =
        request.headers().get(VERSION_HEADER).and_then(|value| value.to_str().ok()).unwrap_or("unknown");
    (theirs != WIRE_VERSION.to_string()).then(|| wire::other_version(theirs))
}

/// Reads the body of a plain request.
async fn read(body: Incoming, server: &SharedServer) -> Result<Bytes, (StatusCode, String)> {
    let reading = Limited::new(body, MAX_SMALL_FRAME_BYTES as usize).collect();
    match tokio::time::timeout(server.limits.handshake_timeout, reading).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err((StatusCode::BAD_REQUEST, format!("the request cannot be read: {error}\n"))),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the request did not arrive in time\n".to_owned())),
    }
}

/// The error for a body that is not a valid request of the kind `what`.
fn undecodable(what: &str, reason: &str) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, format!("this is not a valid {what} request: {reason}\n"))
}
