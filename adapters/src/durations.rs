//! `Durations`: a latency histogram, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper limit of the first bucket. Each further limit is twice the previous one.
const FIRST_LIMIT: Duration = Duration::from_micros(100);
const LIMITS: usize = 18;

/// Counts how long something took, in buckets from 100 µs to 13 s. Any thread may add to it.
#[derive(Debug, Default)]
pub struct Durations {
    counts: [AtomicU64; LIMITS + 1],
    sum_us: AtomicU64,
}

impl Durations {
    /// Records `times` events, each with the duration `took`.
    pub fn add(&self, times: u64, took: Duration) {
        let limit = (0..LIMITS).find(|i| took <= FIRST_LIMIT * (1 << i)).unwrap_or(LIMITS);
        self.counts[limit].fetch_add(times, Ordering::Relaxed);
        self.sum_us.fetch_add(times.saturating_mul(took.as_micros() as u64), Ordering::Relaxed);
    }

    /// Each bucket's upper limit and its count, which is not cumulative. The last limit is [`Duration::MAX`].
    pub fn buckets(&self) -> impl Iterator<Item = (Duration, u64)> {
        let limits = (0..LIMITS).map(|i| FIRST_LIMIT * (1 << i)).chain([Duration::MAX]);
        limits.zip(&self.counts).map(|(limit, count)| (limit, count.load(Ordering::Relaxed)))
    }

    /// The sum of all recorded durations.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.sum_us.load(Ordering::Relaxed))
    }
}
