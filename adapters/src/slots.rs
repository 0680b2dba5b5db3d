//! The slot of a key, and sets of slots. Clients find a key's group by its slot, and tables keep their rows
//! by it.

use std::fmt;
use std::ops::{BitAnd, BitOr, RangeInclusive, Sub};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// How many slots there are. This never changes.
pub const SLOTS: u16 = 16_384;
/// How many ranges `Display` lists.
const MAX_DISPLAYED_RANGES: usize = 20;

/// The slot of a key: its CRC-32, as in zlib and gzip, modulo [`SLOTS`]. This never changes.
pub fn slot_of(key: &[u8]) -> u16 {
    (crc32fast::hash(key) % u32::from(SLOTS)) as u16
}

/// A set of slots. It is cheap to clone. In serde it is a list of ranges, each with its first and its last slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(u16, u16)>")]
pub struct SlotSet(
    /// Sorted. No two ranges overlap or touch.
    Arc<[(u16, u16)]>,
);

impl SlotSet {
    /// All slots.
    pub fn all() -> Self {
        Self::from(0..=SLOTS - 1)
    }

    /// Its maximal ranges, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u16>> {
        self.0.iter().map(|(first, last)| *first..=*last)
    }

    /// The maximal range that contains `slot`.
    pub fn range_of(&self, slot: u16) -> Option<RangeInclusive<u16>> {
        let (first, last) = *self.0.get(self.0.partition_point(|(_, last)| *last < slot))?;
        (first <= slot).then_some(first..=last)
    }

    /// Whether it contains `slot`.
    pub fn contains(&self, slot: u16) -> bool {
        self.range_of(slot).is_some()
    }

    /// How many slots it contains.
    pub fn len(&self) -> u16 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Whether it contains no slot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn complement(&self) -> Self {
        let firsts = [0].into_iter().chain(self.0.iter().map(|(_, last)| last + 1));
        let ends = self.0.iter().map(|(first, _)| *first).chain([SLOTS]);
        firsts.zip(ends).filter(|(first, end)| first < end).map(|(first, end)| first..=end - 1).collect()
    }
}

/// Numbers that are not valid slots are ignored.
impl FromIterator<RangeInclusive<u16>> for SlotSet {
    fn from_iter<I: IntoIterator<Item = RangeInclusive<u16>>>(ranges: I) -> Self {
        let ends = ranges.into_iter().map(|range| (*range.start(), (SLOTS - 1).min(*range.end())));
        let mut ranges: Vec<_> = ends.filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|(first, last), (_, end)| {
            let touches = *first <= *end + 1;
            if touches {
                *end = (*end).max(*last);
            }
            touches
        });
        Self(ranges.into())
    }
}

impl From<RangeInclusive<u16>> for SlotSet {
    fn from(range: RangeInclusive<u16>) -> Self {
        [range].into_iter().collect()
    }
}

impl From<Vec<(u16, u16)>> for SlotSet {
    fn from(ranges: Vec<(u16, u16)>) -> Self {
        ranges.into_iter().map(|(first, last)| first..=last).collect()
    }
}

impl BitOr for &SlotSet {
    type Output = SlotSet;

    fn bitor(self, other: Self) -> SlotSet {
        self.ranges().chain(other.ranges()).collect()
    }
}

impl Sub for &SlotSet {
    type Output = SlotSet;

    fn sub(self, other: Self) -> SlotSet {
        self.complement().bitor(other).complement()
    }
}

impl BitAnd for &SlotSet {
    type Output = SlotSet;

    fn bitand(self, other: Self) -> SlotSet {
        self.sub(&other.complement())
    }
}

/// Formats as `0-99, 512`. If there are many ranges, only the first ones are listed.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.0.iter().take(MAX_DISPLAYED_RANGES).map(format_range).collect::<Vec<_>>().join(", ");
        match self.0.len() {
            0 => f.write_str("none"),
            1..=MAX_DISPLAYED_RANGES => f.write_str(&named),
            all => write!(f, "{named} and {} more ranges", all - MAX_DISPLAYED_RANGES),
        }
    }
}

fn format_range((first, last): &(u16, u16)) -> String {
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::codec;

    #[test]
    fn sets_from_any_ranges_compute_as_plain_sets_do() {
        let mut state = 1_u64;
        // Near both ends of all slots, and beyond.
        let mut slot = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 40) as u16 % 24
        };
        let plain = |set: &SlotSet| set.ranges().flatten().collect::<BTreeSet<u16>>();
        for round in 0..400 {
            let base = [0, SLOTS - 20][round % 2];
            let [(a, plain_a), (b, plain_b)] = [(); 2].map(|()| {
                let ranges: Vec<_> = (0..slot() % 5).map(|_| (base + slot(), base + slot())).collect();
                let slots =
                    ranges.iter().flat_map(|(first, last)| *first..=*last).filter(|slot| *slot < SLOTS);
                (
                    codec::decode_value::<SlotSet>(&codec::encode_value(&ranges)).unwrap(),
                    slots.collect::<BTreeSet<_>>(),
                )
            });
            assert_eq!(plain(&(&a | &b)), &plain_a | &plain_b);
            assert_eq!(plain(&(&a & &b)), &plain_a & &plain_b);
            assert_eq!(plain(&(&a - &b)), &plain_a - &plain_b);
            assert_eq!(usize::from(a.len()), plain_a.len());
            assert!((base..base + 24).all(|slot| a.contains(slot) == plain_a.contains(&slot)));
            assert_eq!(a, plain_a.iter().map(|slot| *slot..=*slot).collect());
            assert_eq!(codec::decode_value(&codec::encode_value(&a)), Ok(a));
        }
    }

    #[test]
    fn a_set_names_its_ranges() {
        assert_eq!(SlotSet::from(vec![(512, 512), (0, 99)]).to_string(), "0-99, 512");
        assert_eq!(SlotSet::default().to_string(), "none");
    }
}
