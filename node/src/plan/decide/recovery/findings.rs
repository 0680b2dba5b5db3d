//! Judges an operator's request to recover groups: whether each can be recovered, what that would lose, and which row records
//! the request. Everything here is a pure function of [`Findings`].
//!
//! Invariants:
//!
//! - A request is recorded only for a group that is reported as `Recoverable` or `NothingLeft`.
//! - A request for a `Recoverable` group names the last entry of the best survivor. The recovery does not continue with less.
//! - The permission to restart empty is recorded only for a group that is reported as `NothingLeft`.

use std::collections::{BTreeMap, BTreeSet};

use openraft_client::SlotSet;
use openraft_engine::{ClusterId, ClusterVersion, LogId};

use super::facts::{Assessment, GroupFacts};
use super::lost::{LostGroup, LostState};
use super::moved::{self, SlotDifference};
pub(crate) use super::survivors::best;
use super::{blockers, progress, survivors};
use crate::cluster::inventory::{FoundGroup, Inventory};
use crate::cluster::node_inventory::NodeInventory;
use crate::plan::stored::rows::{GroupRow, Recovering};
use crate::plan::stored::view::PlanView;

/// Everything that was gathered to judge a request.
pub(crate) struct Findings<'a> {
    pub(crate) view: &'a PlanView,
    pub(crate) cluster: ClusterId,
    /// The answers of the cluster's members.
    pub(crate) inventory: &'a Inventory,
    /// The answers from the addresses of removed nodes. `None` is a process that does not report its replicas.
    pub(crate) removed: &'a BTreeMap<u64, Option<NodeInventory>>,
    /// Whether the operator has confirmed that the removed nodes whose addresses are unknown are switched off.
    pub(crate) lost_nodes_are_off: bool,
}

impl Findings<'_> {
    /// Describes each of the `groups`. With each comes the row that records the request, unless the group cannot be
    /// recovered or the plan already has that row.
    pub(crate) fn judge_all(
        &self,
        groups: &BTreeSet<u64>,
        may_be_empty: bool,
    ) -> Vec<(LostGroup, Option<GroupRow>)> {
        let all_found = self.inventory.groups();
        debug_assert!(
            all_found.is_sorted_by_key(|found| found.number),
            "the inventory's groups are not sorted: {:?}",
            Vec::from_iter(all_found.iter().map(|found| found.number))
        );
        let mut judged = Vec::new();
        for &group in groups {
            let facts = GroupFacts {
                view: self.view,
                cluster: self.cluster,
                inventory: self.inventory,
                removed: self.removed,
                lost_nodes_are_off: self.lost_nodes_are_off,
                group,
                found: with_number(&all_found, group),
            };
            judged.push(judge(&facts, may_be_empty));
        }
        moved::explain(self.view, judged.iter_mut().map(|(lost, _)| lost));
        judged
    }
}

fn with_number<'a>(sorted: &'a [FoundGroup<'a>], number: u64) -> &'a [FoundGroup<'a>] {
    let start = sorted.partition_point(|found| found.number < number);
    let end = sorted.partition_point(|found| found.number <= number);
    &sorted[start..end]
}

fn judge(facts: &GroupFacts<'_>, may_be_empty: bool) -> (LostGroup, Option<GroupRow>) {
    let stored_row = facts.view.group(facts.group).unwrap_or_default();
    let mut row = stored_row.clone();
    let mut assessment = assess(facts, &mut row);
    if matches!(assessment.state, LostState::Recoverable | LostState::NothingLeft)
        && let Some(refusal) = refusal_unless_upgraded(facts.view)
    {
        assessment = refusal;
    }
    let lost = describe(facts, &row, assessment);

    let best_last = best(&lost.survivors).map(|(_, last)| last);
    let requested_row = match lost.state {
        // `--empty` is ignored here. Otherwise, losing the survivor later would empty the group without warning.
        LostState::Recoverable => Some(request_from_survivor(facts, row, best_last)),
        LostState::NothingLeft if may_be_empty => Some(request_empty_restart(facts, row, best_last)),
        LostState::NothingLeft | LostState::HasMajority | LostState::UnderWay | LostState::Refused => None,
    };
    (lost, requested_row.filter(|requested| *requested != stored_row))
}

/// Decides the state of the group. If it would continue from older replicas, `row` is changed to claim those.
fn assess(facts: &GroupFacts<'_>, row: &mut GroupRow) -> Assessment {
    if !facts.view.layout.groups().contains(&facts.group) {
        return Assessment::new(
            LostState::Refused,
            "it is not in the plan; use `raftctl discard GROUP --node ID` to set a replica's data aside, or \
             `raftctl recover` for \
             the whole cluster",
        );
    }
    let failed_command = blockers::failed_command(facts);
    if let Some(recovery) = row.recovery_in(facts.cluster) {
        if let Some(reason) = failed_command {
            return Assessment::refused(reason);
        }
        return match progress::assess(facts, row, recovery) {
            Some(assessment) => assessment,
            None => survivors::assess(facts, row),
        };
    }
    if !row.is_complete() && facts.view.may_create(row, facts.cluster) {
        return Assessment::new(LostState::UnderWay, "it is being created");
    }
    if facts.found_with_id(row.id()).is_some_and(|found| found.has_data() && found.has_majority(|_| true)) {
        return Assessment::new(LostState::HasMajority, "it has a majority");
    }
    if let Some(reason) = failed_command.or_else(|| blockers::before_recovery(facts, row)) {
        return Assessment::refused(reason);
    }
    survivors::assess(facts, row)
}

/// Once slots have moved, a recovery may have to return them or set their rows aside. Release 0.4.0 can do neither.
fn refusal_unless_upgraded(view: &PlanView) -> Option<Assessment> {
    if view.layout.epoch() == 0 || view.members.membership.version() >= ClusterVersion::SAFE_RECOVERY {
        return None;
    }
    Some(Assessment::refused(format!(
        "the groups have been resized, and below cluster version {} a recovery can lose rows that \
         survivors still have. Upgrade all remaining nodes, run `raftctl raise-version`, and rerun \
         this command. If a node's log may be corrupt, take a `backup --stale` before you stop it",
        ClusterVersion::SAFE_RECOVERY
    )))
}

/// Adds the survivors and the affected slots to an assessment.
fn describe(facts: &GroupFacts<'_>, row: &GroupRow, assessment: Assessment) -> LostGroup {
    let Assessment { state, detail } = assessment;
    let layout = &facts.view.layout;
    let survivors = survivors::last_entries(facts, row);
    let slots_at_risk = if layout.moves.is_some() && state != LostState::HasMajority {
        layout.slots_at_risk(facts.group)
    } else {
        SlotSet::default()
    };
    let difference = match slots_kept(facts, state, &survivors) {
        Some(kept) => moved::compare(facts.view, facts.group, &kept),
        None => SlotDifference::default(),
    };
    LostGroup {
        group: facts.group,
        state,
        detail,
        survivors,
        is_pending: state == LostState::Refused && facts.has_busy_replica(),
        slots: slots_at_risk,
        missing_slots: difference.missing,
        leftover_slots: difference.leftover,
    }
}

/// The slots whose rows the recovered group would have. `None` if it would not be recovered, or the slots were not reported.
fn slots_kept(
    facts: &GroupFacts<'_>,
    state: LostState,
    survivors: &BTreeMap<u64, LogId<u64>>,
) -> Option<SlotSet> {
    match state {
        LostState::Recoverable => {
            let (source, _) = best(survivors)?;
            facts.replicas().get(&source)?.readable()?.copies.clone()
        }
        LostState::NothingLeft => Some(SlotSet::default()),
        LostState::HasMajority | LostState::UnderWay | LostState::Refused => None,
    }
}

/// The row that requests a recovery which keeps everything up to `accepted`. A lost recovery source is given up.
fn request_from_survivor(facts: &GroupFacts<'_>, row: GroupRow, accepted: Option<LogId<u64>>) -> GroupRow {
    debug_assert!(accepted.is_some(), "group {} is recoverable without a survivor: {row:?}", facts.group);
    let recovery = Recovering { may_be_empty: false, ..current_or_new_recovery(facts, &row) };
    GroupRow { recovery: Some(recovery.naming(accepted)), ..row }.without_source()
}

/// The row that allows the group to restart empty.
fn request_empty_restart(facts: &GroupFacts<'_>, row: GroupRow, accepted: Option<LogId<u64>>) -> GroupRow {
    let recovery = Recovering { may_be_empty: true, ..current_or_new_recovery(facts, &row) };
    let has_source =
        recovery.source.is_some_and(|source| facts.view.claimed(&row, source.claim.node).is_some());
    if has_source {
        // The source has already recreated the group, without data. It only needs the permission to publish it.
        return GroupRow { recovery: Some(recovery), ..row };
    }
    GroupRow { recovery: Some(recovery.naming(accepted)), ..row }.without_source()
}

/// A repeated request keeps the reports that the survivors have already made.
fn current_or_new_recovery(facts: &GroupFacts<'_>, row: &GroupRow) -> Recovering {
    match row.recovery_in(facts.cluster) {
        Some(recovery) => recovery.clone(),
        None => {
            Recovering { ordered_by: facts.cluster, may_be_empty: false, halted: Vec::new(), source: None }
        }
    }
}
