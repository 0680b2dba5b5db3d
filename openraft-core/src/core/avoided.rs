//! The nodes that should not lead. The core asks for them just before it may choose a successor, so a change wakes no group.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use openraft_adapters::RaftTypeConfig;
use openraft_engine::Timestamp;

use crate::Raft;
use crate::core::RaftCore;

/// Set by a handle, and read by the core.
pub(crate) type Avoided<NID> = Arc<OnceLock<Arc<dyn Fn() -> BTreeSet<NID> + Send + Sync>>>;

impl<C: RaftTypeConfig> Raft<C> {
    /// Sets who names the nodes that should not lead, for example because nobody can connect to them. This node does not hand over
    /// to them for their priority, and where it chooses a successor itself, it takes one of them only if no other voter answers.
    ///
    /// The core calls `nodes` just before such a choice, so it must not block. If one is set already, changes nothing and returns
    /// `false`.
    pub fn avoid_as_leaders(&self, nodes: Arc<dyn Fn() -> BTreeSet<C::NodeId> + Send + Sync>) -> bool {
        self.shared.avoided.set(nodes).is_ok()
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    pub(crate) fn update_avoided(&mut self) {
        if let Some(nodes) = self.avoided.get() {
            self.engine.avoid_as_leaders(nodes());
        }
    }

    pub(crate) fn transfer_leader(&mut self, now: Timestamp, token: u64, to: Option<C::NodeId>) {
        self.update_avoided();
        self.engine.transfer_leader(now, token, to);
    }
}
