//! Maps keys to groups: a hash gives a key's slot, and the cluster's plan assigns each slot to a group.

use std::collections::BTreeMap;

use openraft_adapters::slots::{self, SlotSet};
use serde::{Deserialize, Serialize};

/// The number of slots: 16,384. This will never change.
pub const SLOTS: u16 = slots::SLOTS;

/// Returns a key's slot: its CRC-32 (as in zlib and gzip) modulo [`SLOTS`]. This will never change.
///
/// ```
/// assert_eq!(openraft_client::slot_of(b"123456789"), 14_630);
/// ```
pub fn slot_of(key: &[u8]) -> u16 {
    slots::slot_of(key)
}

/// The shard map, which assigns each slot to a group.
#[doc(alias("shard map", "routing table"))]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlotMap {
    /// The number of groups that share the slots evenly. Unless it has moved, a slot belongs to group
    /// `1 + slot * groups / 16384`, rounded down.
    pub groups: u16,
    /// The exceptions to the even split, each as the first slot, the last slot (inclusive) and their group.
    pub moved: Vec<(u16, u16, u64)>,
}

impl SlotMap {
    /// Creates a map that divides the slots evenly among groups 1 to `groups`.
    pub fn even(groups: u16) -> Self {
        Self { groups, moved: Vec::new() }
    }

    /// Returns the group that owns `slot`.
    pub fn group_of(&self, slot: u16) -> u64 {
        let moved = self.moved.iter().find(|(first, last, _)| (*first..=*last).contains(&slot));
        moved.map_or(1 + u64::from(slot) * u64::from(self.groups) / u64::from(SLOTS), |(_, _, group)| *group)
    }

    /// Returns the slots that each group owns. A group that is new or about to be removed owns none.
    pub fn owners(&self) -> BTreeMap<u64, SlotSet> {
        let moved: SlotSet = self.moved.iter().map(|(first, last, _)| *first..=*last).collect();
        let mut owners: BTreeMap<_, _> =
            (1..=self.groups.into()).map(|group| (group, &self.share(group) - &moved)).collect();
        for (first, last, group) in &self.moved {
            let slots = owners.entry(*group).or_default();
            *slots = &*slots | &SlotSet::from(*first..=*last);
        }
        owners
    }

    /// Creates the map for groups 1 to `groups` that has these [`owners`](Self::owners). Every slot must have
    /// exactly one owner.
    #[doc(hidden)]
    pub fn of_owners(groups: u16, owners: &BTreeMap<u64, SlotSet>) -> Self {
        let mut map = Self::even(groups);
        for (group, slots) in owners {
            let others = slots - &map.share(*group);
            map.moved.extend(others.ranges().map(|range| (*range.start(), *range.end(), *group)));
        }
        map.moved.sort_unstable();
        map
    }

    /// Returns the slots that `group` owns in the even split, ignoring the exceptions.
    fn share(&self, group: u64) -> SlotSet {
        if (1..=self.groups.into()).contains(&group) {
            (self.end_of_share(group - 1)..=self.end_of_share(group) - 1).into()
        } else {
            SlotSet::default()
        }
    }

    /// Returns the first slot after the even shares of groups 1 to `group`.
    fn end_of_share(&self, group: u64) -> u16 {
        (group * u64::from(SLOTS)).div_ceil(self.groups.into()) as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slots_of_these_keys_never_change() {
        let keys: [&[u8]; 4] = [b"", b"a", "Zürich".as_bytes(), &[0, 255]];
        assert_eq!(keys.map(slot_of), [0, 15939, 10558, 15730]);
    }

    #[test]
    fn every_slot_keeps_its_group_in_a_map_of_more_groups() {
        let map = SlotMap { moved: vec![(5, 6, 3), (9_000, 16_383, 1)], ..SlotMap::even(3) };
        let (owners, larger) = (map.owners(), SlotMap::of_owners(7, &map.owners()));
        for slot in 0..SLOTS {
            assert!(
                owners[&map.group_of(slot)].contains(slot) && larger.group_of(slot) == map.group_of(slot)
            );
        }
        assert_eq!(larger.owners().values().map(SlotSet::len).sum::<u16>(), SLOTS);
        assert_eq!(SlotMap::of_owners(7, &SlotMap::even(7).owners()), SlotMap::even(7));
    }

    #[test]
    fn every_group_has_the_same_number_of_slots_or_one_more() {
        for groups in [1, 3, 64, 10_000, SLOTS] {
            let (map, mut counts) = (SlotMap::even(groups), vec![0; groups.into()]);
            (0..SLOTS).for_each(|slot| counts[map.group_of(slot) as usize - 1] += 1);
            assert!(counts.iter().all(|count| [0, 1].contains(&(count - SLOTS / groups))), "{groups}");
        }
        let map = SlotMap { moved: vec![(5, 6, 70)], ..SlotMap::even(2) };
        assert_eq!([4, 5, 6, 7, 8_192].map(|slot| map.group_of(slot)), [1, 70, 70, 1, 2]);
    }
}
