//! Removes a replica that its group has refused, or does not count as a member any more.

use std::sync::Arc;

use openraft_adapters::{EncodedLogId, GroupQuestion, GroupReply, GroupStage, LogIdOf, RaftTypeConfig};
use openraft_engine::{ClusterVersion, LogIdOptionExt};

use crate::erased::raft::Action;
use crate::error::GroupError;
use crate::lifecycle::destroying::note_destroyed;
use crate::lifecycle::replicas::Replicas;
use crate::peers::Addressee;
use crate::running::replica::Running;

/// Asks `members` whether this replica is still one, and removes it if not.
pub(crate) async fn check_member<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    running: &Arc<Running<C>>,
    members: Vec<Addressee<C>>,
) {
    let (group, group_id) = (running.group, running.identity.group_id());
    let admitted = running.admitted();
    let request = replicas.peers().question(group, group_id, running.raft.replica(), still_member(running));
    match replicas.peers().ask_members(members, request).await {
        // After an error it still has no leader, and asks again.
        Some(GroupReply::Ended { group_id }) => drop(note_destroyed(replicas, group, group_id, None).await),
        // The replica stays leaderless, so it asks again.
        Some(GroupReply::NoMember) if !may_delete(replicas, running) => {}
        Some(GroupReply::NoMember) => remove_excluded(replicas, running, GroupStage::Removed, admitted).await,
        // A replica that has stopped asks again after its next start.
        Some(GroupReply::OtherHistory) => drop(running.raft.trigger(Action::Contradiction).await),
        _ => {}
    }
}

/// Names the last committed entry, if every member understands that and the answer comes from this very group.
fn still_member<C: RaftTypeConfig>(running: &Running<C>) -> GroupQuestion<C::Node> {
    let metrics = running.raft.metrics().borrow();
    let is_understood = metrics.membership.membership.version() >= ClusterVersion::SAFE_RECOVERY;
    let committed = metrics.committed.filter(|_| is_understood && running.identity.group_id().is_some());
    match committed.as_ref().and_then(EncodedLogId::new) {
        Some(committed) => GroupQuestion::StillMemberAfter { committed },
        None => GroupQuestion::StillMember,
    }
}

/// See [`MultiParts::may_delete_removed`](crate::MultiParts::may_delete_removed).
pub(crate) fn may_delete<C: RaftTypeConfig>(replicas: &Replicas<C>, running: &Running<C>) -> bool {
    let log_end = running.raft.metrics().borrow().last_log.next_index();
    (replicas.parts.may_delete_removed)(running.group, running.raft.replica().store_id, log_end)
}

/// Removes a replica that was refused before any member had admitted it. So the caller may try something
/// else.
pub(crate) async fn forget_if_never_admitted<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    running: &Arc<Running<C>>,
) {
    let Some(stage) = running.refused() else { return };
    tracing::info!(
        group = running.group, why = ?running.standing(), "removing a replica that was never admitted"
    );
    remove_excluded(replicas, running, stage, None).await;
}

/// Removes a replica that is no member, unless its group has admitted it after the entry `admitted`.
async fn remove_excluded<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    running: &Arc<Running<C>>,
    stage: GroupStage<C::Node>,
    admitted: Option<LogIdOf<C>>,
) {
    if running.may_be_last_copy() {
        return;
    }
    let (owned, group, replica) = (replicas.clone(), running.group, Arc::downgrade(running));
    let running = running.clone();
    let work = async move { owned.remove_unless_admitted(&running, stage, admitted).await.map(drop) };
    match replicas.change(group, replica, Box::pin(work)).await {
        Ok(()) | Err(GroupError::Busy { .. } | GroupError::NoReplica { .. } | GroupError::Stopped) => {}
        Err(error) => {
            tracing::warn!(group, %error, "could not remove a replica that is not a member")
        }
    }
}
