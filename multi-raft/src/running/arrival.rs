//! `Arrival`: how a replica becomes a member of its group, and learns the group's id.
//!
//! It asks the members until one answers that it was admitted. The log may come before that answer, and
//! everybody who could give it may leave the group. Then a committed entry that admits the replica takes the
//! place of the answer, if its requests have named the group. If they have not, and the replica comes to
//! lead, it asks the members that there are now. If none of them knows the id either, it draws another one.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join_all, select};
use openraft_adapters::{
    GroupQuestion, GroupReply, GroupRequest, IdentityStore, RaftTypeConfig, StorageError, TaskHandle,
};
use openraft_core::join::Joining;
use openraft_engine::ClusterId;
use tokio::sync::watch;

use crate::erased::metrics::Metrics;
use crate::peers::ANSWER_TIMEOUT;
use crate::running::join_requests::JoinRequester;

/// Whether a replica is joining its group, is a member, or was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It asks to be admitted, or waits for the log.
    Arriving,
    /// It is a member.
    Member,
    /// The group has refused it permanently, for this reason. It no longer asks.
    Excluded(String),
}

/// How far a replica is in becoming a member.
pub(crate) struct Arriving {
    pub(crate) standing: watch::Receiver<Standing>,
    /// What the replica waits for.
    pub(crate) waiting: watch::Receiver<String>,
    /// The task that asks for admission.
    pub(super) task: Option<TaskHandle>,
}

impl Arriving {
    /// For replicas that are members. They share this value, because its channels take most of a kilobyte.
    pub(crate) fn done() -> Arc<Self> {
        let (standing, waiting) = (watch::channel(Standing::Member).1, watch::channel(String::new()).1);
        Arc::new(Self { standing, waiting, task: None })
    }
}

/// A replica that asks to be admitted.
pub(super) struct Arrival<C: RaftTypeConfig> {
    pub(super) joining: Joining<C>,
    pub(super) requester: JoinRequester<C>,
    /// The address of this node.
    pub(super) address: C::Node,
}

/// Whether this replica leads, and no change of the members is under way.
fn leads<C: RaftTypeConfig>(metrics: &Metrics<C>) -> bool {
    metrics.current_leader == Some(metrics.id) && metrics.membership.log_id <= metrics.committed
}

impl<C: RaftTypeConfig> Arrival<C> {
    /// Returns when the replica has received the membership, or is permanently refused.
    pub(super) async fn run(self) -> Standing {
        let joined = async {
            let joined = self.joining.join(&self.requester, &self.requester.env).await;
            joined.map(drop).map_err(|error| error.to_string())
        };
        let settled = async { self.settle_by_log().await.map_err(|error| error.to_string()) };
        match select(pin!(joined), pin!(settled)).await.factor_first().0 {
            Ok(()) => {
                // The membership arrives with the leader's log. An error means that the replica has stopped.
                let has_members = |metrics: &Metrics<C>| !metrics.membership.membership.is_empty();
                let _ = self.requester.raft.wait_for(&has_members, "the membership").await;
                Standing::Member
            }
            Err(reason) => Standing::Excluded(reason),
        }
    }

    /// Records the id of the group without an answer to the requests.
    async fn settle_by_log(&self) -> Result<(), StorageError> {
        let (me, named) = (self.requester.identity.replica(), || self.requester.identity.group_id());
        let is_admitted = |metrics: &Metrics<C>| {
            metrics.membership.membership.knows(&me) && metrics.membership.log_id <= metrics.committed
        };
        let can_settle = |metrics: &Metrics<C>| leads(metrics) || named().is_some() && is_admitted(metrics);
        let raft = &self.requester.raft;
        loop {
            let Ok(others) = raft.wait_for(&can_settle, "admission").await.map(|metrics| {
                let nodes = metrics.membership.membership.nodes().iter();
                let others = nodes.filter(|(id, _)| **id != metrics.id);
                others.map(|(id, member)| (*id, member.node.clone())).collect::<Vec<_>>()
            }) else {
                // The replica has stopped, and `Replicas::stop` aborts this task.
                return std::future::pending().await;
            };
            if let Some(named) = named() {
                return self.requester.identity.record_cluster(named).await;
            }
            let answers = join_all(others.iter().map(|(id, other)| self.ask(*id, other).boxed())).await;
            let known = answers.iter().find_map(|answer| match answer {
                Some(GroupReply::Done { group_id }) => Some(*group_id),
                _ => None,
            });
            if let Some(known) = known {
                return self.requester.identity.record_cluster(known).await;
            }
            let unknown = answers.iter().all(|answer| matches!(answer, Some(GroupReply::Joining)));
            if unknown && leads(&raft.metrics().borrow()) {
                return self.requester.identity.record_cluster(ClusterId(self.requester.store.draw()?)).await;
            }
            self.requester.env.sleep(ANSWER_TIMEOUT).await;
        }
    }

    async fn ask(&self, id: C::NodeId, member: &C::Node) -> Option<GroupReply<C::Node>> {
        let identity = self.requester.identity.identity();
        let request = GroupRequest {
            group: self.requester.group,
            group_id: None,
            from: identity.replica,
            cluster_name: identity.cluster_name,
            question: GroupQuestion::Join { node: self.address.clone(), promote: false },
        };
        let answer = self.requester.network.ask_node_about_group(id, member, request);
        self.requester.env.timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }
}
