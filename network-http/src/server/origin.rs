//! `Origin`: the connection on which a request has come.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use http::header::{CONNECTION, HeaderValue};
use http::{Response, Version};
use openraft_engine::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use super::limiter::ConnectionTicket;
use super::visitor::Visitor;
use crate::tls::{InPlainText, PeerCertificate};
use crate::wire::handshake::Refusal;

/// What the requests of a connection need to know about it.
pub(super) struct Origin {
    /// The address of the other end.
    pub(super) remote: SocketAddr,
    /// Held while the connection serves clients: when the server stops, it waits for them. A peer's
    /// connection drops it, so that the stop does not wait for peers.
    pub(super) busy: Mutex<Option<mpsc::Sender<()>>>,
    pub(super) ticket: Arc<ConnectionTicket>,
    /// Signals an HTTP/2 connection to close after its current requests.
    pub(super) refused: Notify,
    /// The certificate of the other end, if it presented one.
    pub(super) peer_certificate: Option<PeerCertificate>,
    pub(super) visitor: Visitor,
    /// Set by the first request without a certificate that is not a probe.
    pub(super) in_plain_text: OnceLock<InPlainText>,
}

impl Origin {
    /// Records that this connection belongs to a peer that has passed the handshake.
    pub(super) fn mark_as_peer(&self) {
        self.busy.lock().take();
        self.ticket.claim_for_peer();
    }

    /// Ends the connection after `response`, which answers a request in this version of HTTP.
    pub(super) fn end_after<B>(&self, version: Version, response: &mut Response<B>) {
        if version < Version::HTTP_2 {
            // Without this, the client might send its next request on a connection that closes.
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        } else {
            self.refused.notify_one();
        }
    }

    /// Checks that the certificate of the other end is that of `node_id`, if nodes are bound to theirs.
    ///
    /// # Errors
    /// The refusal to send, if it is not.
    pub(super) fn check_certificate(&self, node_id: impl NodeId, cluster: &str) -> Result<(), Refusal> {
        let Some(peer_certificate) = &self.peer_certificate else { return Ok(()) };
        peer_certificate
            .is_of_node("your", &node_id, cluster)
            .map_err(|reason| Refusal { reason, lasting: true })
    }
}
