//! `DrawTimes`: when a leader drew its positions. An answer that confirms a position counts from that time.

use std::collections::VecDeque;

use crate::Timestamp;

/// How many times are kept at most.
const KEPT_MAX: usize = 1024;
/// How many are kept even if every follower has confirmed them, because replies can arrive out of order.
const KEPT_MIN: usize = 64;

/// Positions with their times, in ascending order. Those that every follower has confirmed are removed. If
/// there are still too many, some old ones are left out, and the time of an earlier position is used for
/// them.
#[derive(Clone, Debug, Default)]
pub(crate) struct DrawTimes(VecDeque<(u64, Timestamp)>);

impl DrawTimes {
    /// Records that `position` was drawn at `now`. Every follower has confirmed the positions up to `confirmed`.
    /// If there are still too many times after dropping those, every second one of the older half is dropped.
    pub(crate) fn record(&mut self, position: u64, now: Timestamp, confirmed: u64) {
        while self.0.len() >= KEPT_MIN && self.0[1].0 <= confirmed {
            self.0.pop_front();
        }
        if self.0.len() == KEPT_MAX {
            let mut i = 0;
            self.0.retain(|_| {
                i += 1;
                i > KEPT_MAX / 2 || i % 2 == 1
            });
        }
        self.0.push_back((position, now));
    }

    /// When `position` was drawn. If its time was removed, when an earlier position was drawn.
    #[inline]
    pub(crate) fn of(&self, position: u64) -> Option<Timestamp> {
        // Nearly always, the position is the newest one.
        match self.0.back() {
            Some(&(newest, at)) if newest <= position => Some(at),
            _ => self.search(position),
        }
    }

    fn search(&self, position: u64) -> Option<Timestamp> {
        let after = self.0.partition_point(|(drawn, _)| *drawn <= position);
        after.checked_sub(1).map(|i| self.0[i].1)
    }

    /// Keeps only the newest time, to free memory. An answer that confirms an older position then counts for
    /// nothing, which is safe.
    pub(crate) fn shrink(&mut self) {
        self.0 = self.0.back().copied().map_or_else(VecDeque::new, |newest| [newest].into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Positions are a nanosecond apart, and the first is at 1.
    fn drawn(positions: u64) -> DrawTimes {
        let mut times = DrawTimes::default();
        for position in 1..=positions {
            times.record(position, Timestamp::from_nanos(position), 0);
        }
        times
    }

    #[test]
    fn of_too_many_positions_every_second_of_the_older_half_is_taken_for_the_one_before() {
        let full = KEPT_MAX as u64;
        for (positions, thinned) in [(full, false), (full + 1, true)] {
            let times = drawn(positions);
            for position in 1..=positions {
                let forgotten = thinned && position <= full / 2 && position % 2 == 0;
                let known = position - u64::from(forgotten);
                assert_eq!(times.of(position), Some(Timestamp::from_nanos(known)), "{position}");
            }
            assert_eq!(times.of(0), None);
        }
    }

    #[test]
    fn positions_that_all_followers_have_confirmed_are_forgotten_but_for_the_last_ones() {
        let mut times = drawn(1000);
        times.record(1001, Timestamp::from_nanos(1001), 500);
        assert_eq!(times.of(499), None);
        assert_eq!(times.of(500), Some(Timestamp::from_nanos(500)));
        times.record(1002, Timestamp::from_nanos(1002), 1001);
        assert_eq!(times.0.len(), KEPT_MIN);
        assert_eq!(times.of(1002), Some(Timestamp::from_nanos(1002)));
    }

    #[test]
    fn however_many_positions_are_drawn_few_are_remembered_and_none_as_later_than_it_was() {
        let times = drawn(10 * KEPT_MAX as u64);
        assert!(times.0.len() <= KEPT_MAX);
        for position in 1..=10 * KEPT_MAX as u64 {
            let known = times.of(position).expect("an earlier one at least");
            assert!(known <= Timestamp::from_nanos(position), "{position}");
        }
    }
}
