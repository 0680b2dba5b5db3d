//! `LogSizes`: the approximate size in bytes of any range of the log, with a bounded amount of memory.
//!
//! The engine never sees a payload. But it must know when enough was written for a snapshot, and how large
//! the log gets if a purge waits for a follower. So it gets the size of every append. It keeps the sum of all
//! sizes at a few indexes, and interpolates between them.

use std::collections::VecDeque;
use std::ops::Range;

/// How many sums are kept at most.
const SUMS_MAX: usize = 256;

/// Two neighbouring sums are merged if their entries together are at most `1 / FINENESS` of the log's size.
const FINENESS: u64 = 64;

/// The approximate sizes of the log's entries.
///
/// At each end of a range, the size may be off by the entries between two neighbouring sums. That is one
/// append, or a 64th of the largest size that the log has had. Each truncation between two sums can add an
/// error of the same size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSizes {
    /// The sum at the first index of the log.
    begin: Sum,
    /// The sums at later indexes, in ascending order. The last one is at the end of the log.
    sums: VecDeque<Sum>,
}

/// The total size of the entries before an index, counted from some earlier entry. Only differences between
/// sums matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    index: u64,
    bytes: u64,
}

impl LogSizes {
    /// A log of `entries` with a total size of `bytes`. All entries are taken to be of equal size.
    pub(crate) fn new(entries: Range<u64>, bytes: u64) -> Self {
        let mut sizes = Self { begin: Sum { index: entries.start, bytes: 0 }, sums: VecDeque::new() };
        sizes.append(entries.end.saturating_sub(entries.start), bytes);
        sizes
    }

    /// Frees unused memory.
    pub(crate) fn shrink(&mut self) {
        self.sums.shrink_to_fit();
    }

    fn end(&self) -> Sum {
        self.sums.back().copied().unwrap_or(self.begin)
    }

    /// The size of the whole log.
    fn total(&self) -> u64 {
        self.end().bytes - self.begin.bytes
    }

    /// Adds `count` entries with a total size of `bytes`.
    pub(crate) fn append(&mut self, count: u64, bytes: u64) {
        if count == 0 {
            return;
        }
        let end = self.end();
        let fine = self.total() / FINENESS;
        let before = self.sums.len().checked_sub(2).map_or(self.begin, |i| self.sums[i]);
        let next = Sum { index: end.index + count, bytes: end.bytes.saturating_add(bytes) };
        match self.sums.back_mut() {
            Some(last) if next.bytes - before.bytes <= fine => *last = next,
            _ => self.sums.push_back(next),
        }
        if self.sums.len() > SUMS_MAX {
            self.join_neighbours();
        }
    }

    fn join_neighbours(&mut self) {
        let fine = self.total() / FINENESS;
        let mut kept: VecDeque<Sum> = VecDeque::with_capacity(SUMS_MAX);
        let mut before = self.begin;
        for sum in self.sums.drain(..) {
            match kept.back_mut() {
                Some(last) if sum.bytes - before.bytes <= fine => *last = sum,
                last => {
                    before = last.copied().unwrap_or(before);
                    kept.push_back(sum);
                }
            }
        }
        self.sums = kept;
    }

    /// The log now ends before `since`.
    pub(crate) fn truncate(&mut self, since: u64) {
        if since >= self.end().index {
            return;
        }
        let cut = Sum { index: since, bytes: self.before(since) };
        while self.sums.back().is_some_and(|last| last.index >= since) {
            self.sums.pop_back();
        }
        if cut.index > self.begin.index {
            self.sums.push_back(cut);
        }
    }

    /// The log now begins at `first`.
    pub(crate) fn purge(&mut self, first: u64) {
        if first <= self.begin.index {
            return;
        }
        self.begin = Sum { index: first, bytes: self.before(first) };
        while self.sums.front().is_some_and(|sum| sum.index <= first) {
            self.sums.pop_front();
        }
    }

    /// Finds the longest suffix of `range` whose size is at most `bytes`, and returns its first index. If the
    /// last entry alone is larger, returns the end of `range`.
    pub(crate) fn last_bytes(&self, range: Range<u64>, bytes: u64) -> u64 {
        let mut low = range.start.min(range.end);
        let mut high = range.end;
        if self.total() <= bytes {
            return low;
        }
        while low < high {
            let middle = low + (high - low) / 2;
            if self.weight(middle..range.end) > bytes { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The approximate size of those entries of `range` that the log has.
    pub(crate) fn weight(&self, range: Range<u64>) -> u64 {
        self.before(range.end).saturating_sub(self.before(range.start))
    }

    /// Whether the part of `range` that the log has takes roughly `bytes` or more. This runs for every applied
    /// batch, and usually the whole log is smaller than that.
    pub(crate) fn reaches(&self, range: Range<u64>, bytes: u64) -> bool {
        self.total() >= bytes && self.weight(range) >= bytes
    }

    /// The end of the longest range that starts at `from` and takes roughly `bytes` at most. `None` if all
    /// entries fit.
    pub(crate) fn fitting(&self, from: u64, bytes: u64) -> Option<u64> {
        if self.total() <= bytes {
            return None;
        }
        let upto = self.before(from).saturating_add(bytes);
        let next = self.sums.partition_point(|sum| sum.bytes <= upto);
        let above = self.sums.get(next)?;
        let below = next.checked_sub(1).map_or(self.begin, |i| self.sums[i]);
        let index =
            below.index + share(above.index - below.index, upto - below.bytes, above.bytes - below.bytes);
        Some(index.max(from))
    }

    /// The total size of the entries before `index`, on the scale of [`Sum::bytes`].
    fn before(&self, index: u64) -> u64 {
        if index <= self.begin.index {
            return self.begin.bytes;
        }
        if index >= self.end().index {
            return self.end().bytes;
        }
        let next = self.sums.partition_point(|sum| sum.index < index);
        let above = self.sums[next];
        let below = next.checked_sub(1).map_or(self.begin, |i| self.sums[i]);
        below.bytes + share(above.bytes - below.bytes, index - below.index, above.index - below.index)
    }
}

/// `all * part / whole`, without an overflow. `part` must not be greater than `whole`.
fn share(all: u64, part: u64, whole: u64) -> u64 {
    match all.checked_mul(part) {
        Some(product) => product / whole,
        None => u64::try_from(u128::from(all) * u128::from(part) / u128::from(whole))
            .expect("the part is not greater than the whole"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_log_found_at_a_restart_is_spread_evenly_and_forgotten_as_it_is_purged() {
        let mut sizes = LogSizes::new(10..20, 1_000);
        assert_eq!((sizes.weight(0..15), sizes.weight(15..99)), (500, 500));
        sizes.append(1, 70);
        sizes.purge(18);
        assert_eq!(sizes.weight(0..99), 270);
        sizes.purge(30);
        assert_eq!(sizes.weight(0..99), 0);
        sizes.append(2, 10);
        assert_eq!((sizes.weight(30..31), sizes.weight(30..32)), (5, 10));
    }

    #[test]
    fn what_fits_is_found_between_two_sums() {
        let mut sizes = LogSizes::new(10..20, 1_000);
        sizes.append(1, 5_000);
        sizes.append(2, 20);
        assert_eq!(sizes.fitting(10, 250), Some(12));
        assert_eq!(sizes.fitting(15, 99), Some(15));
        assert_eq!(sizes.fitting(15, 1_000), Some(20), "the heavy one does not fit");
        assert_eq!(sizes.fitting(15, 5_510), Some(22));
        assert_eq!(sizes.fitting(15, 5_520), None);
        assert_eq!(LogSizes::new(0..5, 0).fitting(0, 0), None);
    }

    #[test]
    fn the_space_is_bounded_however_many_appends_there_are() {
        let mut sizes = LogSizes::default();
        for i in 0..100_000 {
            sizes.append(1, 100 + i % 7);
        }
        assert!(sizes.sums.len() <= SUMS_MAX, "{}", sizes.sums.len());
        let exact = (0..100_000).map(|i| 100 + i % 7).sum::<u64>();
        assert_eq!(sizes.weight(0..100_000), exact);
        assert!(sizes.weight(30_000..60_000).abs_diff(exact * 3 / 10) < exact / 32);
    }

    /// Appends of one entry each.
    fn of(weights: &[u64]) -> LogSizes {
        let mut sizes = LogSizes::default();
        weights.iter().for_each(|bytes| sizes.append(1, *bytes));
        sizes
    }

    /// The size of each entry.
    fn each(sizes: &LogSizes, entries: Range<u64>) -> Vec<u64> {
        entries.map(|index| sizes.weight(index..index + 1)).collect()
    }

    #[test]
    fn appends_that_are_no_small_part_of_the_whole_are_known_exactly_and_light_ones_together() {
        let weights: Vec<u64> = (0..60).map(|i| 10 + i % 3 * 20).collect();
        assert_eq!(each(&of(&weights), 0..60), weights);
        let mut after_heavy = of(&[1_000_000]);
        (0..200).for_each(|_| after_heavy.append(1, 1));
        assert!(after_heavy.sums.len() < 5, "{:?}", after_heavy.sums);
        // Purged entries do not make later sizes less exact.
        after_heavy.purge(201);
        weights.iter().for_each(|bytes| after_heavy.append(1, *bytes));
        assert_eq!(each(&after_heavy, 201..261), weights);
    }

    #[test]
    fn neighbours_are_joined_only_when_there_are_too_many_and_only_light_ones() {
        // Each entry is so much larger than those before it that no append joins sums.
        let weights: Vec<u64> =
            (0..300).scan(1_000, |w, _| Some(std::mem::replace(w, *w * 102 / 100))).collect();
        let full = of(&weights[..SUMS_MAX]);
        assert_eq!(each(&full, 0..SUMS_MAX as u64), weights[..SUMS_MAX]);
        let joined = of(&weights);
        assert!(joined.sums.len() <= SUMS_MAX, "{}", joined.sums.len());
        let (light, total) = (weights[..150].iter().sum::<u64>(), weights.iter().sum::<u64>());
        assert!(joined.weight(0..150).abs_diff(light) <= total / FINENESS, "{}", joined.weight(0..150));
        assert_eq!(each(&joined, 240..300), weights[240..], "each is more than a small part");
        assert_eq!(joined.weight(0..300), total);
    }

    #[test]
    fn a_truncation_within_an_append_leaves_its_share_and_one_of_all_leaves_nothing() {
        let mut sizes = LogSizes::new(10..20, 1_000);
        sizes.truncate(15);
        sizes.append(1, 70);
        assert_eq!((sizes.weight(0..15), sizes.weight(15..16), sizes.weight(16..99)), (500, 70, 0));
        sizes.truncate(10);
        assert_eq!(sizes, LogSizes::new(10..10, 0));
    }

    #[derive(Clone, Debug)]
    enum Op {
        Append(Vec<u64>),
        Truncate(usize),
        Purge(usize),
    }

    proptest! {
        /// Compares with a simple version that keeps the size of every entry.
        #[test]
        fn is_as_near_to_the_exact_weights_as_it_says(ops in prop::collection::vec(prop_oneof![
            12 => prop::collection::vec(prop_oneof![9 => 1u64..200, 1 => 0u64..20_000], 1..8).prop_map(Op::Append),
            1 => (0usize..60).prop_map(Op::Truncate),
            2 => (0usize..200).prop_map(Op::Purge),
        ], 0..800)) {
            let mut sizes = LogSizes::default();
            let (mut all, mut begin) = (Vec::<u64>::new(), 0usize);
            let (mut greatest_append, mut greatest_total, mut truncations) = (0, 0, 0);
            for op in ops {
                match op {
                    Op::Append(weights) => {
                        let bytes = weights.iter().sum();
                        sizes.append(weights.len() as u64, bytes);
                        all.extend(weights);
                        greatest_append = bytes.max(greatest_append);
                    }
                    Op::Truncate(less) => {
                        let since = all.len().saturating_sub(less).max(begin);
                        truncations += 1;
                        all.truncate(since);
                        sizes.truncate(since as u64);
                    }
                    Op::Purge(more) => {
                        begin = (begin + more).min(all.len());
                        sizes.purge(begin as u64);
                    }
                }
                greatest_total = all[begin..].iter().sum::<u64>().max(sizes.total()).max(greatest_total);
                prop_assert!(sizes.sums.len() <= SUMS_MAX);
                let unit = greatest_append.max(greatest_total / FINENESS) + 1;
                for (from, to) in [(0, all.len()), (begin, (begin + all.len()) / 2), (all.len() / 2, all.len())] {
                    let exact: u64 = all.get(from.max(begin)..to).unwrap_or_default().iter().sum();
                    let found = sizes.weight(from as u64..to as u64);
                    let fitting = sizes.fitting(from as u64, found / 2);
                    let fitted = sizes.weight(from as u64..fitting.unwrap_or(all.len() as u64));
                    prop_assert!(fitted <= found / 2, "{fitted} of {found} fit");
                    let range = from as u64..to.max(from) as u64;
                    let kept = sizes.last_bytes(range.clone(), found / 2);
                    prop_assert!(sizes.reaches(range.clone(), found) && !sizes.reaches(range.clone(), found + 1));
                    prop_assert!(range.start <= kept && kept <= range.end);
                    prop_assert!(sizes.weight(kept..range.end) <= found / 2);
                    prop_assert!(kept == range.start || sizes.weight(kept - 1..range.end) > found / 2, "no fewer than fit");
                    prop_assert!(
                        found.abs_diff(exact) <= (2 + truncations) * unit,
                        "{from}..{to}: {found}, exactly {exact}, unit {unit}"
                    );
                }
            }
        }
    }
}
