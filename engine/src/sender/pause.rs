//! `Pause`: until when a sender waits after a failure.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::{Backoff, Timestamp};

/// Pauses that double from `min` up to `max`. Each is randomly shortened by up to half, so that the tasks of
/// many groups do not retry at the same moment.
#[derive(Clone, Debug)]
pub(super) struct Pause {
    backoff: Backoff,
    until: Option<Timestamp>,
}

impl Pause {
    pub(super) fn new(min: Duration, max: Duration) -> Self {
        Self { backoff: Backoff::new(min, max), until: None }
    }

    /// When the pause ends, if there is one.
    pub(super) fn until(&self) -> Option<Timestamp> {
        self.until
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.until.is_some()
    }

    /// A failure: begins a pause longer than the one before. A failure during a pause changes nothing,
    /// because it belongs to an attempt before the pause.
    pub(super) fn fail(&mut self, now: Timestamp, rng: &mut SmallRng) {
        if self.is_waiting() {
            return;
        }
        let nanos = u64::try_from(self.backoff.next_pause().as_nanos()).unwrap_or(u64::MAX);
        self.until = Some(now + Duration::from_nanos(rng.random_range(nanos / 2..=nanos)));
    }

    /// Makes every pause the longest one, until the next success.
    pub(super) fn use_longest(&mut self) {
        self.backoff.use_longest();
    }

    /// Begins the shortest pause, if none is under way.
    pub(super) fn begin_shortest(&mut self, now: Timestamp) {
        self.until.get_or_insert(now + self.backoff.shortest());
    }

    /// Cuts the current pause down to the shortest one, for example because the follower has replied on another
    /// channel.
    pub(super) fn shorten(&mut self, now: Timestamp) {
        self.until = self.until.map(|until| until.min(now + self.backoff.shortest()));
    }

    /// Success: the next pause is the shortest again, and one under way ends.
    pub(super) fn clear(&mut self) {
        self.backoff.reset();
        self.until = None;
    }

    /// Ends the current pause early, without resetting the backoff.
    pub(super) fn end(&mut self) {
        self.until = None;
    }

    /// Ends the pause if its time has come, and says whether it did.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        let over = self.until.is_some_and(|until| until <= now);
        if over {
            self.until = None;
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const MIN: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_millis(65);

    #[test]
    fn pauses_double_up_to_the_longest_and_keep_at_least_half_of_it() {
        let (mut pause, mut rng) = (Pause::new(MIN, MAX), SmallRng::seed_from_u64(1));
        let mut now = Timestamp::ZERO;
        for longest in [10, 20, 40, 65, 65, 65].map(Duration::from_millis) {
            pause.fail(now, &mut rng);
            let until = pause.until().expect("a failure begins a pause");
            assert!(until >= now + longest / 2 && until <= now + longest, "{longest:?}");
            assert!(!pause.expire(now) && pause.is_waiting());
            assert!(pause.expire(until) && !pause.is_waiting());
            now = until;
        }
        pause.clear();
        pause.fail(now, &mut rng);
        assert!(pause.until().expect("waiting") <= now + MIN);
    }

    #[test]
    fn a_failure_during_a_pause_changes_nothing_and_an_answer_elsewhere_shortens_it() {
        let (mut pause, mut rng) = (Pause::new(MIN, MAX), SmallRng::seed_from_u64(1));
        for _ in 0..3 {
            pause.fail(Timestamp::ZERO, &mut rng);
            pause.expire(Timestamp::ZERO + MAX);
        }
        pause.fail(Timestamp::ZERO, &mut rng);
        let until = pause.until();
        pause.fail(Timestamp::ZERO, &mut rng);
        pause.begin_shortest(Timestamp::ZERO);
        assert_eq!(pause.until(), until);
        pause.shorten(Timestamp::ZERO);
        assert_eq!(pause.until(), Some(Timestamp::ZERO + MIN));
    }
}
