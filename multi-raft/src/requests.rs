//! How a node asks others to join, to leave and to destroy a group, and how it answers such requests.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::{
    Env, GroupQuestion, GroupReply, GroupRequest, GroupServer, IdentityStore, JoinNetwork, JoinReply,
    JoinRequest, JoinServer, NetworkError, RaftTypeConfig,
};
use openraft_core::{ChangeMembershipError, ReadPolicy};
use openraft_engine::{ChangeRefused, ClusterId, InvalidChange, MembershipChange, Timestamp};

use crate::GroupError;
use crate::multi::{Inner, MultiNetwork};
use crate::replica::Running;

/// The pause before the next member is asked.
const PAUSE: Duration = Duration::from_millis(50);

const STILL_JOINING: &str = "it is still joining the group itself";

/// Asks members to admit this node to a group.
pub(crate) struct Asker<C: RaftTypeConfig> {
    pub(crate) group: u64,
    pub(crate) network: Arc<dyn MultiNetwork<C>>,
    pub(crate) env: Env,
    pub(crate) asked: Arc<Asked>,
}

/// What is known of a replica's requests to be admitted.
#[derive(Default)]
pub(crate) struct Asked {
    /// Whether a node has answered that the group was destroyed.
    pub(crate) destroyed: AtomicBool,
    /// When the last one was sent.
    pub(crate) at: Mutex<Option<Timestamp>>,
}

#[async_trait]
impl<C: RaftTypeConfig> JoinNetwork<C> for Asker<C> {
    async fn join(
        &self,
        member: &C::Node,
        request: JoinRequest<C::NodeId, C::Node>,
    ) -> Result<JoinReply<C::Node>, NetworkError> {
        let JoinRequest { from, node, cluster_name, cluster_id, promote } = request;
        let question = GroupQuestion::Join { node, promote };
        let request = GroupRequest { group: self.group, group_id: cluster_id, from, cluster_name, question };
        *self.asked.at.lock().unwrap_or_else(PoisonError::into_inner) = Some(self.env.now());
        Ok(match self.network.ask_about_group(member, request).await? {
            GroupReply::Done { group_id } => JoinReply::Admitted { cluster_id: group_id },
            GroupReply::AskLeader { node } => JoinReply::AskLeader { node },
            GroupReply::NotNow { reason } | GroupReply::NoReplica { reason } => JoinReply::NotNow { reason },
            GroupReply::Joining => JoinReply::NotNow { reason: STILL_JOINING.to_owned() },
            GroupReply::Refused { reason } => JoinReply::Refused { reason },
            GroupReply::Destroyed => {
                self.asked.destroyed.store(true, Ordering::Relaxed);
                JoinReply::Refused { reason: GroupError::Destroyed { group: self.group }.to_string() }
            }
            other => JoinReply::NotNow { reason: format!("its answer is from a later release: {other:?}") },
        })
    }
}

/// Answers the requests of other nodes. It does not keep the groups running.
pub(crate) struct Desk<C: RaftTypeConfig>(pub(crate) Weak<Inner<C>>);

#[async_trait]
impl<C: RaftTypeConfig> GroupServer<C> for Desk<C> {
    async fn answer(&self, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        match self.0.upgrade() {
            Some(inner) => inner.answer(request).await,
            None => GroupReply::NotNow { reason: GroupError::Stopped.to_string() },
        }
    }
}

fn refused<N: openraft_engine::Node>(reason: String) -> GroupReply<N> {
    GroupReply::Refused { reason }
}

/// Where to ask next.
fn ask<N: openraft_engine::Node>(leader: Option<N>) -> GroupReply<N> {
    match leader {
        Some(node) => GroupReply::AskLeader { node },
        None => GroupReply::NotNow { reason: "it knows no leader".to_owned() },
    }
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
        if let GroupQuestion::Alive { led } = request.question {
            // A node that names no group asks whether it should wake its leaders. Their messages would only pile up here.
            if led.is_empty() && self.disk_is_stuck.load(Ordering::Relaxed) {
                return GroupReply::NotNow { reason: format!("the disk of node {me} is stuck") };
            }
            return GroupReply::Alive { process: self.process, not_led: self.not_led(led) };
        }
        if request.from.node_id == me {
            return refused(format!("this is node {me} itself: give the address of another member"));
        }
        if request.question == GroupQuestion::Destroyed {
            return self.note_destroyed(group, request.group_id).await;
        }
        if self.lock().destroyed.contains_key(&group) {
            return GroupReply::Destroyed;
        }
        let (running, failed) = {
            let groups = self.lock();
            (groups.running.get(&group).cloned(), groups.failed.contains_key(&group))
        };
        let Some(running) = running else {
            if failed || self.changes.include(group) {
                return GroupReply::NotNow { reason: format!("the replica of node {me} does not run") };
            }
            return GroupReply::NoReplica {
                reason: format!("node {me} has no replica of the group {group}"),
            };
        };
        let Some(group_id) = running.identity.record().group_id else {
            return GroupReply::Joining;
        };
        if let Some(theirs) = request.group_id.filter(|theirs| *theirs != group_id) {
            return refused(format!(
                "there are two groups {group}: yours is {theirs}, and that of node {me} is {group_id}. Leave one of them, and \
                 create it again under another number"
            ));
        }
        let GroupRequest { from, cluster_name, question, .. } = request;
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
            GroupQuestion::Leave if !running.leads() => self.name_leader(&running),
            GroupQuestion::Leave => {
                let known = {
                    let metrics = running.raft.metrics();
                    let metrics = metrics.borrow();
                    metrics.membership.membership.nodes().get(&from.node_id).map(|member| member.store_id)
                };
                // The node may have another replica by now. That one stays.
                let others = known.is_some_and(|store_id| store_id != from.store_id);
                let gone = if others { BTreeSet::new() } else { BTreeSet::from([from.node_id]) };
                self.remove_members(&running, gone, group_id).await
            }
            GroupQuestion::StillMember if running.leads() => {
                // A leader that was replaced may not know yet that the replica was admitted.
                if let Err(error) = running.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
                    return GroupReply::NotNow { reason: error.to_string() };
                }
                let metrics = running.raft.metrics();
                let metrics = metrics.borrow();
                let excludes = !metrics.membership.membership.knows(&from);
                match excludes && metrics.membership.log_id <= metrics.committed {
                    true => GroupReply::NoMember,
                    false => GroupReply::Done { group_id },
                }
            }
            GroupQuestion::StillMember => self.name_leader(&running),
            GroupQuestion::Destroy if running.leads() => {
                let (inner, replica) = (self.clone(), Arc::downgrade(&running));
                let work = async move { inner.destroy_led(&running).await };
                match self.change(group, replica, work).await {
                    Ok(()) => GroupReply::Done { group_id },
                    Err(error) => GroupReply::NotNow { reason: error.to_string() },
                }
            }
            GroupQuestion::Destroy => self.name_leader(&running),
            other => refused(format!("this release does not know the request {other:?}")),
        }
    }

    fn name_leader(&self, running: &Running<C>) -> GroupReply<C::Node> {
        let metrics = running.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership.membership.nodes();
        ask(metrics.current_leader.and_then(|leader| Some(nodes.get(&leader)?.node.clone())))
    }

    /// Removes these nodes from the membership, if this node leads the group.
    pub(crate) async fn remove_members(
        &self,
        running: &Running<C>,
        gone: BTreeSet<C::NodeId>,
        group_id: ClusterId,
    ) -> GroupReply<C::Node> {
        if gone.is_empty() {
            return GroupReply::Done { group_id };
        }
        match running.raft.change_membership(MembershipChange::RemoveNodes(gone)).await {
            Ok(_) => GroupReply::Done { group_id },
            Err(ChangeMembershipError::NotLeader(forward)) => ask(forward.leader.map(|(_, node)| node)),
            // An earlier request has removed it.
            Err(ChangeMembershipError::Refused(ChangeRefused::Invalid(InvalidChange::UnknownNode {
                ..
            }))) => GroupReply::Done { group_id },
            Err(ChangeMembershipError::Refused(ChangeRefused::Invalid(InvalidChange::NoVoters))) => refused(
                "no voter would remain. Let another node join before, or destroy the group".to_owned(),
            ),
            Err(error) => GroupReply::NotNow { reason: error.to_string() },
        }
    }

    /// Asks the leader of the group, whichever node it is, until it has done this or the time is over. Ends with
    /// [`GroupError::NoReplica`] if this replica was never admitted, and no node that it knows has one.
    pub(crate) async fn ask_leader(
        self: &Arc<Self>,
        running: &Running<C>,
        question: GroupQuestion<C::Node>,
    ) -> Result<(), GroupError> {
        let (group, env) = (running.group, &self.parts.env);
        let end = env.now() + self.patience();
        let (mut named, mut turns) = (None, 0..);
        // Those that have no replica of the group.
        let mut without = BTreeSet::new();
        loop {
            // The members may change meanwhile.
            let (members, mut asked_now) = (running.others(), None);
            let next_member = || members.get(turns.next()? % members.len().max(1)).cloned();
            let reply = if running.leads() {
                let group_id = running.identity.record().group_id.unwrap_or_default();
                match question {
                    GroupQuestion::Leave => {
                        let me = BTreeSet::from([self.parts.node_id]);
                        self.remove_members(running, me, group_id).await
                    }
                    // The others would not know which group is meant.
                    _ if running.identity.record().group_id.is_none() => {
                        GroupReply::NotNow { reason: "this replica is still joining the group".to_owned() }
                    }
                    _ => return self.destroy_led(running).await,
                }
            } else if let Some(node) = named.take().or_else(next_member) {
                let identity = running.identity.identity();
                let request = GroupRequest {
                    group,
                    group_id: identity.cluster_id,
                    from: identity.replica,
                    cluster_name: identity.cluster_name,
                    question: question.clone(),
                };
                let asked =
                    env.timeout(end.since(env.now()), self.parts.network.ask_about_group(&node, request));
                asked_now = Some(node.clone());
                match self.changes.until_stopped(asked).await? {
                    Ok(Ok(reply)) => reply,
                    Ok(Err(error)) => GroupReply::NotNow { reason: error.to_string() },
                    Err(_) => GroupReply::NotNow { reason: "a member did not answer".to_owned() },
                }
            } else {
                GroupReply::NotNow { reason: "this node knows no other member, and does not lead".to_owned() }
            };
            let reason = match reply {
                GroupReply::Done { .. } | GroupReply::Destroyed => return Ok(()),
                GroupReply::AskLeader { node } => {
                    named = Some(node);
                    "the leader is changing".to_owned()
                }
                GroupReply::Refused { reason } => return Err(GroupError::Refused { group, reason }),
                GroupReply::NotNow { reason } => reason,
                GroupReply::Joining => STILL_JOINING.to_owned(),
                GroupReply::NoReplica { reason } => {
                    without.extend(asked_now);
                    if running.was_never_admitted() && members.iter().all(|member| without.contains(member)) {
                        return Err(GroupError::NoReplica { group });
                    }
                    reason
                }
                other => format!("a member's answer is from a later release: {other:?}"),
            };
            if env.now() + PAUSE >= end {
                return Err(GroupError::Timeout { group, reason });
            }
            self.changes.until_stopped(env.sleep(PAUSE)).await?;
        }
    }
}
