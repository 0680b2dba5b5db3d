//! Counts what this node sends to its peers, for an operator.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use litemap::LiteMap;
use openraft_engine::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::wire::StreamKind;

/// A [`Distribution`] has this many buckets. The last one begins at 2^30: in microseconds, that is 18
/// minutes.
const BUCKETS: usize = 32;
/// For how many different reasons a peer's refusals are counted separately. The peer chooses their text, so
/// there must be a limit.
const REASONS_MAX: usize = 16;

/// What this node sends to its peers. Clones are handles to the same counters, which begin at 0 when the
/// network is created.
#[derive(Clone)]
pub struct Traffic<NID>(Arc<Mutex<LiteMap<NID, Arc<Counters>>>>, pub(crate) Arc<AtomicU64>);

// A panic cannot leave what is behind a lock half changed.
impl<NID> UnwindSafe for Traffic<NID> {}
impl<NID> RefUnwindSafe for Traffic<NID> {}

impl<NID: NodeId> Traffic<NID> {
    /// The counters for each node that this node has ever tried to reach.
    pub fn list(&self) -> BTreeMap<NID, PeerTraffic> {
        let mut all = BTreeMap::new();
        all.extend(self.0.lock().iter().map(|(id, counters)| (*id, counters.read())));
        all
    }

    /// The bytes of the messages that peers have sent to the [server](crate::RaftSlot::with_received),
    /// excluding their replies to this node's messages.
    pub fn received_bytes(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    pub(crate) fn of(&self, id: NID) -> Arc<Counters> {
        self.0.lock().entry(id).or_default().clone()
    }
}

impl<NID> Default for Traffic<NID> {
    fn default() -> Self {
        Self(Arc::default(), Arc::default())
    }
}

impl<NID: NodeId> fmt::Debug for Traffic<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Traffic").field(&self.list()).finish()
    }
}

/// What this node sends to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerTraffic {
    /// Votes, heartbeats, leader transfers and read indexes.
    pub control: LaneTraffic,
    /// Entries of the log.
    pub append: LaneTraffic,
    /// Snapshots. [`SnapshotTransfers`](crate::SnapshotTransfers) reports the progress of each one.
    pub snapshot: LaneTraffic,
    /// How often the peer refused this node or one of its messages, by reason. After 16 reasons, all others
    /// are counted under `other reasons`.
    pub refusals: BTreeMap<String, u64>,
}

/// What this node sends to one peer for one purpose, on connections of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LaneTraffic {
    /// How many connections were opened.
    pub connections: u64,
    /// How many attempts to open a connection failed, or were refused.
    pub failures: u64,
    /// How many open connections broke.
    pub breaks: u64,
    /// How many bytes were sent, without what HTTP/2 and TLS add.
    pub bytes: u64,
    /// How many messages each write contained. The sum is the number of messages.
    pub batches: Distribution,
    /// How long the oldest message of each write had waited for it, in microseconds.
    pub waits: Distribution,
    /// How long the peer took for each answer, in microseconds. Snapshots are not among them.
    pub answers: Distribution,
}

/// A histogram. Each bucket counts the values up to a power of two.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    counts: [u64; BUCKETS],
    sum: u64,
}

impl Distribution {
    /// How many values there were.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all values.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// The largest value of each bucket, and how many values are in it. The last bucket has no largest value,
    /// which is given as `u64::MAX`.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts.iter().enumerate().map(|(bucket, count)| (upper_bound(bucket), *count))
    }

    /// The upper bound of the bucket that contains the quantile `part`. For example, 0.5 gives the median,
    /// overestimated by at most a factor of two. `None` if there were no values.
    pub fn quantile(&self, part: f64) -> Option<u64> {
        let wanted = (self.count() as f64 * part.clamp(0.0, 1.0)).ceil().max(1.0) as u64;
        let mut seen = 0;
        self.buckets().find_map(|(largest, count)| {
            seen += count;
            (seen >= wanted).then_some(largest)
        })
    }
}

fn upper_bound(bucket: usize) -> u64 {
    if bucket == BUCKETS - 1 { u64::MAX } else { 1 << bucket }
}

/// A [`Distribution`] to which several tasks add values.
#[derive(Debug, Default)]
struct Values {
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Values {
    fn add(&self, value: u64) {
        let bucket = (u64::BITS - value.saturating_sub(1).leading_zeros()) as usize;
        self.counts[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    fn add_time(&self, time: Duration) {
        self.add(time.as_micros().try_into().unwrap_or(u64::MAX));
    }

    fn read(&self) -> Distribution {
        Distribution {
            counts: self.counts.each_ref().map(|count| count.load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

/// The counters for one peer.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    by_kind: [StreamCounters; 3],
    refusals: Mutex<BTreeMap<String, u64>>,
}

/// The counters for one purpose.
#[derive(Debug, Default)]
pub(crate) struct StreamCounters {
    connections: AtomicU64,
    failures: AtomicU64,
    breaks: AtomicU64,
    bytes: AtomicU64,
    batches: Values,
    waits: Values,
    answers: Values,
}

impl Counters {
    pub(crate) fn of_kind(&self, kind: StreamKind) -> &StreamCounters {
        &self.by_kind[kind as usize]
    }

    /// The peer has refused this node, or one of its messages.
    pub(crate) fn refused(&self, reason: &str) {
        let mut refusals = self.refusals.lock();
        let reason = match refusals.len() {
            REASONS_MAX.. if !refusals.contains_key(reason) => "other reasons",
            _ => reason,
        };
        *refusals.entry(reason.to_owned()).or_default() += 1;
    }

    fn read(&self) -> PeerTraffic {
        PeerTraffic {
            control: self.of_kind(StreamKind::Control).read(),
            append: self.of_kind(StreamKind::Append).read(),
            snapshot: self.of_kind(StreamKind::Snapshot).read(),
            refusals: self.refusals.lock().clone(),
        }
    }
}

impl StreamCounters {
    pub(crate) fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn failed_to_connect(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn broke(&self) {
        self.breaks.fetch_add(1, Ordering::Relaxed);
    }

    /// The peer has answered a message after this time.
    pub(crate) fn answered(&self, after: Duration) {
        self.answers.add_time(after);
    }

    /// Records a write of `bytes`, in which `messages` messages start. The oldest of them was queued at
    /// `oldest`.
    pub(crate) fn wrote(&self, bytes: usize, messages: u64, oldest: Option<Instant>) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if let Some(oldest) = oldest {
            self.batches.add(messages);
            self.waits.add_time(oldest.elapsed());
        }
    }

    fn read(&self) -> LaneTraffic {
        LaneTraffic {
            connections: self.connections.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            breaks: self.breaks.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            batches: self.batches.read(),
            waits: self.waits.read(),
            answers: self.answers.read(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distribution_counts_each_value_in_the_bucket_up_to_the_next_power_of_two() {
        let values = Values::default();
        assert_eq!(values.read().quantile(0.5), None);
        for value in [0, 1, 2, 3, 4, 5, 1 << 30, (1 << 30) + 1, u64::MAX / 2] {
            values.add(value);
        }
        let read = values.read();
        let filled: Vec<_> = read.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(filled, [(1, 2), (2, 1), (4, 2), (8, 1), (1 << 30, 1), (u64::MAX, 2)]);
        assert_eq!(read.count(), 9);
        assert_eq!(read.sum(), 15 + (1 << 31) + 1 + u64::MAX / 2);
        assert_eq!([0.0, 0.5, 1.0].map(|part| read.quantile(part)), [Some(1), Some(4), Some(u64::MAX)]);
    }

    #[test]
    fn a_peer_with_ever_new_reasons_fills_no_memory() {
        let counters = Counters::default();
        for number in 0..100 {
            counters.refused(&format!("reason {number}"));
            counters.refused("reason 3");
        }
        let refusals = counters.read().refusals;
        assert_eq!(refusals.len(), REASONS_MAX + 1);
        assert_eq!(refusals["reason 3"], 101);
        assert_eq!(refusals["other reasons"], 84);
    }
}
