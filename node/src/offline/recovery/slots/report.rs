//! Tells the operator what a recovery does to the slots.
//!
//! A *loss* names rows that some directory still has, so another choice of replicas might keep them. A *caution* names
//! rows that no choice can serve.

use std::collections::{BTreeMap, BTreeSet};

use openraft_client::SlotSet;

use super::epochs::Epochs;
use super::inventory::{SlotInventory, fixed_slots, plan_table};
use super::replica::{KeptReplica, KeptReplicas, SlotState};
use crate::base::requirements::GROUP;
use crate::base::sets::named;
use crate::offline::examination::Examination;
use crate::offline::recovery::unused_rows::UnusedRows;
use crate::plan::stored::owned_slots::OwnedSlots;

/// What a recovery does to the slots. It is empty for an application without keys.
#[derive(Default)]
pub(in crate::offline::recovery) struct SlotReport {
    /// Some directory has rows of these that the new cluster lacks, or may have only in an older form.
    pub(in crate::offline::recovery) lost: SlotSet,
    /// The part of `lost` that starts empty.
    emptied: SlotSet,
    /// Some directory may have the only rows of these, but no choice of replicas would serve them: its log deletes them, or
    /// their owner has continued without them.
    pub(in crate::offline::recovery) dropped: SlotSet,
    /// The rows of `lost` and `dropped` slots that a combination writes to files.
    pub(in crate::offline::recovery) unused: Vec<UnusedRows>,
    /// No directory has their rows.
    pub(in crate::offline::recovery) missing: SlotSet,
    /// Whether the recovery must first copy the directory that it changes. It does so whenever that directory's slots
    /// were compared, even if none of them is lost.
    pub(in crate::offline::recovery) needs_safety_copy: bool,
    /// The groups of which some replica's slots are unknown.
    pub(in crate::offline::recovery) unread: BTreeSet<u64>,
    pub(in crate::offline::recovery) losses: Vec<String>,
    pub(in crate::offline::recovery) cautions: Vec<String>,
}

impl SlotReport {
    /// Whether every slot that this loses or empties fares the same in `other`.
    pub(super) fn loses_no_more_than(&self, other: &Self) -> bool {
        (&self.lost - &other.lost).is_empty() && (&self.emptied - &other.emptied).is_empty()
    }

    /// The slots of which this keeps rows that `other` loses.
    pub(super) fn saved_from(&self, other: &Self) -> SlotSet {
        &(&other.lost - &self.lost) | &(&other.emptied - &self.emptied)
    }

    /// Records the slots that each group of `dir` loses. The recovery changes that directory if it `is_target`.
    fn add_lost(&mut self, dir: &Examination, is_target: bool, lost: &BTreeMap<u64, SlotSet>, kept: &Epochs) {
        if lost.is_empty() {
            return;
        }
        let slots: SlotSet = lost.values().flat_map(SlotSet::ranges).collect();
        let groups = named("group", &lost.keys().copied().collect());
        let path = dir.dir.display();
        let place = if is_target {
            "the recovery first copies them to set-aside-before-recovery-N in that directory"
        } else {
            "they stay in that directory, so keep it"
        };

        let emptied = kept.absent(&slots);
        if !emptied.is_empty() {
            self.losses.push(format!(
                "slots {emptied} would start empty, although {path} has their rows in {groups}; {place}"
            ));
        }
        let older = &slots - &emptied;
        if !older.is_empty() {
            self.losses.push(format!("slots {older}: {path} may have newer rows in {groups}; {place}"));
        }
        self.lost = &self.lost | &slots;
        self.emptied = &self.emptied | &emptied;
    }

    /// Records the dropped `slots` of the replica of `group` in `dir`. The new cluster gets that replica if it `is_kept`.
    fn add_dropped(&mut self, dir: &Examination, group: u64, slots: &SlotSet, is_kept: bool) {
        if slots.is_empty() {
            return;
        }
        let fate = if is_kept {
            format!("the node writes them to set-aside-rows-group-{group}-*.jsonl")
        } else {
            "keep that directory".to_owned()
        };
        self.cautions.push(format!(
            "slots {slots} lose old rows that {} has in group {group}, because its log deletes them or their owner \
             has continued without them; {fate}",
            dir.dir.display()
        ));
        self.dropped = &self.dropped | slots;
    }
}

impl SlotInventory<'_> {
    /// What is lost if the directory `target` becomes a cluster with the replicas `kept`.
    pub(in crate::offline::recovery) fn report(
        &self,
        target: &Examination,
        kept: &KeptReplicas<'_>,
    ) -> SlotReport {
        let mut report = SlotReport::default();
        if self.epoch.is_none() {
            return report;
        }
        let states = self.states_of(kept);
        report.unread = self.unread_groups(kept, &states);
        if !report.unread.is_empty() {
            report.cautions.push(format!(
                "the slots of {} cannot be read, so slots that are not named here may lose rows too",
                named("group", &report.unread)
            ));
        }
        // Without the slots of every kept replica, nothing can be said about the new cluster.
        if states.len() < kept.len() {
            return report;
        }

        let cluster = NewCluster::of(self, kept, states);
        for (dir, replicas) in self.dirs.iter().zip(&self.replicas) {
            let is_target = dir.dir == target.dir;
            cluster.compare_with(dir, replicas, is_target, &mut report);
            report.needs_safety_copy |= is_target;
        }
        cluster.report_missing(&mut report);
        cluster.report_stale(&mut report);
        cluster.report_unapplied(&mut report);
        debug_assert!(
            (&report.emptied - &report.lost).is_empty(),
            "slots {} start empty, but only {} count as lost",
            report.emptied,
            report.lost
        );
        report
    }

    /// The groups of which some replica's slots are unknown. `states` has the known slots of the `kept` replicas.
    fn unread_groups(&self, kept: &KeptReplicas<'_>, states: &BTreeMap<u64, SlotState>) -> BTreeSet<u64> {
        let mut unread = BTreeSet::new();
        for (group, replica) in self.replicas.iter().flatten() {
            if self.state_of(replica).is_none() {
                unread.insert(*group);
            }
        }
        unread.extend(kept.keys().filter(|group| !states.contains_key(*group)));
        // Only the plan says whether a group without key checks keeps slots that have moved.
        if has_unchecked_group(states) && self.have_slots_moved() && plan_table(kept).is_none() {
            unread.insert(GROUP);
        }
        unread
    }
}

/// Whether a group other than group 0 does not check keys yet.
fn has_unchecked_group(states: &BTreeMap<u64, SlotState>) -> bool {
    states.iter().any(|(group, state)| *group != GROUP && !state.checks_keys)
}

/// The cluster that a recovery would create from one choice of replicas.
struct NewCluster<'a> {
    inventory: &'a SlotInventory<'a>,
    kept: &'a KeptReplicas<'a>,
    /// The slots of every kept replica.
    states: BTreeMap<u64, SlotState>,
    /// The owned slots of those kept replicas that check keys.
    owners: Vec<OwnedSlots>,
    /// The epochs of the rows that it serves.
    epochs: Epochs,
    /// See [`SlotInventory::reached_epochs`].
    reached: Epochs,
    /// See [`fixed_slots`].
    fixed: SlotSet,
}

impl<'a> NewCluster<'a> {
    fn of(
        inventory: &'a SlotInventory<'a>,
        kept: &'a KeptReplicas<'a>,
        states: BTreeMap<u64, SlotState>,
    ) -> Self {
        debug_assert!(states.keys().eq(kept.keys()), "the slots of every kept replica must be known");
        let ownership = inventory.ownership(kept);
        Self {
            inventory,
            kept,
            states,
            owners: kept.values().filter_map(KeptReplica::owned_slots).collect(),
            epochs: Epochs::of_owners(&ownership),
            reached: inventory.reached_epochs(kept),
            fixed: fixed_slots(&ownership),
        }
    }

    /// Reports the rows of the `replicas` in `dir` that this cluster does not get.
    fn compare_with(
        &self,
        dir: &Examination,
        replicas: &KeptReplicas<'_>,
        is_target: bool,
        report: &mut SlotReport,
    ) {
        let mut lost_by_group = BTreeMap::new();
        for (group, replica) in replicas {
            let lost = self.lost_slots(replica);
            if !lost.is_empty() {
                lost_by_group.insert(*group, lost);
            }
        }
        report.add_lost(dir, is_target, &lost_by_group, &self.epochs);
        if !self.inventory.have_slots_moved() {
            return;
        }

        for (group, replica) in replicas {
            let lost = lost_by_group.remove(group).unwrap_or_default();
            let dropped = &self.dropped_slots(replica) - &lost;
            let is_kept = self.kept.get(group).is_some_and(|kept| kept.is_same_as(replica));
            report.add_dropped(dir, *group, &dropped, is_kept);
            // The node sets aside the rows of a kept replica when it deletes them. But a state from another directory arrives
            // as a snapshot, without the rows that it has retained.
            if is_kept && is_target {
                continue;
            }
            let mut unused = replica.deleted_rows_at_risk(&self.owners, &self.reached);
            if !is_kept {
                let partial = replica.partial_rows_at_risk(&self.owners, &self.reached);
                unused = &(&unused | &partial) | &(&lost | &dropped);
            }
            report.unused.extend(UnusedRows::of(&dir.dir, replica.found, replica.last, unused));
        }
    }

    /// The [`lost`](SlotReport::lost) slots of one replica.
    fn lost_slots(&self, replica: &KeptReplica<'_>) -> SlotSet {
        let Some(state) = self.inventory.state_of(replica) else {
            return SlotSet::default();
        };
        let from_later_epochs = self.reached.lacking(&state.copies);
        // Even a kept replica loses the slots that it has received from a group that keeps its first slots.
        let received = &state.copies.slots() - &self.inventory.first_slots_of(replica.group());
        let taken_back = &received & &self.fixed;
        &(&from_later_epochs | &taken_back) | &self.with_lost_writes(replica, &state)
    }

    /// The slots to which `replica`, whose slots are `state`, may have applied writes that this cluster lacks.
    fn with_lost_writes(&self, replica: &KeptReplica<'_>, state: &SlotState) -> SlotSet {
        let group = replica.group();
        let kept = self.kept.get(&group);
        if self.inventory.may_add_writes(kept, replica.found, replica.last) {
            return self.epochs.not_newer_than(state.epoch, &state.served);
        }
        if kept.is_some_and(|kept| kept.last > replica.last) {
            // The kept replica has all these writes, but may have passed their slots on. A copy from the same epoch is
            // then the frozen one that the slots came from, which lacks the writes.
            let passed_on = &state.served - &self.states[&group].copies.slots();
            return self.reached.not_newer_than(state.epoch, &passed_on);
        }
        SlotSet::default()
    }

    /// The [`dropped`](SlotReport::dropped) slots of one replica.
    fn dropped_slots(&self, replica: &KeptReplica<'_>) -> SlotSet {
        let deleted = replica.pending_deletions();
        let present = self.inventory.state_of(replica).map(|state| state.copies.slots()).unwrap_or_default();
        let superseded = replica.superseded(&self.owners, &(&present | &deleted.slots()));
        // A cancelled early copy has a later epoch than its intact source, so these count only if there is no whole copy.
        let without_whole_copy = self.reached.absent(&replica.deleted_rows().slots());
        &(&superseded | &self.reached.lacking(&deleted)) | &without_whole_copy
    }

    /// Reports the slots of which no directory has rows. [`compare_with`](Self::compare_with) must have run for all
    /// directories, because it finds the slots of which one does.
    fn report_missing(&self, report: &mut SlotReport) {
        // Without a plan, the slots of a group that does not check keys are unknown, and would seem to be missing.
        if self.inventory.first_slots.is_empty() && has_unchecked_group(&self.states) {
            return;
        }
        report.missing = &self.epochs.absent(&SlotSet::all()) - &(&report.lost | &report.dropped);
        if !report.missing.is_empty() {
            let caution = format!("no directory has the rows of slots {}: they are lost", report.missing);
            report.cautions.push(caution);
        }
    }

    /// Reports the slots that this cluster serves with rows from before they moved to a lost group.
    fn report_stale(&self, report: &mut SlotReport) {
        let handed_over = &self.inventory.handed_over;
        let with_rows = handed_over - &self.epochs.absent(handed_over);
        let stale = &with_rows - &report.lost;
        if !stale.is_empty() {
            report.cautions.push(format!(
                "slots {stale} were handed to another group, and any writes there are lost: they may return \
                 stale values and deleted keys"
            ));
        }
    }

    /// Reports the slots that some log may write to after the kept entries. Those entries may follow corruption, or
    /// precede a move whose target is lost, so no directory needs to have the resulting rows.
    fn report_unapplied(&self, report: &mut SlotReport) {
        let mut at_risk = SlotSet::default();
        for (group, state) in &self.states {
            if self.is_behind_some_log(*group) {
                at_risk = &at_risk | &self.epochs.not_newer_than(state.epoch, &state.served);
            }
        }
        let unapplied = &at_risk - &report.lost;
        if !unapplied.is_empty() {
            let caution = format!("slots {unapplied} may lose writes from log entries that are not kept");
            report.cautions.push(caution);
        }
    }

    /// Whether some log of `group` may have writes that the kept replica lacks.
    fn is_behind_some_log(&self, group: u64) -> bool {
        let kept = self.kept.get(&group);
        let mut logs = self.inventory.logs_of(group).filter(|log| !log.has_ended);
        logs.any(|log| log.reach().is_some_and(|last| self.inventory.may_add_writes(kept, log, last)))
    }
}
