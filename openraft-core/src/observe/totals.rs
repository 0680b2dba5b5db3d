//! Counters that all groups of a node add to.
//!
//! They outlive the replicas, so they never fall, and reading them costs the same for any number of groups.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft_engine::Timestamp;

use super::snapshots::SnapshotBuilds;
use super::write_times::{WriteCounters, WriteTimes};

/// A group is flapping if it has more than this many leader changes within [`FLAP_WINDOW`].
const CHANGES_PER_WINDOW: u8 = 5;
const FLAP_WINDOW: Duration = Duration::from_secs(600);

/// What the groups that share one [`Sleepers`](crate::Sleepers) have done, including replicas that are gone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupTotals {
    /// The writes that they have proposed as leaders.
    pub write_times: WriteTimes,
    /// The leader changes that they have seen. The first leader that a replica learns of does not count.
    pub leader_changes: u64,
    /// The changes that came after five others in the same group within ten minutes.
    pub leader_flaps: u64,
    /// The snapshots that they have built.
    pub snapshot_builds: SnapshotBuilds,
    /// The corrupt log entries that they have repaired.
    pub repaired_entries: u64,
}

#[derive(Default)]
pub(crate) struct SharedCounters {
    pub(crate) write_times: WriteCounters,
    leader_changes: AtomicU64,
    leader_flaps: AtomicU64,
    snapshots: AtomicU64,
    snapshot_micros: AtomicU64,
    repaired_entries: AtomicU64,
}

impl SharedCounters {
    pub(crate) fn record_leader(&self, sighting: LeaderSighting) {
        if sighting != LeaderSighting::NoChange {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        if sighting == LeaderSighting::Flap {
            self.leader_flaps.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn record_snapshot(&self, took: Duration) {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
        self.snapshot_micros.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn record_repair(&self, entries: u64) {
        self.repaired_entries.fetch_add(entries, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> GroupTotals {
        GroupTotals {
            write_times: self.write_times.read(),
            leader_changes: self.leader_changes.load(Ordering::Relaxed),
            leader_flaps: self.leader_flaps.load(Ordering::Relaxed),
            snapshot_builds: SnapshotBuilds {
                count: self.snapshots.load(Ordering::Relaxed),
                time: Duration::from_micros(self.snapshot_micros.load(Ordering::Relaxed)),
            },
            repaired_entries: self.repaired_entries.load(Ordering::Relaxed),
        }
    }
}

/// What it means that a replica has seen a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderSighting {
    NoChange,
    Change,
    /// One change too many within [`FLAP_WINDOW`].
    Flap,
}

/// The recent leaders of one group. A node's total cannot tell one group that changes its leader all the time from a
/// restart that changes many leaders once.
#[derive(Default)]
pub(crate) struct RecentLeaders {
    /// The term of the last leader, or `None` before the first.
    term: Option<u64>,
    window_end: Timestamp,
    changes_in_window: u8,
}

impl RecentLeaders {
    /// The replica knows the leader of `term`.
    pub(crate) fn observe(&mut self, now: Timestamp, term: u64) -> LeaderSighting {
        let previous = self.term.replace(term);
        if previous.is_none_or(|previous| previous == term) {
            return LeaderSighting::NoChange;
        }
        if now >= self.window_end {
            self.window_end = now + FLAP_WINDOW;
            self.changes_in_window = 0;
        }
        self.changes_in_window = self.changes_in_window.saturating_add(1);
        if self.changes_in_window > CHANGES_PER_WINDOW {
            LeaderSighting::Flap
        } else {
            LeaderSighting::Change
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LeaderSighting::{Change, Flap, NoChange};
    use super::*;

    fn at(minutes: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(60 * minutes)
    }

    #[test]
    fn neither_the_first_leader_nor_the_same_one_again_is_a_change() {
        let mut leaders = RecentLeaders::default();
        let sightings = [4, 4, 7, 7].map(|term| leaders.observe(at(0), term));
        assert_eq!(sightings, [NoChange, NoChange, Change, NoChange]);
    }

    #[test]
    fn a_group_flaps_from_the_sixth_change_within_ten_minutes() {
        let mut leaders = RecentLeaders::default();
        let sightings = [0, 1, 2, 3, 4, 5, 6, 10, 11].map(|minute| leaders.observe(at(minute), minute + 1));
        assert_eq!(sightings, [NoChange, Change, Change, Change, Change, Change, Flap, Flap, Change]);
    }
}
