//! `SlowDisk`: whether this node tells the others to give it no leadership, because its disk is slow. Without I/O.
//!
//! A leader with such a disk gives way by itself, but only when a write has waited for it.

use std::time::Duration;

use openraft_core::TimeCounts;
use openraft_engine::Timestamp;

/// A disk counts as sound again when it has not been slow for this time.
const SOUND_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct SlowDisk {
    /// The write that was under way at the last look, and when it was first seen.
    write: Option<(u64, Timestamp)>,
    slow_syncs: u64,
    until: Timestamp,
}

impl SlowDisk {
    /// Looks at the write that is under way, and at all `syncs` so far. A sound disk takes less than `patience` for each.
    pub(super) fn look(
        &mut self,
        now: Timestamp,
        patience: Duration,
        write: Option<u64>,
        syncs: &TimeCounts,
    ) {
        let same = self.write.filter(|(before, _)| Some(*before) == write);
        self.write = same.or(write.map(|write| (write, now)));
        let slow_syncs =
            syncs.counts.iter().filter(|(limit, _)| *limit > patience).map(|(_, count)| count).sum();
        let has_been_slow = std::mem::replace(&mut self.slow_syncs, slow_syncs) < slow_syncs;
        if has_been_slow || same.is_some_and(|(_, since)| now.since(since) >= patience) {
            self.until = now + SOUND_AFTER;
        }
    }

    pub(super) fn is_slow(&self, now: Timestamp) -> bool {
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::Durations;

    use super::*;

    #[test]
    fn a_disk_is_slow_from_a_write_that_hangs_or_took_long_until_it_has_been_sound_for_a_while() {
        let (mut disk, syncs) = (SlowDisk::default(), Durations::default());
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
            disk.look(now, Duration::from_secs(1), write, &(&syncs).into());
            assert_eq!(disk.is_slow(now), is_slow, "second {second}");
        }
    }
}
