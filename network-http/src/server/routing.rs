//! Where each request goes: to the application, to the part that serves peers, or back with a refusal.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use http::header::ORIGIN;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Either};
use hyper::body::{Body, Incoming};
use openraft_adapters::RaftTypeConfig;
use tower_service::Service;

use super::answer::{Answered, BoxError, HandlerError};
use super::origin::Origin;
use super::shared::SharedServer;
use super::{peer_requests, refusal};
use crate::role::Role;
use crate::wire::KNOWN_VERSION_HEADER;

/// The error of a node that requires TLS, for connections without a certificate. It needs no escaping in JSON.
const ONLY_TLS: &str = "it accepts only TLS connections: connect with a certificate that its CA has signed";
/// Why a request on a path for peers is refused.
const NOT_FOR_PEERS: &str =
    "this is its address for clients or metrics: use the one that the other nodes know";
const NO_NODE: &str = "your certificate is not that of a node: it lacks a DNS name node-ID.CLUSTER";
const FROM_A_PAGE: &str = "only nodes use this path, and this request comes from a web page";

pub(super) async fn handle<C, S, B>(
    mut request: Request<Incoming>,
    node: Arc<SharedServer<C>>,
    mut app: S,
    origin: Arc<Origin>,
) -> Answered
where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>>,
    S::Error: Into<BoxError>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let (path, visitor) = (request.uri().path(), &origin.visitor);
    if let Some(tls) = node.tls.as_ref().filter(|_| origin.shown.is_none()) {
        let is_probe = matches!(*request.method(), Method::GET | Method::HEAD) && tls.is_open_to_probe(path);
        if !is_probe {
            origin.in_plain_text.get_or_init(|| tls.in_plain_text(origin.remote.ip()));
            if visitor.lacks_certificate() {
                node.refusals.log(&origin.remote.ip().to_string(), "it came without a certificate");
                return Box::pin(refusal::refuse(request, &node, &origin, ONLY_TLS)).await;
            }
        }
    }
    if path.starts_with("/raft/") {
        // Here the guard decides about the token, which a peer may lack. Its place is kept after the handshake.
        let refusal = match visitor.role() == Some(Role::Node) {
            false if visitor.address_serves() == Role::Node => Some(NO_NODE),
            false => Some(NOT_FOR_PEERS),
            true => request.headers().contains_key(ORIGIN).then_some(FROM_A_PAGE),
        };
        if let Some(reason) = refusal {
            node.refusals.log(&origin.remote.ip().to_string(), reason);
            return Box::pin(refusal::refuse(request, &node, &origin, reason)).await;
        }
        // In a box, because every request of a client would otherwise allocate and copy this large future too.
        return Ok(Box::pin(peer_requests::serve_peer(request, node, origin))
            .await
            .map_err(HandlerError::of)?
            .map(Either::Left));
    }
    // A connection without a role gets no place: it ends after this request, or earlier if another one needs room.
    let role = visitor.role_with_token(node.raft.guard().tokens.get(), request.headers());
    let stays = role.is_some();
    if role == Some(Role::Node) && request.headers().contains_key(KNOWN_VERSION_HEADER) {
        origin.place.is_for_peer();
    } else if stays && !origin.place.is_for_client() {
        let response = refusal::full(origin.place.max()).map_err(HandlerError::of)?;
        return Ok(Box::pin(refusal::turn_away(request, &node, &origin, response)).await);
    }
    let version = request.version();
    request.extensions_mut().insert(visitor.clone());
    poll_fn(|cx| app.poll_ready(cx)).await.map_err(HandlerError::of)?;
    let mut response = app.call(request).await.map_err(HandlerError::of)?;
    if !stays {
        origin.end_after(version, &mut response);
    }
    Ok(response.map(|body| Either::Right(body.map_err(HandlerError::of).boxed_unsync())))
}
