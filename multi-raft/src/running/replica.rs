//! `Running`: a replica that was started. `LeftReplica`: what is remembered of it after it has left its
//! group.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft_adapters::{
    GroupReply, GroupStage, JoinServer, LogIdOf, RaftTypeConfig, ReplicaOf, StoredMembershipOf,
};
use openraft_core::ReadPolicy;
use openraft_engine::{
    ChangePrecondition, ClusterId, ClusterVersion, MembershipChange, Misfit, Node, Replica, Timestamp,
};
use parking_lot::Mutex;

use crate::erased::raft::{AnyRaft, CallError, CallErrorKind};
use crate::peers::{Addressee, not_now, redirect, refused};
use crate::running::arrival::{Arriving, Standing};
use crate::running::identity::GroupIdentity;
use crate::running::join_requests::JoinAttempts;

pub(crate) struct Running<C: RaftTypeConfig> {
    pub(crate) group: u64,
    pub(crate) raft: Arc<dyn AnyRaft<C>>,
    pub(crate) identity: Arc<GroupIdentity<C>>,
    /// Admits other replicas while this one leads.
    pub(crate) admission: Box<dyn JoinServer<C>>,
    /// Whether this replica's failure has been logged.
    pub(crate) failure_is_logged: AtomicBool,
    /// When a leader first replied that it lacks this replica's last committed entry, and the index after
    /// that entry.
    pub(crate) contradicted: Mutex<Option<(Timestamp, u64)>>,
    pub(super) asked: Arc<JoinAttempts>,
    pub(super) arriving: Mutex<Arc<Arriving>>,
    /// What [`MultiParts::on_start`](crate::MultiParts::on_start) has returned.
    pub(super) _attached: Option<Box<dyn Send + Sync>>,
}

impl<C: RaftTypeConfig> Drop for Running<C> {
    fn drop(&mut self) {
        self.stop_joining();
    }
}

impl<C: RaftTypeConfig> Running<C> {
    pub(crate) fn arriving(&self) -> Arc<Arriving> {
        self.arriving.lock().clone()
    }

    pub(crate) fn standing(&self) -> Standing {
        self.arriving().standing.borrow().clone()
    }

    /// Once this replica is a member, replaces its own progress channels with the shared `done`.
    pub(crate) fn end_arrival(&self, done: &Arc<Arriving>) {
        if self.standing() == Standing::Member {
            *self.arriving.lock() = done.clone();
        }
    }

    /// Whether this replica leads its group.
    pub(crate) fn leads(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        metrics.current_leader == Some(metrics.id)
    }

    /// The group's id: the recorded one, that of the group which the replica is asking to join, or that of a
    /// group which was reported as destroyed.
    pub(crate) fn group_id(&self) -> Option<ClusterId> {
        self.identity.group_id().or(self.asked.ended.get().copied())
    }

    /// Whether this replica's membership includes `replica`.
    pub(crate) fn knows(&self, replica: &ReplicaOf<C>) -> bool {
        self.raft.metrics().borrow().membership.membership.knows(replica)
    }

    /// Whether this replica knows that its group has removed it.
    pub(crate) fn was_removed(&self) -> bool {
        self.raft.metrics().borrow().removed
    }

    /// The last committed entry, if this replica can ask a leader whether it has that entry. Every member
    /// must support the request, and the reply must come from this exact group.
    pub(crate) fn comparable_commit(&self) -> Option<LogIdOf<C>> {
        let metrics = self.raft.metrics().borrow();
        let is_understood = metrics.membership.membership.version() >= ClusterVersion::SAFE_RECOVERY;
        if is_understood && self.identity.group_id().is_some() { metrics.committed } else { None }
    }

    /// Whether this replica knows of its removal only from a voter's reply, so that a leader should first
    /// compare histories. A rolled-back majority may have replaced the only replica that has some
    /// acknowledged writes.
    pub(crate) fn awaits_leader_confirmation(&self) -> bool {
        let metrics = self.raft.metrics().borrow();
        let is_in_own_log = metrics.membership.log_id <= metrics.committed
            && !metrics.membership.membership.knows(&self.raft.replica());
        metrics.removed && !is_in_own_log && self.comparable_commit().is_some()
    }

    /// Whether this replica and its group disagree about what was written. It may have entries that no other
    /// one has, so its data stays when it is removed.
    pub(crate) fn may_be_last_copy(&self) -> bool {
        let misfit = self.raft.metrics().borrow().misfit;
        matches!(misfit, Some(Misfit::SetBack | Misfit::LostVote | Misfit::Contradicted))
    }

    /// If the group has permanently refused this replica without ever admitting it: the stage to record.
    pub(crate) fn refused(&self) -> Option<GroupStage<C::Node>> {
        let destroyed = self.asked.ended.get().is_some();
        let refused = matches!(self.standing(), Standing::Excluded(_))
            && self.identity.record().group_id.is_none()
            && (destroyed || self.admitted().is_none());
        refused.then(|| {
            if destroyed { GroupStage::Destroyed { untold: Vec::new() } } else { GroupStage::Removed }
        })
    }

    /// Stops sending join requests.
    pub(crate) fn stop_joining(&self) {
        if let Some(task) = &self.arriving().task {
            task.abort();
        }
    }

    /// Waits until the task that sends join requests has ended. After [`stop_joining`](Self::stop_joining),
    /// it may still run on another thread until its next await, and submit a record.
    pub(crate) async fn joining_has_ended(&self) {
        let mut standing = self.arriving().standing.clone();
        // The task has the sender.
        while standing.changed().await.is_ok() {}
    }

    /// The entry that has admitted this replica, as far as it knows.
    pub(crate) fn admitted(&self) -> Option<LogIdOf<C>> {
        let me = self.raft.replica();
        let metrics = self.raft.metrics().borrow();
        let membership = &metrics.membership.membership;
        if !membership.knows(&me) {
            return None;
        }
        membership.nodes().get(&me.node_id).map(|member| member.admitted)
    }

    /// Whether neither a reply nor its log shows that this replica was admitted. Either may arrive without
    /// the other.
    pub(crate) fn was_never_admitted(&self) -> bool {
        self.identity.record().group_id.is_none() && self.admitted().is_none()
    }

    /// When this replica last asked to be admitted.
    pub(crate) fn asked_at(&self) -> Option<Timestamp> {
        *self.asked.last_sent_at.lock()
    }

    /// The other nodes in the membership of this replica.
    pub(crate) fn other_members(&self) -> Vec<Addressee<C>> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let others = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
        others.map(|(id, member)| (Some(*id), member.node.clone())).collect()
    }

    /// The leader, if this replica knows one and it is another node.
    pub(crate) fn other_leader(&self) -> Option<Addressee<C>> {
        let leader = self.raft.metrics().borrow().current_leader?;
        self.other_members().into_iter().find(|(id, _)| *id == Some(leader))
    }

    /// The other members, as far as this replica knows.
    pub(crate) fn others(&self) -> Vec<Addressee<C>> {
        let others = self.other_members();
        match self.identity.record().stage.without_asked_group() {
            // Its log has not arrived yet.
            GroupStage::Joined { members, .. } if others.is_empty() => {
                members.into_iter().map(|node| (None, node)).collect()
            }
            _ => others,
        }
    }

    /// The committed membership, after a quorum has confirmed that this replica leads. A quiescent leader may
    /// have been replaced minutes ago, and then does not know whom its successor has admitted.
    pub(crate) async fn confirmed_membership(
        &self,
    ) -> Result<Arc<StoredMembershipOf<C>>, GroupReply<C::Node>> {
        let confirmed = match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(confirmed) => confirmed,
            Err(error) => return Err(reply_for(error)),
        };
        // The metrics are published a little later.
        let metrics = self
            .raft
            .wait_for(&|metrics| metrics.applied >= Some(confirmed), "the confirmed entry")
            .await
            .map_err(not_now)?;
        if metrics.membership.log_id > metrics.committed {
            return Err(not_now("a membership change is in progress"));
        }
        Ok(metrics.membership)
    }

    /// Removes the members for which `should_remove` is true, if this replica leads the group. Returns their
    /// addresses, or a reply that says why they may still be members.
    pub(crate) async fn remove_members(
        &self,
        should_remove: impl Fn(ReplicaOf<C>) -> bool,
    ) -> Result<Vec<C::Node>, GroupReply<C::Node>> {
        let stored = self.confirmed_membership().await?;
        let mut ids = Vec::new();
        let mut nodes = Vec::new();
        for (id, member) in stored.membership.nodes() {
            if should_remove(Replica { node_id: *id, store_id: member.store_id }) {
                ids.push(*id);
                nodes.push(member.node.clone());
            }
        }
        if ids.is_empty() {
            return Ok(nodes);
        }
        // The change names only node ids. In a later membership, one of them may stand for a different
        // replica.
        let unchanged = stored.log_id.map(ChangePrecondition::Membership).into_iter().collect();
        let change = MembershipChange::RemoveNodes(ids.into_iter().collect());
        self.raft.change_membership_if(change, unchanged).await.map(|()| nodes).map_err(reply_for)
    }
}

/// The answer to another node whose request has failed with `error`.
fn reply_for<N: Node>(error: CallError<N>) -> GroupReply<N> {
    match error.kind {
        CallErrorKind::NotLeader(leader) => redirect(leader),
        CallErrorKind::NoVoters => {
            refused("no voter would remain. Have another node join first, or destroy the group".to_owned())
        }
        CallErrorKind::Other => not_now(error.message),
    }
}

/// A replica that has left. Its leave request is resent for a while, because one of its join requests may
/// arrive late and make it a member again, although its data is gone. The group would then keep a member that
/// never responds.
pub(crate) struct LeftReplica<C: RaftTypeConfig> {
    pub(crate) group: u64,
    pub(crate) group_id: Option<ClusterId>,
    pub(crate) replica: ReplicaOf<C>,
    /// The members that it knew.
    pub(crate) members: Vec<Addressee<C>>,
    /// When it last asked to join, or was discarded.
    pub(crate) asked_at: Timestamp,
}

impl<C: RaftTypeConfig> LeftReplica<C> {
    /// `None` if the replica has never asked to join since this process was started.
    pub(crate) fn of(running: &Running<C>) -> Option<Self> {
        Some(Self {
            group: running.group,
            replica: running.raft.replica(),
            members: running.others(),
            group_id: running.group_id(),
            asked_at: running.asked_at()?,
        })
    }
}
