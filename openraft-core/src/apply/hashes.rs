//! Hashes of the state by time, at indexes that the replicas share without a message.
//!
//! Each replica is asked for its hashes at its own times. A quiescent group has the same index on all
//! replicas, so each hashes what it has. In a busy group, each hashes at the multiples of a *stride*: the
//! greatest power of two that fits into what it has applied since it was last asked. The replicas have the
//! same stride or nearly, and so share every index that is a multiple of the greatest one.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use openraft_adapters::{RaftTypeConfig, StoredMembershipOf, panic_text};
use openraft_engine::StateHash;

/// A burst of writes after a calm time costs no more hashes than this.
const BETWEEN_QUERIES_MAX: u8 = 3;
/// They span more than two questions, so that a replica which is asked later still finds its indexes.
const RECENT_MAX: usize = 8;

/// What [`Raft::hash_state`](crate::Raft::hash_state) returns.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecentHashes<C: RaftTypeConfig> {
    /// The last few hashes of the present state, the oldest first. Empty if the state machine has none, or if its state
    /// is lost.
    pub hashes: Vec<StateHash>,
    /// The membership at the last applied entry, which is a committed one. Empty while it is not known.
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
    /// Returns whether the state is hashed now.
    fn on_query(&mut self, end: u64) -> bool {
        let progress = self.end_at_query.map_or(0, |before| end.saturating_sub(before));
        let is_due = progress == 0 || self.hashes_since_query == 0;
        let stride = progress.checked_ilog2().map(|bits| 1 << bits);
        *self = Self { end_at_query: Some(end), stride, hashes_since_query: 0 };
        is_due
    }

    /// The next index after whose entry the state is hashed.
    fn next(&self, end: u64) -> Option<u64> {
        end.checked_next_multiple_of(self.stride.filter(|_| self.hashes_since_query < BETWEEN_QUERIES_MAX)?)
    }
}

/// A hash that may still be computed, on another thread.
pub(crate) type Hashing = Shared<BoxFuture<'static, Option<u64>>>;

/// The hashes of one replica.
#[derive(Default)]
pub(crate) struct Hashes {
    schedule: Schedule,
    recent: VecDeque<(u64, Hashing)>,
}

impl Hashes {
    /// Notes a question. Returns whether the present state must be hashed for it.
    pub(super) fn on_query(&mut self, end: u64) -> bool {
        self.schedule.on_query(end)
            && self.recent.back().map_or(0, |(index, _)| index + 1) < end
            && self.is_idle()
    }

    /// The next index after whose entry the state is hashed.
    pub(super) fn next(&self, end: u64) -> Option<u64> {
        self.schedule.next(end)
    }

    /// The entry at `index` was applied last. Returns whether the state must be hashed now.
    pub(super) fn reach(&mut self, index: u64) -> bool {
        let is_due = self.next(index) == Some(index);
        self.schedule.hashes_since_query += u8::from(is_due);
        is_due && self.is_idle()
    }

    /// One hash is computed at a time, because each holds a thread and a view of the state.
    fn is_idle(&self) -> bool {
        self.recent.back().is_none_or(|(_, hashing)| hashing.clone().now_or_never().is_some())
    }

    pub(super) fn start(&mut self, group: Option<u64>, index: u64, hashing: BoxFuture<'static, Option<u64>>) {
        let hashing = AssertUnwindSafe(hashing).catch_unwind().map(move |hashed| {
            hashed
                .inspect_err(|panic| {
                    tracing::error!(panic = panic_text(&**panic), group, "hashing the state failed")
                })
                .ok()?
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
