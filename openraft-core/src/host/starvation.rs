//! `Starvation`: notices that a node lacks processor time, by how late its cores' timers fire.
//!
//! A timer is late by the time that a ready task waits for a processor. A message and its reply wait that long at each
//! task on their way, so the lateness predicts how long a round trip to a healthy peer may take. The failure of a peer
//! makes no timer late, so it is noticed as quickly as ever.
//!
//! One delay, however long, is a pause of the process, and changes nothing. Only a second one shows starvation.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

/// A timer that is less late than this is on time.
const DELAY_MIN: Duration = Duration::from_millis(50);
/// About how many tasks handle a message and its reply, on both nodes, with some margin.
const DELAYS_PER_ROUND_TRIP: u32 = 16;
/// The most that timeouts are extended to.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(30);
/// How long a delay is remembered.
const MEMORY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Starvation {
    /// [`Delays::expires_at`] in nanoseconds, so that a healthy node never takes the lock.
    expires_at_ns: AtomicU64,
    delays: Mutex<Delays>,
}

#[derive(Default)]
struct Delays {
    latest: Option<Delay>,
    /// The greatest recent lateness that two consecutive delays have both reached.
    lateness: Duration,
    /// When `lateness` is forgotten.
    expires_at: Timestamp,
}

/// A time during which timers were held up.
#[derive(Clone, Copy)]
struct Delay {
    /// When the first of them fired. Timers that were due by then belong to the same delay.
    noticed_at: Timestamp,
    /// How late the latest one was.
    lateness: Duration,
}

impl Starvation {
    /// Records that a timer that was due at `due` is handled at `now`.
    pub(crate) fn record_timer(&self, due: Timestamp, now: Timestamp) {
        if now.since(due) < DELAY_MIN {
            return;
        }
        let mut delays = self.delays.lock();
        delays.record(due, now);
        self.expires_at_ns.store(delays.expires_at.as_nanos(), Relaxed);
    }

    /// How long a round trip to a healthy peer may take. Zero unless this node is starved.
    pub(crate) fn round_trip(&self, now: Timestamp) -> Duration {
        if now.as_nanos() >= self.expires_at_ns.load(Relaxed) {
            return Duration::ZERO;
        }
        self.delays.lock().lateness.saturating_mul(DELAYS_PER_ROUND_TRIP).min(ROUND_TRIP_MAX)
    }
}

impl Delays {
    fn record(&mut self, due: Timestamp, now: Timestamp) {
        let lateness = now.since(due);
        if let Some(latest) = &mut self.latest
            && due <= latest.noticed_at
        {
            latest.lateness = latest.lateness.max(lateness);
            return;
        }
        let previous = self.latest.replace(Delay { noticed_at: now, lateness });
        let Some(previous) = previous.filter(|previous| due < previous.noticed_at + MEMORY) else { return };

        let repeated = lateness.min(previous.lateness);
        if now >= self.expires_at || repeated > self.lateness {
            self.lateness = repeated;
        }
        // Much shorter delays do not keep a long one from being forgotten.
        if 2 * repeated >= self.lateness {
            self.expires_at = now + MEMORY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_millis(millis)
    }

    /// The round trip in milliseconds at `now`, after timers that were due and handled at these times.
    fn round_trip_after(timers: &[(u64, u64)], now: u64) -> u128 {
        let starvation = Starvation::default();
        for &(due, handled) in timers {
            starvation.record_timer(at(due), at(handled));
        }
        starvation.round_trip(at(now)).as_millis()
    }

    #[test]
    fn punctual_timers_and_single_pauses_extend_nothing() {
        assert_eq!(round_trip_after(&[(0, 49), (100, 149), (200, 249)], 250), 0);
        assert_eq!(round_trip_after(&[(0, 9_000), (100, 9_001), (8_000, 9_002)], 9_002), 0);
        assert_eq!(round_trip_after(&[(0, 1_000), (6_000, 7_000)], 7_000), 0);
    }

    #[test]
    fn the_shorter_of_two_consecutive_delays_predicts_the_round_trip() {
        assert_eq!(round_trip_after(&[(0, 100), (200, 500)], 500), 1_600);
        assert_eq!(round_trip_after(&[(0, 9_000), (9_100, 9_200)], 9_200), 1_600);
        assert_eq!(round_trip_after(&[(0, 100), (200, 500), (600, 800)], 800), 3_200);
        assert_eq!(round_trip_after(&[(0, 9_000), (9_100, 19_000)], 19_000), 30_000);
    }

    #[test]
    fn starvation_is_forgotten_unless_similar_delays_recur() {
        let starved = [(0, 400), (500, 900)];
        assert_eq!(round_trip_after(&starved, 5_899), 6_400);
        assert_eq!(round_trip_after(&starved, 5_900), 0);

        let similar = [&starved[..], &[(4_000, 4_200)]].concat();
        assert_eq!(round_trip_after(&similar, 9_000), 6_400);
        let shorter = [&starved[..], &[(4_000, 4_100), (6_000, 6_100)]].concat();
        assert_eq!(round_trip_after(&shorter, 6_100), 1_600);
    }
}
