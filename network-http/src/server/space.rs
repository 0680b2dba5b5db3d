//! Decides whether to accept a snapshot that may not fit on the disk. It has no I/O and no clock.
//!
//! A snapshot of a known length is refused at once if it is too large. The length of a state on disk is not known in
//! advance, so its transfer runs until the disk is full. Another attempt then waits, unless space has been freed.

use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::UNKNOWN_LENGTH;
use openraft_engine::HumanTime;
use tokio::time::Instant;

const MIB: u64 = 1 << 20;
/// The first pause is as long as it would take to send the wasted bytes at this rate, per second.
const WASTE_RATE: u64 = MIB;
/// The sender's state may have shrunk, so there is always another attempt.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// The longest pause after a transfer that had plenty of space. It has met a quota, or a fault that may be over.
const MAX_PAUSE_WITH_SPACE: Duration = Duration::from_secs(10);
/// A state is assumed to take at most this many times the bytes of its snapshot.
const GROWTH_FACTOR: u64 = 8;

/// Why a snapshot is refused before any of it is received.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoSpace {
    #[error(
        "the snapshot has {} MiB, but the disk has space for only {} MiB: free some disk space",
        .length.div_ceil(MIB), .free / MIB
    )]
    TooLarge { length: u64, free: u64 },
    #[error(
        "the last snapshot could not be stored after {} MiB ({cause}). The next attempt waits for {}, or until disk \
         space is freed",
        .written / MIB, HumanTime(*.pause)
    )]
    Pausing { written: u64, cause: String, pause: Duration },
}

/// The transfers that could not be stored, by group.
#[derive(Default)]
pub(super) struct FailedTransfers(LiteMap<u64, Failure>);

/// One transfer that could not be stored.
pub(super) struct FailedTransfer {
    pub(super) written: u64,
    /// The free space when it began. `None` if that is not known.
    pub(super) free_before: Option<u64>,
    pub(super) cause: String,
}

struct Failure {
    transfer: FailedTransfer,
    failed_at: Instant,
    pause: Duration,
}

impl FailedTransfers {
    /// Checks whether `group` may begin to receive a snapshot of `length` bytes, while `free` bytes are available.
    pub(super) fn check(
        &self,
        now: Instant,
        group: u64,
        length: u64,
        free: Option<u64>,
    ) -> Result<(), NoSpace> {
        if let Some(free) = free
            && length != UNKNOWN_LENGTH
            && length > free
        {
            return Err(NoSpace::TooLarge { length, free });
        }
        let Some(Failure { transfer, failed_at, pause }) = self.0.get(&group) else { return Ok(()) };
        let has_gained_space = match (free, transfer.free_before) {
            // A purge of the log frees a little now and then, which is rarely enough.
            (Some(free), Some(before)) => free > before.saturating_add(before / 4),
            _ => false,
        };
        if has_gained_space || now >= *failed_at + *pause {
            return Ok(());
        }
        Err(NoSpace::Pausing { written: transfer.written, cause: transfer.cause.clone(), pause: *pause })
    }

    /// Each failure in a row at least doubles the pause, unless the transfer was too small to matter.
    pub(super) fn record(&mut self, now: Instant, group: u64, transfer: FailedTransfer) {
        let mut pause = Duration::from_secs(transfer.written / WASTE_RATE);
        if let Some(previous) = self.0.get(&group)
            && !pause.is_zero()
        {
            pause = pause.max(2 * previous.pause);
        }
        let has_filled_disk =
            transfer.free_before.is_some_and(|free| free / GROWTH_FACTOR <= transfer.written);
        let max_pause = if has_filled_disk { MAX_PAUSE } else { MAX_PAUSE_WITH_SPACE };
        self.0.insert(group, Failure { transfer, failed_at: now, pause: pause.min(max_pause) });
    }

    pub(super) fn forget(&mut self, group: u64) {
        self.0.remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_after(mib: u64) -> FailedTransfer {
        FailedTransfer { written: mib * MIB, free_before: Some(40 * MIB), cause: "it is full".to_owned() }
    }

    #[test]
    fn only_a_known_length_is_compared_with_the_free_space() {
        let none = FailedTransfers::default();
        let check = |length, free| none.check(Instant::now(), 0, length, free);
        assert_eq!(check(11, Some(10)), Err(NoSpace::TooLarge { length: 11, free: 10 }));
        assert_eq!(check(10, Some(10)), Ok(()));
        assert_eq!(check(11, None), Ok(()));
        assert_eq!(check(UNKNOWN_LENGTH, Some(10)), Ok(()));
    }

    #[test]
    fn pauses_grow_with_the_wasted_bytes_and_with_each_failure() {
        let now = Instant::now();
        let mut failed = FailedTransfers::default();
        for (mib, seconds) in [(0, 0), (20, 20), (20, 40), (100, 100), (20, 200), (20, 300), (0, 0)] {
            failed.record(now, 7, failed_after(mib));
            let is_accepted =
                |after| failed.check(now + Duration::from_secs(after), 7, UNKNOWN_LENGTH, None).is_ok();
            assert_eq!((0..).find(|after| is_accepted(*after)), Some(seconds), "after {mib} MiB");
        }
    }

    #[test]
    fn a_failure_with_plenty_of_space_causes_only_a_short_pause() {
        let now = Instant::now();
        let mut failed = FailedTransfers::default();
        failed.record(now, 7, FailedTransfer { free_before: Some(100_000 * MIB), ..failed_after(1_000) });
        assert_eq!(failed.check(now + MAX_PAUSE_WITH_SPACE, 7, UNKNOWN_LENGTH, None), Ok(()));
    }

    #[test]
    fn a_pause_is_for_one_group_and_ends_when_space_is_freed() {
        let now = Instant::now();
        let mut failed = FailedTransfers::default();
        failed.record(now, 7, failed_after(40));
        for (group, free_mib, is_accepted) in [(7, 40, false), (7, 50, false), (7, 51, true), (8, 40, true)] {
            let checked = failed.check(now, group, UNKNOWN_LENGTH, Some(free_mib * MIB));
            assert_eq!(checked.is_ok(), is_accepted, "group {group} with {free_mib} MiB");
        }
    }
}
