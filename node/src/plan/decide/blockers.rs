//! What blocks the placement of a new replica: a full disk, or an earlier move to the same node that made no progress.

use std::collections::BTreeSet;

use openraft_engine::ClusterId;

use super::headroom::Headroom;

/// The id of a group, and the node that should receive a replica of it.
pub(crate) type Move = (ClusterId, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blockers {
    /// The nodes whose disks have no space for new data.
    pub(crate) full: BTreeSet<u64>,
    /// The moves that the driver has given up for the time being.
    pub(crate) stuck: BTreeSet<Move>,
    /// Limits only rebalancing, so [`blocks`](Self::blocks) ignores it.
    pub(crate) headroom: Headroom,
}

impl Blockers {
    /// Whether a new replica of the group with this id would fail to arrive on `node`.
    pub(crate) fn blocks(&self, group_id: Option<ClusterId>, node: u64) -> bool {
        self.full.contains(&node) || group_id.is_some_and(|id| self.stuck.contains(&(id, node)))
    }
}
