//! What a node asks the members of a group with which it has lost touch.
//!
//! A replica that has left asks to leave once more ([`Farewell`]): one of its requests to join may arrive late. Such a request
//! makes it a member again, but its data is gone. The group would keep a member that never answers.
//!
//! A replica that has no leader asks whether it is still a member. While it did not run, the group may have removed it. If all
//! members that it knows have left since, or the group was destroyed, nobody tells it. Then it asks the other nodes of the
//! cluster too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft_adapters::{
    GroupQuestion, GroupRecord, GroupReply, GroupRequest, GroupStage, RaftTypeConfig, ReplicaOf,
};
use openraft_engine::{ClusterId, Replica, Timestamp};

use crate::multi::{Inner, for_each};
use crate::replica::{Running, Standing};
use crate::requests::{ANSWER_WITHIN, Addressee};

/// How late a request to join may arrive.
const LATE_BY: Duration = Duration::from_secs(30);
/// After this time, the node does not try to reach the group any more.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(3_600);
/// How many replicas without a leader ask in a round. In the next one, it is the turn of those with the next numbers.
const ASK_AT_ONCE: usize = 64;

/// A replica that has left.
pub(crate) struct Farewell<C: RaftTypeConfig> {
    group: u64,
    group_id: Option<ClusterId>,
    replica: ReplicaOf<C>,
    /// The members that it knew.
    members: Vec<Addressee<C>>,
    /// When it last asked to join, or was discarded.
    asked_at: Timestamp,
}

impl<C: RaftTypeConfig> Farewell<C> {
    pub(crate) fn new(
        group: u64,
        group_id: Option<ClusterId>,
        replica: ReplicaOf<C>,
        members: Vec<Addressee<C>>,
        asked_at: Timestamp,
    ) -> Self {
        Self { group, group_id, replica, members, asked_at }
    }

    /// `None` if the replica has never asked to join since this process was started.
    pub(crate) fn of(running: &Running<C>) -> Option<Self> {
        let (group, replica, members) = (running.group, running.raft.replica(), running.others());
        Some(Self { group, group_id: running.group_id(), replica, members, asked_at: running.asked_at()? })
    }
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Starts a task that asks the members of groups with which this node has lost touch, unless the last one still runs. Members
    /// that do not answer must not delay the caller.
    pub(crate) fn look_after_ends(self: &Arc<Self>) {
        if self.asks_members.swap(true, Ordering::Relaxed) {
            return;
        }
        let (inner, doubted) = (self.clone(), std::mem::take(&mut self.lock().doubted));
        self.parts.env.spawn("group-ends", async move {
            let work = async {
                inner.leave_again().await;
                inner.find_out_ends(doubted).await;
                inner.end_restoring_of_removed().await;
            };
            // When the groups are shut down, it ends where it is.
            let _ = inner.changes.until_stopped(work).await;
            inner.asks_members.store(false, Ordering::Relaxed);
        });
    }

    /// Asks for each replica that has left lately that its group removes it, if it is a member again.
    async fn leave_again(&self) {
        let left = std::mem::take(&mut self.lock().left);
        for_each(left, |farewell| self.ask_to_leave(farewell)).await;
    }

    /// Asks once, and keeps `farewell` for the next round if that may not be enough.
    pub(crate) async fn ask_to_leave(&self, farewell: Farewell<C>) {
        let Farewell { group, group_id, replica, .. } = farewell;
        let request = self.question(group, group_id, replica, GroupQuestion::Leave);
        let heard = self.ask_members(farewell.members.clone(), request).await.is_some();
        let since = self.parts.env.now().since(farewell.asked_at);
        if !(heard && since >= LATE_BY || since >= GIVEN_UP_AFTER) {
            self.lock().left.push(farewell);
        }
    }

    /// Removes the replicas that have no leader because they are no members any more, or their group has ended. One that was away
    /// takes the leader that it knew for the present one. So those of the `doubted` groups ask too, and those whose log excludes
    /// the leader or themselves.
    async fn find_out_ends(self: &Arc<Self>, mut doubted: BTreeSet<u64>) {
        doubted.extend(&self.survey().leaderless);
        let mut asking = self.replicas(&Vec::from_iter(doubted));
        asking.retain(|running| running.standing() == Standing::Member);
        let last = self.lock().asked_last;
        let next = asking.partition_point(|running| running.group <= last);
        asking.rotate_left(next);
        asking.truncate(ASK_AT_ONCE);
        self.lock().asked_last = asking.last().map_or(last, |running| running.group);
        for_each(asking, |running| async move { self.check_member(&running, running.others()).await }).await;
    }

    /// Asks `members` whether this replica is still one, and removes it if not.
    pub(crate) async fn check_member(
        self: &Arc<Self>,
        running: &Arc<Running<C>>,
        members: Vec<Addressee<C>>,
    ) {
        let (group, group_id) = (running.group, running.identity.record().group_id);
        let admitted = running.admitted();
        let request = self.question(group, group_id, running.raft.replica(), GroupQuestion::StillMember);
        match self.ask_members(members, request).await {
            // After an error it still has no leader, and asks again.
            Some(GroupReply::Ended { group_id }) => drop(self.note_destroyed(group, group_id, None).await),
            Some(GroupReply::NoMember) => self.remove_excluded(running, GroupStage::Removed, admitted).await,
            _ => {}
        }
    }

    /// Removes the replicas that wait for a snapshot in vain, because they are no members any more.
    async fn end_restoring_of_removed(self: &Arc<Self>) {
        let mut restoring = self.lock().restoring.clone();
        restoring.retain(|_, record| record.group_id.is_some());
        for_each(restoring, |(group, record)| async move {
            let me = Replica { node_id: self.parts.node_id, store_id: record.store_id };
            let request = self.question(group, record.group_id, me, GroupQuestion::StillMember);
            // After an error the replica is still listed, and asks again.
            match self.ask_members(Vec::new(), request).await {
                Some(GroupReply::Ended { group_id }) => {
                    drop(self.note_destroyed(group, group_id, None).await)
                }
                Some(GroupReply::NoMember) => {
                    let inner = self.clone();
                    let work = async move {
                        if inner.lock().restoring.get(&group) != Some(&record) {
                            return Ok(());
                        }
                        // Like a running replica that has lost its vote, it may be the last copy.
                        let state = inner.parts.store.log(group).log_state().await;
                        if !state.is_ok_and(|state| !state.vote.is_lost()) {
                            return Ok(());
                        }
                        tracing::info!(
                            group,
                            "a replica without a snapshot is no member any more, and is removed"
                        );
                        inner.clear(group, GroupRecord { stage: GroupStage::Removed, ..record }).await
                    };
                    drop(self.carry_out(group, work).await);
                }
                _ => {}
            }
        })
        .await;
    }

    /// Returns the answer of the leader, or of a node that knows the end of the group. A refusal is none: that node may have another
    /// group with this number. If none of `members` gives such an answer, asks the rest of the cluster.
    pub(crate) async fn ask_members(
        &self,
        mut members: Vec<Addressee<C>>,
        request: GroupRequest<C::NodeId, C::Node>,
    ) -> Option<GroupReply<C::Node>> {
        // Without the id of the group, a twin's answer would count.
        let mut may_have_moved = request.group_id.is_some();
        for at in 0.. {
            if at == members.len() && std::mem::take(&mut may_have_moved) {
                members.extend(self.rest_of_cluster(&members));
            }
            let Some(member) = members.get(at) else { break };
            match self.ask(member, request.clone(), ANSWER_WITHIN).await {
                Ok(GroupReply::AskLeader { node }) if members.iter().all(|known| known.1 != node) => {
                    members.push((None, node));
                }
                Ok(reply @ (GroupReply::Done { .. } | GroupReply::Ended { .. } | GroupReply::NoMember)) => {
                    return Some(reply);
                }
                _ => {}
            }
        }
        None
    }
}
