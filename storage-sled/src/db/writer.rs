//! The writer: the only thread that changes the database.
//!
//! It works in rounds (group commit). Each round takes the queued writes and passes them to sled in atomic
//! batches. It then calls sled's flush and one barrier (`fdatasync`), raises the high-water mark, and completes
//! the writes in order.
//!
//! **At most one segment is written between two barriers.** sled relies on this to survive a power failure, in
//! two ways. First, it overwrites a freed segment as soon as the segment with the moved data is synced, but it
//! uses its own sync, which is weaker than the barrier. Second, its recovery looks for incomplete writes only in
//! the last segments, which it finds through the header of the newest one. So the writer splits a round into
//! batches of 1/32 of a segment, and checks after each batch how much sled's log has grown. If that is more than
//! 1/8 of a segment, it issues a barrier before the next batch.
//! [`SledMetrics::log_bytes_between_barriers_max`](crate::SledMetrics) shows the largest growth so far.
//!
//! **Nothing is written while the disk is nearly full.** sled never recovers from running out of space.
//!
//! **Nothing is written after a failure.** The kernel may mark a page as clean although writing it failed, and
//! a second sync then succeeds without writing it. All queued and later writes fail with the first cause.

use std::collections::BTreeMap;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use openraft_adapters::{IoFlushed, StorageError, panic_text};

use super::high_water_mark::{HighWaterMark, Latest};
use super::metrics::Counters;
use super::queue::{Submission, Taken, WhenEmpty, Work, Write};
use super::shared::{Frozen, Limits, SharedStore};
use super::tally::Tally;
use super::{format, old_data};
use crate::directory::{disk, names};

/// The maximum size of a round, in bytes and in submissions. This limits how long the first submission waits for
/// the last.
const ROUND_BYTES: u64 = 2 << 20;
const ROUND_SUBMISSIONS: usize = 4096;

/// The keys that one atomic batch changes. A later change of a key replaces the earlier one.
#[derive(Default)]
struct WriteSet {
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The total size of all inserted and removed keys and values, including those that a later change replaced.
    /// Removed values count too, because a removal rewrites as much of sled's tree as an insertion.
    bytes: usize,
}

impl WriteSet {
    fn add(&mut self, (key, value): Write, limits: &Limits) {
        // A removed value is usually a log record or a snapshot chunk, so assume that size.
        self.bytes += key.len() + value.as_ref().map_or(limits.part_bytes, Vec::len);
        self.writes.insert(key, value);
    }

    fn is_full(&self, limits: &Limits) -> bool {
        self.bytes >= limits.batch_bytes || self.writes.len() >= limits.batch_keys
    }
}

pub(crate) struct Writer {
    shared: Arc<SharedStore>,
    set: WriteSet,
    /// sled's count of log bytes at the last barrier.
    barrier_at: u64,
    /// Whether sled may still contain logs and snapshots left over from an upgrade.
    old_data: bool,
    /// The tally of all batches that were passed to sled.
    tally: Tally,
    high_water_mark: HighWaterMark,
}

impl Writer {
    /// Makes everything in the database durable. This is always necessary: if an earlier process was killed,
    /// some of its data may exist only in the page cache, and the store is about to rely on that data.
    ///
    /// `latest` is a high-water mark that the database agrees with. Without one, the tally and the mark are
    /// rebuilt from the database's content.
    pub(crate) fn open(shared: Arc<SharedStore>, latest: Option<Latest>) -> Result<Self, StorageError> {
        let db = shared.db();
        let disk = &*shared.disk;
        let dir = &shared.dir;
        let failed = |cause| StorageError::new(format!("writing to {}", shared.file()), &cause);
        let tally = if latest.is_some() { Tally::stored(&db) } else { Tally::recomputed(&db) };
        if latest.is_none() {
            db.insert(format::TALLY, tally.sealed()).map_err(failed)?;
        }
        db.flush().map_err(failed)?;
        shared.sync()?;
        let high_water_mark = match latest {
            Some(latest) => HighWaterMark::open(disk, dir, latest),
            None => HighWaterMark::create(disk, dir, tally.batches),
        };
        let high_water_mark = high_water_mark.map_err(|cause| high_water_mark_failed(&shared, &cause))?;
        let barrier_at = shared.position();
        let mut writer =
            Self { shared, set: WriteSet::default(), barrier_at, old_data: false, tally, high_water_mark };
        writer.record_high_water_mark()?;
        Ok(writer)
    }

    /// Runs until the store is closed.
    pub(crate) fn run(mut self) {
        loop {
            let when_empty = if self.old_data { WhenEmpty::Idle } else { WhenEmpty::Block };
            match self.shared.queue.take(ROUND_BYTES, ROUND_SUBMISSIONS, when_empty) {
                Taken::Submissions(submissions) => self.run_round(submissions),
                Taken::Idle => {
                    // If this fails, the queue keeps the error, and the next round returns it.
                    self.old_data = self.unless_failed(Self::remove_old_data).unwrap_or(false);
                }
                Taken::Closed => return,
            }
        }
    }

    /// Executes one round and completes all its writes, with an error if the round fails or panics.
    fn run_round(&mut self, submissions: Vec<Submission>) {
        let count = submissions.len();
        let mut completions = Vec::with_capacity(count);
        let mut work = Vec::with_capacity(count);
        for submission in submissions {
            completions.extend(submission.flushed);
            work.push(submission.work);
        }
        let result = self.unless_failed(|writer| writer.round(work));
        for completion in completions {
            complete(completion, result.clone());
        }
    }

    /// Runs `step`, unless the store has already failed. If `step` fails or panics, marks the store as failed.
    fn unless_failed<R>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        if let Some(cause) = self.shared.queue.failure() {
            return Err(cause);
        }
        // sled returns an error for most disk failures, but panics for some.
        let result = catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(|panic| {
            Err(StorageError::message(self.action(), format!("the writer panicked: {}", panic_text(&*panic))))
        });
        if let Err(cause) = &result {
            fail(&self.shared, cause);
        }
        result
    }

    /// Applies the writes of one round and makes them durable.
    fn round(&mut self, work: Vec<Work>) -> Result<(), StorageError> {
        let count = work.len();
        for work in work {
            match work {
                Work::RemoveOldData => self.old_data = true,
                Work::Keys(writes) => {
                    if self.set.bytes > self.shared.limits.batch_bytes / 2 {
                        self.finish_batch()?;
                    }
                    for write in writes {
                        self.set.add(write, &self.shared.limits);
                    }
                    self.batch_if_full()?;
                }
            }
        }
        self.finish_batch()?;
        self.barrier()?;
        self.record_high_water_mark()?;
        let counters = &self.shared.counters;
        Counters::add(&counters.submissions, count as u64);
        Counters::add(&counters.rounds, 1);
        Ok(())
    }

    /// Removes one batch of the logs and snapshots that are still in sled. No caller waits for this, so it needs
    /// no barrier. Returns whether there may be more.
    fn remove_old_data(&mut self) -> Result<bool, StorageError> {
        let removable = old_data::removable(&self.shared.db(), &self.shared.limits);
        let keys = removable.map_err(|e| self.failed(&e))?;
        let more = !keys.is_empty();
        for write in keys {
            self.set.add(write, &self.shared.limits);
        }
        self.finish_batch()?;
        Ok(more)
    }

    fn batch_if_full(&mut self) -> Result<(), StorageError> {
        if self.set.is_full(&self.shared.limits) { self.finish_batch() } else { Ok(()) }
    }

    /// Passes the changes in `set` to sled as one atomic batch.
    fn finish_batch(&mut self) -> Result<(), StorageError> {
        let set = mem::take(&mut self.set);
        if set.writes.is_empty() {
            return Ok(());
        }
        let needed_bytes = self.shared.limits.min_free_space();
        if self.shared.free_space() < needed_bytes {
            self.shared.ballast.release();
            self.shared.wait_for_free_space(disk::free_space, needed_bytes)?;
        }
        let counters = &self.shared.counters;
        Counters::add(&counters.batches, 1);
        Counters::add(&counters.payload_bytes, set.bytes as u64);
        let mut writes = Vec::from_iter(set.writes);
        if self.tally.count(&self.shared.db(), &writes).map_err(|e| self.failed(&e))? {
            writes.push((format::TALLY.to_vec(), Some(self.tally.sealed())));
        }
        self.shared.db().apply_batch(writes).map_err(|e| self.failed(&e))?;
        self.flush()?;
        if self.shared.position().saturating_sub(self.barrier_at) > self.shared.limits.barrier_bytes {
            self.barrier()?;
        }
        Ok(())
    }

    /// Must be called only when all batches are durable.
    fn record_high_water_mark(&mut self) -> Result<(), StorageError> {
        self.high_water_mark
            .record(self.tally.batches)
            .map_err(|cause| high_water_mark_failed(&self.shared, &cause))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.shared.db().flush().map_err(|e| self.failed(&e))?;
        Ok(())
    }

    /// Makes everything that was passed to sled survive a power failure.
    fn barrier(&mut self) -> Result<(), StorageError> {
        let position = self.shared.position();
        if position == self.barrier_at {
            return Ok(());
        }
        self.shared.sync()?;
        let counters = &self.shared.counters;
        let grown = position.saturating_sub(self.barrier_at);
        Counters::add(&counters.barriers, 1);
        Counters::add(&counters.log_bytes, grown);
        counters.log_bytes_between_barriers_max.fetch_max(grown, std::sync::atomic::Ordering::Relaxed);
        if grown > self.shared.limits.segment_bytes {
            tracing::warn!(grown, "one batch made sled write more than a segment between syncs");
        }
        self.barrier_at = position;
        Ok(())
    }

    fn action(&self) -> String {
        format!("writing to {}", self.shared.file())
    }

    fn failed(&self, cause: &sled::Error) -> StorageError {
        StorageError::new(self.action(), cause)
    }
}

fn high_water_mark_failed(shared: &SharedStore, cause: &std::io::Error) -> StorageError {
    StorageError::new(format!("writing to {}", shared.dir.join(names::HIGH_WATER_MARK_FILE).display()), cause)
}

fn fail(shared: &SharedStore, cause: &StorageError) {
    tracing::error!(dir = %shared.dir.display(), %cause, "the store has failed and accepts no more writes");
    shared.queue.fail(cause);
}

fn complete(completion: IoFlushed, result: Result<(), StorageError>) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| completion.done(result))) {
        tracing::error!(panic = panic_text(&*panic), "a write's completion callback panicked");
    }
}

/// Runs instead of the writer in a frozen store, until the store is closed.
pub(crate) fn refuse_frozen(shared: &SharedStore, frozen: Frozen) {
    let refusal = frozen.refusal(&shared.dir);
    match frozen {
        // A failed write stops the node. So delay the failure until a restart could upgrade the store, and let
        // the node serve what it has until then.
        Frozen::BeforeUpgrade { needed } => {
            let waited = shared.wait_for_free_space(disk::free_space_for_files, needed);
            refuse_after(shared, &waited.err().unwrap_or(refusal));
        }
        Frozen::ReadOnly => refuse(shared, &refusal),
    }
}

/// Runs instead of a writer that could not start, until the store is closed.
pub(crate) fn refuse_after(shared: &SharedStore, cause: &StorageError) {
    fail(shared, cause);
    refuse(shared, cause);
}

fn refuse(shared: &SharedStore, cause: &StorageError) {
    while let Taken::Submissions(submissions) =
        shared.queue.take(ROUND_BYTES, ROUND_SUBMISSIONS, WhenEmpty::Block)
    {
        for completion in submissions.into_iter().filter_map(|submission| submission.flushed) {
            complete(completion, Err(cause.clone()));
        }
    }
}
