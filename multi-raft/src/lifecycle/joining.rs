//! Creates a replica that joins an existing group, and waits until it is admitted.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupReply, GroupStage, RaftTypeConfig};

use crate::erased::raft::AnyRaft;
use crate::error::GroupError;
use crate::lifecycle::excluded::{check_member, forget_if_never_admitted};
use crate::lifecycle::replicas::Replicas;
use crate::running::arrival::Standing;

/// What a replica becomes in its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinAs {
    /// A voter, as soon as it has caught up.
    Voter,
    Learner,
}

/// See [`MultiRaft::join`](crate::MultiRaft::join).
pub(crate) async fn join<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    members: Vec<C::Node>,
    join_as: JoinAs,
) -> Result<Arc<dyn AnyRaft<C>>, GroupError> {
    replicas.wait_until_restored(group).await?;
    match replicas.check_available(group) {
        Err(GroupError::Destroyed { .. }) => check_that_duplicate_ended(replicas, group, &members).await?,
        other => other?,
    }
    if members.is_empty() {
        let reason = "give the address of at least one member".to_owned();
        return Err(GroupError::Refused { group, reason });
    }
    if let Some(present) = replicas.running(group) {
        // If the replica knows none of the caller's members, the group may have moved on without it.
        let known = present.others();
        let are_all_new = members
            .iter()
            .all(|node| *node != replicas.parts.address && known.iter().all(|(_, address)| address != node));
        if present.identity.record().group_id.is_some() && !present.leads() && are_all_new {
            let members = members.iter().map(|node| (None, node.clone())).collect();
            replicas.changes.until_stopped(check_member(replicas, &present, members)).await?;
            replicas.check_available(group)?;
        }
    }
    let present = replicas.running(group);
    let running = match present {
        Some(running) => running,
        None => {
            let owned = replicas.clone();
            let stage = GroupStage::Joined { members, promote: join_as == JoinAs::Voter };
            let work = async move { owned.create(group, None, stage).await };
            replicas.run_change(group, Box::pin(work)).await?
        }
    };
    let mut standing = running.arriving().standing.clone();
    let settled = standing.wait_for(|standing| *standing != Standing::Arriving).await;
    match settled.map(|standing| standing.clone()) {
        Ok(Standing::Excluded(reason)) => {
            forget_if_never_admitted(replicas, &running).await;
            Err(GroupError::Refused { group, reason })
        }
        Ok(_) => Ok(running.raft.clone()),
        Err(_) => Err(GroupError::NoReplica { group }),
    }
}

/// This node knows that a group with this number was destroyed. Succeeds only if one of `members` has a
/// different group with that number: the destroyed one was then a duplicate, and this node may join the
/// other.
async fn check_that_duplicate_ended<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    members: &[C::Node],
) -> Result<(), GroupError> {
    let record = replicas.lock().destroyed(group).cloned();
    let Some(GroupRecord { group_id: Some(ended), stage: GroupStage::Destroyed { untold }, .. }) = record
    else {
        return Err(GroupError::Destroyed { group });
    };
    let members: Vec<_> = members.iter().map(|node| (None, node.clone())).collect();
    let answers = replicas.peers().inquire_all(members, group).await;
    let has_other_group = answers
        .iter()
        .any(|answer| matches!(answer, Some(GroupReply::Done { group_id }) if *group_id != ended));
    if !has_other_group {
        return Err(GroupError::Destroyed { group });
    }
    if untold.is_empty() {
        return Ok(());
    }
    // The record is needed until all former members have been notified.
    let reason = format!(
        "this node destroyed another group with this number and has not notified {untold:?} yet. Try again \
         once they have responded or been removed from the cluster"
    );
    Err(GroupError::Timeout { group, reason })
}
