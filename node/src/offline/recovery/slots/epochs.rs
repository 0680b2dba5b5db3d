//! How recent the rows of each slot are. Every move raises the epoch, so a copy from a later epoch descends from one
//! of an earlier epoch.

use openraft_client::{SLOTS, SlotSet};

use crate::plan::decide::recovered::ownership::Ownership;
use crate::plan::stored::copies::Copies;

/// For each slot, the latest epoch at which some copy is whole, or `None` if there is no such copy.
#[derive(Clone)]
pub(super) struct Epochs(Vec<Option<u64>>);

impl Epochs {
    pub(super) fn empty() -> Self {
        Self(vec![None; SLOTS.into()])
    }

    /// The epochs of the rows that the new cluster will serve.
    pub(super) fn of_owners(ownership: &Ownership) -> Self {
        let mut epochs = Self::empty();
        for claim in &ownership.winners {
            epochs.raise(claim.rank.epoch, &claim.slots);
        }
        epochs
    }

    /// Records a copy of `slots` from `epoch`. Returns whether any slot's epoch rose.
    pub(super) fn raise(&mut self, epoch: u64, slots: &SlotSet) -> bool {
        let mut has_changed = false;
        for slot in slots.ranges().flatten() {
            let latest = &mut self.0[usize::from(slot)];
            if *latest < Some(epoch) {
                *latest = Some(epoch);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Those of `slots` that have no copy from `epoch` or later.
    pub(super) fn older_than(&self, epoch: u64, slots: &SlotSet) -> SlotSet {
        filter_slots(slots, |slot| self.of(slot) < Some(epoch))
    }

    /// Those of `slots` that have no copy from after `epoch`.
    pub(super) fn not_newer_than(&self, epoch: u64, slots: &SlotSet) -> SlotSet {
        filter_slots(slots, |slot| self.of(slot) <= Some(epoch))
    }

    /// Those of `slots` that have no copy at all.
    pub(super) fn absent(&self, slots: &SlotSet) -> SlotSet {
        filter_slots(slots, |slot| self.of(slot).is_none())
    }

    /// Those of `slots` that have a later copy here than in `other`.
    pub(super) fn ahead_of(&self, other: &Self, slots: &SlotSet) -> SlotSet {
        filter_slots(slots, |slot| self.of(slot) > other.of(slot))
    }

    /// The slots of `copies` that have no copy here that is as recent.
    pub(super) fn lacking(&self, copies: &Copies) -> SlotSet {
        let mut lacking = SlotSet::default();
        for (epoch, slots) in &copies.0 {
            lacking = &lacking | &self.older_than(*epoch, slots);
        }
        lacking
    }

    fn of(&self, slot: u16) -> Option<u64> {
        self.0[usize::from(slot)]
    }
}

fn filter_slots(slots: &SlotSet, is_selected: impl Fn(u16) -> bool) -> SlotSet {
    let selected = slots.ranges().flatten().filter(|slot| is_selected(*slot));
    selected.map(|slot| slot..=slot).collect()
}
