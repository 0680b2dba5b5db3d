//! How a node answers the questions of other nodes about its groups.
//!
//! Two groups may have the same number. So an answer speaks only of the group whose id the question names. And "you are no member"
//! makes the other node delete its data, so only a leader says it, after a quorum has confirmed that it leads.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use openraft_adapters::{
    GroupQuestion, GroupReply, GroupRequest, GroupServer, JoinReply, JoinRequest, JoinServer, RaftTypeConfig,
    ReplicaOf, StoredMembershipOf,
};
use openraft_core::{ChangeMembershipError, ReadIndexError, ReadPolicy};
use openraft_engine::{
    ChangePrecondition, ChangeRefused, ClusterId, InvalidChange, MembershipChange, Replica,
};

use crate::GroupError;
use crate::multi::Inner;
use crate::replica::Running;
use crate::requests::is_inquiry;

/// Answers the requests of other nodes. It does not keep the groups running.
pub(crate) struct Desk<C: RaftTypeConfig>(pub(crate) Weak<Inner<C>>);

#[async_trait]
impl<C: RaftTypeConfig> GroupServer<C> for Desk<C> {
    async fn answer(&self, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        match self.0.upgrade() {
            Some(inner) => inner.answer(request).await,
            None => not_now(GroupError::Stopped),
        }
    }
}

fn refused<N: openraft_engine::Node>(reason: String) -> GroupReply<N> {
    GroupReply::Refused { reason }
}

pub(crate) fn not_now<N: openraft_engine::Node>(reason: impl ToString) -> GroupReply<N> {
    GroupReply::NotNow { reason: reason.to_string() }
}

/// Where to ask next.
fn ask<N: openraft_engine::Node>(leader: Option<N>) -> GroupReply<N> {
    leader.map_or_else(|| not_now("it knows no leader"), |node| GroupReply::AskLeader { node })
}

impl<C: RaftTypeConfig> Inner<C> {
    async fn answer(self: &Arc<Self>, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        let (group, me) = (request.group, self.parts.node_id);
        if request.cluster_name != self.parts.cluster_name {
            return refused(format!(
                "this node belongs to the cluster {:?}, and you to {:?}",
                self.parts.cluster_name, request.cluster_name
            ));
        }
        if self.parts.store.is_set_back() {
            return not_now(format!("the store of node {me} was set back, so it does not know its groups"));
        }
        if let GroupQuestion::Alive { led } = request.question {
            // A node that names no group asks whether it should wake its leaders. Their messages would only pile up here.
            if led.is_empty() && self.disk_is_stuck.load(Ordering::Relaxed) {
                return not_now(format!("the disk of node {me} is stuck"));
            }
            return GroupReply::Alive { process: self.process, not_led: self.not_led(led) };
        }
        if request.from.node_id == me {
            return refused(format!("this is node {me} itself: give the address of another member"));
        }
        if request.question == GroupQuestion::Destroyed {
            // Without an id it says nothing. The node that tells need not repeat that.
            let Some(group_id) = request.group_id else {
                return GroupReply::Done { group_id: ClusterId::default() };
            };
            let noted = self.note_destroyed(group, group_id, Some(request.from)).await;
            return noted.map_or_else(not_now, |()| GroupReply::Done { group_id });
        }
        let running = match self.asked_about(&request) {
            Ok(running) => running,
            Err(reply) => return reply,
        };
        let Some(group_id) = running.identity.record().group_id else {
            return running.answer_while_joining(&request);
        };
        if let Some(theirs) = request.group_id.filter(|theirs| *theirs != group_id) {
            return refused(format!(
                "there are two groups {group}: yours is {theirs}, and that of node {me} is {group_id}. Destroy the one that \
                 was created by mistake, and let its nodes join the other"
            ));
        }
        if is_inquiry(&request) {
            return GroupReply::Done { group_id };
        }
        self.answer_as_member(running, group_id, request).await
    }

    /// The running replica of the group with the number in `request`, or the answer if there is none.
    fn asked_about(
        &self,
        request: &GroupRequest<C::NodeId, C::Node>,
    ) -> Result<Arc<Running<C>>, GroupReply<C::Node>> {
        let (group, me, groups) = (request.group, self.parts.node_id, self.lock());
        if let Some(running) = groups.running.get(&group) {
            return Ok(running.clone());
        }
        let ended = groups.destroyed.get(&group).map(|record| record.group_id);
        let failed = groups.failed.contains_key(&group);
        Err(match ended.filter(|ended| request.group_id.is_none() || request.group_id == *ended) {
            Some(Some(group_id)) => GroupReply::Ended { group_id },
            Some(None) => GroupReply::Destroyed,
            None if groups.founding.contains(&group) => GroupReply::Creating,
            None if failed && is_inquiry(request) => GroupReply::Failed,
            None if failed || self.changes.include(group) => {
                not_now(format!("the replica of node {me} does not run"))
            }
            None => {
                GroupReply::NoReplica { reason: format!("node {me} has no replica of the group {group}") }
            }
        })
    }

    async fn answer_as_member(
        self: &Arc<Self>,
        running: Arc<Running<C>>,
        group_id: ClusterId,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> GroupReply<C::Node> {
        let GroupRequest { group, group_id: named, from, cluster_name, question } = request;
        let done = GroupReply::Done { group_id };
        match question {
            GroupQuestion::Join { node, promote } => {
                let request = JoinRequest { from, node, cluster_name, cluster_id: Some(group_id), promote };
                match running.admission.join(request).await {
                    JoinReply::Admitted { cluster_id } => GroupReply::Done { group_id: cluster_id },
                    JoinReply::AskLeader { node } => GroupReply::AskLeader { node },
                    JoinReply::NotNow { reason } => GroupReply::NotNow { reason },
                    JoinReply::Refused { reason } => refused(reason),
                }
            }
            GroupQuestion::Leave | GroupQuestion::StillMember | GroupQuestion::Destroy
                if !running.leads() =>
            {
                running.name_leader()
            }
            // The node may have another replica by now. That one stays.
            GroupQuestion::Leave => {
                running.remove_members(|member| member == from).await.err().unwrap_or(done)
            }
            GroupQuestion::StillMember => match running.confirmed_membership().await {
                Ok(stored) if stored.membership.knows(&from) => done,
                Ok(_) => GroupReply::NoMember,
                Err(reply) => reply,
            },
            GroupQuestion::Destroy if named.is_none() && !running.knows(&from) => {
                not_now("only a member may destroy the group, and this replica is still joining it")
            }
            GroupQuestion::Destroy => {
                let (inner, replica) = (self.clone(), Arc::downgrade(&running));
                let work = async move { inner.destroy_led(&running).await };
                self.change(group, replica, work).await.map_or_else(not_now, |()| done)
            }
            other => refused(format!("this release does not know the request {other:?}")),
        }
    }
}

impl<C: RaftTypeConfig> Running<C> {
    /// The answer of a replica that has not recorded the id of its group yet.
    fn answer_while_joining(&self, request: &GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        match self.group_id() {
            // Its log shows that the group exists.
            group_id if is_inquiry(request) && self.raft.is_initialized() => {
                group_id.map_or(GroupReply::NoMember, |group_id| GroupReply::Done { group_id })
            }
            // It will record this id. After `Joining`, a leader that lacks the id would draw another one.
            Some(_) => not_now("it has not been told yet that it is a member itself"),
            None => GroupReply::Joining,
        }
    }

    fn name_leader(&self) -> GroupReply<C::Node> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership.membership.nodes();
        ask(metrics.current_leader.and_then(|leader| Some(nodes.get(&leader)?.node.clone())))
    }

    /// The committed membership, after a quorum has confirmed that this replica leads. A leader at rest may have been replaced
    /// minutes ago, and then does not know whom its successor has admitted.
    async fn confirmed_membership(&self) -> Result<Arc<StoredMembershipOf<C>>, GroupReply<C::Node>> {
        let confirmed = match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(confirmed) => confirmed,
            Err(ReadIndexError::NotLeader(forward)) => return Err(ask(forward.leader.map(|(_, node)| node))),
            Err(error) => return Err(not_now(error)),
        };
        // The metrics are published a little later.
        let wait = self.raft.wait(None);
        let metrics = wait.metrics(|metrics| metrics.applied >= Some(confirmed), "the confirmed entry").await;
        let metrics = metrics.map_err(not_now)?;
        match metrics.membership.log_id <= metrics.committed {
            true => Ok(metrics.membership),
            false => Err(not_now("a membership change is under way")),
        }
    }

    /// Removes the members that are `gone`, if this replica leads the group. Returns their addresses, or the answer that says why
    /// they may still be members.
    pub(crate) async fn remove_members(
        &self,
        gone: impl Fn(ReplicaOf<C>) -> bool,
    ) -> Result<Vec<C::Node>, GroupReply<C::Node>> {
        let stored = self.confirmed_membership().await?;
        let (ids, nodes): (Vec<_>, Vec<_>) = (stored.membership.nodes().iter())
            .filter(|(id, member)| gone(Replica { node_id: **id, store_id: member.store_id }))
            .map(|(id, member)| (*id, member.node.clone()))
            .unzip();
        if ids.is_empty() {
            return Ok(nodes);
        }
        // The change names only nodes. In another membership, one of them may have another replica.
        let unchanged = stored.log_id.map(ChangePrecondition::Membership).into_iter().collect();
        let change = MembershipChange::RemoveNodes(ids.into_iter().collect());
        match self.raft.change_membership_if(change, unchanged).await {
            Ok(_) => Ok(nodes),
            Err(ChangeMembershipError::NotLeader(forward)) => Err(ask(forward.leader.map(|(_, node)| node))),
            Err(ChangeMembershipError::Refused(ChangeRefused::Invalid(InvalidChange::NoVoters))) => {
                Err(refused(
                    "no voter would remain. Let another node join before, or destroy the group".to_owned(),
                ))
            }
            Err(error) => Err(not_now(error)),
        }
    }
}
