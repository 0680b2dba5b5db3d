//! The methods of `Node` that move slots, replicas and leaders.

use openraft_client::{Protocol, WriteError};

use super::node::Node;
use crate::plan::admin::pins::{self, GroupMove};
use crate::plan::admin::resize::{Resize, ResizeRequest, resize};

impl<A: Protocol> Node<A> {
    /// Starts moving slots until they are spread evenly over groups 1 to `groups`, and no other group has
    /// any.
    ///
    /// The plan adds groups and removes empty ones as needed, and all groups keep serving meanwhile. This
    /// returns without waiting for the moves, and supersedes any earlier resize.
    ///
    /// The application must define [keys](Protocol::keys) and keep all its rows in slotted tables.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused, with the reason, if the application
    /// does not meet these requirements or the cluster has not reached the
    /// [required version](crate::ClusterVersion::SLOTS).
    ///
    /// # Cancellation
    /// If the future is dropped, the slots may still move.
    #[doc(alias("split", "merge", "reshard"))]
    pub async fn resize(&self, groups: u16) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeRequest::To(groups)).await
    }

    /// Cancels the rest of a [`resize`](Self::resize). A move whose slots are already frozen still completes.
    /// Any other is cancelled, and its partial copy is deleted.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write).
    ///
    /// # Cancellation
    /// If the future is dropped, the resize may still be stopped.
    pub async fn stop_resize(&self) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeRequest::Stop).await
    }

    /// Returns the progress of a [`resize`](Self::resize) or an automatic
    /// [split](crate::GroupPlan::split_above). You can call this on any node.
    ///
    /// # Errors
    /// Fails if group 0 has no leader or the cluster has no plan.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn resize_progress(&self) -> Result<Resize, WriteError> {
        resize(&self.raft_node().replica, ResizeRequest::Status).await
    }

    /// Moves a replica or the leadership of a planned group.
    ///
    /// This pins the group: only repairs and drains move it until you [release](GroupMove::Release) it. A
    /// replica moves in the background after this returns; use [`plan`](Self::plan) to follow its progress.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused if the target node is unreachable or
    /// does not accept replicas, if the group's replicas are already moving, or if the cluster has not
    /// reached the [required version](crate::ClusterVersion::SLOTS).
    ///
    /// # Cancellation
    /// If the future is dropped, the move may still happen.
    pub async fn move_group(&self, group: u64, request: GroupMove) -> Result<(), WriteError> {
        pins::move_group(&self.raft_node().replica, group, request).await
    }
}
