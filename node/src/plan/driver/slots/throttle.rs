//! Decides how far the writers of an early copy's slots are slowed. It has no I/O and no clock, and `pacer` carries out the result.
//!
//! What matters is how much clients write during one round. A round takes milliseconds in one data center, and seconds between
//! distant nodes or on slow disks. So the bounds of the pace follow the length of the rounds.

use std::time::Duration;

/// The shortest time between two writes, while they are slowed at all.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
/// If rounds are long, the first pace still allows only this many writes in each.
const WRITES_PER_ROUND_MAX: u32 = 64;
/// The slowest pace allows one write in this many rounds, within the two bounds below.
const ROUNDS_PER_WRITE_MAX: u32 = 4;
const SLOWEST_INTERVAL_MIN: Duration = Duration::from_secs(4);
const SLOWEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Throttle {
    /// The time between two writes to the slots. Zero unless their writers are slowed.
    interval: Duration,
    /// How long the last round with many changes took.
    busy_round_time: Duration,
    /// For how long the copy has had an easy time at this pace.
    easy_time: Duration,
}

impl Throttle {
    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    pub(super) fn is_at_slowest_pace(&self) -> bool {
        self.interval >= self.slowest_interval()
    }

    fn slowest_interval(&self) -> Duration {
        (self.busy_round_time * ROUNDS_PER_WRITE_MAX).clamp(SLOWEST_INTERVAL_MIN, SLOWEST_INTERVAL_MAX)
    }

    pub(super) fn record_busy_round(&mut self, duration: Duration) {
        self.busy_round_time = duration;
        self.interval = self.interval.min(self.slowest_interval());
    }

    /// Lengthens the interval by `factor`, or begins with the shortest one that can have an effect.
    pub(super) fn slow_down(&mut self, factor: u32) {
        self.easy_time = Duration::ZERO;
        let shortest = INTERVAL_MIN.max(self.busy_round_time / WRITES_PER_ROUND_MAX);
        self.interval = (self.interval * factor).max(shortest).min(self.slowest_interval());
    }

    /// Halves the interval once the copy has had an easy time for two of them. A round that falls between two writes is always
    /// easy, and says nothing about the pace.
    pub(super) fn record_easy_round(&mut self, duration: Duration) {
        self.easy_time += duration;
        if self.easy_time < 2 * self.interval {
            return;
        }
        self.easy_time = Duration::ZERO;
        let halved = self.interval / 2;
        self.interval = if halved < INTERVAL_MIN { Duration::ZERO } else { halved };
    }

    /// Records that the copy has had nothing to do for `duration`.
    pub(super) fn record_pause(&mut self, duration: Duration) {
        self.easy_time += duration;
    }

    /// Records a round after which the writers must not speed up.
    pub(super) fn record_hard_round(&mut self) {
        self.easy_time = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The intervals in milliseconds after each of `count` slowdowns by a factor of 8.
    fn intervals(round_ms: u32, count: usize) -> Vec<u128> {
        let mut throttle = Throttle::default();
        throttle.record_busy_round(round_ms * MS);
        let mut intervals = Vec::new();
        for _ in 0..count {
            throttle.slow_down(8);
            intervals.push(throttle.interval().as_millis());
        }
        assert!(throttle.is_at_slowest_pace());
        intervals
    }

    #[test]
    fn the_first_and_the_slowest_pace_follow_the_length_of_the_rounds() {
        assert_eq!(intervals(10, 6), [1, 8, 64, 512, 4_000, 4_000]);
        assert_eq!(intervals(3_200, 4), [50, 400, 3_200, 12_800]);
        assert_eq!(intervals(64_000, 3), [1_000, 8_000, 30_000]);
    }

    #[test]
    fn short_rounds_between_two_writes_do_not_speed_the_writers_up() {
        let mut throttle = Throttle { interval: 1_000 * MS, ..Throttle::default() };
        for _ in 0..3 {
            throttle.record_easy_round(1_999 * MS);
            throttle.record_hard_round();
        }
        assert_eq!(throttle.interval(), 1_000 * MS);
        for _ in 0..8 {
            throttle.record_pause(200 * MS);
            throttle.record_easy_round(50 * MS);
        }
        assert_eq!(throttle.interval(), 500 * MS);
    }

    #[test]
    fn a_very_slow_pace_ends_when_the_rounds_become_short() {
        let mut throttle = Throttle { interval: SLOWEST_INTERVAL_MAX, ..Throttle::default() };
        throttle.record_busy_round(10 * MS);
        assert_eq!(throttle.interval(), SLOWEST_INTERVAL_MIN);
    }

    #[test]
    fn the_shortest_pace_is_lifted_instead_of_halved() {
        let mut throttle = Throttle { interval: INTERVAL_MIN, ..Throttle::default() };
        throttle.record_easy_round(2 * MS);
        assert_eq!(throttle.interval(), Duration::ZERO);
    }
}
