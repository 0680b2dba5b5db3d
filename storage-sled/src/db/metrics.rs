//! Counters of the writer, for operators and tests.

use std::sync::atomic::{AtomicU64, Ordering};

/// What the writer has done since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SledMetrics {
    /// The number of rounds. Each round takes the queued writes and makes them durable together.
    pub rounds: u64,
    /// The number of writes that were made durable.
    pub submissions: u64,
    /// The number of atomic batches that were passed to sled.
    pub batches: u64,
    /// The number of `fdatasync` calls on sled's file.
    pub barriers: u64,
    /// The size of all keys and values that were passed to sled, in bytes.
    pub payload_bytes: u64,
    /// How many bytes sled's log has grown. Divided by `payload_bytes`, this is the write amplification.
    pub log_bytes: u64,
    /// The largest growth of sled's log between two `fdatasync` calls, in bytes. It must stay below the segment
    /// size.
    pub log_bytes_between_barriers_max: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) rounds: AtomicU64,
    pub(crate) submissions: AtomicU64,
    pub(crate) batches: AtomicU64,
    pub(crate) barriers: AtomicU64,
    pub(crate) payload_bytes: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) log_bytes_between_barriers_max: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> SledMetrics {
        SledMetrics {
            rounds: self.rounds.load(Ordering::Relaxed),
            submissions: self.submissions.load(Ordering::Relaxed),
            batches: self.batches.load(Ordering::Relaxed),
            barriers: self.barriers.load(Ordering::Relaxed),
            payload_bytes: self.payload_bytes.load(Ordering::Relaxed),
            log_bytes: self.log_bytes.load(Ordering::Relaxed),
            log_bytes_between_barriers_max: self.log_bytes_between_barriers_max.load(Ordering::Relaxed),
        }
    }
}
