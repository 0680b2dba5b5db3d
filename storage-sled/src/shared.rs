//! `SharedStore`: the values that the handles of a store share with its writer, such as the database and the queue.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use openraft_adapters::StorageError;
use openraft_adapters::engine::ClusterVersion;
use openraft_log_store::system::locked;

use crate::format::SEAL_BYTES;
use crate::marker::Marker;
use crate::metrics::Counters;
use crate::queue::Queue;

/// Sizes that depend on sled's segment size.
///
/// If a page is larger than a quarter of a segment, sled moves it from its log into a file in `blobs/`, which it never
/// syncs. So pages must stay smaller. A leaf of sled's tree has at most 17 items before it is split, and about 20 after
/// a merge. With values of a 128th of a segment, the largest leaf has about an eighth of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The most bytes of content in one value.
    pub(crate) part_bytes: usize,
    /// When an atomic batch has this many bytes, it is written. Its last value may exceed this size. sled writes
    /// several times as much to its log, because it also rewrites leaves that fill and split: at most a third of a
    /// segment was seen.
    pub(crate) batch_bytes: usize,
    /// The most keys in one atomic batch.
    pub(crate) batch_keys: usize,
    /// When sled's log has grown by this many bytes since the last barrier, another barrier is needed.
    pub(crate) barrier_bytes: u64,
    /// sled's segment, in bytes.
    pub(crate) segment_bytes: u64,
}

impl Limits {
    pub(crate) fn of_segment(segment_size: usize) -> Self {
        Self {
            part_bytes: segment_size / 128 - SEAL_BYTES - 64,
            batch_bytes: segment_size / 32,
            batch_keys: 256,
            barrier_bytes: segment_size as u64 / 8,
            segment_bytes: segment_size as u64,
        }
    }
}

pub(crate) struct SharedStore {
    pub(crate) dir: PathBuf,
    pub(crate) limits: Limits,
    pub(crate) queue: Queue,
    pub(crate) counters: Counters,
    /// The marker of the directory, equal to the one in its file.
    marker: Mutex<Marker>,
    /// `None` only while this value is being dropped.
    db: Option<sled::Db>,
    /// Another descriptor of sled's file, for the barrier.
    barrier: File,
    /// The lock on the directory. It is released when this value is dropped, after the database was closed.
    _lock: File,
}

impl SharedStore {
    pub(crate) fn new(
        dir: &Path,
        marker: Marker,
        db: sled::Db,
        barrier: File,
        lock: File,
        limits: Limits,
    ) -> Self {
        Self {
            dir: dir.to_owned(),
            limits,
            queue: Queue::default(),
            counters: Counters::default(),
            marker: Mutex::new(marker),
            db: Some(db),
            barrier,
            _lock: lock,
        }
    }

    pub(crate) fn db(&self) -> &sled::Db {
        self.db.as_ref().expect("the database is closed only when `SharedStore` is dropped")
    }

    /// Must be called before anything is written that contains `version`. It changes the marker, so that releases which
    /// do not know this version refuse to open the directory. The marker is durable when this returns.
    pub(crate) fn prepare_for(&self, version: ClusterVersion) -> Result<(), StorageError> {
        let Some(raised) = self.marker().raised_for(version) else { return Ok(()) };
        let format = raised.format;
        self.change_marker(|marker| *marker = raised)?;
        tracing::info!(dir = %self.dir.display(), format, "earlier releases cannot open the store any more");
        Ok(())
    }

    pub(crate) fn marker(&self) -> Marker {
        locked(&self.marker).clone()
    }

    /// Changes the marker. The change is durable when this returns.
    pub(crate) fn change_marker(&self, change: impl FnOnce(&mut Marker)) -> Result<(), StorageError> {
        let mut marker = locked(&self.marker);
        let mut changed = marker.clone();
        change(&mut changed);
        let action = || format!("changing the marker of {}", self.dir.display());
        changed.write(&self.dir).map_err(|error| StorageError::new(action(), &error))?;
        *marker = changed;
        Ok(())
    }

    /// How many bytes sled has written to its log, as sled counts them. It never decreases. It is exact after a flush.
    pub(crate) fn position(&self) -> u64 {
        // This function of sled is public, but not documented. If another version of sled counts something else, the
        // tests that count barriers, and the bytes between them, fail.
        u64::try_from(self.db().context.pagecache.log.stable_offset()).unwrap_or(0)
    }

    /// The barrier: when this returns, everything that sled has flushed survives a power failure.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.barrier.sync_data().map_err(|e| StorageError::new(format!("fdatasync of {}", self.file()), &e))
    }

    /// The room on the disk that must be left before anything is written: sled never recovers from an error of the disk. Between
    /// two looks it writes a segment at most, and begins the next one.
    pub(crate) fn room_needed(&self) -> u64 {
        self.limits.segment_bytes + 2 * self.limits.barrier_bytes
    }

    /// A snapshot needs twice the room that other writes need: it fails before they have to wait.
    pub(crate) fn room_for_snapshot(&self) -> u64 {
        2 * self.room_needed()
    }

    /// The room that is left on the disk, in bytes. Unlimited if the system does not say it.
    pub(crate) fn room(&self) -> u64 {
        rustix::fs::statvfs(&self.dir).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// sled's file, for error messages.
    pub(crate) fn file(&self) -> String {
        self.dir.join("db").display().to_string()
    }

    /// The error if `what` cannot be read because of `cause`.
    pub(crate) fn read_failed(&self, what: impl std::fmt::Display, cause: impl ToString) -> StorageError {
        StorageError::message(format!("reading {what} from {}", self.file()), cause)
    }
}

impl Drop for SharedStore {
    fn drop(&mut self) {
        // sled syncs again when it is dropped, and panics if that fails. This can happen after a failed barrier.
        // Nothing depends on this sync, and the callers already have the error of the barrier.
        let db = self.db.take();
        if catch_unwind(AssertUnwindSafe(|| drop(db))).is_err() {
            tracing::error!(dir = %self.dir.display(), "sled panicked while it was closed");
        }
    }
}
