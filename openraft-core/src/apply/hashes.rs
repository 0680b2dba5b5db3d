//! Periodic state hashes, taken at indexes that the replicas have in common without exchanging a message.
//!
//! Each replica is queried for its hashes at different times. In a quiescent group all replicas are at the
//! same index, so each hashes its current state. In a busy group, each hashes at the multiples of a *stride*:
//! the largest power of two that does not exceed the number of entries it has applied since the last query.
//! The replicas' strides are equal or close, so they share every index that is a multiple of the largest one.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use openraft_adapters::{RaftTypeConfig, StoredMembershipOf, panic_text};
use openraft_engine::StateHash;

/// The most hashes that a burst of writes after a quiet period can cause.
const BETWEEN_QUERIES_MAX: u8 = 3;
/// These cover more than two queries, so a replica that is queried later still finds its indexes among them.
const RECENT_MAX: usize = 8;

/// What [`Raft::hash_state`](crate::Raft::hash_state) returns.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecentHashes<C: RaftTypeConfig> {
    /// The last few hashes of the current state, oldest first. Empty if the state machine provides no hash,
    /// or if its state is lost.
    pub hashes: Vec<StateHash>,
    /// The membership at the last applied entry, which is therefore committed. Empty while it is unknown.
    pub membership: StoredMembershipOf<C>,
}

/// When the state is hashed. `end` is always the index after the last applied entry.
#[derive(Clone, Copy, Debug, Default)]
struct Schedule {
    end_at_query: Option<u64>,
    stride: Option<u64>,
    hashes_since_query: u8,
}

impl Schedule {
    /// Starts a new period. Returns whether the current state should be hashed.
    fn on_query(&mut self, end: u64) -> bool {
        let progress = self.end_at_query.map_or(0, |before| end.saturating_sub(before));
        let is_due = progress == 0 || self.hashes_since_query == 0;
        let stride = progress.checked_ilog2().map(|bits| 1 << bits);
        *self = Self { end_at_query: Some(end), stride, hashes_since_query: 0 };
        is_due
    }

    /// The index of the next entry after which the state is hashed.
    fn next(&self, end: u64) -> Option<u64> {
        if self.hashes_since_query >= BETWEEN_QUERIES_MAX {
            return None;
        }
        end.checked_next_multiple_of(self.stride?)
    }
}

/// A hash whose computation may still be running on another thread.
pub(crate) type Hashing = Shared<BoxFuture<'static, Option<u64>>>;

/// The hashes of one replica.
#[derive(Default)]
pub(crate) struct Hashes {
    schedule: Schedule,
    recent: VecDeque<(u64, Hashing)>,
}

impl Hashes {
    /// Records a query. Returns whether the current state must be hashed for it.
    pub(super) fn on_query(&mut self, end: u64) -> bool {
        self.schedule.on_query(end)
            && self.recent.back().map_or(0, |(index, _)| index + 1) < end
            && self.is_idle()
    }

    /// The index of the next entry after which the state is hashed.
    pub(super) fn next(&self, end: u64) -> Option<u64> {
        self.schedule.next(end)
    }

    /// Called after the entry at `index` was applied. Returns whether the state must be hashed now.
    pub(super) fn reach(&mut self, index: u64) -> bool {
        if self.next(index) != Some(index) {
            return false;
        }
        self.schedule.hashes_since_query += 1;
        self.is_idle()
    }

    /// One hash is computed at a time, because each holds a thread and a view of the state.
    fn is_idle(&self) -> bool {
        self.recent.back().is_none_or(|(_, hashing)| hashing.clone().now_or_never().is_some())
    }

    pub(super) fn start(&mut self, group: Option<u64>, index: u64, hashing: BoxFuture<'static, Option<u64>>) {
        let hashing = AssertUnwindSafe(hashing).catch_unwind().map(move |hashed| match hashed {
            Ok(hash) => hash,
            Err(panic) => {
                tracing::error!(panic = panic_text(&*panic), group, "hashing the state failed");
                None
            }
        });
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((index, hashing.boxed().shared()));
        // The first poll starts the work.
        self.is_idle();
    }

    pub(super) fn recent(&self) -> Vec<(u64, Hashing)> {
        self.recent.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The indexes that a replica hashes, if it is asked when it has applied so many entries.
    fn hashed(questions: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
        let (mut hashes, mut end, mut indexes) = (Hashes::default(), 0, BTreeSet::new());
        for question in questions {
            while let Some(index) = hashes.next(end).filter(|index| *index < question) {
                assert!(hashes.reach(index));
                hashes.start(None, index, std::future::ready(Some(0)).boxed());
                indexes.insert(index);
                end = index + 1;
            }
            end = question;
            if hashes.on_query(end) {
                hashes.start(None, end - 1, std::future::ready(Some(0)).boxed());
                assert!(indexes.insert(end - 1), "the state at {} is hashed twice", end - 1);
            }
        }
        indexes
    }

    #[test]
    fn a_state_at_rest_is_hashed_once() {
        assert_eq!(hashed([0, 0]), BTreeSet::new());
        assert_eq!(hashed([7, 7, 7, 20, 20, 20]), BTreeSet::from([6, 19]));
    }

    #[test]
    fn replicas_that_are_asked_at_different_times_share_indexes_at_any_rate() {
        for rate in [1, 3, 100, 1_023, 1_024, 1_025, 77_777] {
            // The second one is slower and faster by turns.
            let first = hashed((1..=12).map(|round| round * rate));
            let second = hashed((1..=12).map(|round| round * rate + rate / 3 + round % 2 * rate / 10));
            let third = hashed((1..=12).map(|round| round * rate + rate * 2 / 3));
            assert!((&(&first & &second) & &third).len() >= 4, "{rate}: {first:?} {second:?} {third:?}");
            assert!(first.len() <= 2 * 12, "{rate}: {first:?}");
        }
    }

    #[test]
    fn a_burst_after_a_calm_time_costs_few_hashes() {
        assert_eq!(hashed([10, 11, 1_000_000]), BTreeSet::from([9, 10, 11, 12, 13]));
    }

    #[test]
    fn no_hash_is_begun_while_one_is_computed() {
        let mut hashes = Hashes::default();
        assert!(hashes.on_query(5));
        hashes.start(None, 4, std::future::pending().boxed());
        assert!(!hashes.on_query(6) && !hashes.reach(6));
    }
}
