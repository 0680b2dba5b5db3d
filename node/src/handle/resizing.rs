//! The calls of `Node` that move slots, replicas and leaders.

use openraft_client::{Protocol, WriteError};

use super::node::Node;
use crate::plan::pins::{self, GroupMove};
use crate::plan::slots::orders::{Resize, ResizeOrder, resize};

impl<A: Protocol> Node<A> {
    /// Lets the plan move slots until the groups 1 to `groups` have equally many, and no other has any. It adds groups, and
    /// removes empty ones. All of them serve meanwhile. This returns at once, and replaces an earlier order.
    ///
    /// The application must have [keys](Protocol::keys), and all its rows must be in slotted tables.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused, with the reason, for any other application, and until the cluster has the
    /// [version](crate::ClusterVersion::SLOTS).
    ///
    /// # Cancellation
    /// If the future is dropped, the slots may still move.
    #[doc(alias("split", "merge", "reshard"))]
    pub async fn resize(&self, groups: u16) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeOrder::To(groups)).await
    }

    /// Takes back what is left of a [`resize`](Self::resize). The move under way is finished.
    ///
    /// # Errors
    /// Like [`write`](Self::write).
    ///
    /// # Cancellation
    /// If the future is dropped, it may still take effect.
    pub async fn stop_resize(&self) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeOrder::Stop).await
    }

    /// How far a [`resize`](Self::resize) or a [split](crate::GroupPlan::split_above) is. Any node can tell.
    ///
    /// # Errors
    /// If the group 0 has no leader, or the cluster no plan.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn resize_progress(&self) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeOrder::Look).await
    }

    /// Moves a replica or the leadership of one group of the plan. The group is then pinned: only a repair or a drain moves it,
    /// until it is [released](GroupMove::Release). A replica moves after this has returned: [`plan`](Self::plan) shows it.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused if the node does not answer or takes no replicas, while the replicas of the
    /// group move, and until the cluster has the [version](crate::ClusterVersion::SLOTS).
    ///
    /// # Cancellation
    /// If the future is dropped, it may still take effect.
    pub async fn move_group(&self, group: u64, order: GroupMove) -> Result<(), WriteError> {
        pins::move_group(&self.raft_node().replica, group, order).await
    }
}
