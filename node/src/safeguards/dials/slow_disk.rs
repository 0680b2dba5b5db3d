//! Decides whether this node reports its disk as slow, so that the others give it no leadership. There is no I/O here.
//!
//! A leader with a slow disk also steps down on its own, but only after a write has had to wait for it.

use std::time::Duration;

use openraft_core::TimeCounts;
use openraft_engine::Timestamp;

/// A disk counts as healthy again once it has not been slow for this long.
const HEALTHY_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SlowDisk {
    /// The log write that was in progress at the last check.
    pending_write: Option<PendingWrite>,
    /// How many slow syncs there had been at the last check.
    slow_syncs: u64,
    slow_until: Timestamp,
}

struct PendingWrite {
    number: u64,
    first_seen_at: Timestamp,
}

impl SlowDisk {
    /// Checks the log write that is in progress, and the durations of all `syncs` so far. On a healthy disk, each takes less
    /// than `threshold`.
    pub(super) fn check(
        &mut self,
        now: Timestamp,
        threshold: Duration,
        write_number: Option<u64>,
        syncs: &TimeCounts,
    ) {
        let mut is_write_stuck = false;
        match &self.pending_write {
            Some(pending) if Some(pending.number) == write_number => {
                is_write_stuck = now.since(pending.first_seen_at) >= threshold;
            }
            _ => self.pending_write = write_number.map(|number| PendingWrite { number, first_seen_at: now }),
        }

        let slow_syncs = count_slow_syncs(syncs, threshold);
        if is_write_stuck || slow_syncs > self.slow_syncs {
            self.slow_until = now + HEALTHY_AFTER;
        }
        self.slow_syncs = slow_syncs;
    }

    pub(super) fn is_slow(&self, now: Timestamp) -> bool {
        now < self.slow_until
    }
}

/// Counts the syncs in all histogram buckets whose upper bound exceeds `threshold`.
fn count_slow_syncs(syncs: &TimeCounts, threshold: Duration) -> u64 {
    syncs.counts.iter().filter(|(upper_bound, _)| *upper_bound > threshold).map(|(_, count)| count).sum()
}

#[cfg(test)]
mod tests {
    use openraft_adapters::Durations;

    use super::*;

    #[test]
    fn a_stuck_write_or_a_slow_sync_marks_the_disk_as_slow_until_it_has_been_healthy_for_a_while() {
        let mut disk = SlowDisk::default();
        let syncs = Durations::default();
        for (second, write, sync_ms, is_slow) in [
            (1, Some(1), 5, false),
            (4, Some(2), 700, false),
            (7, Some(2), 0, true),
            (36, None, 5, true),
            (37, None, 5, false),
            (40, None, 2_000, true),
            (70, Some(3), 5, false),
        ] {
            let now = Timestamp::ZERO + Duration::from_secs(second);
            syncs.add(1, Duration::from_millis(sync_ms));
            disk.check(now, Duration::from_secs(1), write, &(&syncs).into());
            assert_eq!(disk.is_slow(now), is_slow, "second {second}");
        }
    }
}
