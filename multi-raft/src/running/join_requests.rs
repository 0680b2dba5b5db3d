//! `JoinRequester`: sends a replica's join requests, and interprets the replies.
//!
//! The nodes that it contacts may have different groups with the same number. If two of these admitted the
//! replica, both would depend on it. So it first asks for the group's id, records it, and includes it in
//! every request, even after a restart. Only members of release 0.2.0 do not report the id: if the first
//! request went to one of those, the requests carry none.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::join_all;
use openraft_adapters::{
    Env, GroupNetwork, GroupQuestion, GroupReply, GroupRequest, JoinNetwork, JoinReply, JoinRequest,
    NetworkError, RaftTypeConfig,
};
use openraft_engine::{ClusterId, Node, Timestamp};
use parking_lot::Mutex;

use crate::erased::parts::Parts;
use crate::erased::raft::AnyRaft;
use crate::erased::store::AnyStore;
use crate::error::GroupError;
use crate::peers::{
    ANSWER_TIMEOUT, ENDED_WITHOUT_ID, STILL_CREATING, STILL_JOINING, distinct, has_replica, inquiry,
};
use crate::running::identity::GroupIdentity;

/// Asks members to admit this node to a group.
pub(crate) struct JoinRequester<C: RaftTypeConfig> {
    pub(crate) group: u64,
    /// The nodes that are asked in turn.
    pub(crate) members: Vec<C::Node>,
    pub(crate) raft: Arc<dyn AnyRaft<C>>,
    pub(crate) identity: Arc<GroupIdentity<C>>,
    pub(crate) store: Arc<dyn AnyStore<C>>,
    pub(crate) network: Arc<dyn GroupNetwork<C>>,
    pub(crate) env: Env,
    pub(crate) asked: Arc<JoinAttempts>,
}

/// What is known about a replica's join requests since it started.
#[derive(Default)]
pub(crate) struct JoinAttempts {
    /// The group's id, if a node has replied that it was destroyed.
    pub(crate) ended: OnceLock<ClusterId>,
    /// When the last request was sent.
    pub(crate) last_sent_at: Mutex<Option<Timestamp>>,
}

fn retry_later<N: Node>(reason: impl ToString) -> JoinReply<N> {
    JoinReply::NotNow { reason: reason.to_string() }
}

#[async_trait]
impl<C: RaftTypeConfig> JoinNetwork<C> for JoinRequester<C> {
    async fn join(
        &self,
        member: &C::Node,
        request: JoinRequest<C::NodeId, C::Node>,
    ) -> Result<JoinReply<C::Node>, NetworkError> {
        if self.store.is_set_back() {
            return Ok(retry_later(GroupError::SetBack { group: self.group }));
        }
        let JoinRequest { from, node, cluster_name, cluster_id, promote } = request;
        let group_id = cluster_id.or(self.identity.group_id());
        let question = GroupQuestion::Join { node, promote };
        let mut request = GroupRequest { group: self.group, group_id, from, cluster_name, question };
        let is_first = self.asked.last_sent_at.lock().is_none() && !self.raft.is_initialized();
        if is_first && group_id.is_none() {
            let inquiry = inquiry(self.group, from.node_id, &request.cluster_name);
            match self.network.ask_about_group(member, inquiry).await? {
                GroupReply::Done { group_id } => match self.identity.record_asking(group_id).await {
                    Ok(()) => request.group_id = Some(group_id),
                    Err(error) => return Ok(retry_later(error)),
                },
                GroupReply::Failed => return Ok(retry_later("its replica is not running")),
                reply if has_replica(&reply) => {}
                reply => return Ok(self.interpret(member, &request, reply).await),
            }
        }
        *self.asked.last_sent_at.lock() = Some(self.env.now());
        let reply = self.network.ask_about_group(member, request.clone()).await?;
        Ok(self.interpret(member, &request, reply).await)
    }
}

impl<C: RaftTypeConfig> JoinRequester<C> {
    pub(crate) fn new(
        parts: &Parts<C>,
        group: u64,
        members: Vec<C::Node>,
        raft: &Arc<dyn AnyRaft<C>>,
        identity: &Arc<GroupIdentity<C>>,
        asked: &Arc<JoinAttempts>,
    ) -> Self {
        Self {
            group,
            members,
            raft: raft.clone(),
            identity: identity.clone(),
            store: parts.store.clone(),
            network: parts.network.clone(),
            env: parts.env.clone(),
            asked: asked.clone(),
        }
    }

    /// Translates the reply of `member` into a join reply. A refusal ends the replica's requests, and may get
    /// the replica removed.
    async fn interpret(
        &self,
        member: &C::Node,
        request: &GroupRequest<C::NodeId, C::Node>,
        reply: GroupReply<C::Node>,
    ) -> JoinReply<C::Node> {
        let mine = request.group_id;
        match reply {
            GroupReply::Done { group_id } => JoinReply::Admitted { cluster_id: group_id },
            GroupReply::AskLeader { node } => JoinReply::AskLeader { node },
            GroupReply::NotNow { reason } | GroupReply::NoReplica { reason } => retry_later(reason),
            GroupReply::Joining => retry_later(STILL_JOINING),
            GroupReply::Creating => retry_later(STILL_CREATING),
            GroupReply::Refused { reason } if self.is_refused_by_duplicate(member, request).await => {
                retry_later(reason)
            }
            GroupReply::Refused { reason } => JoinReply::Refused { reason },
            GroupReply::Ended { group_id } => {
                if mine != Some(group_id) && self.may_live(request, |id| id == group_id).await {
                    return retry_later(
                        "its group with this number was destroyed, but other nodes may have another",
                    );
                }
                self.asked.ended.get_or_init(|| group_id);
                self.refusal_as_destroyed()
            }
            // This reply carries no id, so nothing is recorded, and only a replica without data gives up.
            GroupReply::Destroyed => {
                if mine.is_some() || self.raft.is_initialized() || self.may_live(request, |_| false).await {
                    retry_later(ENDED_WITHOUT_ID)
                } else {
                    self.refusal_as_destroyed()
                }
            }
            other => retry_later(format!("its reply is from a newer release: {other:?}")),
        }
    }

    fn refusal_as_destroyed(&self) -> JoinReply<C::Node> {
        JoinReply::Refused { reason: GroupError::Destroyed { group: self.group }.to_string() }
    }

    /// Whether `member` has a different group with this number, while the requested group may still exist
    /// elsewhere.
    async fn is_refused_by_duplicate(
        &self,
        member: &C::Node,
        request: &GroupRequest<C::NodeId, C::Node>,
    ) -> bool {
        let Some(requested) = request.group_id else { return false };
        let Some(GroupReply::Done { group_id }) = self.inquire(member, request).await else { return false };
        group_id != requested && self.may_live(request, |id| id != requested).await
    }

    /// Whether any node that this replica knows has a group with this number, other than those that are
    /// `ruled_out`. If the replica has a log or has named its group, a node that gives no clear reply counts
    /// as having one.
    async fn may_live(
        &self,
        request: &GroupRequest<C::NodeId, C::Node>,
        ruled_out: impl Fn(ClusterId) -> bool,
    ) -> bool {
        let mut nodes = self.members.clone();
        {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            let others = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
            nodes.extend(others.map(|(_, member)| member.node.clone()));
        }
        let nodes = distinct(nodes.into_iter());
        let asked: Vec<_> = nodes.iter().map(|node| self.inquire(node, request).boxed()).collect();
        join_all(asked).await.into_iter().any(|answer| match answer {
            Some(GroupReply::Done { group_id }) => !ruled_out(group_id),
            Some(reply) if has_replica(&reply) => true,
            None | Some(GroupReply::NotNow { .. }) => {
                request.group_id.is_some() || self.raft.is_initialized()
            }
            Some(_) => false,
        })
    }

    async fn inquire(
        &self,
        node: &C::Node,
        request: &GroupRequest<C::NodeId, C::Node>,
    ) -> Option<GroupReply<C::Node>> {
        let inquiry = inquiry(self.group, request.from.node_id, &request.cluster_name);
        self.env.timeout(ANSWER_TIMEOUT, self.network.ask_about_group(node, inquiry)).await.ok()?.ok()
    }
}
