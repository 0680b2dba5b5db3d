//! `LostGroups`: queries the members of groups with which this node has lost contact.
//!
//! A replica without a leader asks whether it is still a member, because the group may have removed it while
//! it was down. If all members that it knows have left since, or the group was destroyed, none of them can
//! answer, so it asks the other nodes of the cluster too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use openraft_adapters::{GroupRecord, GroupReply, GroupStage, LogIdOf, RaftTypeConfig};
use openraft_engine::{ClusterVersion, LogIdOptionExt, Replica};
use parking_lot::Mutex;

use crate::concurrent::for_each;
use crate::error::GroupError;
use crate::lifecycle::destroying::record_destroyed;
use crate::lifecycle::excluded::{check_member, still_member};
use crate::lifecycle::leaving::ask_to_leave;
use crate::lifecycle::replicas::Replicas;
use crate::running::arrival::Standing;
use crate::upkeep::survey::SurveyCache;

/// How many leaderless replicas check their membership per round. The next round continues with the next
/// group numbers.
const MAX_CHECKS_PER_ROUND: usize = 64;

#[derive(Default)]
pub(super) struct LostGroups {
    /// Whether the task that asks is running.
    is_asking: AtomicBool,
    /// The groups whose leader may have failed recently.
    doubted: Mutex<BTreeSet<u64>>,
    /// The last group without a leader that has asked whether it is still a member.
    asked_last: AtomicU64,
}

impl LostGroups {
    /// Records that the leaders of these groups may have failed.
    pub(super) fn doubt(&self, groups: Vec<u64>) {
        self.doubted.lock().extend(groups);
    }

    /// Spawns a task that queries the members of groups with which this node has lost contact, unless the
    /// previous one is still running. Unresponsive members must not delay the caller.
    pub(super) fn check_lost_groups<C: RaftTypeConfig>(
        self: &Arc<Self>,
        replicas: &Arc<Replicas<C>>,
        surveys: &Arc<SurveyCache<C>>,
    ) {
        if self.is_asking.swap(true, Ordering::Relaxed) {
            return;
        }
        let doubted = std::mem::take(&mut *self.doubted.lock());
        let lost = self.clone();
        let owned = replicas.clone();
        let surveys = surveys.clone();
        replicas.parts.env.spawn("group-ends", async move {
            let work = async {
                resend_leave_requests(&owned).await;
                lost.check_leaderless(&owned, &surveys, doubted).await;
                check_restoring(&owned).await;
            };
            // A shutdown cancels the work.
            let _ = owned.changes.until_stopped(work).await;
            lost.is_asking.store(false, Ordering::Relaxed);
        });
    }

    /// Removes the replicas that have no leader because they are no longer members, or their group was
    /// destroyed. A replica that was disconnected still reports its former leader. So the replicas of the
    /// `doubted` groups check too, as do those whose membership excludes the leader or themselves.
    async fn check_leaderless<C: RaftTypeConfig>(
        &self,
        replicas: &Arc<Replicas<C>>,
        surveys: &SurveyCache<C>,
        mut doubted: BTreeSet<u64>,
    ) {
        let survey = surveys.current(replicas);
        doubted.extend(survey.leaderless.iter().chain(&survey.removed));
        let mut asking = replicas.running_of(&Vec::from_iter(doubted));
        asking
            .retain(|running| running.standing() == Standing::Member || running.awaits_leader_confirmation());
        let last = self.asked_last.load(Ordering::Relaxed);
        let next = asking.partition_point(|running| running.group <= last);
        asking.rotate_left(next);
        asking.truncate(MAX_CHECKS_PER_ROUND);
        self.asked_last.store(asking.last().map_or(last, |running| running.group), Ordering::Relaxed);
        for_each(asking, |running| async move { check_member(replicas, &running, running.others()).await })
            .await;
    }
}

/// Resends recent requests to leave: a late request to join may have added the replica again.
async fn resend_leave_requests<C: RaftTypeConfig>(replicas: &Replicas<C>) {
    let left = std::mem::take(&mut replicas.lock().left);
    for_each(left, |left| ask_to_leave(replicas, left)).await;
}

/// Removes the replicas that wait for a snapshot in vain, because they are no longer members.
async fn check_restoring<C: RaftTypeConfig>(replicas: &Arc<Replicas<C>>) {
    let mut restoring = replicas.lock().all_restoring();
    restoring.retain(|(_, record)| record.group_id.is_some());
    for_each(restoring, |(group, record)| async move {
        // After an error the replica is still listed, and asks again.
        match ask_about_stored(replicas, group, &record).await {
            Some(GroupReply::Ended { group_id }) => {
                drop(record_destroyed(replicas, group, group_id, None).await)
            }
            Some(GroupReply::NoMember) => {
                let owned = replicas.clone();
                let work = async move { remove_restoring(&owned, group, record).await };
                drop(replicas.run_change(group, Box::pin(work)).await);
            }
            // This is not stored, because a member with the right history may still send a snapshot.
            Some(GroupReply::OtherHistory) => {
                replicas.lock().mark_contradicted(group);
                tracing::error!(
                    group,
                    "the group lacks entries that this replica has committed, so a voter was rolled back; \
                     keeping this replica's log"
                );
            }
            _ => {}
        }
    })
    .await;
}

/// Deletes a replica that was waiting for a snapshot and is no longer a member, unless it must be kept. The
/// caller must hold the group's change.
async fn remove_restoring<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    record: GroupRecord<C::Node>,
) -> Result<(), GroupError> {
    if replicas.lock().restoring(group) != Some(&record) {
        return Ok(());
    }
    let Ok(log) = replicas.parts.store.log(group).log_state().await else { return Ok(()) };
    // Like a running replica that has lost its vote, it may be the last copy.
    if log.vote.is_lost() {
        return Ok(());
    }
    if !(replicas.parts.may_delete_removed)(group, record.store_id, log.last_log_id.next_index()) {
        return Ok(());
    }
    tracing::info!(group, "removing a replica that has no snapshot and is no longer a member");
    replicas.clear(group, GroupRecord { stage: GroupStage::Removed, ..record }).await
}

/// Asks whether a replica that cannot start is still a member, and whether the leader has its last committed
/// entry.
async fn ask_about_stored<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    record: &GroupRecord<C::Node>,
) -> Option<GroupReply<C::Node>> {
    let state = replicas.parts.store.log(group).log_state().await.ok();
    let committed = state.and_then(|state| state.committed.max(state.purged));
    // The members may not support the comparison: the group's version was in the lost snapshot, and right
    // after a start the cluster version is not known yet. So fall back to asking without it.
    match ask_still_member(replicas, group, record, committed).await {
        None if (replicas.parts.version)() < ClusterVersion::SAFE_RECOVERY => {
            ask_still_member(replicas, group, record, None).await
        }
        reply => reply,
    }
}

async fn ask_still_member<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    record: &GroupRecord<C::Node>,
    committed: Option<LogIdOf<C>>,
) -> Option<GroupReply<C::Node>> {
    let me = Replica { node_id: replicas.parts.node_id, store_id: record.store_id };
    let request = replicas.peers().question(group, record.group_id, me, still_member::<C>(committed));
    replicas.peers().ask_members(Vec::new(), request).await
}
