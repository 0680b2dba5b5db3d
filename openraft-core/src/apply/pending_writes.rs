//! `PendingWrites`: proposed writes that are not applied yet. The core and the state machine's task share
//! them.
//!
//! The state machine's task answers a write when it has applied the entry at its index. If the node has lost
//! its leadership meanwhile, this may be another entry: then the write never takes effect. The core answers a
//! write when its deadline passes, or when the node ends. So a caller gets an answer even if the state
//! machine blocks, fails or panics.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft_adapters::{LogIdOf, RaftTypeConfig};
use openraft_engine::Timestamp;
use parking_lot::Mutex;

use crate::WriteError;
use crate::inbox::write_caller::{WriteCaller, WriteResult};

/// A proposed write that is not applied yet.
pub(crate) struct PendingWrite<C: RaftTypeConfig> {
    pub(crate) log_id: LogIdOf<C>,
    pub(crate) deadline: Timestamp,
    pub(crate) caller: WriteCaller<C>,
}

impl<C: RaftTypeConfig> PendingWrite<C> {
    pub(crate) fn answer(self, result: WriteResult<C>) {
        self.caller.answer(result);
    }

    /// Answers that the outcome is unknown: the write may still take effect, or has taken effect but its
    /// reply is lost.
    pub(crate) fn unknown(self, reason: &'static str) {
        self.answer(Err(WriteError::OutcomeUnknown { reason }));
    }
}

/// The writes, in ascending order of their indexes. All clones share one queue. The lock is taken once for a
/// batch, and is never held while a caller is answered.
pub(crate) struct PendingWrites<C: RaftTypeConfig>(Arc<Mutex<VecDeque<PendingWrite<C>>>>);

impl<C: RaftTypeConfig> Clone for PendingWrites<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: RaftTypeConfig> PendingWrites<C> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Adds writes in ascending index order. Returns those that were waiting at the same or later indexes:
    /// this node proposed them in an earlier leadership, and its log no longer contains them.
    pub(crate) fn push(&self, writes: Vec<PendingWrite<C>>) -> VecDeque<PendingWrite<C>> {
        let mut held = self.0.lock();
        if held.is_empty() {
            *held = writes.into();
            return VecDeque::new();
        }
        let first = writes.first().map_or(u64::MAX, |write| write.log_id.index);
        let begin = held.partition_point(|write| write.log_id.index < first);
        let replaced = held.split_off(begin);
        held.extend(writes);
        replaced
    }

    /// Removes and returns the writes up to `index`.
    pub(crate) fn take_through(&self, index: u64) -> VecDeque<PendingWrite<C>> {
        let mut held = self.0.lock();
        if held.back().is_none_or(|last| last.log_id.index <= index) {
            return std::mem::take(&mut held);
        }
        let end = held.partition_point(|write| write.log_id.index <= index);
        held.drain(..end).collect()
    }

    /// Removes and returns all writes.
    pub(crate) fn take_all(&self) -> VecDeque<PendingWrite<C>> {
        std::mem::take(&mut self.0.lock())
    }

    /// Shortens the deadlines of the writes from `index` on to `deadline`, if theirs are later. Returns
    /// whether there are any such writes.
    pub(crate) fn limit_from(&self, index: u64, deadline: Timestamp) -> bool {
        let mut held = self.0.lock();
        let begin = held.partition_point(|write| write.log_id.index < index);
        held.range_mut(begin..).for_each(|write| write.deadline = write.deadline.min(deadline));
        begin < held.len()
    }

    /// Removes and returns the writes whose deadline has passed. Also returns the earliest deadline of the
    /// others.
    pub(crate) fn take_late(&self, now: Timestamp) -> (Vec<PendingWrite<C>>, Option<Timestamp>) {
        let mut held = self.0.lock();
        let mut late = Vec::new();
        let mut earliest: Option<Timestamp> = None;
        for write in std::mem::take(&mut *held) {
            if write.deadline <= now {
                late.push(write);
            } else {
                earliest = Some(earliest.map_or(write.deadline, |known| known.min(write.deadline)));
                held.push_back(write);
            }
        }
        (late, earliest)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft_engine::LogId;
    use tokio::sync::oneshot;

    use super::*;
    use crate::T;

    fn indexes<'a>(writes: impl IntoIterator<Item = &'a PendingWrite<T>>) -> Vec<u64> {
        writes.into_iter().map(|write| write.log_id.index).collect()
    }

    #[test]
    fn each_write_is_taken_once_by_whoever_answers_it_first() {
        let pending = PendingWrites::<T>::new();
        let after = |secs| Timestamp::ZERO + Duration::from_secs(secs);
        let write = |index, secs| PendingWrite {
            log_id: LogId::new(1, 1, index),
            deadline: after(secs),
            caller: WriteCaller::One(oneshot::channel().0),
        };
        assert!(pending.push(vec![write(1, 9), write(2, 3), write(3, 5), write(4, 7)]).is_empty());
        assert!(pending.push(vec![write(5, 7)]).is_empty());
        assert_eq!(indexes(&pending.take_through(1)), [1]);
        let (late, next) = pending.take_late(after(3));
        assert_eq!((indexes(&late), next), (vec![2], Some(after(5))));
        assert!(pending.limit_from(4, after(6)) && !pending.limit_from(6, after(6)));
        let (late, next) = pending.take_late(after(5));
        assert_eq!((indexes(&late), next), (vec![3], Some(after(6))));
        assert_eq!(indexes(&pending.push(vec![write(5, 7), write(6, 7)])), [5]);
        assert_eq!(indexes(&pending.take_through(4)), [4]);
        assert_eq!(indexes(&pending.take_all()), [5, 6]);
        assert!(pending.is_empty());
        assert_eq!(pending.take_late(after(99)).1, None);
    }
}
