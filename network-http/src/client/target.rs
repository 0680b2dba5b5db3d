//! The node to which a route leads. Only this part of a route knows the type of node ids, so that the
//! connections are compiled once for all applications.

use std::sync::Arc;

use bytes::Bytes;
use litemap::LiteMap;
use openraft_adapters::{IdentityStore, RaftTypeConfig};
use openraft_engine::StoreId;
use parking_lot::Mutex;

use crate::tls::Shown;
use crate::wire::frame::{Frame, Kind};
use crate::wire::handshake::{self, HelloVerdict, Refusal};
use crate::wire::{self, Hello, PayloadError, WIRE_VERSION};

/// What a route needs to know of the node to which it leads.
pub(crate) trait Target: Send + Sync {
    /// Another address of the node, if an operator has given one.
    fn other_address(&self) -> Option<String>;

    /// The first frame for a connection whose other side has `shown` this certificate.
    ///
    /// # Errors
    /// If it is the certificate of another node.
    fn hello(&self, shown: Option<&Shown>) -> Result<Bytes, Refusal>;

    /// Returns the store of the node if `frame` accepts the hello, or else the refusal.
    ///
    /// # Errors
    /// If the frame cannot be understood.
    fn judge_reply(&self, frame: &Frame) -> Result<Result<StoreId, Refusal>, PayloadError>;
}

/// The [`Target`] for an application's types.
pub(super) struct TargetNode<C: RaftTypeConfig> {
    pub(super) node_id: C::NodeId,
    /// The identity of the node that connects.
    pub(super) identity: Arc<dyn IdentityStore<C>>,
    pub(super) other_addresses: Arc<Mutex<LiteMap<C::NodeId, String>>>,
}

impl<C: RaftTypeConfig> Target for TargetNode<C> {
    fn other_address(&self) -> Option<String> {
        self.other_addresses.lock().get(&self.node_id).cloned()
    }

    fn hello(&self, shown: Option<&Shown>) -> Result<Bytes, Refusal> {
        let me = self.identity.identity();
        if let Some(shown) = shown {
            shown
                .is_of_node("its", &self.node_id, &me.cluster_name)
                .map_err(|reason| Refusal { reason, lasting: true })?;
        }
        Ok(wire::to_versioned_frame(Kind::Hello, WIRE_VERSION, &Hello::new(me, self.node_id)))
    }

    fn judge_reply(&self, frame: &Frame) -> Result<Result<StoreId, Refusal>, PayloadError> {
        Ok(match handshake::judge_reply(self.node_id, frame)? {
            HelloVerdict::Accepted(peer) => Ok(peer.store_id),
            HelloVerdict::Refused(refusal) => Err(refusal),
        })
    }
}
