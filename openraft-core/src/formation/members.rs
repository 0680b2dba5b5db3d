//! Writes the first membership to the log of a node, and keeps the formation informed about later
//! memberships.

use std::collections::BTreeMap;

use openraft_adapters::RaftTypeConfig;
use openraft_adapters::engine::InitialNodes;

use super::Formation;
use crate::{Fatal, InitializeError, Raft};

impl<C: RaftTypeConfig> Formation<C> {
    /// Writes the membership that [`form`](Self::form) returned to the node's empty log, like
    /// [`Raft::initialize`]. It is not an error if a leader elected by the other nodes has already sent
    /// entries to this node, because all nodes have agreed on the same list.
    ///
    /// # Errors
    /// Like [`Raft::initialize`], if the node then still belongs to no cluster.
    ///
    /// # Cancellation
    /// If the future is dropped, the call still takes effect.
    pub async fn initialize(
        &self,
        raft: &Raft<C>,
        nodes: InitialNodes<C::NodeId, C::Node>,
    ) -> Result<(), InitializeError<C>> {
        match raft.initialize(nodes).await {
            Err(error) if !raft.is_initialized() => Err(error),
            _ => Ok(()),
        }
    }

    /// Calls [`set_formed`](Self::set_formed) with the members of the cluster to which `raft` belongs.
    pub fn set_formed_of(&self, raft: &Raft<C>) {
        let mut members = BTreeMap::new();
        for (id, member) in raft.metrics().borrow().membership.membership.nodes() {
            members.insert(*id, member.store_id);
        }
        self.set_formed(members);
    }

    /// Calls [`set_formed_of`](Self::set_formed_of) whenever the membership changes, until the node ends.
    /// Returns why it ended. Call this when the node is a member.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn follow(&self, raft: &Raft<C>) -> Fatal {
        let mut known = None;
        loop {
            let changed =
                raft.wait_for_event(|metrics| metrics.fatal.is_none() && metrics.membership.log_id != known);
            if let Err(fatal) = changed.await {
                return fatal;
            }
            known = raft.metrics().borrow().membership.log_id;
            self.set_formed_of(raft);
        }
    }
}
