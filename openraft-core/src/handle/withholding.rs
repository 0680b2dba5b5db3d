//! Lets `openraft-node` leave a member behind while its disk is full, and bring it back. See `core::withholding`.

use std::collections::BTreeSet;

use openraft_adapters::{RaftTypeConfig, ReplicaOf};
use tokio::sync::oneshot;

use super::Raft;
use crate::inbox::message::RaftMsg;

impl<C: RaftTypeConfig> Raft<C> {
    /// Replaces the set of members that get no entries while this node leads. It applies to all later writes.
    #[doc(hidden)]
    pub fn withhold_entries_from(&self, members: BTreeSet<C::NodeId>) {
        self.shared.withheld.set(members);
    }

    /// See [`withhold_entries_from`](Self::withhold_entries_from).
    #[doc(hidden)]
    pub fn withheld_members(&self) -> BTreeSet<C::NodeId> {
        self.shared.withheld.members()
    }

    /// Whether the withheld members get entries anyway, because the group cannot commit without them.
    #[doc(hidden)]
    pub fn needs_withheld_members(&self) -> bool {
        self.shared.withheld.is_overruled()
    }

    /// Makes one attempt to send a snapshot to `follower`, even if its entries are withheld. Only a leader does so.
    #[doc(hidden)]
    pub fn send_snapshot_to(&self, follower: ReplicaOf<C>) {
        // This fails only if the core has ended.
        let _ = self.send(RaftMsg::SnapshotWanted { by: follower });
    }

    /// The approximate size of the log from index `first` on. `None` if the node has stopped.
    #[doc(hidden)]
    pub async fn log_bytes_from(&self, first: u64) -> Option<u64> {
        let (tx, rx) = oneshot::channel();
        self.send(RaftMsg::LogBytes { first, tx }).ok()?;
        rx.await.ok()
    }
}
