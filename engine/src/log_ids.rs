//! `LogIds`: the log id at every index. It stores only the few log ids where the leader changes.

use smallvec::SmallVec;

use crate::{LogId, LogIdOptionExt, NodeId};

/// The log ids of a log, without its entries: where the log begins and ends, and where the entries of each
/// leader begin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct LogIds<NID> {
    purged: Option<LogId<NID>>,
    /// The first log id of each leader after `purged`, ascending in leader id and index.
    starts: SmallVec<LogId<NID>, 2>,
    last: Option<LogId<NID>>,
}

impl<NID: NodeId> LogIds<NID> {
    /// The log that follows the entry `purged` and ends with `last`, which is `purged` if the log is empty.
    /// `starts` has the first log id of each leader after `purged`, in ascending order.
    pub fn new(purged: Option<LogId<NID>>, starts: Vec<LogId<NID>>, last: Option<LogId<NID>>) -> Self {
        Self { purged, starts: starts.as_slice().into(), last }
    }

    /// Frees unused memory.
    pub(crate) fn shrink(&mut self) {
        self.starts.shrink_to_fit();
    }

    /// The first log id of each leader.
    pub(crate) fn starts(&self) -> &[LogId<NID>] {
        &self.starts
    }

    /// The last purged entry.
    pub(crate) fn purged(&self) -> Option<LogId<NID>> {
        self.purged
    }

    /// The last entry, or the last purged one if none follows.
    pub(crate) fn last(&self) -> Option<LogId<NID>> {
        self.last
    }

    /// The log id at `index`, if the log has this entry or it is the last purged one.
    pub fn get(&self, index: u64) -> Option<LogId<NID>> {
        if self.purged.index() == Some(index) {
            return self.purged;
        }
        if index >= self.last.next_index() {
            return None;
        }
        // Nearly always, the entry follows the first one of the last leader.
        if let Some(last) = self.starts.last().filter(|last| last.index < index) {
            return Some(LogId { leader_id: last.leader_id, index });
        }
        let after = self.starts.partition_point(|start| start.index <= index);
        let start = self.starts.get(after.checked_sub(1)?)?;
        Some(LogId { leader_id: start.leader_id, index })
    }

    /// Whether the log has exactly this entry, or it is the last purged one.
    pub fn holds(&self, log_id: &LogId<NID>) -> bool {
        self.get(log_id.index) == Some(*log_id)
    }

    /// Whether `log_id` can be an entry before the last purged one: leader ids do not decrease along a log.
    pub(crate) fn may_have_purged(&self, log_id: &LogId<NID>) -> bool {
        self.purged.is_some_and(|purged| {
            log_id.index < purged.index && log_id.leader_id.may_precede(&purged.leader_id)
        })
    }

    /// Whether no history can have both the committed entry `theirs` and this log up to `committed`.
    pub(crate) fn excludes(&self, committed: Option<LogId<NID>>, theirs: &LogId<NID>) -> bool {
        let Some(committed) = committed else { return false };
        if theirs.index <= committed.index {
            !self.may_have_purged(theirs) && !self.holds(theirs)
        } else {
            !committed.leader_id.may_precede(&theirs.leader_id)
        }
    }

    /// Whether this log has an entry of another leader in the term of `log_id`, at whatever index. Of the purged
    /// entries, only the last one counts.
    pub(crate) fn has_rival_of(&self, log_id: &LogId<NID>) -> bool {
        let theirs = log_id.leader_id;
        let mut leaders = self.starts.iter().rev().chain(&self.purged).map(|held| held.leader_id);
        leaders.find(|ours| ours.term <= theirs.term).is_some_and(|ours| !ours.may_precede(&theirs))
    }

    /// The length of the longest prefix that this log has of a leader's `count` entries from `first` on. Purged
    /// entries count too: they were committed, so every leader's log has them (paper, 5.4.3). Only the last
    /// purged log id is still known, so earlier ones count if they [could precede it](Self::may_have_purged).
    pub(crate) fn matching(&self, first: LogId<NID>, count: u64) -> u64 {
        let end = first.index.saturating_add(count);
        let start = match self.purged {
            Some(purged) if self.may_have_purged(&first) => purged.index,
            _ => first.index,
        };
        let mut index = start.min(end);
        while index < end && self.holds(&LogId { leader_id: first.leader_id, index }) {
            // The next entries of the same leader match too. Continue where the next leader's entries begin.
            let next = self.starts.partition_point(|start| start.index <= index);
            let run_end = self.starts.get(next).map_or(self.last.next_index(), |next| next.index);
            index = run_end.min(end);
        }
        index - first.index
    }

    /// Adds the next entry.
    pub(crate) fn append(&mut self, log_id: LogId<NID>) {
        self.extend(log_id, 1);
    }

    /// Adds the next `count` entries, which are all of one leader. The last of them is `last`.
    pub(crate) fn extend(&mut self, last: LogId<NID>, count: u64) {
        let first = LogId { leader_id: last.leader_id, index: last.index + 1 - count };
        assert_eq!(first.index, self.last.next_index(), "an entry is appended right after the last one");
        assert!(
            self.last.is_none_or(|last| last.leader_id <= first.leader_id),
            "leader ids never decrease in a log"
        );
        if self.starts.last().is_none_or(|start| start.leader_id != first.leader_id) {
            self.starts.push(first);
        }
        self.last = Some(last);
    }

    /// Removes the entries from index `since` on.
    pub(crate) fn truncate(&mut self, since: u64) {
        if since >= self.last.next_index() {
            return;
        }
        assert!(since >= self.purged.next_index(), "purged entries cannot be truncated");
        self.last = since.checked_sub(1).and_then(|index| self.get(index));
        self.starts.retain(|start| start.index < since);
    }

    /// Removes the entries up to and including `upto`. If the log does not have `upto`, removes all entries.
    pub(crate) fn purge(&mut self, upto: LogId<NID>) {
        if Some(upto) <= self.purged {
            return;
        }
        if !self.holds(&upto) {
            *self = Self { purged: Some(upto), starts: SmallVec::new(), last: Some(upto) };
            return;
        }
        if let Some(next) = self.get(upto.index + 1) {
            self.starts.retain(|start| start.index > next.index);
            self.starts.insert(0, next);
        } else {
            self.starts.clear();
        }
        self.purged = Some(upto);
    }

    /// Where a leader should probe next if its entry `prev` does not match this log: the last entry here that
    /// is not after `prev.index` and whose leader id is not greater than that of `prev`. Each step of the
    /// search skips all entries of one leader.
    pub(crate) fn conflict_hint(&self, prev: LogId<NID>) -> Option<LogId<NID>> {
        let mut index = prev.index.min(self.last?.index);
        loop {
            let found = self.get(index)?;
            if found.leader_id <= prev.leader_id {
                return Some(found);
            }
            let run_start = self.starts.iter().rfind(|start| start.index <= index)?;
            index = run_start.index.checked_sub(1)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(term: u64, index: u64) -> LogId<u64> {
        LogId::new(term, 1, index)
    }

    fn of(terms: &[u64]) -> LogIds<u64> {
        let mut log = LogIds::default();
        for (i, term) in terms.iter().enumerate() {
            log.append(id(*term, i as u64));
        }
        log
    }

    #[test]
    fn a_hint_skips_the_followers_later_leaders_and_stays_behind_the_probe() {
        let log = of(&[0, 1, 1, 4, 4, 4, 6]);
        assert_eq!(log.conflict_hint(id(3, 6)), Some(id(1, 2)));
        assert_eq!(log.conflict_hint(id(5, 4)), Some(id(4, 4)));
        assert_eq!(log.conflict_hint(id(9, 40)), Some(id(6, 6)));
        assert_eq!(of(&[]).conflict_hint(id(1, 3)), None);
        assert_eq!(of(&[5, 5]).conflict_hint(id(2, 1)), None);
    }

    #[test]
    fn purging_what_the_log_does_not_hold_drops_all_of_it() {
        let mut log = of(&[0, 1, 1]);
        log.purge(id(2, 1));
        assert_eq!((log.purged(), log.last()), (Some(id(2, 1)), Some(id(2, 1))));
        assert_eq!(log.get(2), None);
        log.append(id(2, 2));
        assert_eq!(log.get(2), Some(id(2, 2)));
    }

    #[derive(Clone, Debug)]
    enum Op {
        Append(u64),
        Truncate(u64),
        Purge(u64),
    }

    proptest! {
        /// Compares with a simple version that keeps every log id in a list.
        #[test]
        fn agrees_with_a_list_of_all_log_ids(ops in prop::collection::vec(prop_oneof![
            3 => (0u64..2).prop_map(Op::Append), 1 => (0u64..30).prop_map(Op::Truncate), 1 => (0u64..30).prop_map(Op::Purge),
        ], 0..60)) {
            let mut log = LogIds::default();
            let mut all: Vec<LogId<u64>> = Vec::new();
            let mut begin = 0usize;
            let mut term = 0;
            for op in ops {
                match op {
                    Op::Append(step) => {
                        term += step;
                        let next = id(term, all.len() as u64);
                        all.push(next);
                        log.append(next);
                    }
                    Op::Truncate(since) if since as usize >= begin => {
                        all.truncate(since as usize);
                        log.truncate(since);
                    }
                    Op::Purge(upto) if (upto as usize) < all.len() => {
                        begin = begin.max(upto as usize + 1);
                        log.purge(all[upto as usize]);
                    }
                    _ => {}
                }
                prop_assert_eq!(log.last(), all.last().copied());
                prop_assert_eq!(log.purged(), begin.checked_sub(1).map(|i| all[i]));
                // Equal logs must be equal values, whatever operations led to them: the exhaustive search
                // compares states.
                let mut starts: Vec<LogId<u64>> = all[begin..].to_vec();
                starts.dedup_by_key(|log_id| log_id.leader_id);
                let plain = LogIds::new(begin.checked_sub(1).map(|i| all[i]), starts, all.last().copied());
                prop_assert_eq!(&log, &plain);
                for (term, first) in (0..4).flat_map(|term| (0..32).map(move |first| (term, first))) {
                    let run = (first..first + 5).map(|i| id(term, i));
                    let purged = |i: &LogId<u64>| log.purged().is_some_and(|last| i.index < last.index && *i < last);
                    let stood = |i: &LogId<u64>| purged(i) || log.holds(i);
                    prop_assert_eq!(log.matching(id(term, first), 5), run.take_while(stood).count() as u64);
                }
                for i in 0..32usize {
                    let expected = if i + 1 >= begin.max(1) || begin == 0 { all.get(i).copied() } else { None };
                    prop_assert_eq!(log.get(i as u64), expected, "at {}", i);
                }
            }
        }
    }
}
