//! Works out which replicas a group without a majority would continue from, and what that would lose.
//!
//! Normally these are the replicas with valid claims. But members may also have older replicas: ones that the group removed
//! while their nodes were away, or that an earlier recovery halted. If those rank higher, they become the survivors.
//!
//! Invariant: the search reports that nothing is left only if every member of the cluster answered, and none may have data.

use std::collections::BTreeMap;

use openraft_engine::{ClusterId, LogId, StoreId};

use super::facts::{Assessment, GroupFacts, may_have_data};
use super::lost::LostState;
use super::ranking::{self, Candidate};
use crate::base::sets::named;
use crate::cluster::node_inventory::HeldReplica;
use crate::plan::stored::rows::{Claim, GroupRow, Stage};

/// For each node with a valid claim in `row`, the last entry that a recovery would keep. Nodes without one are left out.
pub(super) fn last_entries(facts: &GroupFacts<'_>, row: &GroupRow) -> BTreeMap<u64, LogId<u64>> {
    let mut survivors = BTreeMap::new();
    for (node, store) in facts.view.claimants(row) {
        if let Some(last) = last_entry(facts, row, node, store) {
            survivors.insert(node, last);
        }
    }
    survivors
}

fn last_entry(facts: &GroupFacts<'_>, row: &GroupRow, node: u64, store: StoreId) -> Option<LogId<u64>> {
    // The source is chosen from the reports in the plan, so a report overrides the node's answer.
    if let Some(recovery) = row.recovery_in(facts.cluster)
        && let Some(reported) = recovery.report_of(store)
    {
        return reported;
    }
    let held = facts.found_with_id(row.id())?.replicas.get(&node)?;
    if held.store_id == Some(store) { held.last_log } else { None }
}

/// The most advanced of the `survivors`, with its last entry.
pub(crate) fn best(survivors: &BTreeMap<u64, LogId<u64>>) -> Option<(u64, LogId<u64>)> {
    ranking::best(survivors.iter().map(|(node, last)| (*node, Candidate::up_to(*last))))
}

/// Names the replica that the group would continue from. If that is an older replica, `row` is changed to claim it.
pub(super) fn assess(facts: &GroupFacts<'_>, row: &mut GroupRow) -> Assessment {
    if let Some(refusal) = facts.refusal_unless_ready() {
        return refusal;
    }
    let fallback = fallback_to_older_replicas(facts, row);
    let uses_older_replicas = fallback.is_some();
    if let Some(fallback) = fallback {
        *row = fallback;
    }
    let Some((node, last)) = best(&last_entries(facts, row)) else {
        debug_assert!(!uses_older_replicas, "older replicas were chosen, but none has an entry: {row:?}");
        return assess_without_survivors(facts, row);
    };

    let loss = if uses_older_replicas {
        format!(
            "only older replicas remain, or ones that had not caught up. Node {node} is the most \
             advanced, up to entry {}. All later writes are lost, and there may be many",
            last.index
        )
    } else {
        format!(
            "node {node} is the most advanced, up to entry {}. Later writes that only the lost nodes had \
             are lost, even if they were acknowledged",
            last.index
        )
    };
    Assessment::new(LostState::Recoverable, loss + &facts.corruption_warnings())
}

fn assess_without_survivors(facts: &GroupFacts<'_>, row: &GroupRow) -> Assessment {
    let group = facts.group;
    if let Some((node, _)) = facts.replicas().into_iter().find(|(_, held)| may_have_data(row, held)) {
        return Assessment::refused(format!(
            "node {node} has a replica, but no replica is usable{}. Restart the node, or move the \
             replica aside with `raftctl discard {group} --node {node}`",
            facts.corruption_warnings()
        ));
    }
    // Any member may have an older replica, so all of them must answer.
    let silent = facts.silent_members();
    if !silent.is_empty() {
        return Assessment::refused(format!(
            "no reachable member has its data, but {} may have an older replica. Start the nodes that you \
             can, and remove lost ones with `raftctl member remove ID`",
            named("node", &silent)
        ));
    }
    let detail = format!(
        "no member of the cluster has a replica with its data. If it restarts empty, all of that data is lost{}",
        facts.older_data_hint(row)
    );
    Assessment::new(LostState::NothingLeft, detail)
}

/// A set of replicas that could be the survivors. The ranking prefers the lowest key, so `Claimed` wins a tie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaSet {
    /// The replicas that the row already claims.
    Claimed,
    /// All replicas that were found with one of the group's ids, claimed or not. The row's oldest id is generation 0.
    Found { generation: usize },
}

/// The row that claims other replicas than `row` does, if those rank higher than the claimed ones.
fn fallback_to_older_replicas(facts: &GroupFacts<'_>, row: &GroupRow) -> Option<GroupRow> {
    if !row.is_complete() {
        // The replicas of an incomplete group have no data.
        return None;
    }
    let mut candidates = Vec::new();
    if let Some(candidate) = best_candidate(facts, row, row.replaced.len()) {
        candidates.push((ReplicaSet::Claimed, candidate));
    }

    let mut fallback_rows = BTreeMap::new();
    let ids_oldest_first = row.replaced.iter().copied().chain(row.id());
    for (generation, id) in ids_oldest_first.enumerate() {
        if let Some(fallback) = row_claiming_all_with_id(facts, row, id)
            && let Some(candidate) = best_candidate(facts, &fallback, generation)
        {
            candidates.push((ReplicaSet::Found { generation }, candidate));
            fallback_rows.insert(generation, fallback);
        }
    }

    let (winner, _) = ranking::best(candidates)?;
    match winner {
        ReplicaSet::Claimed => None,
        ReplicaSet::Found { generation } => fallback_rows.remove(&generation),
    }
}

/// The row in which `id` is the group's id, and its usable replicas are claimed. `None` if it has no usable replica.
fn row_claiming_all_with_id(facts: &GroupFacts<'_>, row: &GroupRow, id: ClusterId) -> Option<GroupRow> {
    let replicas = &facts.found_with_id(Some(id))?.replicas;
    let claims: Vec<Claim> =
        replicas.iter().filter_map(|(node, held)| claim_for(facts, *node, held)).collect();
    if claims.is_empty() {
        return None;
    }
    // All other ids count as replaced, including the current one, so that their replicas halt.
    let mut replaced = row.replaced().replaced;
    replaced.retain(|other| *other != id);
    Some(GroupRow { stage: Stage::Complete(id), claims, replaced, ..row.clone() })
}

/// A claim for `held`, if it has an entry and `node` is a member that answers.
fn claim_for(facts: &GroupFacts<'_>, node: u64, held: &HeldReplica) -> Option<Claim> {
    if !facts.answers(node) || held.last_log.is_none() {
        return None;
    }
    Some(Claim { node, node_store: facts.view.store_of(node)?, store: held.store_id? })
}

/// The best replica that `row` claims, as a candidate of this `generation`.
fn best_candidate(facts: &GroupFacts<'_>, row: &GroupRow, generation: usize) -> Option<Candidate> {
    let (_, last) = best(&last_entries(facts, row))?;
    let has_caught_up = facts
        .found_with_id(row.id())
        .is_some_and(|found| found.replicas.iter().any(|(node, held)| is_caught_up(*node, held)));
    Some(Candidate { generation, last, has_caught_up })
}

/// Whether the replica's own membership names it, which shows that it has the log up to the entry that added it. A replica
/// that is known to be corrupt does not count.
fn is_caught_up(node: u64, held: &HeldReplica) -> bool {
    match held.readable() {
        Some(readable) => readable.is_member && readable.damage.is_none(),
        None => held.store_id.is_some_and(|store| held.stores.get(&node) == Some(&store)),
    }
}
