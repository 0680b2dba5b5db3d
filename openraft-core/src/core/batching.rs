//! `Batching`: decides whether the queued writes are proposed now, or the core first waits for more.
//!
//! Each batch costs a write to the log and a message to every follower, so a few large batches are cheaper
//! than many small ones. A lone caller is never delayed. The first matching row decides:
//!
//! | situation | step |
//! |---|---|
//! | the log is on a disk, and other callers are about to write or wait for answers | yield while writes arrive |
//! | other callers are about to write | yield once |
//! | otherwise | propose |

use std::time::Duration;

use openraft_adapters::Tuning;

/// The longest time for which the core yields to further writes, because follower replies and heartbeats are
/// waiting too.
const MAX_YIELD: Duration = Duration::from_millis(1);

/// What the core does with the queued writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Propose,
    /// Let the ready tasks run once, then propose. The first write wakes the core, and the runtime runs the
    /// core before the other callers.
    YieldOnce,
    /// Let the ready tasks run, and the runtime poll its sockets, as long as [`Batching::yields_again`] says
    /// so. Then propose.
    YieldWhileWritesArrive,
}

/// The writes that the core knows of at the beginning of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writes {
    /// How many calls wait to be proposed.
    pub(super) requests: usize,
    /// How many proposals those calls contain.
    pub(super) proposals: usize,
    /// Whether earlier writes wait to be applied.
    pub(super) are_under_way: bool,
}

/// What the core has learned from its recent batches.
#[derive(Debug)]
pub(super) struct Batching {
    /// This many requests are a full batch.
    full: usize,
    /// The index after the last entry that this turn has proposed, if it has proposed any.
    proposed_end: Option<u64>,
    /// Whether the last batch was not durable yet at the end of the turn that proposed it, as with any log on
    /// a disk.
    appends_take_time: bool,
    /// How many entries were in the last applied batch. About as many callers may be about to write again.
    answered: usize,
}

impl Batching {
    pub(super) fn new(full: usize) -> Self {
        Self { full, proposed_end: None, appends_take_time: false, answered: 0 }
    }

    /// Decides at the beginning of a turn. Callers that were answered are expected for one turn only.
    #[inline]
    pub(super) fn next_step(&mut self, writes: Writes) -> Step {
        let more_expected = writes.proposals < std::mem::take(&mut self.answered);
        if writes.requests == 0 {
            Step::Propose
        } else if self.appends_take_time
            && (more_expected || writes.are_under_way)
            && Tuning::YieldWhileWritesArrive.is_on()
        {
            Step::YieldWhileWritesArrive
        } else if more_expected && Tuning::YieldOnce.is_on() {
            Step::YieldOnce
        } else {
            Step::Propose
        }
    }

    /// Whether this many `requests` gain nothing by waiting for more.
    #[inline]
    pub(super) fn is_full(&self, requests: usize) -> bool {
        requests >= self.full
    }

    /// Whether the core keeps yielding, given that the last yield brought `arrived` requests and the first
    /// yield was `elapsed` ago.
    pub(super) fn yields_again(arrived: usize, elapsed: Duration) -> bool {
        arrived > 0 && elapsed < MAX_YIELD
    }

    /// The leader has proposed entries, which end before the index `end`.
    #[inline]
    pub(super) fn proposed(&mut self, end: u64) {
        self.proposed_end = Some(end);
    }

    /// The leader has applied `count` entries together.
    #[inline]
    pub(super) fn answered(&mut self, count: usize) {
        self.answered = count;
    }

    /// Records at the end of a turn whether its batch is already durable. `flushed` is the index after the
    /// last durable entry.
    #[inline]
    pub(super) fn end_turn(&mut self, flushed: u64) {
        if let Some(end) = self.proposed_end.take() {
            self.appends_take_time = flushed < end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 8;

    fn writes(requests: usize) -> Writes {
        Writes { requests, proposals: requests, are_under_way: false }
    }

    /// After a batch of two entries that was durable at once.
    fn in_memory() -> Batching {
        let mut batching = Batching::new(FULL);
        batching.proposed(2);
        batching.end_turn(2);
        batching
    }

    /// After a batch of two entries that was durable only in a later turn.
    fn on_disk() -> Batching {
        let mut batching = Batching::new(FULL);
        batching.proposed(2);
        batching.end_turn(0);
        batching.end_turn(2);
        batching
    }

    #[test]
    fn a_caller_that_is_alone_is_never_delayed() {
        for mut batching in [Batching::new(FULL), in_memory(), on_disk()] {
            batching.answered(1);
            assert_eq!(batching.next_step(writes(1)), Step::Propose);
        }
    }

    #[test]
    fn callers_that_were_answered_together_are_expected_for_one_turn() {
        for (mut batching, step) in
            [(in_memory(), Step::YieldOnce), (on_disk(), Step::YieldWhileWritesArrive)]
        {
            batching.answered(2);
            assert_eq!([1, 1].map(|count| batching.next_step(writes(count))), [step, Step::Propose]);
            batching.answered(2);
            assert_eq!([0, 1].map(|count| batching.next_step(writes(count))), [Step::Propose; 2]);
            batching.answered(2);
            let one_call_for_both = Writes { proposals: 2, ..writes(1) };
            assert_eq!(batching.next_step(one_call_for_both), Step::Propose);
        }
    }

    #[test]
    fn writes_under_way_are_a_reason_to_yield_only_with_a_log_on_disk() {
        let beside_others = Writes { are_under_way: true, ..writes(1) };
        assert_eq!(on_disk().next_step(beside_others), Step::YieldWhileWritesArrive);
        assert_eq!(in_memory().next_step(beside_others), Step::Propose);
    }

    #[test]
    fn yielding_ends_when_nothing_arrives_or_after_a_millisecond() {
        let again = |arrived, micros| Batching::yields_again(arrived, Duration::from_micros(micros));
        assert_eq!([again(1, 999), again(0, 0), again(1, 1_000)], [true, false, false]);
    }
}
