//! `Backoff`: how long to wait before the next attempt.

use std::time::Duration;

/// After this many doublings, the pauses grow no further.
const DOUBLINGS_MAX: u32 = 20;

/// Exponential backoff: pauses that double from a minimum up to a maximum.
///
/// This type only computes the pauses. The caller does the waiting, and should add jitter if many callers
/// may fail at the same time.
///
/// ```
/// use std::time::Duration;
///
/// let mut backoff = openraft_engine::Backoff::new(Duration::from_millis(50), Duration::from_millis(150));
/// assert_eq!([(); 4].map(|()| backoff.next_pause().as_millis()), [50, 100, 150, 150]);
/// ```
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    /// How many pauses were taken since the last reset.
    failures: u32,
}

impl Backoff {
    /// Pauses from `min` up to `max`. If `max` is less than `min`, all are `min`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max: if max.as_nanos() < min.as_nanos() { min } else { max }, failures: 0 }
    }

    /// The pause after an attempt that has just failed. The one after it is twice as long, up to the longest.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.min.saturating_mul(1 << self.failures.min(DOUBLINGS_MAX)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Goes back to the shortest pause, usually because an attempt has succeeded.
    #[inline]
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// The first pause.
    #[inline]
    pub fn shortest(&self) -> Duration {
        self.min
    }

    /// Makes every pause the longest one, until the next reset.
    pub(crate) fn use_longest(&mut self) {
        self.failures = u32::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_millis(min: u64, max: u64) -> Backoff {
        Backoff::new(Duration::from_millis(min), Duration::from_millis(max))
    }

    fn pauses<const N: usize>(backoff: &mut Backoff) -> [u128; N] {
        std::array::from_fn(|_| backoff.next_pause().as_millis())
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_begin_again_after_a_reset() {
        let mut backoff = of_millis(10, 65);
        assert_eq!(pauses(&mut backoff), [10, 20, 40, 65]);
        assert_eq!(pauses(&mut backoff), [65; 100]);
        backoff.reset();
        assert_eq!(pauses(&mut backoff), [10, 20]);
        backoff.use_longest();
        assert_eq!(pauses(&mut backoff), [65, 65]);
    }

    #[test]
    fn no_pause_is_shorter_than_the_shortest() {
        assert_eq!(pauses(&mut of_millis(10, 3)), [10, 10]);
    }
}
