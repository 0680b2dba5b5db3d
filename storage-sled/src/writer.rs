//! The writer: the only thread that changes the database.
//!
//! It works in rounds. In each round, it takes the writes that wait, and passes them to sled in atomic batches. Then it
//! calls sled's flush and one barrier (`fdatasync`), and completes the writes in order.
//!
//! **At most one segment is written between two barriers.** sled depends on this after a power failure, in two ways.
//! First, it overwrites a freed segment as soon as the segment with the moved data was synced, but only with sled's own
//! sync, which is weaker than the barrier. Second, when sled recovers, it looks for incomplete writes only in the last
//! segments, which it finds with the header of the newest one. So the writer divides a round into batches of a 32nd of
//! a segment. After each batch it reads how much sled's log has grown. If this is more than an eighth of a segment, a
//! barrier comes before the next batch. [`SledMetrics::log_bytes_between_barriers_max`](crate::SledMetrics) shows the
//! greatest growth so far.
//!
//! **While the disk has little room, nothing is written.** sled never recovers from a write that finds none.
//!
//! **After a failure, nothing more is written,** because the system may treat a page that could not be written as
//! clean, and then a second sync succeeds without writing it. All writes that wait, and all later ones, fail with the
//! first cause.

use std::collections::BTreeMap;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{StorageError, panic_text};

use crate::metrics::Counters;
use crate::old_data;
use crate::queue::{Submission, Taken, Work, Write};
use crate::shared::{Limits, SharedStore};

/// The most bytes, and the most submissions, in one round. They limit how long the first submission waits for the last.
const ROUND_BYTES: u64 = 2 << 20;
const ROUND_SUBMISSIONS: usize = 4096;
/// The pause before the writer looks again whether the disk has room.
const ROOM_PAUSE: Duration = Duration::from_millis(500);

/// The keys that one atomic batch changes. A later change of a key replaces the earlier one.
#[derive(Default)]
struct WriteSet {
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// The size of all keys and values that were put or removed, also of those that were replaced later. Removed values
    /// count too: to remove a value, sled rewrites as much of its tree as to insert it.
    bytes: usize,
}

impl WriteSet {
    fn add(&mut self, (key, value): Write, limits: &Limits) {
        // What is removed is usually a record of a log or a chunk of a snapshot.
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
    /// There may be logs and snapshots in sled that are not needed any more.
    old_data: bool,
    /// Set when the store is open. Opening it does not wait: it reports that there is no room.
    waits_for_room: bool,
}

impl Writer {
    pub(crate) fn new(shared: Arc<SharedStore>) -> Self {
        let barrier_at = shared.position();
        Self { shared, set: WriteSet::default(), barrier_at, old_data: false, waits_for_room: false }
    }

    /// Makes everything in the database durable. This is always necessary: if an earlier process was killed, some of its data
    /// may be only in the page cache, and from now on this data counts as stored.
    pub(crate) fn finish_open(&mut self) -> Result<(), StorageError> {
        self.flush()?;
        self.shared.sync()?;
        self.barrier_at = self.shared.position();
        Ok(())
    }

    /// Runs until the store is closed.
    pub(crate) fn run(mut self) {
        self.waits_for_room = true;
        loop {
            match self.shared.queue.take(ROUND_BYTES, ROUND_SUBMISSIONS, self.old_data) {
                Taken::Submissions(submissions) => self.guarded(submissions),
                Taken::Idle => {
                    // If this fails, the queue keeps the error, and the next round returns it.
                    self.old_data = self.unless_failed(Self::remove_old_data).unwrap_or(false);
                }
                Taken::Closed => return,
            }
        }
    }

    /// Carries out one round. Every write is completed, with an error if the round fails or panics.
    fn guarded(&mut self, submissions: Vec<Submission>) {
        let count = submissions.len();
        let mut completions = Vec::with_capacity(count);
        let mut work = Vec::with_capacity(count);
        for submission in submissions {
            completions.extend(submission.flushed);
            work.push(submission.work);
        }
        let result = self.unless_failed(|writer| writer.round(work));
        for completion in completions {
            let outcome = result.clone();
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| completion.done(outcome))) {
                tracing::error!(panic = panic_text(&*panic), "the completion of a write panicked");
            }
        }
    }

    /// Carries out `step`, unless the store has failed before. If `step` fails or panics, the store has failed.
    fn unless_failed<R>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        if let Some(cause) = self.shared.queue.failure() {
            return Err(cause);
        }
        // sled returns an error for most failures of the disk, but panics for some.
        let result = catch_unwind(AssertUnwindSafe(|| step(self))).unwrap_or_else(|panic| {
            Err(StorageError::message(self.action(), format!("it panicked: {}", panic_text(&*panic))))
        });
        if let Err(cause) = &result {
            tracing::error!(dir = %self.shared.dir.display(), %cause, "the store has failed and stops writing");
            self.shared.queue.fail(cause);
        }
        result
    }

    /// Carries out the writes of one round and makes them durable.
    fn round(&mut self, work: Vec<Work>) -> Result<(), StorageError> {
        let count = work.len();
        for work in work {
            match work {
                Work::RemoveOldData => self.old_data = true,
                Work::Keys(writes) => {
                    if self.set.bytes > self.shared.limits.batch_bytes / 2 {
                        self.finish_batch()?;
                    }
                    writes.into_iter().for_each(|write| self.set.add(write, &self.shared.limits));
                    self.batch_if_full()?;
                }
            }
        }
        self.finish_batch()?;
        self.barrier()?;
        let counters = &self.shared.counters;
        Counters::add(&counters.submissions, count as u64);
        Counters::add(&counters.rounds, 1);
        Ok(())
    }

    /// Removes a part of the logs and snapshots that are still in sled. No caller waits for this, so it needs no barrier. Returns whether
    /// there may be more.
    fn remove_old_data(&mut self) -> Result<bool, StorageError> {
        let removable = old_data::removable(self.shared.db(), &self.shared.limits);
        let keys = removable.map_err(|e| self.failed(&e))?;
        let more = !keys.is_empty();
        keys.into_iter().for_each(|write| self.set.add(write, &self.shared.limits));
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
        if self.waits_for_room {
            self.wait_for_room()?;
        }
        let counters = &self.shared.counters;
        Counters::add(&counters.batches, 1);
        Counters::add(&counters.payload_bytes, set.bytes as u64);
        let mut batch = sled::Batch::default();
        for (key, value) in set.writes {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        self.shared.db().apply_batch(batch).map_err(|e| self.failed(&e))?;
        self.flush()?;
        if self.shared.position().saturating_sub(self.barrier_at) > self.shared.limits.barrier_bytes {
            self.barrier()?;
        }
        Ok(())
    }

    /// Waits until the disk has room for the next batch. It fails only if the store is closed meanwhile.
    fn wait_for_room(&self) -> Result<(), StorageError> {
        let needed = self.shared.room_needed();
        let mut told = false;
        while self.shared.room() < needed {
            if !told {
                tracing::error!(dir = %self.shared.dir.display(), needed, "the disk has no room left: writing waits for it");
                told = true;
            }
            if !self.shared.queue.pause(ROOM_PAUSE) {
                return Err(StorageError::message(self.action(), "the disk has no room left"));
            }
        }
        if told {
            tracing::info!(dir = %self.shared.dir.display(), "the disk has room again");
        }
        Ok(())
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
            tracing::warn!(grown, "one batch made sled write more than a segment before a barrier");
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

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::Path;
    use std::sync::mpsc;

    use openraft_adapters::IoFlushed;

    use super::*;
    use crate::marker::Marker;
    use crate::shared::Limits;

    openraft_adapters::declare_raft_types!(T: D = Vec<u8>);

    /// A new database whose file accepts all writes, but cannot be synced.
    fn without_sync(dir: &Path) -> Arc<SharedStore> {
        const SEGMENT: usize = 1 << 20;
        let config = sled::Config::new().path(dir).segment_size(SEGMENT).flush_every_ms(None);
        let (barrier, lock) = (File::open("/dev/null").unwrap(), File::open("/dev/null").unwrap());
        let (marker, limits) = (Marker::sample(SEGMENT), Limits::of_segment(SEGMENT));
        Arc::new(SharedStore::new(dir, marker, config.open().unwrap(), barrier, lock, limits))
    }

    #[test]
    fn a_store_does_not_open_before_what_it_found_and_wrote_is_synced() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(without_sync(dir.path()));
        let error = writer.finish_open().unwrap_err().to_string();
        assert!(error.starts_with("fdatasync"), "{error}");
    }

    #[test]
    fn a_write_whose_barrier_fails_is_not_acknowledged_and_whatever_comes_after_it_fails_too() {
        let dir = tempfile::tempdir().unwrap();
        let shared = without_sync(dir.path());
        let writer = Writer::new(shared.clone());
        let thread = std::thread::spawn(move || writer.run());
        for number in 1..=4 {
            let (tell, told) = mpsc::channel();
            let flushed = Some(IoFlushed::new(move |result| tell.send(result).unwrap()));
            let work = Work::Keys(vec![(vec![number], Some(vec![1]))]);
            shared.queue.submit(Submission { work, flushed });
            let answer = told.recv_timeout(Duration::from_secs(60)).expect("an answer to every write");
            let error = answer.unwrap_err().to_string();
            assert!(error.starts_with("fdatasync"), "{error}");
        }
        shared.queue.close();
        thread.join().unwrap();
    }
}
