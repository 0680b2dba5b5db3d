//! How long writes take on the leader: until they are committed, and then until they are applied.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_adapters::{Durations, Env};
use openraft_engine::Timestamp;

/// How long the writes took that this node has proposed as the leader. See
/// [`Raft::write_times`](crate::Raft::write_times).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteTimes {
    /// From the proposal to the moment when the leader knew that a quorum had the write.
    pub commit: TimeCounts,
    /// From then on until the state machine had applied it.
    pub apply: TimeCounts,
}

/// A histogram of write latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeCounts {
    /// For each bucket, its upper limit and the number of writes above the previous limit and up to this one.
    /// The last limit is [`Duration::MAX`].
    pub counts: Vec<(Duration, u64)>,
    /// The sum of all latencies.
    pub sum: Duration,
}

impl From<&Durations> for TimeCounts {
    fn from(durations: &Durations) -> Self {
        Self { counts: durations.buckets().collect(), sum: durations.sum() }
    }
}

/// Follows one write through the leader's core. Both methods run on the core's task, and must not block.
pub trait WriteObserver: Send + Sync {
    /// The write has become a log entry.
    fn proposed(&self, now: Timestamp);

    /// A quorum has the entry, and it is about to be applied. This is not called if the node loses its leadership first.
    fn committed(&self, now: Timestamp);
}

/// The commit and apply histograms. They are allocated lazily, because most groups of a node are idle.
#[derive(Clone, Default)]
pub(crate) struct WriteCounters(Arc<OnceLock<Box<Histograms>>>);

#[derive(Default)]
struct Histograms {
    commit: Durations,
    apply: Durations,
}

impl WriteCounters {
    pub(crate) fn read(&self) -> WriteTimes {
        let empty = Histograms::default();
        let histograms = self.0.get().map_or(&empty, Box::as_ref);
        WriteTimes { commit: (&histograms.commit).into(), apply: (&histograms.apply).into() }
    }

    fn histograms(&self) -> &Histograms {
        self.0.get_or_init(Box::default)
    }
}

/// Times the batches of writes that are in flight.
#[derive(Default)]
pub(crate) struct Stopwatch {
    proposed: VecDeque<Batch>,
    committed: VecDeque<Batch>,
    /// The observers of uncommitted writes, with the indexes of their entries in ascending order.
    observers: VecDeque<(u64, Arc<dyn WriteObserver>)>,
}

#[derive(Clone, Copy)]
struct Batch {
    /// The index after its last entry.
    end: u64,
    writes: u64,
    since: Timestamp,
}

impl Stopwatch {
    /// The leader has proposed a batch that ends before the index `end`.
    pub(crate) fn start(&mut self, now: Timestamp, end: u64, writes: u64) {
        self.proposed.push_back(Batch { end, writes, since: now });
    }

    /// The leader is proposing the write of `observer` at `index`.
    pub(crate) fn observe(&mut self, now: Timestamp, index: u64, observer: Arc<dyn WriteObserver>) {
        observer.proposed(now);
        self.observers.push_back((index, observer));
    }

    /// Tells the observers of the entries before `committed`. Call this before those entries are applied, because their callers
    /// may return at any time after that.
    pub(crate) fn notify_observers(&mut self, env: &Env, committed: u64) {
        let mut now = None;
        while let Some((_, observer)) = self.observers.pop_front_if(|(index, _)| *index < committed) {
            observer.committed(*now.get_or_insert_with(|| env.now()));
        }
    }

    /// All entries before `committed` are committed, and those before `applied` are applied. Their times are added to the
    /// counters of the replica, and to those of its node.
    pub(crate) fn advance(
        &mut self,
        of_replica: &WriteCounters,
        of_node: Option<&WriteCounters>,
        now: Timestamp,
        committed: u64,
        applied: u64,
    ) {
        let all_counters = [Some(of_replica), of_node];
        while let Some(batch) = self.proposed.pop_front_if(|batch| batch.end <= committed) {
            for counters in all_counters.into_iter().flatten() {
                counters.histograms().commit.add(batch.writes, now.since(batch.since));
            }
            self.committed.push_back(Batch { since: now, ..batch });
        }
        while let Some(batch) = self.committed.pop_front_if(|batch| batch.end <= applied) {
            for counters in all_counters.into_iter().flatten() {
                counters.histograms().apply.add(batch.writes, now.since(batch.since));
            }
        }
    }

    /// Forgets all batches and frees their memory. Called when this node is idle, or no longer leads, so that
    /// its entries may be replaced.
    pub(crate) fn stop(&mut self) {
        self.proposed = VecDeque::new();
        self.committed = VecDeque::new();
        self.observers = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn each_write_counts_with_the_time_of_its_batch() {
        let counted = WriteCounters::default();
        let mut stopwatch = Stopwatch::default();
        stopwatch.start(at(0), 5, 3);
        stopwatch.start(at(1), 7, 2);
        stopwatch.advance(&counted, None, at(2), 6, 5);
        stopwatch.advance(&counted, None, at(4), 7, 5);
        stopwatch.advance(&counted, None, at(9), 7, 7);
        let WriteTimes { commit, apply } = counted.read();
        let some = |times: &TimeCounts| -> Vec<(u128, u64)> {
            let some = times.counts.iter().filter(|(_, count)| *count > 0);
            some.map(|(limit, count)| (limit.as_micros(), *count)).collect()
        };
        assert_eq!((some(&commit), commit.sum), (vec![(3_200, 5)], Duration::from_millis(3 * 2 + 2 * 3)));
        assert_eq!((some(&apply), apply.sum), (vec![(100, 3), (6_400, 2)], Duration::from_millis(2 * 5)));
    }

    #[test]
    fn what_a_deposed_leader_proposed_is_not_counted() {
        let counted = WriteCounters::default();
        let mut stopwatch = Stopwatch::default();
        stopwatch.start(at(0), 5, 3);
        stopwatch.stop();
        stopwatch.advance(&counted, None, at(2), 6, 6);
        assert!(counted.read().commit.counts.iter().all(|(_, count)| *count == 0));
    }

    #[test]
    fn reading_the_times_of_an_idle_replica_leaves_them_unallocated() {
        let counted = WriteCounters::default();
        assert!(!counted.read().commit.counts.is_empty());
        assert!(counted.0.get().is_none());
    }
}
