//! Removes nodes from the cluster, unless a group needs them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_client::{Consistency, WriteError};
use openraft_engine::{BasicNode, LogId, MembershipChange};
use tokio::sync::MutexGuard;

use super::inventory::{self, INVENTORY_TIMEOUT, Inventory};
use super::placement;
use crate::base::deadline::{self, WithDeadline};
use crate::base::message::{Changed, LeaderRequest, VoterCheck, removal};
use crate::base::sets::named;
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::request::submit;

/// A request to remove a node from its cluster, with the safety checks to skip. Pass it to
/// [`RaftNode::remove`](crate::RaftNode::remove).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removal {
    /// The id of the node to remove.
    pub id: u64,
    /// Skip the check that the other voters are running. See
    /// [`RaftNode::force_change_members`](crate::RaftNode::force_change_members).
    pub force: bool,
    /// Remove the node even if that leaves a group without a majority of voters that are reachable and in the
    /// cluster. Such a group accepts no writes once the node is switched off, and its data may be lost.
    ///
    /// The removal is still refused while the node is serving the only replica of a planned group, because
    /// the plan cannot copy a group from a removed node. Drain the node first, or stop it to give up the group.
    pub despite_groups: bool,
}

impl Removal {
    /// Creates a request to remove node `id`, with all checks enabled.
    pub fn of(id: u64) -> Self {
        Self { id, force: false, despite_groups: false }
    }
}

/// Held from the inventory until the removal is done, so that two removals cannot each count on the other's node.
#[derive(Default)]
pub(crate) struct Removing(pub(super) tokio::sync::Mutex<()>);

impl Removing {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }
}

/// Takes the nodes that `change` removes out of `members`, and adds those that it adds.
fn apply(change: &MembershipChange<u64, BasicNode>, members: &mut BTreeSet<u64>) {
    match change {
        MembershipChange::AddLearners(nodes) => members.extend(nodes.keys()),
        MembershipChange::RemoveNodes(ids) => members.retain(|id| !ids.contains(id)),
        MembershipChange::ReplaceNodes(nodes) => *members = nodes.keys().copied().collect(),
        MembershipChange::Batch(changes) => changes.iter().for_each(|change| apply(change, members)),
        _ => {}
    }
}

/// Whether `change` removes a node from some membership.
fn may_remove(change: &MembershipChange<u64, BasicNode>) -> bool {
    match change {
        MembershipChange::RemoveNodes(_) | MembershipChange::ReplaceNodes(_) => true,
        MembershipChange::Batch(changes) => changes.iter().any(may_remove),
        _ => false,
    }
}

/// See [`RaftNode::remove`](crate::RaftNode::remove).
pub(crate) async fn remove(node: &Replica, request: Removal) -> Result<Option<u64>, WriteError> {
    let check = VoterCheck::skipped_if(request.force);
    if request.despite_groups {
        Box::pin(check_only_replicas(node, request.id)).await?;
        submit::request(node, LeaderRequest::change(removal(request.id), check)).await
    } else {
        change_unless_needed(node, removal(request.id), check).await
    }
}

/// Refuses to remove node `id` while it serves the only replica of a planned group. A removed node no longer gets the plan, so
/// it could never admit a successor.
async fn check_only_replicas(node: &Replica, id: u64) -> Result<(), WriteError> {
    let mut planned = match placement::on(&node.host) {
        Some(plan) if node.group().is_none() => plan.planned_groups(node),
        _ => return Ok(()),
    };
    planned.retain(|_, group| group.holders == [id]);
    if planned.is_empty() {
        return Ok(());
    }
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    let mut stranded = BTreeSet::new();
    for group in inventory.groups() {
        let is_current = planned.get(&group.number).is_some_and(|planned| planned.id == group.id);
        // The plan may not have recorded yet that a successor has joined.
        let lacks_successor = group.replicas.get(&id).is_some_and(|held| held.info.learners.is_empty());
        if is_current && lacks_successor && group.has_majority(|voter| voter == id) {
            stranded.insert(group.number);
        }
    }
    if stranded.is_empty() {
        return Ok(());
    }
    Err(WriteError::Refused {
        reason: format!(
            "node {id} is serving the only replica of {}, and the plan cannot copy a group from a removed \
             node. Run `raftctl drain {id}` first. To give up that data instead, stop the node and retry",
            named("group", &stranded)
        ),
    })
}

/// Changes the membership, unless that removes a node from the cluster that some group needs.
pub(crate) fn change_unless_needed(
    node: &Replica,
    change: MembershipChange<u64, BasicNode>,
    check: VoterCheck,
) -> BoxFuture<'_, Result<Option<u64>, WriteError>> {
    Box::pin(async move {
        if !may_remove(&change) || node.group().is_some() {
            return submit::request(node, LeaderRequest::change(change, check)).await;
        }
        let _guard = lock_removals(node).await;
        let changing = async {
            let mut is_retry = false;
            loop {
                let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
                let leaving = leaving(&inventory, &change);
                if let Some(plan) = placement::on(&node.host) {
                    plan.check_drained(node, &inventory, &leaving)
                        .map_err(|reason| WriteError::Refused { reason })?;
                }
                check_groups(&inventory, &leaving)?;
                let changed = change_if_unchanged(node, &inventory, change.clone(), check).await;
                if let Changed::Done(index) = changed.map_err(|error| in_doubt_if(is_retry, error))? {
                    return Ok(index);
                }
                is_retry = true;
            }
        };
        with_inventory_deadline(node, changing).await
    })
}

/// Serializes the removals that this node makes, because a leader of an earlier release does not compare the
/// membership.
async fn lock_removals(node: &Replica) -> MutexGuard<'_, ()> {
    if let Ok(guard) = Removing::on(&node.host).0.try_lock() {
        return guard;
    }
    let guard = Removing::on(&node.host).0.lock().await;
    // A follower may not have the earlier removal yet. Without a leader, the change fails anyway.
    let _ = node.confirmed(Consistency::Linearizable).await;
    guard
}

/// Gives `work` enough time for one inventory and one write. So no change starts on the basis of an older
/// inventory, even if this process is paused in between.
pub(crate) fn with_inventory_deadline<F: Future>(node: &Replica, work: F) -> WithDeadline<F> {
    let limit = INVENTORY_TIMEOUT + Duration::from_millis(node.host.config.write_timeout_ms);
    deadline::with_timeout(&node.host.env, limit, work)
}

/// Changes the membership if it is still that of `inventory`: another node may have removed a member since. If it
/// is not, waits until this node knows that the other change has finished, or until the deadline.
pub(crate) async fn change_if_unchanged(
    replica: &Replica,
    inventory: &Inventory,
    change: MembershipChange<u64, BasicNode>,
    check: VoterCheck,
) -> Result<Changed, WriteError> {
    let has_old_release = inventory.answers.values().any(|node| node.of_an_earlier_release);
    let membership = match inventory.membership {
        Some(membership) if !has_old_release => membership,
        _ => return submit::request(replica, LeaderRequest::change(change, check)).await.map(Changed::Done),
    };
    let changed = submit::request(
        replica,
        LeaderRequest::ChangeIf { change, force: check == VoterCheck::Skip, membership },
    )
    .await?;
    if changed != Changed::OtherMembership {
        return Ok(changed);
    }
    let env = &replica.host.env;
    let other_change =
        async { replica.raft.wait_for(|metrics| has_superseded(metrics, membership)).await.is_some() };
    let end = env.now() + deadline::cap_timeout_ms(replica.host.config.write_timeout_ms);
    if !deadline::before(env, end, other_change).await.unwrap_or(false) {
        // An earlier attempt of this request, whose response was lost, may have made that change.
        let reason = "the membership changed in the meantime: check the members, then retry".to_owned();
        return Err(WriteError::OutcomeUnknown { reason });
    }
    Ok(changed)
}

/// Whether a membership other than `old` is committed, and is not joint.
fn has_superseded(metrics: &Metrics, old: LogId<u64>) -> bool {
    let stored = &metrics.membership;
    stored.log_id != Some(old) && stored.log_id <= metrics.committed && !stored.membership.is_joint()
}

/// A request `is_retry` if the membership has changed since its first inventory. One of its own attempts, whose
/// response was lost, may have caused that. So it must not claim that nothing was written.
pub(super) fn in_doubt_if(is_retry: bool, error: WriteError) -> WriteError {
    match error {
        WriteError::NotWritten { reason } if is_retry => WriteError::OutcomeUnknown { reason },
        error => error,
    }
}

/// The members that `change` removes.
fn leaving(inventory: &Inventory, change: &MembershipChange<u64, BasicNode>) -> BTreeSet<u64> {
    let members: BTreeSet<u64> = inventory.members.keys().copied().collect();
    let mut staying = members.clone();
    apply(change, &mut staying);
    &members - &staying
}

/// Refuses to remove a node that some group needs.
fn check_groups(inventory: &Inventory, leaving: &BTreeSet<u64>) -> Result<(), WriteError> {
    let endangered = inventory.endangered_by(leaving);
    if endangered.is_empty() {
        return Ok(());
    }
    Err(WriteError::Refused {
        reason: format!(
            "without {}, {} would not have a majority of voters that are reachable and in the cluster. First \
             move those replicas to other nodes, or start the unreachable voters. To remove it anyway and \
             risk losing data, use --despite-groups (?despite_groups=true)",
            named("node", leaving),
            named("group", &endangered)
        ),
    })
}

#[cfg(test)]
mod tests {
    use maplit::{btreemap, btreeset};
    use openraft_engine::{NewNode, StoreId};

    use super::*;

    #[test]
    fn every_change_that_removes_nodes_is_recognised() {
        use MembershipChange::*;
        let node = NewNode { store_id: StoreId(1), node: BasicNode::new("host:1"), promote: true };
        for (change, left) in [
            (removal(2), vec![1, 3]),
            (ReplaceNodes(btreemap! { 1 => node }), vec![1]),
            (Batch(vec![RemoveVoters(btreeset! { 1 }), removal(3)]), vec![1, 2]),
            (ReplaceVoters(btreeset! { 1 }), vec![1, 2, 3]),
        ] {
            let mut members = btreeset! { 1, 2, 3 };
            apply(&change, &mut members);
            assert_eq!(may_remove(&change), left.len() < 3, "{change:?}");
            assert_eq!(Vec::from_iter(members), left, "{change:?}");
        }
    }
}
