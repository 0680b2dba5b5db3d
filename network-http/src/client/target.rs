//! The node to which a route leads. Only this part of a route knows the type of node ids, so that the
//! connections are compiled once for all applications.

use std::sync::Arc;

use bytes::Bytes;
use litemap::LiteMap;
use openraft_adapters::{IdentityStore, RaftTypeConfig};
use openraft_engine::StoreId;
use parking_lot::Mutex;

use crate::tls::PeerCertificate;
use crate::wire::frame::{Frame, Kind};
use crate::wire::handshake::{self, HelloOutcome, Refusal};
use crate::wire::{self, Hello, PayloadError, WIRE_VERSION};

/// What a route needs to know of the node to which it leads.
pub(crate) trait Target: Send + Sync {
    /// The fallback addresses of the node.
    fn other_addresses(&self) -> Vec<String>;

    fn record_working_address(&self, address: &str);

    /// Returns the first frame for a connection whose other side presented `peer_certificate`.
    ///
    /// # Errors
    /// If it is the certificate of another node.
    fn hello(&self, peer_certificate: Option<&PeerCertificate>) -> Result<Bytes, Refusal>;

    /// Returns the store of the node if `frame` accepts the hello, or else the refusal.
    ///
    /// # Errors
    /// If the frame cannot be understood.
    fn check_reply(&self, frame: &Frame) -> Result<Result<StoreId, Refusal>, PayloadError>;
}

/// Fallback addresses for nodes that do not answer at their address in the membership.
pub(super) struct OtherAddresses<NID> {
    /// From an operator.
    pub(super) given: LiteMap<NID, String>,
    /// The last address at which each node answered. The membership may since have been given a wrong one.
    pub(super) answered: LiteMap<NID, String>,
}

/// The [`Target`] for an application's types.
pub(super) struct TargetNode<C: RaftTypeConfig> {
    pub(super) node_id: C::NodeId,
    /// The identity of the node that connects.
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) other_addresses: Arc<Mutex<Option<OtherAddresses<C::NodeId>>>>,
}

impl<C: RaftTypeConfig> Target for TargetNode<C> {
    fn other_addresses(&self) -> Vec<String> {
        let known = self.other_addresses.lock();
        let lists = known.iter().flat_map(|known| [&known.answered, &known.given]);
        lists.filter_map(|list| list.get(&self.node_id).cloned()).collect()
    }

    fn record_working_address(&self, address: &str) {
        if let Some(known) = &mut *self.other_addresses.lock() {
            known.answered.insert(self.node_id, address.to_owned());
        }
    }

    fn hello(&self, peer_certificate: Option<&PeerCertificate>) -> Result<Bytes, Refusal> {
        let me = self.identity.identity();
        if let Some(peer_certificate) = peer_certificate {
            peer_certificate
                .is_of_node("its", &self.node_id, &me.cluster_name)
                .map_err(|reason| Refusal { reason, lasting: true })?;
        }
        Ok(wire::to_versioned_frame(Kind::Hello, WIRE_VERSION, &Hello::new(me, self.node_id)))
    }

    fn check_reply(&self, frame: &Frame) -> Result<Result<StoreId, Refusal>, PayloadError> {
        Ok(match handshake::check_reply(self.node_id, frame)? {
            HelloOutcome::Accepted(peer) => Ok(peer.store_id),
            HelloOutcome::Refused(refusal) => Err(refusal),
        })
    }
}
