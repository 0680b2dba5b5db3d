//! `JoinRequester`: sends the requests of a replica that wants to be admitted, and judges the answers.
//!
//! The nodes that it asks may have different groups with the same number. If two of these admitted the
//! replica, both would count on it. So it first asks for the id of the group, records it, and names it in
//! every request, also after a restart. Only members of release 0.2.0 do not say the id: requests that have
//! begun with one of those name none.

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

/// What is known of a replica's requests to be admitted, since it was started.
#[derive(Default)]
pub(crate) struct JoinAttempts {
    /// The group, if a node has answered that it was destroyed.
    pub(crate) ended: OnceLock<ClusterId>,
    /// When the last one was sent.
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
            let which = inquiry(self.group, from.node_id, &request.cluster_name);
            match self.network.ask_about_group(member, which).await? {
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

    /// What the answer of `member` means for the replica. A refusal ends its requests, and may end the
    /// replica.
    async fn interpret(
        &self,
        member: &C::Node,
        request: &GroupRequest<C::NodeId, C::Node>,
        reply: GroupReply<C::Node>,
    ) -> JoinReply<C::Node> {
        let mine = request.group_id;
        let destroyed =
            || JoinReply::Refused { reason: GroupError::Destroyed { group: self.group }.to_string() };
        match reply {
            GroupReply::Done { group_id } => JoinReply::Admitted { cluster_id: group_id },
            GroupReply::AskLeader { node } => JoinReply::AskLeader { node },
            GroupReply::NotNow { reason } | GroupReply::NoReplica { reason } => retry_later(reason),
            GroupReply::Joining => retry_later(STILL_JOINING),
            GroupReply::Creating => retry_later(STILL_CREATING),
            GroupReply::Refused { reason } => {
                let is_duplicate = |id| mine.is_some_and(|mine| mine != id);
                let found = if mine.is_some() { self.inquire(member, request).await } else { None };
                let has_duplicate =
                    matches!(found, Some(GroupReply::Done { group_id }) if is_duplicate(group_id));
                match has_duplicate && self.may_live(request, is_duplicate).await {
                    true => retry_later(reason),
                    false => JoinReply::Refused { reason },
                }
            }
            GroupReply::Ended { group_id } => {
                if mine != Some(group_id) && self.may_live(request, |id| id == group_id).await {
                    return retry_later(
                        "its group with this number was destroyed, but other nodes may have another",
                    );
                }
                self.asked.ended.get_or_init(|| group_id);
                destroyed()
            }
            // The number is not noted, and only a replica without data gives up.
            GroupReply::Destroyed => {
                match mine.is_some() || self.raft.is_initialized() || self.may_live(request, |_| false).await
                {
                    true => retry_later(ENDED_WITHOUT_ID),
                    false => destroyed(),
                }
            }
            other => retry_later(format!("its reply is from a newer release: {other:?}")),
        }
    }

    /// Whether a node that this replica knows has a group with this number, other than those that are
    /// `ruled_out`. If the replica has a log or has named its group, a node that does not say counts as
    /// having one.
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
        let which = inquiry(self.group, request.from.node_id, &request.cluster_name);
        self.env.timeout(ANSWER_TIMEOUT, self.network.ask_about_group(node, which)).await.ok()?.ok()
    }
}
