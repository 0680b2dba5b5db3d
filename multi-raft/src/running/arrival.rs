//! `Arrival`: how a replica becomes a member of its group, and learns the group's id.
//!
//! The replica asks the members until one replies that it was admitted. The log may arrive before that reply,
//! and every member that could send the reply may leave the group. In that case a committed entry that admits
//! the replica stands in for the reply, provided that its requests named the group. If they did not, and the
//! replica becomes the leader, it asks the current members. If none of them knows the id either, it generates
//! a new one.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{join_all, select};
use openraft_adapters::{
    GroupQuestion, GroupReply, GroupRequest, IdentityStore, RaftTypeConfig, ReplicaOf, StorageError,
    TaskHandle,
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
    /// It is asking to be admitted, or waiting for the log.
    Arriving,
    /// It is a member.
    Member,
    /// The group has refused it permanently, for this reason. It no longer asks.
    Excluded(String),
}

/// A replica's progress in becoming a member.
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
        let standing = watch::channel(Standing::Member).1;
        let waiting = watch::channel(String::new()).1;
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

/// Whether a committed membership includes `me`.
fn is_admitted<C: RaftTypeConfig>(metrics: &Metrics<C>, me: &ReplicaOf<C>) -> bool {
    metrics.membership.membership.knows(me) && metrics.membership.log_id <= metrics.committed
}

/// Whether this replica leads, and no membership change is in progress.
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
                let raft = &self.requester.raft;
                let _ = raft
                    .wait_for(&|metrics| !metrics.membership.membership.is_empty(), "the membership")
                    .await;
                Standing::Member
            }
            Err(reason) => Standing::Excluded(reason),
        }
    }

    /// Determines and records the group's id if no reply to the join requests arrives.
    async fn settle_by_log(&self) -> Result<(), StorageError> {
        loop {
            let Some(others) = self.wait_until_admitted().await else {
                // The replica has stopped, and `Replicas::stop` aborts this task.
                return std::future::pending().await;
            };
            if let Some(named) = self.requester.identity.group_id() {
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
            let nobody_knows = answers.iter().all(|answer| matches!(answer, Some(GroupReply::Joining)));
            if nobody_knows && leads(&self.requester.raft.metrics().borrow()) {
                return self.requester.identity.record_cluster(ClusterId(self.requester.store.draw()?)).await;
            }
            self.requester.env.sleep(ANSWER_TIMEOUT).await;
        }
    }

    /// Waits until the replica leads, or the log shows that the group it has named has admitted it. Returns
    /// the other members, or `None` if the replica has stopped.
    async fn wait_until_admitted(&self) -> Option<Vec<(C::NodeId, C::Node)>> {
        let identity = &self.requester.identity;
        let me = identity.replica();
        let can_settle = |metrics: &Metrics<C>| {
            leads(metrics) || (identity.group_id().is_some() && is_admitted(metrics, &me))
        };
        let metrics = self.requester.raft.wait_for(&can_settle, "admission").await.ok()?;
        let others = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
        Some(others.map(|(id, member)| (*id, member.node.clone())).collect())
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
