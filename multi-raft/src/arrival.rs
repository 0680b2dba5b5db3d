//! `Arrival`: how a replica becomes a member of its group, and learns the group's id.
//!
//! It asks the members until one answers that it was admitted. The log may come before that answer, and everybody who could give
//! it may leave the group. So a replica that leads without knowing the id asks the members that there are now. If none of them
//! knows it either, the leader draws another one.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{FutureExt, join_all, select};
use openraft_adapters::{
    GroupQuestion, GroupReply, GroupRequest, GroupStore, IdentityStore, RaftTypeConfig, StorageError,
};
use openraft_core::join::Joining;
use openraft_core::{Raft, RaftMetrics};
use openraft_engine::ClusterId;

use crate::identity::GroupIdentity;
use crate::replica::Standing;
use crate::requests::Asker;

/// How long a member may take to answer, and the pause before the members are asked again.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// A replica that asks to be admitted.
pub(crate) struct Arrival<C: RaftTypeConfig> {
    pub(crate) joining: Joining<C>,
    pub(crate) asker: Asker<C>,
    pub(crate) raft: Raft<C>,
    pub(crate) identity: Arc<GroupIdentity<C>>,
    pub(crate) store: Arc<dyn GroupStore<C>>,
    /// The address of this node.
    pub(crate) address: C::Node,
}

/// Whether this replica leads, and no change of the members is under way.
fn leads<C: RaftTypeConfig>(metrics: &RaftMetrics<C>) -> bool {
    metrics.current_leader == Some(metrics.id) && metrics.membership.log_id <= metrics.committed
}

impl<C: RaftTypeConfig> Arrival<C> {
    /// Returns when the replica has received the membership, or is permanently refused.
    pub(crate) async fn run(self) -> Standing {
        let joined = async {
            let joined = self.joining.join(&self.asker, &self.asker.env).await;
            joined.map(drop).map_err(|error| error.to_string())
        };
        let led = async { self.settle_as_leader().await.map_err(|error| error.to_string()) };
        match select(pin!(joined), pin!(led)).await.factor_first().0 {
            Ok(()) => {
                // The log comes from the leader, and the membership with it. An error is the replica's end.
                let mut metrics = self.raft.metrics();
                let _ = metrics.wait_for(|m| !m.membership.membership.is_empty()).await;
                Standing::Member
            }
            Err(reason) => Standing::Excluded(reason),
        }
    }

    async fn settle_as_leader(&self) -> Result<(), StorageError> {
        let mut metrics = self.raft.metrics();
        loop {
            let Ok(others) = metrics.wait_for(leads).await.map(|metrics| {
                let nodes = metrics.membership.membership.nodes().iter();
                let others = nodes.filter(|(id, _)| **id != metrics.id);
                others.map(|(_, member)| member.node.clone()).collect::<Vec<_>>()
            }) else {
                // The replica has stopped. Who stops it aborts this task.
                return std::future::pending().await;
            };
            let answers = join_all(others.iter().map(|other| self.ask(other).boxed())).await;
            let known = answers.iter().find_map(|answer| match answer {
                Some(GroupReply::Done { group_id }) => Some(*group_id),
                _ => None,
            });
            if let Some(known) = known {
                return self.identity.record_cluster(known).await;
            }
            let unknown = answers.iter().all(|answer| matches!(answer, Some(GroupReply::Joining)));
            if unknown && leads(&metrics.borrow()) {
                return self.identity.record_cluster(ClusterId(self.store.draw()?)).await;
            }
            self.asker.env.sleep(ANSWER_WITHIN).await;
        }
    }

    async fn ask(&self, member: &C::Node) -> Option<GroupReply<C::Node>> {
        let identity = self.identity.identity();
        let request = GroupRequest {
            group: self.asker.group,
            group_id: None,
            from: identity.replica,
            cluster_name: identity.cluster_name,
            question: GroupQuestion::Join { node: self.address.clone(), promote: false },
        };
        let answer = self.asker.network.ask_about_group(member, request);
        self.asker.env.timeout(ANSWER_WITHIN, answer).await.ok()?.ok()
    }
}
