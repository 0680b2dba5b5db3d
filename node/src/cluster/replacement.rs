//! Replaces the store of another node. This is the only way back for a node that was rolled back, has lost its
//! vote, or has lost its disk.
//!
//! 1. The cluster commits the removal of the node.
//! 2. The node is told to rejoin (`rejoin`). It stops its replicas before it responds.
//! 3. Each group removes the old replica. This comes last, because a replica that learns of its removal
//!    deletes its data.
//!
//! No state is kept between calls. Each call works out from an inventory which steps remain.
//!
//! The first step runs in the caller's future, and does not start once the caller has given up. If there is nothing
//! to remove, the leader confirms the inventory instead. The other steps continue without the caller.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use openraft_client::shared::values;
use openraft_client::{Consistency, WriteError};
use openraft_engine::{ClusterId, LogId, MembershipChange, StoreId};
use serde::{Deserialize, Serialize};

use super::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory};
use super::node_inventory::{HeldReplica, NodeInventory};
use super::placement;
use super::rejoin::{REJOIN_PATH, RejoinRequest, ReplacedNode};
use super::removal::{Removing, change_if_unchanged, in_doubt_if, with_inventory_deadline};
use crate::base::check;
use crate::base::message::{Address, Changed, LeaderRequest, Outcome, VoterCheck, removal};
use crate::base::sets::{is_quorum, named};
use crate::host::replica::Replica;
use crate::peers::whois::Found;

/// How many groups remove the old replica concurrently.
const REMOVAL_CONCURRENCY: usize = 64;
/// The pause before the groups that have not done so are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The result of [`RaftNode::replace_member`](crate::RaftNode::replace_member).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replacement {
    /// What the replaced node does next.
    pub node: ReplacedNode,
    /// The groups that removed an old replica of the node. The application must have the node join them
    /// again. Planned groups are not listed, because the plan restores their replicas automatically.
    pub groups: Vec<u64>,
}

/// The steps that remain.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReplacementPlan {
    /// The node is a healthy member.
    is_healthy: bool,
    remove: bool,
    /// The store of the node, if it must be told to rejoin.
    store_to_rejoin: Option<StoreId>,
    replicas: Vec<OldReplica>,
}

/// What the leader has confirmed in the first step.
struct Confirmed {
    inventory: Inventory,
    plan: ReplacementPlan,
    /// The address of the replaced node.
    address: Option<String>,
}

/// A replica that its group must remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OldReplica {
    group: u64,
    group_id: ClusterId,
    store_id: StoreId,
}

/// Among the replicas on nodes other than `id`, the one that knows the membership of `group` best.
fn witness<'a>(group: &FoundGroup<'a>, id: u64) -> Option<&'a HeldReplica> {
    group.newest(|on, held| on != id && !held.stores.is_empty())
}

/// The store that `group` records for node `id`, according to the other nodes.
fn named_store(group: &FoundGroup<'_>, id: u64) -> Option<StoreId> {
    witness(group, id)?.stores.get(&id).copied()
}

/// Whether `node` is running as a member of group 0, with its own store, and is not quarantined there.
fn is_working_member(inventory: &Inventory, node: &NodeInventory) -> bool {
    let is_member = inventory.members.get(&node.id).is_some_and(|(store_id, _)| *store_id == node.store_id);
    is_member && !node.stopped && node.quarantine.is_none()
}

/// Decides which steps remain for node `id`. An error is the reason to do nothing.
fn plan(inventory: &Inventory, id: u64) -> Result<ReplacementPlan, String> {
    let found = inventory.answers.get(&id);
    if let Some(reason) = found.and_then(NodeInventory::replacement_blocker) {
        return Err(reason);
    }
    let member = inventory.members.get(&id).map(|(store_id, _)| *store_id);
    let is_healthy = found.is_some_and(|node| is_working_member(inventory, node) && node.is_intact());
    let mut store_to_rejoin = None;
    if !is_healthy {
        check_dispensable(inventory, id)?;
        match found {
            Some(node) if node.can_rejoin => store_to_rejoin = Some(node.store_id),
            Some(node) if member == Some(node.store_id) || !node.groups.is_empty() => {
                return Err(format!(
                    "node {id} cannot move its files aside, because it uses custom stores or runs an earlier \
                     release. Stop it, move its stores and state aside, rerun this command, and then let it join"
                ));
            }
            _ => {}
        }
    }
    Ok(ReplacementPlan {
        is_healthy,
        remove: member.is_some() && !is_healthy,
        store_to_rejoin,
        replicas: old_replicas(inventory, id, is_healthy)?,
    })
}

/// Fails unless group 0 and all other groups can do without node `id`.
fn check_dispensable(inventory: &Inventory, id: u64) -> Result<(), String> {
    let has_quorum = is_quorum(&inventory.voter_sets, |voter| {
        voter != id && inventory.answers.get(&voter).is_some_and(|node| is_working_member(inventory, node))
    });
    if !has_quorum {
        return Err(format!(
            "without node {id}, the healthy, reachable voters are not a majority. Start the other \
             voters. If they are permanently lost, keep all data directories and see `raftctl recover`"
        ));
    }
    let endangered = inventory.endangered_by(&BTreeSet::from([id]));
    if !endangered.is_empty() {
        return Err(format!(
            "without node {id}, {} would have no copy, or no majority of reachable voters. Start the \
             other voters. If they are permanently lost, or the group has fewer than three, keep all \
             data directories and see `raftctl recover`",
            named("group", &endangered)
        ));
    }
    Ok(())
}

/// The replicas that groups record for node `id`. If it `is_healthy`, only those that it has lost.
fn old_replicas(inventory: &Inventory, id: u64, is_healthy: bool) -> Result<Vec<OldReplica>, String> {
    let mut old = Vec::new();
    let mut unnamed = BTreeSet::new();
    for group in &inventory.groups() {
        // The leaders of planned groups remove obsolete replicas automatically.
        if !group.has_member(id) || inventory.planned.contains_key(&group.number) {
            continue;
        }
        let store_id = named_store(group, id);
        // A destroyed replica has neither a store nor data. This group still exists, so such a replica belonged to a
        // duplicate.
        let held = group.replicas.get(&id).filter(|held| held.store_id.is_some() || held.has_data());
        let still_has = held.is_some_and(|held| match (held.store_id, store_id) {
            (Some(held), Some(named)) => held == named,
            _ => true,
        });
        match (group.id, store_id) {
            _ if is_healthy && still_has => {}
            (Some(group_id), Some(store_id)) => {
                old.push(OldReplica { group: group.number, group_id, store_id })
            }
            _ => {
                unnamed.insert(group.number);
            }
        }
    }
    if !unnamed.is_empty() {
        return Err(format!(
            "the other replicas of {} are all on nodes of an earlier release: upgrade one of them first",
            named("group", &unnamed)
        ));
    }
    Ok(old)
}

fn unfinished(reason: String) -> WriteError {
    WriteError::OutcomeUnknown { reason: format!("the replacement is not finished: {reason}") }
}

/// See [`RaftNode::replace_member`](crate::RaftNode::replace_member).
pub(crate) async fn replace_member(
    replica: &Arc<Replica>,
    id: u64,
    address: Option<&str>,
) -> Result<Replacement, WriteError> {
    if id == replica.raft.replica().node_id {
        return Err(WriteError::NotWritten {
            reason: format!("this is node {id} itself: send the request to another member"),
        });
    }
    if let Some(Err(error)) = address.map(|address| check::reachable("the node", address)) {
        return Err(WriteError::Refused { reason: error.to_string() });
    }
    let confirmed = remove_unless_healthy(replica, id, address.map(str::to_owned)).await?;
    let node = replica.clone();
    let finishing = async move { finish_replacement(&node, id, confirmed).await };
    let replaced = replica.host.detached("replacement", finishing).await;
    replaced.unwrap_or_else(|| Err(unfinished("the node has stopped".to_owned())))
}

/// The first step: removes the node from the cluster, or confirms that there is nothing to remove.
fn remove_unless_healthy(
    node: &Replica,
    id: u64,
    mut address: Option<String>,
) -> BoxFuture<'_, Result<Confirmed, WriteError>> {
    Box::pin(async move {
        let _guard = Removing::on(&node.host).0.lock().await;
        let up_to_date = node.confirmed(Consistency::Linearizable).await;
        let deciding = async {
            let mut is_retry = false;
            loop {
                let also = address.as_deref().map(|address| (id, address));
                let inventory = inventory::take(node, also, INVENTORY_TIMEOUT).await;
                if let Some(reason) = node.why_no_member() {
                    return Err(WriteError::NoMember { reason });
                }
                let plan = plan(&inventory, id).map_err(|reason| WriteError::Refused { reason })?;
                up_to_date.as_ref().map_err(|error| WriteError::NotWritten { reason: error.to_string() })?;
                address = inventory.members.get(&id).map(|(_, known)| known.clone()).or(address.take());
                let is_confirmed = match plan.remove {
                    true => remove_if_unchanged(node, &inventory, id).await,
                    false => is_final(node, &inventory).await,
                };
                if is_confirmed.map_err(|error| in_doubt_if(is_retry, error))? {
                    return Ok(Confirmed { inventory, plan, address: address.take() });
                }
                is_retry |= plan.remove;
            }
        };
        with_inventory_deadline(node, deciding).await
    })
}

/// Returns `false` if the membership has changed since `inventory`.
async fn remove_if_unchanged(replica: &Replica, inventory: &Inventory, id: u64) -> Result<bool, WriteError> {
    let is_done = change_if_unchanged(replica, inventory, removal(id), VoterCheck::Ask).await?
        != Changed::OtherMembership;
    if is_done {
        tracing::info!(node = id, "removed a node from the cluster so that it can rejoin with a new store");
    }
    Ok(is_done)
}

/// Whether the membership of `inventory` is the leader's, is committed, and is not joint. This is checked with an
/// empty change. The leader accepts that only when no other change is in progress, not even one that is still
/// waiting for its voters, and responds once a majority has confirmed its leadership.
async fn is_final(node: &Replica, inventory: &Inventory) -> Result<bool, WriteError> {
    let unchanged =
        change_if_unchanged(node, inventory, MembershipChange::Batch(Vec::new()), VoterCheck::Ask).await?;
    Ok(unchanged == Changed::Done(inventory.membership.map(|stated| stated.index)))
}

async fn finish_replacement(
    node: &Replica,
    id: u64,
    confirmed: Confirmed,
) -> Result<Replacement, WriteError> {
    let Confirmed { inventory, plan, address } = confirmed;
    let replaced_node = match plan.store_to_rejoin.zip(address) {
        Some((store_id, address)) => request_rejoin(node, &inventory, id, store_id, &address).await?,
        None if plan.is_healthy => ReplacedNode::TakesPart,
        None => ReplacedNode::Removed,
    };
    let groups = plan.replicas.iter().map(|replica| replica.group).collect();
    let seen_all = check_all_groups_seen(node, &inventory, id);
    remove_replicas(node, inventory, id, plan.replicas).await?;
    seen_all.map(|()| Replacement { node: replaced_node, groups })
}

/// Only a group's own members know about it if it is outside the plan. It takes two of them to remove a third, so a
/// single unreachable node cannot hide a group that this replacement could repair.
fn check_all_groups_seen(node: &Replica, inventory: &Inventory, id: u64) -> Result<(), WriteError> {
    let mut silent = inventory.unavailable();
    silent.remove(&id);
    let may_have_groups =
        placement::on(&node.host).map_or(node.host.groups().is_some(), |plan| plan.may_have_own_groups(node));
    if silent.len() < 2 || !may_have_groups {
        return Ok(());
    }
    Err(unfinished(format!(
        "{} did not respond, and may have groups that still list an old replica of node {id}. Start them, \
         or remove them if they are lost",
        named("node", &silent)
    )))
}

async fn request_rejoin(
    node: &Replica,
    inventory: &Inventory,
    id: u64,
    store_id: StoreId,
    address: &str,
) -> Result<ReplacedNode, WriteError> {
    // The node will ask this one to confirm its removal, and it may have been the leader. So wait for a new leader.
    // If there is none, the node's response says so.
    let _ = node.confirmed(Consistency::Linearizable).await;
    let others = inventory.members.iter().filter(|(member, _)| **member != id);
    let request = RejoinRequest {
        store_id,
        cluster_id: node.cluster_id().unwrap_or_default(),
        sender: node.raft.replica().node_id,
        members: others.map(|(member, (_, address))| (*member, address.clone())).collect(),
    };
    let within = Duration::from_millis(node.host.config.write_timeout_ms) + INVENTORY_TIMEOUT;
    let answer: Found<Result<ReplacedNode, String>> =
        node.host.forwarder.post_json(address, REJOIN_PATH, &request, within).await;
    let answer = match answer {
        Found::Node(answer) => *answer,
        _ => Err("it did not respond".to_owned()),
    };
    answer.map_err(|reason| {
        unfinished(format!("node {id} at {address} was removed but is not rejoining: {reason}"))
    })
}

/// Asks the leader of each group to remove the old replica. Gives up after one write timeout without progress.
async fn remove_replicas(
    node: &Replica,
    mut inventory: Inventory,
    id: u64,
    mut remaining: Vec<OldReplica>,
) -> Result<(), WriteError> {
    let env = &node.host.env;
    let timeout = Duration::from_millis(node.host.config.write_timeout_ms);
    let mut end = env.now() + timeout;
    while !remaining.is_empty() {
        let before = remaining.len();
        remaining = ask_leaders(node, &inventory, id, remaining).await;
        if remaining.len() < before {
            end = env.now() + timeout;
        } else if env.now() >= end {
            let groups = named("group", &remaining.iter().map(|replica| replica.group).collect());
            return Err(unfinished(format!(
                "no leader has removed the old replica of node {id} from {groups}"
            )));
        }
        if !remaining.is_empty() {
            env.sleep(RETRY_PAUSE).await;
            inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        }
    }
    Ok(())
}

/// Requests the removal once for each replica that its group still records. Returns those that remain.
async fn ask_leaders(
    node: &Replica,
    inventory: &Inventory,
    id: u64,
    old: Vec<OldReplica>,
) -> Vec<OldReplica> {
    let groups = inventory.groups();
    let mut removals = Vec::new();
    for replica in old {
        let place = groups
            .binary_search_by_key(&(replica.group, Some(replica.group_id)), |group| (group.number, group.id));
        let group = place.ok().map(|place| &groups[place]);
        // The node may have a new replica in this group by now, which must stay.
        if group.and_then(|group| named_store(group, id)).is_some_and(|named| named != replica.store_id) {
            continue;
        }
        let leader =
            group.and_then(FoundGroup::leader).and_then(|to| Some((to, &inventory.members.get(&to)?.1)));
        // A removal names only the node, and the inventory may be stale when it arrives. So make it conditional, if
        // the leader supports that.
        let supports_conditions = leader.is_some_and(|(to, _)| {
            inventory.answers.get(&to).is_some_and(|node| !node.of_an_earlier_release)
        });
        let membership =
            if supports_conditions { group.and_then(|group| witness(group, id)?.membership) } else { None };
        removals.push(
            async move {
                let is_removed = match leader {
                    Some((to, address)) => request_removal(node, to, address, id, replica, membership).await,
                    None => false,
                };
                if is_removed { None } else { Some(replica) }
            }
            .boxed(),
        );
    }
    let remaining: Vec<_> =
        stream::iter(removals).buffer_unordered(REMOVAL_CONCURRENCY).boxed().collect().await;
    remaining.into_iter().flatten().collect()
}

/// Asks the `leader` at `target` to remove `replica` of node `id`, but only from `membership` if that is given.
/// Returns whether it has done so.
async fn request_removal(
    node: &Replica,
    leader: u64,
    target: &str,
    id: u64,
    replica: OldReplica,
    membership: Option<LogId<u64>>,
) -> bool {
    let request: LeaderRequest = match membership {
        Some(membership) => LeaderRequest::ChangeIf { change: removal(id), force: false, membership },
        None => LeaderRequest::Change(removal(id)),
    };
    let encoded = postcard::to_vec(&request).unwrap_or_default();
    let address =
        Address { to: leader, cluster_id: replica.group_id, within_ms: node.host.config.write_timeout_ms };
    match node.host.forwarder.send(target, Some(replica.group), address, &encoded).await {
        Outcome::Done(answer) => {
            membership.is_none() || matches!(values::decode(&answer), Ok(Changed::Done(_)))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::inventory::tests::{cluster, store};
    use crate::host::quarantine::Quarantine;

    fn sound() -> Inventory {
        cluster(3, &[1, 2, 3]).with(7, &[1, 2, 3])
    }

    fn set_back(node: &mut NodeInventory) {
        node.quarantine = Some(Quarantine::SetBack);
    }

    fn wiped(node: &mut NodeInventory) {
        (node.store_id, node.groups) = (store(99), Vec::new());
    }

    #[test]
    fn each_call_takes_the_steps_that_are_left() {
        let old = || vec![OldReplica { group: 7, group_id: ClusterId(1), store_id: store(3) }];
        let steps = |remove, store_to_rejoin: Option<u64>| ReplacementPlan {
            is_healthy: false,
            remove,
            store_to_rejoin: store_to_rejoin.map(store),
            replicas: old(),
        };
        let mut removed = sound().changed(3, set_back);
        removed.members.remove(&3);
        removed.voter_sets[0].remove(&3);
        let mut back = sound().changed(3, wiped);
        back.members.get_mut(&3).unwrap().0 = store(99);
        for (inventory, expected) in [
            (sound(), ReplacementPlan { is_healthy: true, ..ReplacementPlan::default() }),
            (sound().changed(3, set_back), steps(true, Some(3))),
            (
                sound().changed(3, |node| node.groups[0].quarantine = Some(Quarantine::LostVote)),
                steps(true, Some(3)),
            ),
            (sound().changed(3, |node| node.groups[0].info.role = "failed".to_owned()), steps(true, Some(3))),
            (sound().changed(3, wiped), steps(true, Some(99))),
            (cluster(3, &[1, 2]).with(7, &[1, 2, 3]), steps(true, None)),
            (removed, steps(false, Some(3))),
            (back, ReplacementPlan { is_healthy: true, ..steps(false, None) }),
        ] {
            assert_eq!(plan(&inventory, 3), Ok(expected), "{inventory:?}");
        }
    }

    #[test]
    fn a_destroyed_twin_on_a_node_that_is_back_does_not_pass_for_its_old_replica() {
        let inventory = sound().changed(3, |node| {
            node.groups = vec![Default::default()];
            (node.groups[0].info.group, node.groups[0].info.role) = (7, "destroyed".to_owned());
        });
        let old = OldReplica { group: 7, group_id: ClusterId(1), store_id: store(3) };
        assert_eq!(plan(&inventory, 3).unwrap().replicas, [old]);
    }

    #[test]
    fn a_node_that_may_be_needed_or_may_be_the_sound_one_is_not_replaced() {
        let quarantine = || sound().changed(3, set_back);
        for (inventory, words) in [
            (
                sound().changed(3, |node| node.quarantine = Some(Quarantine::Contradicted)),
                "only correct copy",
            ),
            (
                quarantine().changed(3, |node| node.groups[0].quarantine = Some(Quarantine::Contradicted)),
                "only correct copy",
            ),
            (cluster(3, &[1, 3]).changed(3, set_back), "are not a majority"),
            (quarantine().changed(2, set_back), "are not a majority"),
            (quarantine().changed(2, wiped), "are not a majority"),
            (quarantine().with(8, &[3]), "group 8 would have no copy"),
            (quarantine().with(9, &[1, 3]), "group 9 would have no copy, or no majority"),
            (quarantine().changed(3, |node| node.can_rejoin = false), "cannot move its files aside"),
            (quarantine().of_the_earlier_release(), "all on nodes of an earlier release"),
        ] {
            let reason = plan(&inventory, 3).unwrap_err();
            assert!(reason.contains(words), "{reason}");
        }
    }
}
