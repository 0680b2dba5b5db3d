//! Finds reasons to refuse a recovery because a replica other than the survivors may still matter.
//!
//! A recovery must account for every replica of the group. One that it overlooked could have more data than the survivors, or
//! could keep the old group running alongside the recovered one. Each function returns its reason as text for the operator.

use std::collections::BTreeSet;

use openraft_engine::ClusterId;

use super::facts::{GroupFacts, why_not_ready};
use super::removed;
use crate::base::sets::named;
use crate::cluster::node_inventory::{Checked, HeldReplica, NodeInventory};
use crate::cluster::skip::assessment::describe_stops;
use crate::host::quarantine::Quarantine;
use crate::host::role::ReplicaRole;
use crate::plan::stored::rows::{GroupRow, RecoverySource, Seat};
use crate::safeguards::failed_commands::StopKind;

/// Why a recovery of the group must not start.
pub(super) fn before_recovery(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<String> {
    silent_claimants(facts, row)
        .or_else(|| unaccounted_replica(facts, row))
        .or_else(|| running_removed_member(facts, row))
        .or_else(|| unlocated_removed_member(facts, row))
}

/// Why a recovery neither starts nor continues, if the application has failed on a command. It would only fail again.
pub(super) fn failed_command(facts: &GroupFacts<'_>) -> Option<String> {
    let mut stops: Vec<_> = facts.inventory.stops().collect();
    // A replica that holds a command is running, and can take part in a recovery like any other.
    stops.retain(|(_, stop)| stop.subject.group == facts.group && stop.kind != StopKind::Held);
    let reason = describe_stops(stops.into_iter()).into_iter().next()?;
    Some(format!("{reason}. A recovery never skips a command"))
}

/// Why a recovery must not give up its `source`, which no longer has a valid claim. It may be running the recreated group.
pub(super) fn before_replacing_source(facts: &GroupFacts<'_>, source: RecoverySource) -> Option<String> {
    let node = source.claim.node;
    if let Some(reason) = removed_node_still_runs(facts, node, Some(source.group_id)) {
        return Some(reason);
    }
    if removed::plan_knows_address(facts.view, node, Some(source.claim.node_store)) {
        return None;
    }
    unknown_address(facts, node)
}

/// A member with a claim has to halt and report its replica, so it must either answer or be removed from the cluster.
fn silent_claimants(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<String> {
    let claimants = facts.view.claimants(row).into_iter().map(|(node, _)| node);
    let silent: BTreeSet<u64> = claimants.filter(|node| !facts.answers(*node)).collect();
    if silent.is_empty() {
        return None;
    }
    Some(format!(
        "the cluster still has {}, whose replicas are not responding. Start the nodes that you can. \
         Switch lost nodes off permanently, and remove each with `raftctl member remove ID`",
        named("node", &silent)
    ))
}

/// Finds a replica on a member that may have data, but that the recovery could not handle.
fn unaccounted_replica(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<String> {
    let group = facts.group;
    for (&node, held) in facts.found.iter().flat_map(|found| &found.replicas) {
        if !held.has_data() {
            continue;
        }
        // Checking a replica may start it, if it was waiting for a snapshot.
        let may_start = held.store_id.is_none() && held.checked == Checked::NotYet;
        if held.role() == ReplicaRole::Changing || may_start {
            let reason = why_not_ready(node, held);
            debug_assert!(reason.is_some(), "the busy replica on node {node} counts as ready: {held:?}");
            return reason;
        }
        // A node that was rolled back neither halts nor discards a replica.
        if held.quarantine == Some(Quarantine::SetBack) {
            return Some(format!(
                "the directory of node {node} was rolled back, so its replica does not count. Switch the \
                 node off, keep its directory, and remove the node with \
                 `raftctl member remove {node} --despite-groups`"
            ));
        }
        if !is_accounted_for(facts, row, node, held) {
            return Some(format!(
                "node {node} has a replica that has failed, or that the plan does not list. Free some \
                 space if its disk is full, and restart the node. If that does not help, drop the \
                 replica with `raftctl discard {group} --node {node}`"
            ));
        }
    }
    None
}

fn is_accounted_for(facts: &GroupFacts<'_>, row: &GroupRow, node: u64, held: &HeldReplica) -> bool {
    let is_claimed = facts.is_claimed(row, node, held);
    let is_survivor = is_claimed && held.is_active_member();
    let has_current_id = held.group_id.is_some() && held.group_id == row.id();
    // The recovery also halts a replica that its group has removed.
    let was_removed = has_current_id && !is_claimed && row.seat(node).is_none();
    let has_obsolete_id =
        held.group_id.is_some_and(|id| row.replaced.contains(&id) || row.abandoned.contains(&id));
    is_survivor || was_removed || has_obsolete_id
}

/// Finds a member of the group that the cluster has removed, but that still answers.
fn running_removed_member(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<String> {
    row.seats.iter().find_map(|seat| removed_node_still_runs(facts, seat.node, row.id()))
}

/// Finds a member of the group that the cluster has removed, and that could not be asked whether it is running.
fn unlocated_removed_member(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<String> {
    let mut void_seats = row.seats.iter().filter(|seat| facts.view.is_void(row, seat));
    let unlocated = void_seats.find(|seat| !is_address_known(facts, row, seat))?;
    unknown_address(facts, unlocated.node)
}

fn is_address_known(facts: &GroupFacts<'_>, row: &GroupRow, seat: &Seat) -> bool {
    let claim = row.claims.iter().find(|claim| claim.node == seat.node && claim.store == seat.store);
    removed::plan_knows_address(facts.view, seat.node, claim.map(|claim| claim.node_store))
        || facts.replicas().values().any(|held| removed::replica_knows_address(held, seat.node, seat.store))
}

/// The refusal for a removed `node` whose address is unknown, unless the operator has confirmed that it is off.
fn unknown_address(facts: &GroupFacts<'_>, node: u64) -> Option<String> {
    if facts.lost_nodes_are_off {
        return None;
    }
    Some(format!(
        "the cluster no longer knows the address at which node {node} ran its replica, so it cannot \
         check that the node is off. If an earlier machine with this id is still running, the group \
         could continue there. Make sure that none is, then rerun this command with \
         --lost-nodes-are-off (&lost_nodes_are_off=true)"
    ))
}

/// The refusal if the cluster has removed `node`, but it answers and may be running a replica with this `group_id`.
fn removed_node_still_runs(facts: &GroupFacts<'_>, node: u64, group_id: Option<ClusterId>) -> Option<String> {
    let may_run_replica = match facts.removed.get(&node)? {
        Some(answer) => answer.id == node && runs_replica(answer, facts.group, group_id),
        // A process is there, but it does not report its replicas.
        None => true,
    };
    if !may_run_replica {
        return None;
    }
    let address = removed::addresses_of(facts.view, facts.inventory, node).join(" or ");
    Some(format!(
        "removed node {node} still answers at {address}, so the group could continue there. Switch \
         it off permanently"
    ))
}

fn runs_replica(answer: &NodeInventory, group: u64, group_id: Option<ClusterId>) -> bool {
    answer
        .groups
        .iter()
        .any(|held| held.info.group == group && held.group_id == group_id && held.is_active_member())
}
