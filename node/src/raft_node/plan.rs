//! The calls of `RaftNode` for the plan of groups.

use openraft_client::WriteError;

use super::RaftNode;
use crate::parts::NodeTypeConfig;
use crate::plan::drain::Drain;
use crate::plan::status::PlanStatus;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The [plan of groups](crate::NodeBuilder::plan), as far as this node has applied it. `None` if there is none.
    pub fn plan(&self) -> Option<PlanStatus> {
        self.replica.plan_status()
    }

    /// Lets the plan move all replicas of the node `id` to other nodes, and its vote in the group 0. Returns at
    /// once. Call it again to see the progress, on any node. Only a drained node, or one that does not answer, can be
    /// [removed](Self::remove_member) from a cluster with a plan.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused if there is no plan, if too few other nodes answer, and if the node
    /// is in groups outside the plan.
    ///
    /// # Cancellation
    /// If the future is dropped, the drain may still begin.
    pub async fn drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.replica.set_draining(id, Some(true)).await
    }

    /// Takes a [`drain`](Self::drain) back, also one that has ended. The node gets its share again.
    ///
    /// # Errors
    /// Like [`write`](Self::write).
    ///
    /// # Cancellation
    /// If the future is dropped, it may still take effect.
    pub async fn cancel_drain(&self, id: u64) -> Result<Drain, WriteError> {
        self.replica.set_draining(id, Some(false)).await
    }
}
