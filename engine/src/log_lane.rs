//! `LogLane`: the numbers of the log's writes, and how much of the log each write makes durable.
//!
//! Completions are cumulative: the store only reports that all writes up to number n are durable. For every
//! pending write, the lane remembers where the log ends once that write is durable. A truncation lowers this
//! end for all earlier writes, so a late completion never confirms entries that have since been overwritten.

use std::collections::VecDeque;

/// The writes of the log lane, numbered from 1 in the order of their submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct LogLane {
    submitted: u64,
    flushed: u64,
    /// For each write under way, the oldest first: all entries before this index are durable when the write
    /// is.
    pending: VecDeque<u64>,
    /// All entries before this index are known to be durable.
    durable: u64,
}

impl LogLane {
    /// A lane for a store in which all entries before index `durable` are durable.
    pub(crate) fn new(durable: u64) -> Self {
        Self { durable, ..Self::default() }
    }

    /// Returns the number of a new write. `end` is the index after the log's last entry when the write is
    /// done; a write that adds no entries does not change it.
    pub(crate) fn submit(&mut self, end: u64) -> u64 {
        self.submitted += 1;
        self.pending.push_back(end);
        self.submitted
    }

    /// The log was truncated and now ends before index `since`. No write under way makes more than that
    /// durable.
    pub(crate) fn truncate(&mut self, since: u64) {
        self.durable = self.durable.min(since);
        for end in &mut self.pending {
            *end = (*end).min(since);
        }
    }

    /// A durable snapshot covers everything before index `end`.
    pub(crate) fn cover(&mut self, end: u64) {
        self.durable = self.durable.max(end);
    }

    /// The store reports that all writes up to number `io` are durable.
    pub(crate) fn flushed_through(&mut self, io: u64) {
        assert!(
            io <= self.submitted,
            "write {io} is reported durable, but only {} were ordered",
            self.submitted
        );
        while self.flushed < io {
            self.flushed += 1;
            let end = self.pending.pop_front().expect("`pending` has every write that is not flushed");
            self.durable = self.durable.max(end);
        }
    }

    /// Renumbers the writes, beginning at the last durable one. Returns the old number of that write.
    pub(crate) fn renumber(&mut self) -> u64 {
        self.submitted -= self.flushed;
        std::mem::take(&mut self.flushed)
    }

    /// The number of the last write.
    pub(crate) fn submitted(&self) -> u64 {
        self.submitted
    }

    /// The number of the last write that is known to be durable.
    pub(crate) fn flushed(&self) -> u64 {
        self.flushed
    }

    /// The index up to which the log is durable: all entries before it are.
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_completion_confirms_nothing_that_was_overwritten() {
        let mut lane = LogLane::new(3);
        let first = lane.submit(10);
        lane.truncate(5);
        let cut = lane.submit(5);
        let second = lane.submit(7);
        lane.flushed_through(first);
        assert_eq!(lane.durable(), 5, "of the first write only what the truncation left");
        lane.flushed_through(cut);
        assert_eq!(lane.durable(), 5);
        lane.flushed_through(second);
        assert_eq!((lane.durable(), lane.flushed()), (7, 3));
    }

    #[test]
    fn one_completion_stands_for_all_before_it() {
        let mut lane = LogLane::new(0);
        lane.submit(1);
        lane.submit(2);
        let last = lane.submit(3);
        lane.flushed_through(last);
        assert_eq!(lane.durable(), 3);
        lane.flushed_through(1);
        assert_eq!(lane.flushed(), last, "and an older one that comes later says nothing new");
    }

    #[test]
    fn counted_anew_lanes_are_equal_however_many_writes_there_were_before() {
        let (mut one, mut other) = (LogLane::new(1), LogLane::new(1));
        for end in [2, 2, 3] {
            let io = one.submit(end);
            one.flushed_through(io);
        }
        let io = other.submit(3);
        other.flushed_through(io);
        one.submit(5);
        other.submit(5);
        assert_ne!(one, other);
        assert_eq!((one.renumber(), other.renumber()), (3, 1));
        assert_eq!(one, other);
        assert_eq!((one.flushed(), one.submitted()), (0, 1));
    }

    #[test]
    #[should_panic(expected = "only 1 were ordered")]
    fn a_completion_of_a_write_that_was_never_ordered_is_a_broken_store() {
        let mut lane = LogLane::new(0);
        lane.submit(1);
        lane.flushed_through(2);
    }
}
