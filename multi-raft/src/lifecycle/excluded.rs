//! Removes a replica that its group has refused, or no longer counts as a member.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{EncodedLogId, GroupQuestion, GroupReply, GroupStage, LogIdOf, RaftTypeConfig};
use openraft_engine::LogIdOptionExt;

use crate::erased::raft::Action;
use crate::error::GroupError;
use crate::lifecycle::destroying::record_destroyed;
use crate::lifecycle::replicas::Replicas;
use crate::peers::Addressee;
use crate::running::replica::Running;

/// How many election timeouts a replica waits before it is quarantined for a conflicting history. The other
/// history's leader may belong to a rolled-back minority, which a leader on this side would quarantine
/// instead.
const ELECTIONS_AWAITED: u32 = 10;

/// Asks `members` whether this replica is still a member, and removes it if not.
pub(crate) async fn check_member<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    running: &Arc<Running<C>>,
    members: Vec<Addressee<C>>,
) {
    let group = running.group;
    let group_id = running.identity.group_id();
    let admitted = running.admitted();
    let committed = running.comparable_commit();
    let request =
        replicas.peers().question(group, group_id, running.raft.replica(), still_member::<C>(committed));
    match replicas.peers().ask_members(members, request).await {
        // After an error it still has no leader, and asks again.
        Some(GroupReply::Ended { group_id }) => drop(record_destroyed(replicas, group, group_id, None).await),
        // The replica stays leaderless, so it asks again.
        Some(GroupReply::NoMember) if !may_delete(replicas, running) => {}
        Some(GroupReply::NoMember) => remove_excluded(replicas, running, GroupStage::Removed, admitted).await,
        Some(GroupReply::OtherHistory) => {
            handle_other_history(replicas, running, committed.next_index()).await
        }
        Some(GroupReply::Done { .. }) => *running.contradicted.lock() = None,
        _ => {}
    }
}

/// The question whether a replica is still a member, and whether the leader has its last `committed` entry.
pub(crate) fn still_member<C: RaftTypeConfig>(committed: Option<LogIdOf<C>>) -> GroupQuestion<C::Node> {
    match committed.as_ref().and_then(EncodedLogId::new) {
        Some(committed) => GroupQuestion::StillMemberAfter { committed },
        None => GroupQuestion::StillMember,
    }
}

/// Quarantines a replica once its own side has had time to elect a leader, and has still committed nothing.
async fn handle_other_history<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    running: &Running<C>,
    committed: u64,
) {
    let now = replicas.parts.env.now();
    let since = {
        let mut known = running.contradicted.lock();
        known.take_if(|(_, index)| *index != committed);
        known.get_or_insert((now, committed)).0
    };
    let timeout = Duration::from_millis(replicas.parts.config.election_timeout_max_ms) * ELECTIONS_AWAITED;
    if now.since(since) >= timeout {
        // A replica that has stopped asks again after its next start.
        let _ = running.raft.trigger(Action::Contradiction).await;
    }
}

/// See [`MultiParts::may_delete_removed`](crate::MultiParts::may_delete_removed).
pub(crate) fn may_delete<C: RaftTypeConfig>(replicas: &Replicas<C>, running: &Running<C>) -> bool {
    let log_end = running.raft.metrics().borrow().last_log.next_index();
    (replicas.parts.may_delete_removed)(running.group, running.raft.replica().store_id, log_end)
}

/// Removes a replica that was refused before any member had admitted it, so that the caller can try something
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

/// Removes a replica that is not a member, unless its group has readmitted it after the entry `admitted`.
async fn remove_excluded<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    running: &Arc<Running<C>>,
    stage: GroupStage<C::Node>,
    admitted: Option<LogIdOf<C>>,
) {
    if running.may_be_last_copy() {
        return;
    }
    let owned = replicas.clone();
    let group = running.group;
    let replica = Arc::downgrade(running);
    let running = running.clone();
    let work = async move { owned.remove_unless_admitted(&running, stage, admitted).await.map(drop) };
    match replicas.change_replica(group, replica, Box::pin(work)).await {
        Ok(()) | Err(GroupError::Busy { .. } | GroupError::NoReplica { .. } | GroupError::Stopped) => {}
        Err(error) => {
            tracing::warn!(group, %error, "could not remove a replica that is not a member")
        }
    }
}
