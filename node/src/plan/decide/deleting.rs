//! Decides the slices of a deletion, and what a group records after each. Everything here is a pure function.
//!
//! - From its first slice on, no slot of a deletion counts as a whole copy, and no copy into it can continue.
//! - A slot stays listed until the slice that empties it.
//! - No slice touches a slot that the group serves, has frozen or is receiving.

use std::ops::RangeInclusive;

use openraft_client::SlotSet;

use crate::plan::stored::copies::{SlotCopy, Stage};
use crate::plan::stored::deletions::Slice;
use crate::plan::stored::owned_slots::{OwnedSlots, Transit};

/// The two rows in which a group records the slots whose rows it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SlotRecords {
    pub(crate) owned_slots: OwnedSlots,
    pub(crate) leftovers: Vec<SlotCopy>,
}

/// A range of slots that is being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deletion {
    since: u64,
    epoch: u64,
    pub(crate) slots: RangeInclusive<u16>,
}

/// How much of a [`Deletion`] one slice takes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SliceSize {
    /// This many of its first slots. At least one.
    Slots(u16),
    /// About this many bytes of its first slot.
    Bytes(u64),
}

impl SlotRecords {
    /// Begins to delete `slots`, which the group must not serve. `since` is the generation of its owned slots.
    pub(crate) fn deleting(self, slots: &SlotSet, since: u64) -> Self {
        let Self { mut owned_slots, leftovers } = self;
        assert!((slots & &owned_slots.served).is_empty(), "slots {slots} are still served: {owned_slots:?}");

        let copies = SlotCopy::all(&owned_slots, leftovers);
        let deleted_copies = copies.iter().filter(|copy| !(&copy.slots & slots).is_empty());
        let epoch = deleted_copies.map(|copy| copy.epoch).max().unwrap_or(0);

        let in_transit = &in_use(&owned_slots) - &owned_slots.served;
        if !(&in_transit & slots).is_empty() {
            // Any other slots of this transit become leftovers.
            owned_slots.transit = Transit::None;
        }
        let mut leftovers = SlotCopy::without(copies, &(&in_use(&owned_slots) | slots));
        leftovers.push(SlotCopy { slots: slots.clone(), epoch, stage: Stage::Deleting { since } });
        Self { owned_slots, leftovers }
    }

    /// The range in which the next slice begins. `None` if no deletion is under way.
    pub(crate) fn next_deletion(&self) -> Option<Deletion> {
        // This leaves out slots that are still listed, although the group has received them again.
        let copies = SlotCopy::all(&self.owned_slots, self.leftovers.clone());
        copies.iter().find_map(|copy| {
            let Stage::Deleting { since } = copy.stage else { return None };
            Some(Deletion { since, epoch: copy.epoch, slots: copy.slots.ranges().next()? })
        })
    }

    /// The next slice of `deletion`, and the records after it.
    pub(crate) fn slice(mut self, deletion: &Deletion, size: SliceSize) -> (Self, Slice) {
        let first = *deletion.slots.start();
        let mut slice = Slice {
            since: deletion.since,
            epoch: deletion.epoch,
            slots: first..=first,
            max_bytes: u64::MAX,
            discards_partial_row: self.owned_slots.arriving().is_empty(),
            known_losses: self.owned_slots.losses.clone(),
        };
        match size {
            SliceSize::Bytes(max_bytes) => slice.max_bytes = max_bytes,
            SliceSize::Slots(count) => {
                assert!((1..=deletion.slots.len()).contains(&count.into()), "{count} slots of {deletion:?}");
                slice.slots = first..=first + (count - 1);
                self.leftovers = SlotCopy::without(self.leftovers, &slice.slots.clone().into());
            }
        }
        assert!(
            (&in_use(&self.owned_slots) & &slice.slots.clone().into()).is_empty(),
            "{slice:?} would delete rows that are in use: {:?}",
            self.owned_slots
        );
        (self, slice)
    }
}

/// The slots that a group serves, has frozen or is receiving.
fn in_use(owned_slots: &OwnedSlots) -> SlotSet {
    &owned_slots.whole() | &owned_slots.arriving()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stored::owned_slots::Content;

    const SINCE: u64 = 77;

    fn group(transit: Transit, leftovers: Vec<SlotCopy>) -> SlotRecords {
        let owned_slots =
            OwnedSlots { epoch: 5, served: (100..=199).into(), transit, ..OwnedSlots::default() };
        SlotRecords { owned_slots, leftovers }
    }

    fn arriving(slots: RangeInclusive<u16>) -> Transit {
        Transit::Arriving { slots: slots.into(), content: Content::default(), received: 1 }
    }

    fn copy(slots: RangeInclusive<u16>, epoch: u64, stage: Stage) -> SlotCopy {
        SlotCopy { slots: slots.into(), epoch, stage }
    }

    fn copies(records: &SlotRecords) -> Vec<SlotCopy> {
        SlotCopy::all(&records.owned_slots, records.leftovers.clone())
    }

    #[test]
    fn a_slot_is_partial_from_the_first_slice_until_the_one_that_empties_it() {
        let slots = SlotSet::from(0..=9);
        let groups = [
            group(Transit::Leaving(slots.clone()), Vec::new()),
            group(arriving(0..=9), Vec::new()),
            group(Transit::None, vec![copy(0..=9, 5, Stage::Served)]),
        ];
        for before in groups {
            let mut records = before.deleting(&slots, SINCE);
            let steps = [
                (SliceSize::Bytes(10), 0..=0, SlotSet::from(0..=9)),
                (SliceSize::Slots(4), 0..=3, SlotSet::from(4..=9)),
                (SliceSize::Bytes(10), 4..=4, SlotSet::from(4..=9)),
                (SliceSize::Slots(6), 4..=9, SlotSet::default()),
            ];
            for (size, sliced, remaining) in steps {
                let deletion = records.next_deletion().unwrap();
                let slice;
                (records, slice) = records.slice(&deletion, size);
                assert_eq!((slice.since, slice.epoch, slice.slots), (SINCE, 5, sliced));
                assert_eq!(SlotCopy::partial(&copies(&records)), remaining);
                assert_eq!(SlotCopy::slots(&copies(&records), SlotCopy::is_whole), (100..=199).into());
                assert_eq!(records.owned_slots.transit, Transit::None);
            }
            assert_eq!(records.next_deletion(), None);
            assert_eq!(records.leftovers, []);
        }
    }

    #[test]
    fn a_deletion_leaves_other_leftovers_and_the_transit_of_other_slots_alone() {
        let before = group(arriving(50..=59), vec![copy(0..=19, 3, Stage::Served)]);
        let records = before.deleting(&(0..=9).into(), SINCE);
        assert_eq!(records.owned_slots.transit, arriving(50..=59));
        assert_eq!(
            records.leftovers,
            [copy(10..=19, 3, Stage::Served), copy(0..=9, 3, Stage::Deleting { since: SINCE })]
        );

        let deletion = records.next_deletion().unwrap();
        let (_, slice) = records.slice(&deletion, SliceSize::Slots(10));
        assert!(!slice.discards_partial_row);
    }

    #[test]
    fn slots_that_the_group_has_again_are_not_deleted_although_they_are_listed() {
        let listed = vec![copy(90..=109, 3, Stage::Deleting { since: SINCE })];
        let records = group(arriving(90..=94), listed);
        assert_eq!(records.next_deletion().unwrap().slots, 95..=99);
    }
}
