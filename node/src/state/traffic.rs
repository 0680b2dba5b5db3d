//! `Traffic`: counts the commands and queries of one replica, and computes their rates on demand.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_engine::Timestamp;
use parking_lot::Mutex;

/// Rates are averaged over at least this long, unless the node started more recently.
const WINDOW: Duration = Duration::from_secs(10);

/// A sample: a time, and the counts of commands and queries up to then.
type Mark = (Timestamp, [u64; 2]);

#[derive(Default)]
pub(crate) struct Traffic {
    commands: AtomicU64,
    /// How many writes this node's leader jobs have begun, and how many of those have ended in any way.
    job_writes_begun: AtomicU64,
    job_writes_ended: AtomicU64,
    queries: AtomicU64,
    /// Two samples that are at least a window apart, the older first.
    marks: Mutex<Option<[Mark; 2]>>,
}

/// See [`Traffic::begin_job_write`].
pub(crate) struct JobWrite<'a>(&'a Traffic);

impl Drop for JobWrite<'_> {
    fn drop(&mut self) {
        self.0.job_writes_ended.fetch_add(1, Ordering::Release);
    }
}

impl Traffic {
    pub(crate) fn record_commands(&self, count: usize) {
        self.commands.fetch_add(count as u64, Ordering::Release);
    }

    /// Counts the write of a leader job. It is in flight until the result is dropped.
    pub(crate) fn begin_job_write(&self) -> JobWrite<'_> {
        self.job_writes_begun.fetch_add(1, Ordering::Relaxed);
        JobWrite(self)
    }

    /// Bounds a count that rises with each applied command, except those of this node's leader jobs, and falls when one of
    /// those fails. The bounds differ while such a write is in flight.
    #[cfg(feature = "sled")]
    pub(crate) fn client_commands(&self) -> std::ops::RangeInclusive<i64> {
        // In this order, `commands` includes every write in `ended`, and `begun` includes every job's write in `commands`.
        let ended = self.job_writes_ended.load(Ordering::Acquire);
        let commands = self.commands.load(Ordering::Acquire);
        let begun = self.job_writes_begun.load(Ordering::Relaxed);
        commands.wrapping_sub(begun).cast_signed()..=commands.wrapping_sub(ended).cast_signed()
    }

    pub(crate) fn record_query(&self) {
        self.queries.fetch_add(1, Ordering::Relaxed);
    }

    /// Commands per second and queries per second.
    pub(super) fn rates(&self, started: Timestamp, now: Timestamp) -> [u64; 2] {
        let mut marks = self.marks.lock();
        let counts = [&self.commands, &self.queries].map(|count| count.load(Ordering::Relaxed));
        let [older, newer] = marks.get_or_insert([(started, [0; 2]); 2]);
        if now.since(newer.0) >= WINDOW {
            *older = std::mem::replace(newer, (now, counts));
        }
        let seconds = now.since(older.0).as_secs_f64().max(1.0);
        [0, 1].map(|kind| ((counts[kind] - older.1[kind]) as f64 / seconds).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_does_not_depend_on_how_often_somebody_looks_and_falls_when_the_load_ends() {
        let (traffic, at) =
            (Traffic::default(), |seconds| Timestamp::default() + Duration::from_secs(seconds));
        for second in 1..=35 {
            traffic.record_commands(7);
            traffic.record_query();
            assert_eq!(traffic.rates(at(0), at(second)), [7, 1]);
        }
        traffic.rates(at(0), at(45));
        assert_eq!(traffic.rates(at(0), at(55)), [0, 0]);
    }
}
