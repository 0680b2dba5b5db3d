//! Searches for older replicas that lose fewer slots than the most advanced ones.
//!
//! An older replica helps if it still has rows that a later one has deleted after a move. It may replace the later one
//! only if the entries in between have no writes, and if no slot fares worse. Old rows cannot displace newer ones this
//! way, because they count only for slots that no later epoch claims. The epoch rises with every move.

use std::collections::BTreeMap;

use openraft_client::SlotSet;

use super::inventory::{SlotInventory, fixed_slots};
use super::replica::{KeptReplica, KeptReplicas};
use super::report::SlotReport;
use crate::offline::examination::Examination;
use crate::offline::recovery::plan::{GroupPlan, RecoveryPlan};

/// The plans for those groups of `target` that would lose rows if a snapshot of `sources` continued their logs. That can
/// happen if `target` is marked as rolled back, for example by an interrupted recovery.
pub(in crate::offline::recovery) fn plans_that_keep_rows(
    target: &Examination,
    sources: &[&Examination],
) -> BTreeMap<u64, GroupPlan> {
    let mut dirs = sources.to_vec();
    let target_index = dirs.len();
    dirs.push(target);
    let inventory = SlotInventory::of(&dirs);
    let mut kept = KeptReplica::all(target, sources, &RecoveryPlan::of(target, sources));

    let mut plans = BTreeMap::new();
    for (group, dir_index) in inventory.prefer_older(target, &mut kept, target_index) {
        debug_assert_eq!(
            dir_index, target_index,
            "only the target's own replica of group {group} was offered"
        );
        plans.insert(group, inventory.plans[dir_index].groups[&group].clone());
    }
    plans
}

/// An older replica that could take the place of a kept one.
#[derive(Clone)]
struct Candidate<'a> {
    /// The index of its directory in the inventory.
    dir_index: usize,
    replica: KeptReplica<'a>,
}

/// A candidate that loses less than the replica that it replaces.
struct Improvement<'a> {
    candidate: Candidate<'a>,
    /// What is still lost with it.
    report: SlotReport,
}

impl<'a> SlotInventory<'a> {
    /// Replaces replicas in `kept` by older ones that still have lost rows. It takes them only from the directories from
    /// `first_dir_index` on. Returns the groups that it has changed, each with the index of its new directory.
    pub(in crate::offline::recovery) fn prefer_older(
        &self,
        target: &Examination,
        kept: &mut KeptReplicas<'a>,
        first_dir_index: usize,
    ) -> BTreeMap<u64, usize> {
        let mut report = self.report(target, kept);
        let mut chosen = BTreeMap::new();
        // This ends, because each step moves one group to an earlier entry.
        while let Some(improvement) = self.next_improvement(target, kept, &report, first_dir_index) {
            let Candidate { dir_index, replica } = improvement.candidate;
            chosen.insert(replica.group(), dir_index);
            kept.insert(replica.group(), replica);
            report = improvement.report;
        }
        chosen
    }

    /// The slots that fare better with the replicas `after` than with those `before`.
    pub(in crate::offline::recovery) fn gained_slots(
        &self,
        target: &Examination,
        before: &KeptReplicas<'_>,
        after: &KeptReplicas<'_>,
    ) -> SlotSet {
        let report_before = self.report(target, before);
        let saved = self.report(target, after).saved_from(&report_before);
        &saved | &self.with_newer_rows(&report_before.lost, before, after)
    }

    /// The best single replacement in `kept`, for which `report` was made.
    fn next_improvement(
        &self,
        target: &Examination,
        kept: &KeptReplicas<'a>,
        report: &SlotReport,
        first_dir_index: usize,
    ) -> Option<Improvement<'a>> {
        // One step can rule out another, so those that save a slot come before those that only give it newer rows.
        let mut with_newer_rows = None;
        for candidate in self.candidates(target, kept, &report.lost, first_dir_index) {
            let group = candidate.replica.group();
            let mut changed = kept.clone();
            changed.insert(group, candidate.replica.clone());
            let new_report = self.report(target, &changed);

            let loses_more = !new_report.loses_no_more_than(report)
                || self.makes_rows_older(group, kept, &changed)
                || self.takes_slots_back(kept, &changed);
            if loses_more {
                continue;
            }
            if !new_report.saved_from(report).is_empty() {
                return Some(Improvement { candidate, report: new_report });
            }
            if with_newer_rows.is_none() && !self.with_newer_rows(&report.lost, kept, &changed).is_empty() {
                with_newer_rows = Some(Improvement { candidate, report: new_report });
            }
        }
        with_newer_rows
    }

    /// The replicas that have rows of `lost` slots and may replace a kept one. The latest comes first, and among equal
    /// ones that which is already in `target`.
    fn candidates(
        &self,
        target: &Examination,
        kept: &KeptReplicas<'a>,
        lost: &SlotSet,
        first_dir_index: usize,
    ) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        for (dir_index, replicas) in self.replicas.iter().enumerate().skip(first_dir_index) {
            for (group, older) in replicas {
                if self.has_rows_of(older, lost)
                    && let Some(later) = kept.get(group)
                    && self.may_replace(older, later)
                {
                    candidates.push(Candidate { dir_index, replica: older.clone() });
                }
            }
        }
        candidates.sort_by_key(|candidate| {
            let is_in_place = self.dirs[candidate.dir_index].dir == target.dir;
            (candidate.replica.last, is_in_place)
        });
        candidates.reverse();
        candidates
    }

    fn has_rows_of(&self, replica: &KeptReplica<'_>, slots: &SlotSet) -> bool {
        self.state_of(replica).is_some_and(|state| !(&state.copies.slots() & slots).is_empty())
    }

    /// Whether `later` only continues `older` with entries that have no writes.
    fn may_replace(&self, older: &KeptReplica<'_>, later: &KeptReplica<'_>) -> bool {
        later.last > older.last
            && later.found.is_of_same_group(older.found)
            && !self.may_add_writes(Some(older), later.found, later.last)
    }

    /// Whether replacing the replica of `group` leaves any slot that it held with older rows than before.
    /// Reports do not show that for a slot that is lost either way.
    fn makes_rows_older(&self, group: u64, before: &KeptReplicas<'_>, after: &KeptReplicas<'_>) -> bool {
        let Some(displaced) = before.get(&group).and_then(|replica| self.state_of(replica)) else {
            // Its slots are unknown, so assume the worst.
            return true;
        };
        let epochs_before = self.reached_epochs(before);
        let epochs_after = self.reached_epochs(after);
        displaced.copies.0.iter().any(|(epoch, slots)| {
            let newly_lacking =
                &epochs_after.older_than(*epoch, slots) - &epochs_before.older_than(*epoch, slots);
            !newly_lacking.is_empty()
        })
    }

    /// Whether the replicas `after` leave slots in their first group that those `before` serve from another one.
    fn takes_slots_back(&self, before: &KeptReplicas<'_>, after: &KeptReplicas<'_>) -> bool {
        let newly_fixed = &fixed_slots(&self.ownership(after)) - &fixed_slots(&self.ownership(before));
        let states = self.states_of(after);
        states.values().any(|state| state.checks_keys && !(&state.copies.slots() & &newly_fixed).is_empty())
    }

    /// Those of `slots` that have later rows `after` than `before`. Reports do not show that either if the slot stays lost.
    fn with_newer_rows(
        &self,
        slots: &SlotSet,
        before: &KeptReplicas<'_>,
        after: &KeptReplicas<'_>,
    ) -> SlotSet {
        self.reached_epochs(after).ahead_of(&self.reached_epochs(before), slots)
    }
}
