//! How a node asks others about a group, and how it gets the leader to remove its replica or to destroy the group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{GroupQuestion, GroupReply, GroupRequest, RaftTypeConfig, ReplicaOf};
use openraft_engine::{ClusterId, Node, NodeId, Replica, StoreId};

use crate::GroupError;
use crate::desk::not_now;
use crate::multi::Inner;
use crate::replica::Running;

/// How long a node may take to answer a question.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The pause before the next member is asked.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) const STILL_JOINING: &str = "it is still joining the group itself";
pub(crate) const STILL_CREATING: &str = "it is still creating the group";
/// Why [`GroupReply::Destroyed`] is not believed.
pub(crate) const ENDED_WITHOUT_ID: &str =
    "it says that a group with this number was destroyed, but not which one: run the newer release there";

/// A node to ask: its id, if that is known, and its address.
pub(crate) type Addressee<C> = (Option<<C as RaftTypeConfig>::NodeId>, <C as RaftTypeConfig>::Node);

/// The question whether a node has a group with this number, and which one. It comes from no replica.
pub(crate) fn inquiry<NID: NodeId, N: Node>(
    group: u64,
    from: NID,
    cluster_name: &str,
) -> GroupRequest<NID, N> {
    let (from, cluster_name) = (Replica { node_id: from, store_id: StoreId(0) }, cluster_name.to_owned());
    GroupRequest { group, group_id: None, from, cluster_name, question: GroupQuestion::StillMember }
}

pub(crate) fn is_inquiry<NID: NodeId, N: Node>(request: &GroupRequest<NID, N>) -> bool {
    request.question == GroupQuestion::StillMember
        && request.from.store_id == StoreId(0)
        && request.group_id.is_none()
}

/// Whether this answer to an [`inquiry`] shows that the node has a replica. Release 0.2.0 names the leader if it does not lead.
pub(crate) fn has_replica<N: Node>(reply: &GroupReply<N>) -> bool {
    matches!(
        reply,
        GroupReply::Done { .. } | GroupReply::Failed | GroupReply::NoMember | GroupReply::AskLeader { .. }
    )
}

impl<C: RaftTypeConfig> Inner<C> {
    pub(crate) fn question(
        &self,
        group: u64,
        group_id: Option<ClusterId>,
        from: ReplicaOf<C>,
        question: GroupQuestion<C::Node>,
    ) -> GroupRequest<C::NodeId, C::Node> {
        GroupRequest { group, group_id, from, cluster_name: self.parts.cluster_name.clone(), question }
    }

    /// The other nodes of the cluster that are not among `known`. A group may have moved to them.
    pub(crate) fn rest_of_cluster(&self, known: &[Addressee<C>]) -> Vec<Addressee<C>> {
        let nodes = (self.parts.members)().unwrap_or_default().into_iter();
        let is_new = |id, node: &_| id != self.parts.node_id && known.iter().all(|(_, other)| other != node);
        nodes.filter(|(id, node)| is_new(*id, node)).map(|(id, node)| (Some(id), node)).collect()
    }

    /// Asks one node. The error says why there is no answer.
    pub(crate) async fn ask(
        &self,
        (id, node): &Addressee<C>,
        request: GroupRequest<C::NodeId, C::Node>,
        within: Duration,
    ) -> Result<GroupReply<C::Node>, String> {
        let asked = match id {
            Some(id) => self.parts.network.ask_node_about_group(*id, node, request),
            None => self.parts.network.ask_about_group(node, request),
        };
        match self.parts.env.timeout(within, asked).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err("a member did not answer".to_owned()),
        }
    }

    /// Asks one node whether it has a group with this number. `None` if it does not answer.
    pub(crate) async fn inquire(
        &self,
        of: &Addressee<C>,
        group: u64,
        within: Duration,
    ) -> Option<GroupReply<C::Node>> {
        self.ask(of, inquiry(group, self.parts.node_id, &self.parts.cluster_name), within).await.ok()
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
            let (mut members, mut asked_now) = (running.others(), None);
            // Without the id of its group, a replica could take a twin's answer for that of its own group. One that the group
            // has left behind may leave it, but not end it.
            if question == GroupQuestion::Leave
                && !without.is_empty()
                && running.identity.record().group_id.is_some()
            {
                members.extend(self.rest_of_cluster(&members));
            }
            let next_member = || members.get(turns.next()? % members.len().max(1)).cloned();
            let reply = if running.leads() {
                self.do_as_leader(running, &question).await?
            } else if let Some(member) = named.take().or_else(next_member) {
                let asked = self.ask_to_do(running, &member, question.clone(), end.since(env.now()));
                let reply = self.changes.until_stopped(asked).await?;
                asked_now = Some(member.1);
                reply.unwrap_or_else(not_now)
            } else {
                not_now("this node knows no other member, and does not lead")
            };
            let reason = match reply {
                GroupReply::Done { .. } => return Ok(()),
                GroupReply::Ended { group_id } if running.group_id() == Some(group_id) => return Ok(()),
                // It has nothing to lose.
                GroupReply::Ended { .. }
                    if question == GroupQuestion::Leave && running.was_never_admitted() =>
                {
                    return Ok(());
                }
                GroupReply::Ended { .. } => "this replica does not know the id of its group yet".to_owned(),
                GroupReply::Destroyed => format!("a member answers: {ENDED_WITHOUT_ID}"),
                GroupReply::AskLeader { node } => {
                    named = Some((
                        members.iter().find(|member| member.1 == node).and_then(|member| member.0),
                        node,
                    ));
                    "the leader is changing".to_owned()
                }
                // That member may have another group with this number.
                GroupReply::Refused { reason } if self.has_twin(running, asked_now.clone()).await => reason,
                GroupReply::Refused { reason } => return Err(GroupError::Refused { group, reason }),
                GroupReply::NotNow { reason } => reason,
                GroupReply::Joining => STILL_JOINING.to_owned(),
                GroupReply::Creating => STILL_CREATING.to_owned(),
                GroupReply::NoReplica { reason } => {
                    without.extend(asked_now);
                    if running.was_never_admitted() && members.iter().all(|(_, node)| without.contains(node))
                    {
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

    /// Leaves or destroys a group that this node leads. Returns what it would answer to another node.
    async fn do_as_leader(
        self: &Arc<Self>,
        running: &Running<C>,
        question: &GroupQuestion<C::Node>,
    ) -> Result<GroupReply<C::Node>, GroupError> {
        let (me, recorded) = (running.raft.replica(), running.identity.record().group_id);
        let done = GroupReply::Done { group_id: recorded.unwrap_or_default() };
        Ok(match question {
            GroupQuestion::Leave => running.remove_members(|member| member == me).await.err().unwrap_or(done),
            // The others would not know which group is meant.
            _ if recorded.is_none() => not_now("this replica is still joining the group"),
            _ => match self.destroy_led(running).await {
                Err(GroupError::Timeout { reason, .. }) => not_now(reason),
                destroyed => destroyed.map(|()| done)?,
            },
        })
    }

    /// Asks another member to remove this replica, or to destroy the group.
    async fn ask_to_do(
        &self,
        running: &Running<C>,
        member: &Addressee<C>,
        question: GroupQuestion<C::Node>,
        within: Duration,
    ) -> Result<GroupReply<C::Node>, String> {
        let (leaves, end) = (question == GroupQuestion::Leave, self.parts.env.now() + within);
        let request =
            |question| self.question(running.group, running.group_id(), running.raft.replica(), question);
        let reply = self.ask(member, request(question), within).await?;
        let has_left = running.was_removed() || !running.raft.is_initialized();
        if !leaves || has_left || !matches!(reply, GroupReply::Done { .. }) {
            return Ok(reply);
        }
        // A leader of release 0.2.0 answers `Done` if it does not know the replica, although another node may lead by now and
        // count on it. Before it answers the next question, it asks a quorum.
        let left = end.since(self.parts.env.now());
        Ok(match self.ask(member, request(GroupQuestion::StillMember), left).await? {
            GroupReply::NoMember => reply,
            GroupReply::Done { .. } => not_now("this replica is still a member"),
            other => other,
        })
    }

    /// Whether the node at this address has another group with the number of this replica's.
    async fn has_twin(&self, running: &Running<C>, node: Option<C::Node>) -> bool {
        let Some((node, mine)) = node.zip(running.group_id()) else { return false };
        let reply = self.inquire(&(None, node), running.group, ANSWER_WITHIN).await;
        matches!(reply, Some(GroupReply::Done { group_id }) if group_id != mine)
    }
}
