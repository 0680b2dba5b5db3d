//! Decides whether a replica is stuck: entries are committed, but it does not apply them. There is no I/O here.

use std::time::Duration;

use openraft_engine::{LogId, LogIdOptionExt, Timestamp};

/// A replica is stuck after this long if it is waiting for its log.
const LOG_STUCK_AFTER: Duration = Duration::from_secs(3);
/// The same if it is waiting for `apply`. One large command may take long, and on all replicas at the same time.
const STATE_STUCK_AFTER: Duration = Duration::from_secs(20);

/// How far a replica has come.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ReplicaProgress {
    /// The last entry that it has applied.
    pub applied: Option<LogId<u64>>,
    /// The last entry that is durable in its log.
    pub flushed: Option<LogId<u64>>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogId<u64>>,
}

/// Watches one replica.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Standstill {
    /// The next index to apply, and since when committed entries have been waiting there.
    waiting: Option<(u64, Timestamp)>,
}

impl Standstill {
    /// Records the replica's progress. An idle replica is never stuck.
    pub fn is_stuck(&mut self, now: Timestamp, progress: ReplicaProgress) -> bool {
        let next_index = progress.applied.next_index();
        if next_index >= progress.committed.next_index() {
            self.waiting = None;
            return false;
        }
        let since = match self.waiting {
            Some((index, since)) if index == next_index => since,
            _ => now,
        };
        self.waiting = Some((next_index, since));
        let awaits_log = progress.flushed.next_index() == next_index;
        now.since(since) >= if awaits_log { LOG_STUCK_AFTER } else { STATE_STUCK_AFTER }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which a replica is stuck, if its applied, flushed and committed indexes are `indexes_at` each second.
    fn stuck_at(indexes_at: impl Fn(u64) -> [u64; 3]) -> Option<u64> {
        let mut standstill = Standstill::default();
        (0..100).find(|second| {
            let [applied, flushed, committed] =
                indexes_at(*second).map(|index| Some(LogId::new(1, 1, index)));
            let now = Timestamp::ZERO + Duration::from_secs(*second);
            standstill.is_stuck(now, ReplicaProgress { applied, flushed, committed })
        })
    }

    #[test]
    fn only_a_replica_that_is_behind_and_does_not_advance_is_stuck() {
        assert_eq!(stuck_at(|_| [5, 5, 5]), None);
        assert_eq!(stuck_at(|second| [second, second, 1_000]), None);
        assert_eq!(stuck_at(|_| [5, 5, 6]), Some(3));
        assert_eq!(stuck_at(|_| [5, 6, 6]), Some(20));
        assert_eq!(stuck_at(|second| [5, 5, if second < 50 { 5 } else { 6 }]), Some(53));
    }
}
