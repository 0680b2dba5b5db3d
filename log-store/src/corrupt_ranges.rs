//! The indexes of the entries that are known to be corrupt.

use std::collections::BTreeMap;
use std::ops::Range;

/// Maps the start of each range to its end. The ranges neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CorruptRanges(BTreeMap<u64, u64>);

impl CorruptRanges {
    pub(crate) fn add(&mut self, new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let touching = self.0.range(..=new.end).rev().take_while(|(_, end)| **end >= new.start);
        let touching: Vec<(u64, u64)> = touching.map(|(first, end)| (*first, *end)).collect();
        let mut first = new.start;
        let mut end = new.end;
        for (old_first, old_end) in touching {
            first = first.min(old_first);
            end = end.max(old_end);
            self.0.remove(&old_first);
        }
        self.0.insert(first, end);
    }

    pub(crate) fn remove(&mut self, gone: Range<u64>) {
        if gone.is_empty() {
            return;
        }
        let overlapping = self.0.range(..gone.end).rev().take_while(|(_, end)| **end > gone.start);
        let overlapping: Vec<(u64, u64)> = overlapping.map(|(first, end)| (*first, *end)).collect();
        for (first, end) in overlapping {
            self.0.remove(&first);
            if first < gone.start {
                self.0.insert(first, gone.start);
            }
            if gone.end < end {
                self.0.insert(gone.end, end);
            }
        }
    }

    pub(crate) fn to_vec(&self) -> Vec<Range<u64>> {
        self.0.iter().map(|(first, end)| *first..*end).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn ranges_hold_what_was_added_and_not_removed_and_never_touch() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..500 {
            let (mut ranges, mut twin) = (CorruptRanges::default(), BTreeSet::new());
            for _ in 0..20 {
                let first = random.random_range(0..30);
                let range = first..first + random.random_range(0..8);
                if random.random_bool(0.6) {
                    ranges.add(range.clone());
                    twin.extend(range);
                } else {
                    ranges.remove(range.clone());
                    twin.retain(|index| !range.contains(index));
                }
                let found = ranges.to_vec();
                assert!(found.windows(2).all(|two| two[0].end < two[1].start), "{found:?}");
                assert!(
                    found.iter().cloned().flatten().eq(twin.iter().copied()),
                    "{found:?} is not {twin:?}"
                );
            }
        }
    }
}
