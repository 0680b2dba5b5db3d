//! Finds the slots that have left the last group in which a usable replica serves them.
//!
//! Their new group may have taken writes that no surviving replica has, so the recovered cluster may serve stale rows.
//! Nothing can save those writes, but the operator must be warned. If a usable replica of the new group has received
//! the slots, they are not named here, because its log shows whether they were written.
//!
//! Epochs order the evidence. They count across the whole cluster, and each move raises the count.

use std::collections::BTreeMap;

use openraft_client::SlotSet;

use super::epochs::Epochs;
use super::inventory::{SlotInventory, plan_table};
use super::replica::{SlotState, stored_table};
use crate::base::requirements::GROUP;
use crate::offline::examination::group::GroupExamination;
use crate::offline::examination::history::{Change, Replay};
use crate::plan::stored::copies::planned_slots;
use crate::plan::stored::owned_slots::{OWNED_SLOTS, OwnedSlots, Transit};
use crate::plan::stored::rows;

/// The slots of one group in one directory.
struct GroupState {
    group: u64,
    slots: SlotState,
}

/// The slots that some copy of the plan gives to each group.
struct Assignment {
    epoch: u64,
    owners: BTreeMap<u64, SlotSet>,
}

/// What the directories show about the moves of slots.
struct MoveFacts {
    /// The replicas that a recovery can keep.
    usable: Vec<GroupState>,
    /// Each log after all of its readable entries, including those that a recovery cannot keep.
    log_ends: Vec<GroupState>,
    assignments: Vec<Assignment>,
    /// The latest epoch at which a usable replica serves each slot.
    served: Epochs,
}

impl SlotInventory<'_> {
    pub(super) fn find_handed_over(&self) -> SlotSet {
        let facts = self.gather_move_facts();
        let mut handed_over = SlotSet::default();
        for replica in &facts.usable {
            // Rows that it still has but has stopped serving, if no usable replica serves them at their epoch or later.
            handed_over = &handed_over | &facts.served.lacking(&replica.slots.copies);
            handed_over = &handed_over | &facts.given_away_later(replica);
        }
        for end in &facts.log_ends {
            handed_over = &handed_over | &facts.arrived_too_late(end);
        }
        for log in self.dirs.iter().flat_map(|dir| &dir.groups) {
            handed_over = &handed_over | &facts.seen_moving_in(log);
        }
        handed_over
    }

    fn gather_move_facts(&self) -> MoveFacts {
        let mut usable = Vec::new();
        let mut served = Epochs::empty();
        for (group, replica) in self.replicas.iter().flatten() {
            if let Some(slots) = self.state_of(replica) {
                served.raise(slots.epoch, &slots.served);
                usable.push(GroupState { group: *group, slots });
            }
        }
        let mut log_ends = Vec::new();
        for log in self.dirs.iter().flat_map(|dir| &dir.groups) {
            if let Some(slots) = SlotState::in_table(replay_to_end(log).table()) {
                log_ends.push(GroupState { group: log.group, slots });
            }
        }
        MoveFacts { usable, log_ends, assignments: self.assignments(), served }
    }

    /// Every assignment of slots that the directories know.
    fn assignments(&self) -> Vec<Assignment> {
        let mut known = Vec::new();
        for (dir, replicas) in self.dirs.iter().zip(&self.replicas) {
            // An intact only voter has missed nothing, and its plan is outdated if it was just recovered.
            if dir.is_only_voter() && !dir.is_damaged() {
                continue;
            }
            known.extend(plan_table(replicas).and_then(planned_slots));
            if let Some(log) = dir.group(GROUP) {
                known.extend(planned_slots(replay_to_end(log).table()));
            }
        }
        known.into_iter().map(|(epoch, owners)| Assignment { epoch, owners }).collect()
    }
}

impl MoveFacts {
    /// The slots that `replica` serves, and that no usable replica serves in a later epoch.
    fn last_served_by(&self, replica: &GroupState) -> SlotSet {
        self.served.not_newer_than(replica.slots.epoch, &replica.slots.served)
    }

    /// The same for all usable replicas of `group`.
    fn last_served_in(&self, group: u64) -> SlotSet {
        let mut slots = SlotSet::default();
        for replica in self.usable.iter().filter(|replica| replica.group == group) {
            slots = &slots | &self.last_served_by(replica);
        }
        slots
    }

    /// The slots that `replica` served last, and that a later log of its group gives away or a later plan assigns elsewhere.
    fn given_away_later(&self, replica: &GroupState) -> SlotSet {
        let last_served = self.last_served_by(replica);
        let mut always_kept = last_served.clone();
        for later in self.usable.iter().chain(&self.log_ends) {
            if later.group == replica.group && later.slots.epoch > replica.slots.epoch {
                always_kept = &always_kept & &later.slots.served;
            }
        }
        for later in &self.assignments {
            if later.epoch > replica.slots.epoch {
                let assigned = later.owners.get(&replica.group).cloned().unwrap_or_default();
                always_kept = &always_kept & &assigned;
            }
        }
        &last_served - &always_kept
    }

    /// The slots that a group serves at the `end` of a log, but that arrived in entries which cannot be kept.
    fn arrived_too_late(&self, end: &GroupState) -> SlotSet {
        &self.served.older_than(end.slots.epoch, &end.slots.served) - &self.last_served_in(end.group)
    }

    /// The slots that `log` shows on their way, even if they have left it again. That is every slot that it has, is
    /// receiving or has stopped serving in an epoch which no usable replica has reached, unless its group simply
    /// continues to serve the slot.
    fn seen_moving_in(&self, log: &GroupExamination) -> SlotSet {
        let served_earlier = self.last_served_in(log.group);
        let mut had_before = served_earlier.clone();
        let mut moved = SlotSet::default();
        for owned in owned_slots_along(log) {
            let stayed = &(&served_earlier & &had_before) & &owned.served;
            let left = &served_earlier - &owned.served;
            let mut moving = &(&owned.whole() - &stayed) | &left;
            // These come from a frozen source, whereas the source of a staged copy still serves.
            if let Transit::Arriving { slots: arriving, .. } = &owned.transit {
                moving = &moving | arriving;
            }
            // Nothing has moved in epoch 0.
            if owned.epoch > 0 {
                moved = &moved | &self.served.older_than(owned.epoch, &(&moving - &moved));
            }
            had_before = owned.whole();
        }
        moved
    }
}

/// The table after all readable entries of `log`, including those that a recovery cannot keep.
fn replay_to_end(log: &GroupExamination) -> Replay {
    let mut replay = stored_table(log);
    for change in log.history.changes(replay.next..u64::MAX) {
        replay.apply(change);
    }
    replay
}

/// Every state of its slots that `log` shows, oldest first.
///
/// A replay would miss the entries that the state has applied, and all entries if the state is corrupt. So every edit counts
/// as if it had taken effect, which at worst names a slot that has not moved.
fn owned_slots_along(log: &GroupExamination) -> Vec<OwnedSlots> {
    let stored = stored_table(log);
    let mut states = Vec::new();
    states.extend(log.history.changes(0..stored.next).filter_map(Change::proposed_owned_slots));
    states.extend(rows::read::<OwnedSlots>(stored.table(), OWNED_SLOTS));
    states.extend(log.history.changes(stored.next..u64::MAX).filter_map(Change::proposed_owned_slots));
    states
}
