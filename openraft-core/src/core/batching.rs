//! `Batching`: whether the writes that wait are proposed now, or the core first lets more of them come.
//!
//! Each batch costs a write to the log and a message to every follower, so a few large batches are cheaper
//! than many small ones. A caller that is alone is never delayed. The first row that applies decides:
//!
//! | situation | step |
//! |---|---|
//! | a batch is under way, and the last one was short | wait for it, unless the next one is full |
//! | the log is on a disk, and other callers are about to write or wait for answers | yield while writes arrive |
//! | other callers are about to write | yield once |
//! | otherwise | propose |

use std::time::Duration;

use openraft_adapters::Tuning;
use openraft_engine::Timestamp;

/// The longest time of a short batch, apart from the processor time for each of its writes. A thread needs
/// about as long to wake up, so no caller notices the wait for such a batch.
const SHORT_BATCH: Duration = Duration::from_micros(100);
const SHORT_BATCH_FOR_EACH_WRITE: Duration = Duration::from_nanos(500);

/// Writes stop waiting for the batch before them when this time has passed since it was proposed.
const LONG_BATCH: Duration = Duration::from_millis(1);

/// The core does not yield to further writes after this time, because answers of followers and heartbeats
/// wait too.
const LONGEST_YIELD: Duration = Duration::from_millis(1);

/// What the core does with the writes that wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Propose,
    /// Let the ready tasks run once, then propose. The first write wakes the core, and the runtime runs the
    /// core before the other callers.
    YieldOnce,
    /// Let the ready tasks run, and the runtime poll its sockets, as long as [`Batching::yields_again`] says
    /// so. Then propose.
    YieldWhileWritesArrive,
    /// Propose when the batch before is applied, at the latest at this time.
    WaitUntil(Timestamp),
}

/// The writes that the core knows of at the beginning of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writes {
    /// How many calls wait to be proposed.
    pub(super) requests: usize,
    /// How many proposals these have.
    pub(super) proposals: usize,
    /// Whether earlier writes wait to be applied.
    pub(super) are_under_way: bool,
}

/// What the core has learnt from its last batches.
#[derive(Debug)]
pub(super) struct Batching {
    /// This many requests are a full batch.
    full: usize,
    /// The batch that is not applied yet. If there are several, the first one.
    batch: Option<Batch>,
    /// Whether the last batch took only a short time.
    batches_are_short: bool,
    /// Whether the last batch was not durable yet at the end of the turn that proposed it, as with any log on
    /// a disk.
    appends_take_time: bool,
    /// How many entries were applied together last. About as many callers may be about to write again.
    answered: usize,
}

/// A batch of writes, from its proposal until it is applied.
#[derive(Clone, Copy, Debug)]
struct Batch {
    /// The index after its last entry.
    end: u64,
    began: Timestamp,
    /// The batch counts as short if it takes no longer than this.
    short: Duration,
}

impl Batching {
    pub(super) fn new(full: usize) -> Self {
        Self { full, batch: None, batches_are_short: false, appends_take_time: false, answered: 0 }
    }

    /// Decides at the beginning of a turn. Callers that were answered are expected for one turn only.
    #[inline]
    pub(super) fn next_step(&mut self, writes: Writes) -> Step {
        if let Some(until) = self.waits_until(writes.requests) {
            return Step::WaitUntil(until);
        }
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

    /// If this many `requests` must wait for the batch before them: until when at most.
    #[inline]
    pub(super) fn waits_until(&self, requests: usize) -> Option<Timestamp> {
        let waits = self.batches_are_short && !self.is_full(requests) && Tuning::WaitForShortBatch.is_on();
        self.batch.filter(|_| waits).map(|batch| batch.began + LONG_BATCH)
    }

    /// Whether this many `requests` gain nothing by waiting for more.
    #[inline]
    pub(super) fn is_full(&self, requests: usize) -> bool {
        requests >= self.full
    }

    /// Whether the core goes on yielding, if its last yield has brought `arrived` requests and the first was
    /// `elapsed` ago.
    pub(super) fn yields_again(arrived: usize, elapsed: Duration) -> bool {
        arrived > 0 && elapsed < LONGEST_YIELD
    }

    /// The leader has proposed `count` entries, which end before the index `end`.
    #[inline]
    pub(super) fn proposed(&mut self, now: Timestamp, end: u64, count: u32) {
        let short = SHORT_BATCH + SHORT_BATCH_FOR_EACH_WRITE * count;
        self.batch.get_or_insert(Batch { end, began: now, short });
    }

    /// The leader has applied `count` entries together.
    #[inline]
    pub(super) fn answered(&mut self, count: usize) {
        self.answered = count;
    }

    /// Notes at the end of a turn how far the batch has come. `flushed` and `applied` are the indexes after
    /// the last such entries. `applied` is `None` if this node no longer leads, so that nothing waits for its
    /// batch.
    #[inline]
    pub(super) fn end_turn(&mut self, now: Timestamp, flushed: u64, applied: Option<u64>) {
        let Some(Batch { end, began, short }) = self.batch else { return };
        if began == now {
            self.appends_take_time = flushed < end;
        }
        let is_late = now.since(began) > short || now.since(began) >= LONG_BATCH;
        if is_late || applied.is_none_or(|applied| applied >= end) {
            (self.batch, self.batches_are_short) = (None, !is_late);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 8;

    fn at(micros: u64) -> Timestamp {
        Timestamp::from_nanos(micros * 1_000)
    }

    fn writes(requests: usize) -> Writes {
        Writes { requests, proposals: requests, are_under_way: false }
    }

    /// After a batch of two entries that was durable at once, and applied after `took` microseconds.
    fn in_memory(took: u64) -> Batching {
        let mut batching = Batching::new(FULL);
        batching.proposed(at(0), 2, 2);
        batching.end_turn(at(0), 2, Some(0));
        batching.end_turn(at(took), 2, Some(2));
        batching
    }

    /// After a batch of two entries whose sync took half a millisecond.
    fn on_disk() -> Batching {
        let mut batching = Batching::new(FULL);
        batching.proposed(at(0), 2, 2);
        batching.end_turn(at(0), 0, Some(0));
        batching.end_turn(at(500), 2, Some(2));
        batching
    }

    #[test]
    fn a_caller_that_is_alone_is_never_delayed() {
        for mut batching in [Batching::new(FULL), in_memory(10), on_disk()] {
            batching.answered(1);
            assert_eq!(batching.next_step(writes(1)), Step::Propose);
        }
    }

    #[test]
    fn callers_that_were_answered_together_are_expected_for_one_turn() {
        for (mut batching, step) in
            [(in_memory(10), Step::YieldOnce), (on_disk(), Step::YieldWhileWritesArrive)]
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
        assert_eq!(in_memory(10).next_step(beside_others), Step::Propose);
    }

    #[test]
    fn yielding_ends_when_nothing_arrives_or_after_a_millisecond() {
        let again = |arrived, micros| Batching::yields_again(arrived, Duration::from_micros(micros));
        assert_eq!([again(1, 999), again(0, 0), again(1, 1_000)], [true, false, false]);
    }

    #[test]
    fn writes_wait_for_a_batch_only_if_the_last_one_was_short_and_they_are_no_full_one() {
        let step = |took, requests| {
            let mut batching = in_memory(took);
            batching.proposed(at(2_000), 3, 1);
            batching.next_step(writes(requests))
        };
        assert_eq!(step(101, FULL - 1), Step::WaitUntil(at(3_000)));
        assert_eq!([step(102, 1), step(101, FULL)], [Step::Propose; 2]);
    }

    #[test]
    fn the_wait_ends_when_the_batch_is_applied_or_late_or_the_leadership_is_lost() {
        let waits = |count, after: u64, applied| {
            let mut batching = in_memory(10);
            batching.proposed(at(2_000), 2 + u64::from(count), count);
            batching.end_turn(at(2_000 + after), 2, applied);
            batching.waits_until(1).is_some()
        };
        assert!(waits(1, 50, Some(2)));
        assert!(!waits(1, 50, Some(3)) && !waits(1, 101, Some(2)) && !waits(1, 50, None));
        assert!(waits(10_000, 999, Some(2)));
        assert!(!waits(10_000, 1_000, Some(2)), "however large the batch, the wait ends at its deadline");
    }
}
