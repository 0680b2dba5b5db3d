//! [`Losses`]: the versions of each slot that were lost in a restore or recovery.
//!
//! These records move with their slots, so a watcher learns of a history cut from whichever group it asks next. Their
//! number is bounded, but a loss is never forgotten: the oldest records are merged instead.
//!
//! Changing a type in this module needs a new cluster version.

use openraft_adapters::HistoryCut;
use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

/// Beyond this many losses, the two oldest are merged. A watcher may then be notified of a cut that did not affect its key.
const LOSSES_MAX: usize = 64;

/// One record per gap, oldest first. No gap extends beyond the current version of the group that stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Losses(Vec<Loss>);

/// The versions in `gap` were lost for these `slots`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    slots: SlotSet,
    gap: Gap,
}

/// The versions strictly between `kept` and `resumed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    pub(crate) kept: u64,
    pub(crate) resumed: u64,
}

impl Gap {
    fn sort_key(self) -> (u64, u64) {
        (self.resumed, self.kept)
    }
}

impl Losses {
    /// Records that `slots` have lost the versions in `gap`.
    pub(crate) fn add(&mut self, slots: &SlotSet, gap: Gap) {
        match self.0.binary_search_by_key(&gap.sort_key(), |loss| loss.gap.sort_key()) {
            Ok(index) => {
                let existing = &mut self.0[index];
                existing.slots = &existing.slots | slots;
            }
            Err(_) if slots.is_empty() => {}
            Err(index) => self.0.insert(index, Loss { slots: slots.clone(), gap }),
        }
        if self.0.len() > LOSSES_MAX {
            self.merge_two_oldest();
        }
    }

    /// Replaces the two oldest records with one that covers the slots and versions of both.
    fn merge_two_oldest(&mut self) {
        let oldest = self.0.remove(0);
        let merged = &mut self.0[0];
        merged.slots = &merged.slots | &oldest.slots;
        merged.gap.kept = merged.gap.kept.min(oldest.gap.kept);
    }

    /// Adds the losses that `other` records for `slots`.
    pub(crate) fn with(mut self, other: &Self, slots: &SlotSet) -> Self {
        for loss in &other.0 {
            self.add(&(&loss.slots & slots), loss.gap);
        }
        self
    }

    /// Only the losses of `slots`.
    pub(crate) fn of(&self, slots: &SlotSet) -> Self {
        Self::default().with(self, slots)
    }

    /// The slots of each loss, with the version at which they resumed.
    pub(crate) fn resumptions(&self) -> impl Iterator<Item = (&SlotSet, u64)> {
        self.0.iter().map(|loss| (&loss.slots, loss.gap.resumed))
    }

    /// The slots with a loss that `other` does not record.
    pub(crate) fn unknown_to(&self, other: &Self) -> SlotSet {
        let mut unknown = SlotSet::default();
        for loss in &self.0 {
            let unrecorded = match other.0.iter().find(|known| known.gap == loss.gap) {
                Some(known) => &loss.slots - &known.slots,
                None => loss.slots.clone(),
            };
            unknown = &unknown | &unrecorded;
        }
        unknown
    }

    /// The oldest history cut that lost this `version` of `slot`.
    pub(crate) fn cut(&self, slot: u16, version: u64) -> Option<HistoryCut> {
        self.0
            .iter()
            .filter(|loss| loss.slots.contains(slot))
            .map(|loss| HistoryCut::new(loss.gap.kept, loss.gap.resumed))
            .find(|cut| cut.has_lost(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each slot loses different versions: the five around this one.
    fn lost_version(slot: u16) -> u64 {
        10 * u64::from(slot) + 5
    }

    #[test]
    fn losses_beyond_the_limit_are_merged_and_none_is_forgotten() {
        let mut losses = Losses::default();
        // Slots 0 to 99, in a scrambled order.
        for slot in (0..100).map(|n| n * 37 % 100) {
            let gap = Gap { kept: lost_version(slot) - 3, resumed: lost_version(slot) + 3 };
            losses.add(&(slot..=slot).into(), gap);
        }
        assert_eq!(losses.0.len(), LOSSES_MAX);
        assert!((0..100).all(|slot| losses.cut(slot, lost_version(slot)).is_some()));
        assert_eq!([losses.cut(99, 992), losses.cut(99, 998), losses.cut(98, 995)], [None; 3]);
    }
}
