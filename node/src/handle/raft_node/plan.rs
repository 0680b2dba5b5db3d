//! The methods of `RaftNode` for the group plan.

use openraft_client::WriteError;

use super::RaftNode;
use crate::base::requirements::NodeTypeConfig;
use crate::plan::admin::drain::{Drain, set_draining};
use crate::plan::admin::recover::{self, GroupRecovery};
use crate::plan::admin::status::{PlanStatus, plan_status};
use crate::plan::decide::recovery::lost::LostGroup;
use crate::plan::driver::beginning::{self, Existing};
use crate::plan::local::settings::Size;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Returns the [group plan](crate::NodeBuilder::plan) as far as this node has applied it, or `None` if
    /// there is no plan.
    pub fn plan(&self) -> Option<PlanStatus> {
        plan_status(&self.replica)
    }

    /// Starts a [deferred](crate::GroupPlan::deferred) plan. `groups` and `replicas` mean the same as in
    /// [`GroupPlan::new`](crate::GroupPlan::new). Does nothing if the cluster already has a plan. If the last
    /// call failed, the node's status shows why.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused if the cluster has not reached the
    /// [required version](crate::ClusterVersion::PLAN), if a member is unreachable, or if an existing group
    /// uses one of the plan's ids.
    ///
    /// # Cancellation
    /// If the future is dropped, the plan may still start.
    pub async fn begin_plan(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        beginning::begin_plan(&self.replica, Size { groups, replicas }, Existing::Refused).await
    }

    /// Like [`begin_plan`](Self::begin_plan), but for an application that has created groups 1 to `groups`
    /// itself.
    ///
    /// The plan adopts them in place, with their data. From then on, the application must not join or leave
    /// them on any node. A group that no member has stays down until an operator
    /// [restarts it empty](Self::recover_groups).
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused if the cluster has not reached the
    /// required version, if a member is unreachable, or if a group has a split-brain duplicate or a failed
    /// replica.
    ///
    /// # Cancellation
    /// If the future is dropped, the plan may still start.
    pub async fn adopt_groups(&self, groups: u16, replicas: u8) -> Result<(), WriteError> {
        beginning::begin_plan(&self.replica, Size { groups, replicas }, Existing::Adopted).await
    }

    /// Starts moving all of node `id`'s replicas, and its vote in group 0, to other nodes.
    ///
    /// This returns without waiting for the moves. Call it again on any node to check the progress. In a
    /// cluster with a plan, a node can be [removed](Self::remove_member) only if it is drained or
    /// unreachable.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused if there is no plan, if too few other
    /// nodes are reachable, or if the node belongs to groups outside the plan.
    ///
    /// # Cancellation
    /// If the future is dropped, the drain may still start.
    pub async fn drain(&self, id: u64) -> Result<Drain, WriteError> {
        set_draining(&self.replica, id, Some(true)).await
    }

    /// Cancels a [`drain`](Self::drain), even one that has finished. The node gets its share of replicas
    /// again.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write).
    ///
    /// # Cancellation
    /// If the future is dropped, the drain may still be cancelled.
    pub async fn cancel_drain(&self, id: u64) -> Result<Drain, WriteError> {
        set_draining(&self.replica, id, Some(false)).await
    }

    /// Inspects planned groups that have lost their majority, and recovers them if `request` accepts the data
    /// loss.
    ///
    /// Each group continues from its best surviving replica, under a new id. **Acknowledged writes that only
    /// the lost members had are gone.** The lost members must be switched off and removed from the cluster.
    ///
    /// The surviving nodes first read their replicas. This returns the state of each group once they are
    /// done, or after a few seconds. The nodes then finish the recovery automatically; inspect the groups
    /// again on any node to check the progress. If less data turns out to have survived than the result
    /// reported, they stop until another request accepts the larger loss.
    ///
    /// # Errors
    /// The same as for [`write`](Self::write). The request is refused if there is no plan. A refusal for an
    /// individual group is reported in the result.
    ///
    /// # Cancellation
    /// If the future is dropped, the recovery may still start.
    pub async fn recover_groups(&self, request: GroupRecovery) -> Result<Vec<LostGroup>, WriteError> {
        recover::recover_groups(&self.replica, request).await
    }
}
