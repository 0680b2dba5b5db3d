//! The rows that all surviving directories have, and what becomes of them with a given choice of replicas.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::PlanTable;
use openraft_client::SlotSet;
use openraft_engine::{LogId, LogIdOptionExt};

use super::epochs::Epochs;
use super::replica::{KeptReplica, KeptReplicas, SlotState};
use crate::base::requirements::GROUP;
use crate::offline::examination::Examination;
use crate::offline::examination::group::GroupExamination;
use crate::offline::examination::history::Replay;
use crate::offline::recovery::plan::RecoveryPlan;
use crate::plan::decide::recovered::ownership::{GroupSlots, Ownership, PlanKnowledge};
use crate::plan::stored::copies::{LEFTOVERS, first_slots, first_slots_of_any_plan};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::owned_slots::OWNED_SLOTS;
use crate::plan::stored::rows;

/// The rows that all directories have. `dirs`, `plans` and `replicas` have one element for each directory.
pub(in crate::offline::recovery) struct SlotInventory<'a> {
    pub(super) dirs: &'a [&'a Examination],
    /// For each directory, the plan that keeps its own logs, with `dirs` as the sources.
    pub(in crate::offline::recovery) plans: Vec<RecoveryPlan>,
    /// What each of those plans keeps: the *usable* replicas.
    pub(super) replicas: Vec<KeptReplicas<'a>>,
    /// What each group has until it checks keys. Empty if no directory says.
    pub(super) first_slots: BTreeMap<u64, SlotSet>,
    /// The latest epoch in any directory. `None` if none of them knows of keys.
    pub(super) epoch: Option<u64>,
    /// The slots that may have been written in a group whose usable replicas do not show that.
    pub(super) handed_over: SlotSet,
}

impl<'a> SlotInventory<'a> {
    pub(in crate::offline::recovery) fn of(dirs: &'a [&'a Examination]) -> Self {
        let mut plans = Vec::new();
        let mut replicas = Vec::new();
        for dir in dirs {
            let plan = RecoveryPlan::within_own_logs(dir, dirs);
            replicas.push(KeptReplica::all(dir, dirs, &plan));
            plans.push(plan);
        }
        let epoch = latest_epoch(&replicas);
        let first_slots = if epoch.is_some() { find_first_slots(&replicas) } else { BTreeMap::new() };
        let mut inventory =
            Self { dirs, plans, replicas, first_slots, epoch, handed_over: SlotSet::default() };
        inventory.handed_over = inventory.find_handed_over();
        inventory
    }

    pub(in crate::offline::recovery) fn have_slots_moved(&self) -> bool {
        self.epoch > Some(0)
    }

    /// All logs of `group` in the directories, usable or not.
    pub(super) fn logs_of(&self, group: u64) -> impl Iterator<Item = &'a GroupExamination> {
        self.dirs.iter().filter_map(move |dir| dir.group(group))
    }

    pub(super) fn first_slots_of(&self, group: u64) -> SlotSet {
        self.first_slots.get(&group).cloned().unwrap_or_default()
    }

    /// `None` if its table is unknown, and slots may have moved.
    pub(super) fn state_of(&self, replica: &KeptReplica<'_>) -> Option<SlotState> {
        let group = replica.group();
        match replica.table() {
            Some(table) => Some(self.state_in(group, table)),
            None if group == GROUP || !self.have_slots_moved() => {
                Some(SlotState::unchecked(self.first_slots_of(group)))
            }
            None => None,
        }
    }

    fn state_in(&self, group: u64, table: &PlanTable) -> SlotState {
        SlotState::in_table(table).unwrap_or_else(|| SlotState::unchecked(self.first_slots_of(group)))
    }

    /// The slots of those `replicas` for which they are known.
    pub(super) fn states_of(&self, replicas: &KeptReplicas<'_>) -> BTreeMap<u64, SlotState> {
        let mut states = BTreeMap::new();
        for (group, replica) in replicas {
            if let Some(state) = self.state_of(replica) {
                states.insert(*group, state);
            }
        }
        states
    }

    /// How the new cluster will assign the slots, if it has the replicas `kept`.
    pub(super) fn ownership(&self, kept: &KeptReplicas<'_>) -> Ownership {
        let mut groups = BTreeMap::new();
        for (group, replica) in kept {
            if let Some(slots) = replica.table().and_then(recorded_slots) {
                groups.insert(*group, slots);
            } else if let Some(state) = self.state_of(replica) {
                groups.insert(*group, GroupSlots::Unchecked { first_slots: state.served });
            }
        }
        let plan = match plan_table(kept) {
            Some(table) => PlanKnowledge::at_epoch(Layout::of(table).map_or(0, |layout| layout.epoch())),
            None => PlanKnowledge::MayHaveMoved,
        };
        Ownership::decide(&groups, plan)
    }

    /// Whether `log` may have writes up to `last` that `kept`, the new cluster's replica of that group, lacks.
    pub(super) fn may_add_writes(
        &self,
        kept: Option<&KeptReplica<'_>>,
        log: &GroupExamination,
        last: LogId<u64>,
    ) -> bool {
        if let Some(kept) = kept {
            if !kept.found.is_of_same_group(log) {
                // The plan has given up an earlier generation, so only later ones count.
                return log.generation() >= kept.found.generation();
            }
            if kept.found.contradicts(log) {
                return true;
            }
            if kept.last >= last {
                return false;
            }
        }
        let Some(without_writes) = self.continuation(log.group, kept) else {
            return true;
        };
        let is_covered = without_writes.is_of_same_group(log) && without_writes.last_log_id >= Some(last);
        !is_covered
    }

    /// The longest log of `group` that continues `kept` without an application write.
    fn continuation(&self, group: u64, kept: Option<&KeptReplica<'_>>) -> Option<&'a GroupExamination> {
        let kept_log = kept.map(|kept| kept.found);
        let last_kept = kept.map(|kept| kept.last);
        let without_writes = self.logs_of(group).filter(|log| log.adds_no_writes(kept_log, last_kept));
        without_writes.max_by_key(|log| log.last_log_id)
    }

    /// For each slot, the latest epoch at which it still had exactly the rows that `kept` has.
    ///
    /// That can be later than the epoch of the kept copy, because entries that the recovery does not keep may have
    /// moved the rows, or left them alone, without writing to them.
    pub(super) fn reached_epochs(&self, kept: &KeptReplicas<'_>) -> Epochs {
        let groups: BTreeSet<u64> = self.replicas.iter().flat_map(KeptReplicas::keys).copied().collect();
        let mut continuations = Vec::new();
        for group in groups {
            if group != GROUP {
                continuations.extend(self.later_states(group, kept.get(&group)));
            }
        }

        let mut epochs = Epochs::of_owners(&self.ownership(kept));
        // Each round follows the rows into at least one more group.
        loop {
            let mut has_changed = false;
            for states in &continuations {
                has_changed |= follow_rows(states, &mut epochs);
            }
            if !has_changed {
                return epochs;
            }
        }
    }

    /// The slots of `group` at the end of `kept`, and after each change in its [continuation](Self::continuation).
    fn later_states(&self, group: u64, kept: Option<&KeptReplica<'_>>) -> Option<Vec<SlotState>> {
        let mut replay = match kept {
            Some(kept) => kept.replay.clone()?,
            None => Replay::empty(),
        };
        let log = self.continuation(group, kept)?;
        let next_index = kept.map(|kept| kept.last).next_index();
        let mut states = vec![self.state_in(group, replay.table())];
        for change in log.history.changes(next_index..u64::MAX) {
            replay.apply(change);
            states.push(self.state_in(group, replay.table()));
        }
        states.dedup();
        Some(states)
    }
}

/// Raises `epochs` along the `states` through which one group went without a write. Returns whether anything changed.
fn follow_rows(states: &[SlotState], epochs: &mut Epochs) -> bool {
    let mut has_changed = false;
    let mut previous = SlotSet::default();
    // The slots whose rows came from a state that may have had more writes than the kept rows.
    let mut with_other_rows = SlotSet::default();
    for state in states {
        let present = state.copies.slots();
        let arrived = &present - &previous;
        with_other_rows = &(&with_other_rows & &present) | &epochs.older_than(state.epoch, &arrived);
        for (epoch, slots) in &state.copies.0 {
            has_changed |= epochs.raise(*epoch, &(slots - &with_other_rows));
        }
        previous = present;
    }
    has_changed
}

/// The table of group 0, which has the plan.
pub(super) fn plan_table<'r>(replicas: &'r KeptReplicas<'_>) -> Option<&'r PlanTable> {
    replicas.get(&GROUP)?.table()
}

/// The slots that stay in their first group, whatever later copies the other groups have.
pub(super) fn fixed_slots(ownership: &Ownership) -> SlotSet {
    let fixed = ownership.winners.iter().filter(|claim| claim.rank.is_fixed);
    fixed.flat_map(|claim| claim.slots.ranges()).collect()
}

/// `None` if the group of this `table` does not check keys.
fn recorded_slots(table: &PlanTable) -> Option<GroupSlots> {
    let owned = rows::read(table, OWNED_SLOTS)?;
    let leftovers = rows::read(table, LEFTOVERS).unwrap_or_default();
    Some(GroupSlots::recorded(owned, leftovers))
}

/// The latest epoch in any group or plan of the `directories`. `None` if none of them checks keys.
fn latest_epoch(directories: &[KeptReplicas<'_>]) -> Option<u64> {
    let mut latest = None;
    for replicas in directories {
        for table in replicas.values().filter_map(KeptReplica::table) {
            latest = latest.max(SlotState::in_table(table).map(|state| state.epoch));
        }
        if let Some((_, epoch)) = plan_table(replicas).and_then(first_slots) {
            latest = latest.max(Some(epoch));
        }
    }
    latest
}

/// The slots that each group began with, in a cluster in which some group or plan checks keys.
fn find_first_slots(directories: &[KeptReplicas<'_>]) -> BTreeMap<u64, SlotSet> {
    let plans: Vec<&PlanTable> = directories.iter().filter_map(plan_table).collect();
    if let Some((slots, _)) = plans.iter().copied().find_map(first_slots) {
        return slots;
    }
    // The plans predate the key checks. But some group checks keys, so the new cluster will too.
    plans.into_iter().find_map(first_slots_of_any_plan).unwrap_or_default()
}
