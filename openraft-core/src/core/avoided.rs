//! The nodes that should not lead. The core queries them just before it may choose a successor, so a change
//! does not have to wake any group.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use openraft_adapters::RaftTypeConfig;
use openraft_engine::Timestamp;

use super::RaftCore;

/// Set by a handle, and read by the core.
pub(crate) type Avoided<NID> = Arc<OnceLock<Arc<dyn Fn() -> BTreeSet<NID> + Send + Sync>>>;

impl<C: RaftTypeConfig> RaftCore<C> {
    pub(super) fn update_avoided(&mut self) {
        if let Some(nodes) = self.avoided.get() {
            self.engine.avoid_as_leaders(nodes());
        }
    }

    pub(super) fn transfer_leader(&mut self, now: Timestamp, token: u64, to: Option<C::NodeId>) {
        self.update_avoided();
        self.engine.transfer_leader(now, token, to);
    }
}
