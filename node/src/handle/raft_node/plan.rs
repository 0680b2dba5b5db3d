//! The calls of `RaftNode` for the plan of groups.

use openraft_client::WriteError;

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::plan::Size;
use crate::plan::beginning::{self, Existing};
use crate::plan::drain::{Drain, set_draining};
use crate::plan::recovery::order::{self, GroupRecovery, LostGroup};
use crate::plan::status::{PlanStatus, plan_status};

impl<C: NodeTypeConfig> RaftNode<C> {
    /// The [plan of groups](crate::NodeBuilder::plan), as far as this node has applied it. `None` if there is none.
    pub fn plan(&self) -> Option<PlanStatus> {
        plan_status(&self.replica)
    }

    /// Begins a [deferred](crate::GroupPlan::deferred) plan with these numbers, as [`GroupPlan::new`](crate::GroupPlan::new)
    /// explains them. Does nothing if the cluster has a plan. The status shows why the last call has failed.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused until the cluster has the [version](crate::ClusterVersion::PLAN) and all
    /// members answer, and if a group has one of the numbers.
    ///
    /// # Cancellation
    /// If the future is dropped, the plan may still begin.
    pub async fn begin_plan(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        beginning::begin_plan(&self.replica, Size { groups, replicas }, Existing::Refused).await
    }

    /// Like [`begin_plan`](Self::begin_plan), for a program that has created the groups 1 to `groups` itself. The plan
    /// takes them over where they are, with their data. The program must no longer join or leave them on any node.
    /// A group that no member has stays down, until an operator [lets it begin empty](Self::recover_groups).
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused until the cluster has the version and all members answer, and while a
    /// group has a duplicate or a failed replica.
    ///
    /// # Cancellation
    /// If the future is dropped, the plan may still begin.
    pub async fn adopt_groups(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        beginning::begin_plan(&self.replica, Size { groups, replicas }, Existing::Adopted).await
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
        set_draining(&self.replica, id, Some(true)).await
    }

    /// Takes a [`drain`](Self::drain) back, also one that has ended. The node gets its share again.
    ///
    /// # Errors
    /// Like [`write`](Self::write).
    ///
    /// # Cancellation
    /// If the future is dropped, it may still take effect.
    pub async fn cancel_drain(&self, id: u64) -> Result<Drain, WriteError> {
        set_draining(&self.replica, id, Some(false)).await
    }

    /// Looks at groups of the plan that have lost their majority, and recovers them if the `order` accepts the loss.
    /// Each goes on from the best replica that is left, under a new id. **Acknowledged writes that only the lost
    /// members had are gone.** The lost members must be switched off, and removed from the cluster.
    ///
    /// The survivors read their replicas first. This returns after that, or after some seconds, with the state of each group.
    /// The nodes finish the recovery by themselves: look again to see the progress, on any node. If less turns out to be
    /// left than the result names, they stop, and only another order accepts that loss.
    ///
    /// # Errors
    /// Like [`write`](Self::write). It is refused if there is no plan. The refusal for a group is a part of the result.
    ///
    /// # Cancellation
    /// If the future is dropped, the recovery may still begin.
    pub async fn recover_groups(&self, order: GroupRecovery) -> Result<Vec<LostGroup>, WriteError> {
        order::recover_groups(&self.replica, order).await
    }
}
