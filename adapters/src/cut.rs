//! `HistoryCut`: the point where a restore or recovery has cut a group's history, and the term and index at
//! which the group continues.
//!
//! Applications hand terms and log indexes to other systems as fencing tokens. Nobody knows how far the lost
//! part of a history had counted, so both continue from the wall clock, in microseconds. The restore or
//! recovery command writes the term. The index only jumps at the first start, because only the application
//! can apply the entries before the cut.

use std::fmt;

/// The minimum term after a cut, even if the clock was never set: the start of 2025, in microseconds.
/// Elections alone never reach it.
pub const LEAST_TERM_AFTER_CUT: u64 = 1_735_689_600_000_000;
/// Clock readings are capped at this value, in the year 2184. That leaves 2^51 numbers below 2^53, the limit
/// up to which JSON numbers and Prometheus are exact.
const MAX_CLOCK_MICROS: u64 = 3 << 51;

/// A gap in a group's log indexes, where a restore or recovery has started a new history. Whatever the old
/// history had after [`last_kept`](Self::last_kept) may be lost.
///
/// A recovery also keeps the survivor's later entries. They were not known to be committed, so the old
/// cluster may have committed other entries at their indexes. They therefore count as part of the gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryCut {
    /// The index of the last entry that is certainly the same in both histories. 0 if the group started empty.
    pub last_kept: u64,
    /// The index at which the new history begins. It is greater than all earlier ones, lost or kept, unless
    /// the clock was behind on the machine that made the cut.
    pub resumed_at: u64,
}

impl HistoryCut {
    /// A gap between these two indexes.
    pub fn new(last_kept: u64, resumed_at: u64) -> Self {
        Self { last_kept, resumed_at }
    }

    /// Whether this index is in the gap, so that the entry which the old history had there may be lost.
    pub fn has_lost(&self, index: u64) -> bool {
        self.last_kept < index && index < self.resumed_at
    }

    /// The number that the new history reserves for the survivor's entry at `index`, which must not be before
    /// [`last_kept`](Self::last_kept). Unlike the index, it cannot be mistaken for a position in the old
    /// history. New entries follow the highest of these numbers.
    pub fn renumber(&self, index: u64) -> u64 {
        debug_assert!(index >= self.last_kept, "entry {index} is before the gap: {self}");
        self.resumed_at + index.saturating_sub(self.last_kept)
    }
}

impl fmt::Display for HistoryCut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { last_kept, resumed_at } = self;
        write!(
            f,
            "a restore or recovery has cut the history after index {last_kept}, and it resumes at \
             {resumed_at}"
        )
    }
}

/// The first term after a cut, if the data has terms up to `known`.
pub(crate) fn term_after(known: u64, unix_micros: u64) -> u64 {
    (known + 1).max(unix_micros.clamp(LEAST_TERM_AFTER_CUT, MAX_CLOCK_MICROS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;

    #[test]
    fn the_term_is_above_the_data_and_follows_a_clock_that_can_be_right() {
        for (known, clock, term) in [
            (7, NOW, NOW),
            (NOW + 3, NOW + 1_000, NOW + 1_000),
            (NOW + 3, NOW - 1_000, NOW + 4),
            (7, 0, LEAST_TERM_AFTER_CUT),
            (7, u64::MAX, MAX_CLOCK_MICROS),
            (MAX_CLOCK_MICROS + 3, u64::MAX, MAX_CLOCK_MICROS + 4),
        ] {
            assert_eq!(term_after(known, clock), term);
            assert!(term < 1 << 53);
        }
    }

    #[test]
    fn only_the_indexes_inside_the_gap_are_lost() {
        let lost = [0, 5, 6, 8, 9].map(|index| HistoryCut::new(5, 9).has_lost(index));
        assert_eq!(lost, [false, false, true, true, false]);
    }
}
