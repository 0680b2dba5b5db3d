//! `GroupRequestHandler`: answers the requests of other nodes about this node's groups.
//!
//! Two groups may have the same number, so a reply refers only to the group whose id the request names. The
//! reply "you are not a member" makes the other node delete its data, so only a leader sends it, and only
//! after a quorum has confirmed its leadership.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use openraft_adapters::{
    EncodedLogId, GroupQuestion, GroupReply, GroupRequest, GroupServer, JoinReply, JoinRequest,
    RaftTypeConfig,
};
use openraft_engine::ClusterId;

use crate::error::GroupError;
use crate::lifecycle::destroying::{destroy_led, record_destroyed};
use crate::lifecycle::replicas::Replicas;
use crate::peers::{is_inquiry, not_now, redirect, refused};
use crate::running::replica::Running;
use crate::table::Phase;
use crate::upkeep::survey::SurveyCache;

/// Answers the requests of other nodes. It does not keep the groups running.
pub(crate) struct GroupRequestHandler<C: RaftTypeConfig> {
    pub(crate) replicas: Weak<Replicas<C>>,
    pub(crate) surveys: Arc<SurveyCache<C>>,
    /// A random number, by which other nodes detect that this process has restarted.
    pub(crate) process: u128,
    /// Whether a write of the store has taken longer than the stall timeout, and is still not finished.
    pub(crate) disk_is_stuck: Arc<AtomicBool>,
}

#[async_trait]
impl<C: RaftTypeConfig> GroupServer<C> for GroupRequestHandler<C> {
    async fn answer(&self, request: GroupRequest<C::NodeId, C::Node>) -> GroupReply<C::Node> {
        match self.replicas.upgrade() {
            Some(replicas) => self.handle(&replicas, request).await,
            None => not_now(GroupError::Stopped),
        }
    }
}

impl<C: RaftTypeConfig> GroupRequestHandler<C> {
    async fn handle(
        &self,
        replicas: &Arc<Replicas<C>>,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> GroupReply<C::Node> {
        let group = request.group;
        let me = replicas.parts.node_id;
        if request.cluster_name != replicas.parts.cluster_name {
            return refused(format!(
                "this node belongs to cluster {:?}, but you belong to {:?}",
                replicas.parts.cluster_name, request.cluster_name
            ));
        }
        if replicas.parts.store.is_set_back() {
            return not_now(format!(
                "the store of node {me} was rolled back, so it does not know which groups it has"
            ));
        }
        if let GroupQuestion::Alive { led } = request.question {
            // A node that names no group asks whether it should wake its leaders. Their messages would only
            // pile up here.
            if led.is_empty() && self.disk_is_stuck.load(Ordering::Relaxed) {
                return not_now(format!("the disk of node {me} is stuck"));
            }
            return GroupReply::Alive { process: self.process, not_led: self.surveys.not_led(replicas, led) };
        }
        if request.from.node_id == me {
            return refused(format!("this is node {me} itself: give the address of another member"));
        }
        if request.question == GroupQuestion::Destroyed {
            // A message without an id is ignored. It still gets `Done`, so that the sender stops retrying.
            let Some(group_id) = request.group_id else {
                return GroupReply::Done { group_id: ClusterId::default() };
            };
            let recorded = record_destroyed(replicas, group, group_id, Some(request.from)).await;
            return recorded.map_or_else(not_now, |()| GroupReply::Done { group_id });
        }
        let running = match Self::find_replica(replicas, &request) {
            Ok(running) => running,
            Err(reply) => return reply,
        };
        let Some(group_id) = running.identity.record().group_id else {
            return answer_while_joining(&running, &request);
        };
        if let Some(theirs) = request.group_id.filter(|theirs| *theirs != group_id) {
            return refused(format!(
                "two groups have the number {group}: yours has id {theirs}, and the one on node {me} has id \
                 {group_id}. Destroy the one that was created by mistake, and have its nodes join the other"
            ));
        }
        if is_inquiry(&request) {
            return GroupReply::Done { group_id };
        }
        Self::answer_as_member(replicas, running, group_id, request).await
    }

    /// The running replica of the group that `request` names by number, or the reply to send if there is
    /// none.
    fn find_replica(
        replicas: &Replicas<C>,
        request: &GroupRequest<C::NodeId, C::Node>,
    ) -> Result<Arc<Running<C>>, GroupReply<C::Node>> {
        let group = request.group;
        let me = replicas.parts.node_id;
        let groups = replicas.lock();
        if let Some(running) = groups.running(group) {
            return Ok(running.clone());
        }
        let ended = groups.destroyed(group).map(|record| record.group_id);
        let is_changing = matches!(groups.phase(group), Some(Phase::Changing { .. }));
        let failed = groups.has_failed(group);
        Err(match ended.filter(|ended| request.group_id.is_none() || request.group_id == *ended) {
            Some(Some(group_id)) => GroupReply::Ended { group_id },
            Some(None) => GroupReply::Destroyed,
            None if groups.founding.contains(&group) => GroupReply::Creating,
            None if failed && is_inquiry(request) => GroupReply::Failed,
            None if failed || is_changing || replicas.changes.is_under_way(group) => {
                not_now(format!("the replica on node {me} is not running"))
            }
            None => GroupReply::NoReplica { reason: format!("node {me} has no replica of group {group}") },
        })
    }

    async fn answer_as_member(
        replicas: &Arc<Replicas<C>>,
        running: Arc<Running<C>>,
        group_id: ClusterId,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> GroupReply<C::Node> {
        let GroupRequest { group, group_id: named_id, from, cluster_name, question } = request;
        let done = GroupReply::Done { group_id };
        match question {
            GroupQuestion::Join { node, promote } => {
                // Existing members also send this request, when their address has changed.
                let is_member = running.knows(&from);
                if let Err(reason) = (replicas.parts.admits)(group, group_id, from)
                    && !is_member
                {
                    return not_now(reason);
                }
                let request = JoinRequest { from, node, cluster_name, cluster_id: Some(group_id), promote };
                match running.admission.join(request).await {
                    JoinReply::Admitted { cluster_id } => GroupReply::Done { group_id: cluster_id },
                    JoinReply::AskLeader { node } => GroupReply::AskLeader { node },
                    JoinReply::NotNow { reason } => GroupReply::NotNow { reason },
                    JoinReply::Refused { reason } => refused(reason),
                }
            }
            GroupQuestion::Leave
            | GroupQuestion::StillMember
            | GroupQuestion::StillMemberAfter { .. }
            | GroupQuestion::Destroy
                if !running.leads() =>
            {
                redirect_to_leader(&running)
            }
            // The node may have a newer replica by now, which must stay.
            GroupQuestion::Leave => {
                running.remove_members(|member| member == from).await.err().unwrap_or(done)
            }
            GroupQuestion::StillMember => match running.confirmed_membership().await {
                Ok(stored) if stored.membership.knows(&from) => done,
                Ok(_) => GroupReply::NoMember,
                Err(reply) => reply,
            },
            GroupQuestion::StillMemberAfter { committed } => match running.confirmed_membership().await {
                Ok(stored) if stored.membership.knows(&from) => done,
                Ok(_) => answer_non_member(&running, &committed).await,
                Err(reply) => reply,
            },
            GroupQuestion::Destroy if named_id.is_none() && !running.knows(&from) => {
                not_now("only a member may destroy the group, and this replica is still joining it")
            }
            GroupQuestion::Destroy => {
                let owned = replicas.clone();
                let replica = Arc::downgrade(&running);
                let work = async move { destroy_led(&owned, &running).await };
                replicas.change_replica(group, replica, Box::pin(work)).await.map_or_else(not_now, |()| done)
            }
            other => refused(format!("this release does not support the request {other:?}")),
        }
    }
}

/// A confirmed leader's answer to a replica outside its membership. That leader has every committed entry,
/// unless a voter was rolled back.
async fn answer_non_member<C: RaftTypeConfig>(
    running: &Running<C>,
    committed: &EncodedLogId,
) -> GroupReply<C::Node> {
    let Some(committed) = committed.decode() else {
        return refused("the log id in the request cannot be decoded".to_owned());
    };
    match running.raft.lacks(committed).await {
        Ok(true) => GroupReply::OtherHistory,
        Ok(false) => GroupReply::NoMember,
        Err(stopped) => not_now(stopped),
    }
}

/// The reply of a replica that has not recorded its group's id yet.
fn answer_while_joining<C: RaftTypeConfig>(
    running: &Running<C>,
    request: &GroupRequest<C::NodeId, C::Node>,
) -> GroupReply<C::Node> {
    match running.group_id() {
        // Its log shows that the group exists.
        group_id if is_inquiry(request) && running.raft.is_initialized() => {
            group_id.map_or(GroupReply::NoMember, |group_id| GroupReply::Done { group_id })
        }
        // It is going to record this id. If it replied `Joining`, a leader that lacks the id would generate
        // a new one.
        Some(_) => not_now("it has not been confirmed as a member itself yet"),
        None => GroupReply::Joining,
    }
}

fn redirect_to_leader<C: RaftTypeConfig>(running: &Running<C>) -> GroupReply<C::Node> {
    let metrics = running.raft.metrics();
    let metrics = metrics.borrow();
    let nodes = metrics.membership.membership.nodes();
    redirect(metrics.current_leader.and_then(|leader| Some(nodes.get(&leader)?.node.clone())))
}
