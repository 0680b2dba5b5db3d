//! Tracks when leases expire, on this member's clock.
//!
//! Every member tracks them, so a new leader continues where the old one stopped. A lease's time starts when
//! the member applies the grant or renewal, which is never before the client sent it. The clock pauses while
//! no leader is known, and does not start before it is released, because clients cannot renew then. A member that missed the renewal because of a
//! restart or a snapshot allows the full time to live. So a lease may expire late, but never early.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_node::engine::Timestamp;

use crate::store::Lease;

pub(super) struct Deadlines {
    /// Each lease, with the value of `time` at which it expires.
    leases: BTreeMap<i64, (Lease, Duration)>,
    by_end: BTreeSet<(Duration, i64)>,
    /// For how long the clock has run before `running_since`.
    counted: Duration,
    /// `None` while the clock is paused.
    running_since: Option<Timestamp>,
    /// `None` while a leader is known.
    leaderless_since: Option<Timestamp>,
    is_released: bool,
}

impl Deadlines {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            leases: BTreeMap::new(),
            by_end: BTreeSet::new(),
            counted: Duration::ZERO,
            running_since: None,
            leaderless_since: Some(now),
            is_released: false,
        }
    }

    fn time(&self, now: Timestamp) -> Duration {
        self.counted + self.running_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    fn start_or_pause(&mut self, now: Timestamp) {
        self.counted = self.time(now);
        let should_run = self.is_released && self.leaderless_since.is_none();
        self.running_since = if should_run { Some(now) } else { None };
    }

    /// Lets the clock run whenever a leader is known.
    pub(super) fn release(&mut self, now: Timestamp) {
        self.is_released = true;
        self.start_or_pause(now);
    }

    pub(super) fn record_leader(&mut self, is_known: bool, now: Timestamp) {
        self.leaderless_since = if is_known { None } else { self.leaderless_since.or(Some(now)) };
        self.start_or_pause(now);
    }

    pub(super) fn leaderless_since(&self) -> Option<Timestamp> {
        self.leaderless_since
    }

    /// The log index of the newest grant or renewal. `None` if there are no leases.
    pub(super) fn last_renewal(&self) -> Option<u64> {
        self.leases.values().map(|(lease, _)| lease.renewed).max()
    }

    /// Records a grant or a renewal, or with `None` the removal of a lease.
    pub(super) fn set(&mut self, id: i64, lease: Option<Lease>, now: Timestamp) {
        if let Some((_, end)) = self.leases.remove(&id) {
            self.by_end.remove(&(end, id));
        }
        if let Some(lease) = lease {
            self.insert(lease, self.time(now) + Duration::from_secs(lease.ttl.unsigned_abs()));
        }
    }

    fn insert(&mut self, lease: Lease, end: Duration) {
        self.leases.insert(lease.id, (lease, end));
        self.by_end.insert((end, lease.id));
    }

    /// Switches to the leases of another state. A lease that was not renewed in between keeps its deadline.
    pub(super) fn replace(&mut self, leases: Vec<Lease>, now: Timestamp) {
        let before = std::mem::take(&mut self.leases);
        self.by_end.clear();
        for lease in leases {
            match before.get(&lease.id) {
                Some((known, end)) if *known == lease => self.insert(lease, *end),
                _ => self.set(lease.id, Some(lease), now),
            }
        }
    }

    /// The expired leases, oldest first.
    pub(super) fn over(&self, now: Timestamp) -> impl Iterator<Item = Lease> {
        self.by_end.range(..=(self.time(now), i64::MAX)).map(|(_, id)| self.leases[id].0)
    }

    pub(super) fn left(&self, id: i64, now: Timestamp) -> Option<Duration> {
        Some(self.end(id)?.saturating_sub(self.time(now)))
    }

    /// The deadline of a lease. It is only meaningful in comparison with other deadlines.
    pub(super) fn end(&self, id: i64) -> Option<Duration> {
        self.leases.get(&id).map(|(_, end)| *end)
    }

    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    fn lease(id: i64, renewed: u64) -> Lease {
        Lease { id, ttl: 10, renewed }
    }

    fn over(deadlines: &Deadlines, seconds: u64) -> Vec<i64> {
        deadlines.over(at(seconds)).map(|lease| lease.id).collect()
    }

    #[test]
    fn time_without_a_leader_does_not_count() {
        let mut deadlines = Deadlines::new(at(0));
        deadlines.release(at(0));
        deadlines.set(1, Some(lease(1, 5)), at(1));
        deadlines.record_leader(true, at(20));
        deadlines.record_leader(true, at(22));
        deadlines.record_leader(false, at(24));
        assert_eq!(deadlines.left(1, at(99)), Some(Duration::from_secs(6)));
        deadlines.record_leader(true, at(100));
        assert_eq!((over(&deadlines, 105), over(&deadlines, 106)), (vec![], vec![1]));
    }

    #[test]
    fn time_before_the_release_does_not_count() {
        let mut deadlines = Deadlines::new(at(0));
        deadlines.record_leader(true, at(0));
        deadlines.set(1, Some(lease(1, 0)), at(0));
        assert!(over(&deadlines, 99).is_empty());
        deadlines.release(at(100));
        assert_eq!(deadlines.left(1, at(104)), Some(Duration::from_secs(6)));
    }

    #[test]
    fn a_snapshot_begins_the_time_only_of_leases_that_were_renewed() {
        let mut deadlines = Deadlines::new(at(0));
        deadlines.release(at(0));
        deadlines.record_leader(true, at(0));
        (1..=3).for_each(|id| deadlines.set(id, Some(lease(id, 5)), at(0)));
        deadlines.replace(vec![lease(1, 5), lease(2, 6), lease(4, 7)], at(8));
        assert_eq!((over(&deadlines, 17), over(&deadlines, 18)), (vec![1], vec![1, 2, 4]));
    }
}
