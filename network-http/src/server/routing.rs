//! Where each request goes: to the application, to the part that serves peers, or back with a refusal.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::ORIGIN;
use http::{Method, Request};
use http_body_util::Either;
use hyper::body::Incoming;

use super::answer::{Answered, HandlerError};
use super::application::Application;
use super::origin::Origin;
use super::shared::SharedServer;
use super::{peer_requests, refusal};
use crate::role::Role;
use crate::wire::KNOWN_VERSION_HEADER;

/// The error of a node that requires TLS, for connections without a certificate.
const ONLY_TLS: &str = "it accepts only TLS connections: connect with a certificate signed by its CA";
/// Why a request on a path for peers is refused.
const NOT_FOR_PEERS: &str = "this is its client or metrics address: use the address that the other nodes use";
const NOT_A_NODE_CERTIFICATE: &str =
    "your certificate is not a node certificate: it lacks a DNS name of the form node-ID.CLUSTER";
const FROM_A_PAGE: &str = "this path is for nodes only, and this request came from a web page";

/// Decides who answers a request, and returns the future of its answer.
pub(super) fn handle(
    mut request: Request<Incoming>,
    server: &Arc<SharedServer>,
    app: &dyn Application,
    origin: &Arc<Origin>,
) -> BoxFuture<'static, Answered> {
    let path = request.uri().path();
    let visitor = &origin.visitor;
    if origin.peer_certificate.is_none()
        && let Some(tls) = &server.tls
    {
        let is_probe = matches!(*request.method(), Method::GET | Method::HEAD) && tls.is_open_to_probe(path);
        if !is_probe {
            origin.in_plain_text.get_or_init(|| tls.in_plain_text(origin.remote.ip()));
            if visitor.lacks_certificate() {
                server
                    .refusals
                    .log_denial(&origin.remote.ip().to_string(), "it connected without a certificate");
                return refusal::refuse(request, server.clone(), origin.clone(), ONLY_TLS).boxed();
            }
        }
    }
    if path.starts_with("/raft/") {
        // On these paths the guard checks the token, which a peer may lack. The connection only counts as a
        // peer's after the handshake.
        let refusal = match visitor.role() == Some(Role::Node) {
            false if visitor.address_serves() == Role::Node => Some(NOT_A_NODE_CERTIFICATE),
            false => Some(NOT_FOR_PEERS),
            true => request.headers().contains_key(ORIGIN).then_some(FROM_A_PAGE),
        };
        if let Some(reason) = refusal {
            server.refusals.log_denial(&origin.remote.ip().to_string(), reason);
            return refusal::refuse(request, server.clone(), origin.clone(), reason).boxed();
        }
        let answer = peer_requests::serve_peer(request, server.clone(), origin.clone());
        return answer.map(|answer| Ok(answer.map_err(HandlerError::of)?.map(Either::Left))).boxed();
    }
    // A connection without a role stays a newcomer: it closes after this request, or earlier if it is evicted.
    let role = visitor.role_with_token(server.guard.tokens.get(), request.headers());
    let mut stays = role.is_some();
    let is_peer = role == Some(Role::Node) && request.headers().contains_key(KNOWN_VERSION_HEADER);
    if is_peer {
        origin.ticket.claim_for_peer();
    } else if stays && !origin.ticket.claim_for_client() {
        if !server.operator_paths.contains(path) {
            return refusal::too_many_connections(request, server.clone(), origin.clone()).boxed();
        }
        // It gets one request, so that idle operators cannot use up the reserve. Without a place there, it is served as a
        // newcomer.
        origin.ticket.try_claim_for_operator();
        stays = false;
    }
    let version = request.version();
    request.extensions_mut().insert(visitor.clone());
    // Clients must not be able to displace what peers need.
    let budget = if is_peer { None } else { Some(server.responses.clone()) };
    let answer = app.call(request, budget);
    if stays {
        return answer;
    }
    let origin = origin.clone();
    Box::pin(async move {
        let mut response = answer.await?;
        origin.end_after(version, &mut response);
        Ok(response)
    })
}
