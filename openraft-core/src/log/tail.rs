//! `Tail`: the newest entries of the log. Storage, replication and the state machine share this one copy in
//! memory.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use openraft_adapters::{EntryRange, LogIdOf, RaftTypeConfig};
use openraft_replication::TailReader;
use parking_lot::Mutex;

use crate::log::budget::Budget;

/// The newest entries of the log.
///
/// Entries that are not flushed stay here. Entries that are flushed but not applied stay too, and count
/// against the budget, unless the core must free memory. Entries that are both flushed and applied stay while
/// a follower lacks them and memory allows, so that slightly lagging followers cause no disk reads.
pub(crate) struct Tail<C: RaftTypeConfig> {
    budget: Arc<Budget>,
    inner: Mutex<TailState<C>>,
}

struct TailState<C: RaftTypeConfig> {
    /// Runs of entries, one directly after the other.
    parts: VecDeque<EntryRange<C>>,
    /// The weight of all `parts`.
    weight: u64,
    /// Entries before this mark may be dropped: they are flushed, and either applied or no longer needed in
    /// memory. The others count in the budget.
    settled: Mark,
    /// Entries before this mark are committed.
    committed: Mark,
    /// Entries before this mark are applied.
    applied: Mark,
    /// The last entry purged from the log.
    purged: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> Drop for Tail<C> {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        self.budget.tail_changed(inner.weight, 0);
        self.budget.release(inner.settled.suffix_weight);
    }
}

/// How many copies of an entry there may be in memory, although its weight counts only one: entries that are
/// kept for followers have mostly been written and sent, so there is also an encoded copy.
const COPIES: u64 = 2;

/// The weight of the newest entries that are kept although no follower lacks them, in case this node becomes
/// the leader. If the tail kept more, new entries would get memory that is no longer in the CPU caches.
const KEPT_BYTES: u64 = 128 << 10;
/// The same limit as a number of batches. A batch of one small entry takes several times its weight, and a
/// node may have thousands of busy groups.
const KEPT_PARTS: usize = 16;

/// How many parts at the end are searched one by one, before a binary search.
const LINEAR_SEARCH_PARTS: usize = 8;

/// The progress of the log. Each field is an index: all entries before it are flushed, committed, and so on.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogProgress {
    pub(crate) flushed: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// Stored by every follower; `None` if there are none.
    pub(crate) replicated: Option<u64>,
}

/// The weight of the entries in memory that are not applied yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// The weight of the uncommitted entries.
    pub(crate) uncommitted: u64,
    /// The weight of the committed entries.
    pub(crate) unapplied: u64,
}

/// An index, and the weight of the entries in memory from that index on.
#[derive(Clone, Copy)]
struct Mark {
    index: u64,
    suffix_weight: u64,
}

/// Whether all entries of `part` come before `index`.
fn ends_before<C: RaftTypeConfig>(part: &EntryRange<C>, index: u64) -> bool {
    part.end_index().unwrap_or(0) <= index
}

/// The weight of those entries of `part` that are in `indexes`.
fn weight_of<C: RaftTypeConfig>(part: &EntryRange<C>, indexes: Range<u64>) -> u64 {
    if indexes.start <= part.first_index().unwrap_or(0) && part.end_index() <= Some(indexes.end) {
        return part.weight();
    }
    part.slice(indexes).weight()
}

impl<C: RaftTypeConfig> TailState<C> {
    fn marks(&mut self) -> [&mut Mark; 3] {
        [&mut self.settled, &mut self.committed, &mut self.applied]
    }

    /// Moves a mark forward to `index`, unless it is there already.
    fn move_mark(&mut self, mark: impl Fn(&mut Self) -> &mut Mark, index: u64) {
        let from = mark(self).index;
        if index <= from {
            return;
        }
        // Usually the mark moves to the end of the tail or of the part before the last. Then its weight is
        // known and need not be added up.
        let passed = match self.parts.back() {
            Some(last) if last.end_index() == Some(index) => mark(self).suffix_weight,
            Some(last) if last.first_index() == Some(index) => {
                let last = last.weight();
                mark(self).suffix_weight - last
            }
            _ => self.weight_between(from, index),
        };
        let mark = mark(self);
        *mark = Mark { index, suffix_weight: mark.suffix_weight - passed };
    }

    /// The weight of the entries in memory from `from` to `to`.
    fn weight_between(&self, from: u64, to: u64) -> u64 {
        self.overlapping(from..to).map(|part| weight_of(part, from..to)).sum()
    }

    fn first(&self) -> Option<u64> {
        self.parts.front().and_then(EntryRange::first_index)
    }

    fn end(&self) -> Option<u64> {
        self.parts.back().and_then(EntryRange::end_index)
    }

    /// The position of the part that contains `index`, or of the first one after it. It is nearly always
    /// close to the end, and a binary search would read memory that is no longer in the processor's caches.
    fn position(&self, index: u64) -> usize {
        let len = self.parts.len();
        for position in (len.saturating_sub(LINEAR_SEARCH_PARTS)..len).rev() {
            if ends_before(&self.parts[position], index) {
                return position + 1;
            }
        }
        self.parts.partition_point(|part| ends_before(part, index))
    }

    /// The parts that overlap `indexes`.
    fn overlapping(&self, indexes: Range<u64>) -> impl Iterator<Item = &EntryRange<C>> {
        let from = self.position(indexes.start);
        self.parts
            .range(from..)
            .take_while(move |part| part.first_index().is_some_and(|first| first < indexes.end))
    }

    /// Moves the settled mark forward to `end`, and gives the bytes of the entries before it back to the
    /// budget.
    fn settle(&mut self, end: u64, budget: &Budget) {
        if end > self.settled.index {
            let held = self.settled.suffix_weight;
            self.move_mark(|inner| &mut inner.settled, end);
            budget.release(held - self.settled.suffix_weight);
            self.evict(budget.tail_limit() / COPIES);
        }
    }

    /// Drops the oldest parts that may be dropped, while the total weight is more than `limit`.
    fn evict(&mut self, limit: u64) {
        self.evict_before(self.settled.index, limit, usize::MAX);
    }

    /// Like [`evict`](Self::evict), but only for parts that end at or before `end`, which must not be past
    /// the settled mark. Also drops them while there are more than `max_parts`.
    fn evict_before(&mut self, end: u64, limit: u64, max_parts: usize) {
        while self.weight > limit || self.parts.len() > max_parts {
            let Some(oldest) = self.parts.front() else { return };
            if oldest.end_index().is_none_or(|oldest| oldest > end) {
                return;
            }
            let Some(evicted) = self.parts.pop_front() else { return };
            self.weight -= evicted.weight();
            // If the core had to free memory, these entries may not be committed or applied yet. Their weight
            // no longer counts.
            for mark in [&mut self.committed, &mut self.applied] {
                mark.suffix_weight -= weight_of(&evicted, mark.index..u64::MAX);
            }
        }
    }
}

impl<C: RaftTypeConfig> Tail<C> {
    /// An empty tail. The next entry has the index `end`.
    pub(crate) fn new(budget: Arc<Budget>, end: u64, purged: Option<LogIdOf<C>>) -> Self {
        let settled = Mark { index: end, suffix_weight: 0 };
        let undecided = Mark { index: 0, suffix_weight: 0 };
        let inner = TailState {
            parts: VecDeque::new(),
            weight: 0,
            settled,
            committed: undecided,
            applied: undecided,
            purged,
        };
        Self { budget, inner: Mutex::new(inner) }
    }

    /// Adds the next entries. The budget has already reserved their weight.
    pub(crate) fn push(&self, entries: EntryRange<C>) {
        let mut inner = self.inner.lock();
        debug_assert!(
            inner.end().is_none_or(|end| entries.first_index() == Some(end)),
            "entries must follow the tail without a gap"
        );
        let before = inner.weight;
        let weight = entries.weight();
        inner.weight += weight;
        for mark in inner.marks() {
            mark.suffix_weight += weight;
        }
        inner.parts.push_back(entries);
        inner.evict(self.budget.tail_limit() / COPIES);
        self.budget.tail_changed(before, inner.weight);
    }

    /// Entries before `end` are flushed and are no longer needed in memory. They may be dropped, and no
    /// longer count in the budget.
    pub(crate) fn settle(&self, end: u64) {
        let mut inner = self.inner.lock();
        let before = inner.weight;
        inner.settle(end, &self.budget);
        self.budget.tail_changed(before, inner.weight);
    }

    /// Called at the end of each turn. Settles the entries that are flushed and applied, and drops those of
    /// them that every follower has, except for the newest ([`KEPT_BYTES`], [`KEPT_PARTS`]).
    pub(crate) fn advance(&self, reached: LogProgress) -> Backlog {
        let mut inner = self.inner.lock();
        let before = inner.weight;
        inner.move_mark(|inner| &mut inner.committed, reached.committed);
        inner.move_mark(|inner| &mut inner.applied, reached.applied);
        inner.settle(reached.flushed.min(reached.applied), &self.budget);
        // The entry before the first one that a follower lacks stays, because the next append names it.
        let end = inner.settled.index.min(reached.replicated.unwrap_or(u64::MAX));
        inner.evict_before(end.saturating_sub(1), KEPT_BYTES, KEPT_PARTS);
        self.budget.tail_changed(before, inner.weight);
        let uncommitted = inner.committed.suffix_weight;
        Backlog { uncommitted, unapplied: inner.applied.suffix_weight.saturating_sub(uncommitted) }
    }

    /// Drops all entries that may be dropped.
    pub(crate) fn clear(&self) {
        let mut inner = self.inner.lock();
        let before = inner.weight;
        inner.evict(0);
        inner.parts.shrink_to_fit();
        self.budget.tail_changed(before, inner.weight);
    }

    /// Removes the entries from `since` on, because the log was truncated there.
    pub(crate) fn truncate(&self, since: u64) {
        let mut inner = self.inner.lock();
        let end = inner.end().unwrap_or(since);
        let held_before = inner.settled.suffix_weight;
        let lost =
            inner.marks().map(|mark| mark.index.max(since)).map(|from| inner.weight_between(from, end));
        for (mark, lost) in inner.marks().into_iter().zip(lost) {
            mark.suffix_weight -= lost;
        }
        let released = held_before - inner.settled.suffix_weight;
        let mut removed = 0;
        while let Some(last) = inner.parts.pop_back_if(|last| last.end_index() > Some(since)) {
            let remainder = last.slice(0..since);
            removed += last.weight() - remainder.weight();
            if !remainder.is_empty() {
                inner.parts.push_back(remainder);
            }
        }
        self.budget.tail_changed(removed, 0);
        inner.weight -= removed;
        // Entries before the settled mark have already given their bytes back.
        self.budget.release(released);
        inner.settled.index = inner.settled.index.min(since);
    }

    /// The log was purged up to `upto`. If it is empty now, as after an installed snapshot, the tail is
    /// emptied too.
    pub(crate) fn purge(&self, upto: LogIdOf<C>, log_end: u64) {
        let mut inner = self.inner.lock();
        inner.purged = Some(upto);
        if log_end == upto.index + 1 {
            let released = inner.settled.suffix_weight;
            self.budget.tail_changed(inner.weight, 0);
            inner.parts.clear();
            inner.weight = 0;
            for mark in inner.marks() {
                *mark = Mark { index: mark.index.max(log_end), suffix_weight: 0 };
            }
            self.budget.release(released);
        }
    }

    /// The entries of `indexes` that are in memory. The first ones may be missing, because the tail drops old
    /// entries.
    pub(crate) fn suffix(&self, indexes: Range<u64>) -> EntryRange<C> {
        let inner = self.inner.lock();
        let mut found = EntryRange::empty();
        for part in inner.overlapping(indexes.clone()) {
            found.push(part.slice(indexes.clone()));
        }
        found
    }
}

impl<C: RaftTypeConfig> TailReader<C> for Tail<C> {
    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Option<EntryRange<C>> {
        let inner = self.inner.lock();
        if inner.first().is_none_or(|first| indexes.start < first) || inner.end() <= Some(indexes.start) {
            return None;
        }
        let mut found = EntryRange::empty();
        let mut left = max_bytes;
        for part in inner.overlapping(indexes.clone()) {
            let wanted = part.slice(indexes.clone());
            let weight = wanted.weight();
            if weight <= left {
                left -= weight;
                found.push(wanted);
                continue;
            }
            let fits = wanted.limit(left);
            if found.is_empty() || fits.weight() <= left {
                found.push(fits);
            }
            break;
        }
        Some(found)
    }

    fn log_id_at(&self, index: u64) -> Option<LogIdOf<C>> {
        let inner = self.inner.lock();
        if let Some(purged) = inner.purged.filter(|purged| purged.index == index) {
            return Some(purged);
        }
        inner.parts.get(inner.position(index)).and_then(|part| part.log_id_at(index))
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::{Entry, EntryPayload};
    use openraft_engine::LogId;

    use super::*;
    use crate::T;

    fn run(indexes: Range<u64>) -> EntryRange<T> {
        let entries = indexes.map(|i| Entry::new(LogId::new(1, 1, i), EntryPayload::Normal("x".repeat(100))));
        EntryRange::from_entries(entries.collect())
    }

    fn tail(limit_entries: u64) -> (Arc<Budget>, Tail<T>, u64) {
        let one = run(0..1).weight();
        let budget = Arc::new(Budget::new(2 * COPIES * one * limit_entries, None));
        let tail = Tail::new(budget.clone(), 0, None);
        (budget, tail, one)
    }

    fn push(budget: &Budget, tail: &Tail<T>, indexes: Range<u64>) {
        let entries = run(indexes);
        budget.hold(entries.weight());
        tail.push(entries);
    }

    #[test]
    fn settled_entries_stay_for_followers_until_room_is_needed() {
        let (budget, tail, one) = tail(4);
        push(&budget, &tail, 0..2);
        push(&budget, &tail, 2..4);
        assert_eq!(budget.held(), 4 * one);
        tail.settle(3);
        assert_eq!(budget.held(), one);
        assert_eq!(tail.read(0..4, u64::MAX).unwrap().len(), 4);
        push(&budget, &tail, 4..5);
        assert!(tail.read(0..4, u64::MAX).is_none(), "the oldest part was dropped to make room");
        assert_eq!(tail.read(2..9, u64::MAX).unwrap().len(), 3);
    }

    #[test]
    fn of_the_entries_that_no_follower_lacks_only_the_newest_stay() {
        let (budget, tail, one) = tail(100_000);
        // Four of these batches may stay.
        let (batch, first) = (KEPT_BYTES / one / 4, || tail.inner.lock().first().unwrap());
        (0..16).for_each(|nth| push(&budget, &tail, nth * batch..(nth + 1) * batch));
        let end = 16 * batch;
        let reached = LogProgress { flushed: 8 * batch, committed: end, applied: end, replicated: None };
        tail.advance(LogProgress { replicated: Some(2 * batch), ..reached });
        assert_eq!(first(), batch, "the next append names the entry before those that the follower lacks");
        tail.advance(reached);
        assert_eq!(
            (first(), budget.held()),
            (7 * batch, 8 * batch * one),
            "entries that are not flushed stay"
        );
        tail.advance(LogProgress { flushed: end, applied: 0, ..reached });
        assert_eq!(first(), 7 * batch, "and so do those that are not applied");
        tail.advance(LogProgress { flushed: end, ..reached });
        assert_eq!((first(), budget.held()), (12 * batch, 0));
    }

    #[test]
    fn of_small_batches_that_no_follower_lacks_only_a_few_stay() {
        let (budget, tail, _) = tail(100_000);
        (0..100).for_each(|index| push(&budget, &tail, index..index + 1));
        let reached = LogProgress { flushed: 100, committed: 100, applied: 100, replicated: Some(10) };
        tail.advance(reached);
        assert_eq!(tail.inner.lock().first(), Some(9));
        tail.advance(LogProgress { replicated: Some(100), ..reached });
        assert_eq!(tail.inner.lock().first(), Some(100 - KEPT_PARTS as u64));
    }

    #[test]
    fn what_is_not_settled_never_leaves_but_by_truncation() {
        let (budget, tail, one) = tail(1);
        push(&budget, &tail, 0..3);
        push(&budget, &tail, 3..6);
        assert_eq!(tail.read(0..6, u64::MAX).unwrap().len(), 6);
        tail.truncate(2);
        assert_eq!(budget.held(), 2 * one);
        assert_eq!(tail.read(0..6, u64::MAX).unwrap().len(), 2);
        push(&budget, &tail, 2..3);
        tail.settle(3);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn a_truncation_gives_back_only_what_was_still_held() {
        let (budget, tail, one) = tail(9);
        push(&budget, &tail, 0..4);
        push(&budget, &tail, 4..6);
        tail.settle(3);
        tail.truncate(1);
        assert_eq!(budget.held(), 0);
        push(&budget, &tail, 1..3);
        assert_eq!(budget.held(), 2 * one);
        tail.settle(3);
        assert_eq!(budget.held(), 0);
        assert_eq!(tail.read(0..3, u64::MAX).unwrap().len(), 3);
    }

    #[test]
    fn what_is_undecided_is_known_to_the_byte_whatever_leaves_first() {
        let (budget, tail, one) = tail(4);
        push(&budget, &tail, 0..2);
        push(&budget, &tail, 2..6);
        let decided = |committed, applied| {
            let backlog = tail.advance(LogProgress { committed, applied, ..LogProgress::default() });
            (backlog.uncommitted, backlog.unapplied)
        };
        assert_eq!(decided(0, 0), (6 * one, 0));
        decided(3, 1);
        assert_eq!(decided(0, 0), (3 * one, 2 * one));
        tail.truncate(4);
        assert_eq!(decided(0, 0), (one, 2 * one));
        // Flushed parts are dropped to make room before they are committed and applied.
        tail.settle(4);
        push(&budget, &tail, 4..8);
        assert!(tail.read(2..8, u64::MAX).is_none(), "they left");
        assert_eq!(decided(0, 0), (4 * one, 0));
        decided(7, 7);
        assert_eq!(decided(0, 0), (one, 0));
        tail.purge(LogId::new(1, 1, 9), 10);
        assert_eq!((decided(0, 0), budget.held()), ((0, 0), 0));
    }

    #[test]
    fn every_entry_is_found_in_the_part_that_holds_it_however_far_back() {
        let (budget, tail, _) = tail(99);
        (0..30).for_each(|i| push(&budget, &tail, 2 * i..2 * i + 2));
        for index in 0..60 {
            assert_eq!(tail.log_id_at(index), Some(LogId::new(1, 1, index)));
        }
        assert_eq!((tail.log_id_at(60), tail.read(55..60, u64::MAX).unwrap().len()), (None, 5));
    }

    #[test]
    fn a_read_is_limited_in_bytes_but_gives_at_least_one_entry() {
        let (budget, tail, one) = tail(9);
        push(&budget, &tail, 0..2);
        push(&budget, &tail, 2..4);
        assert_eq!(tail.read(1..4, 1).unwrap().len(), 1);
        assert_eq!(tail.read(0..4, 3 * one).unwrap().len(), 3);
        assert_eq!(tail.read(0..4, 2 * one + 1).unwrap().len(), 2);
        assert!(tail.read(4..5, 1).is_none());
        assert_eq!(tail.log_id_at(3), Some(LogId::new(1, 1, 3)));
        assert_eq!(tail.log_id_at(4), None);
    }
}
