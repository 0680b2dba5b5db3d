//! `SharedStore`: the values that the handles of a store share with its writer, such as the database and the
//! queue.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::StorageError;
use openraft_adapters::engine::ClusterVersion;
use openraft_adapters::system::thread::SlowMutex;
use parking_lot::Mutex;

use super::database::Database;
use super::format::SEAL_BYTES;
use super::metrics::Counters;
use super::queue::Queue;
use crate::directory::ballast::Ballast;
use crate::directory::disk::{self, Disk, SHORTAGE_PAUSE};
use crate::directory::files::Temporary;
use crate::directory::lock::Lock;
use crate::directory::marker::Marker;
use crate::directory::names::DB;

/// Sizes that depend on sled's segment size.
///
/// If a page is larger than a quarter of a segment, sled moves it from its log into a file in `blobs/`, which
/// it never syncs. So pages must stay smaller. A leaf of sled's tree has at most 17 items before it is split,
/// and about 20 after a merge. With values of a 128th of a segment, the largest leaf has about an eighth of a
/// segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The most bytes of content in one value.
    pub(crate) part_bytes: usize,
    /// When an atomic batch has this many bytes, it is written. Its last value may exceed this size. sled
    /// writes several times as much to its log, because it also rewrites leaves that fill and split: at most
    /// a third of a segment was seen.
    pub(crate) batch_bytes: usize,
    /// The most keys in one atomic batch.
    pub(crate) batch_keys: usize,
    /// When sled's log has grown by this many bytes since the last barrier, another barrier is needed.
    pub(crate) barrier_bytes: u64,
    /// sled's segment, in bytes.
    pub(crate) segment_bytes: u64,
}

impl Limits {
    pub(crate) fn for_segment_size(segment_size: usize) -> Self {
        Self {
            part_bytes: segment_size / 128 - SEAL_BYTES - 64,
            batch_bytes: segment_size / 32,
            batch_keys: 256,
            barrier_bytes: segment_size as u64 / 8,
            segment_bytes: segment_size as u64,
        }
    }

    /// The free space that any write requires, because sled never recovers from a disk error. Between two checks
    /// it writes at most one segment and starts the next.
    pub(crate) fn min_free_space(&self) -> u64 {
        self.segment_bytes + 2 * self.barrier_bytes
    }

    /// A snapshot requires twice the free space of other writes, so snapshots fail before those have to wait.
    pub(crate) fn min_free_space_for_snapshot(&self) -> u64 {
        2 * self.min_free_space()
    }
}

/// Why a store accepts no writes for as long as it is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Frozen {
    ReadOnly,
    /// The upgrade needs `needed` bytes of free space, which the disk lacks. Logs and snapshots are read from a
    /// temporary directory.
    BeforeUpgrade {
        needed: u64,
    },
}

impl Frozen {
    /// The error for a write to the store in `dir`.
    pub(crate) fn refusal(self, dir: &Path) -> StorageError {
        let reason = match self {
            Self::ReadOnly => "it was opened read-only".to_owned(),
            Self::BeforeUpgrade { needed } => format!(
                "there was not enough free space to upgrade it: restart the node once {} MiB are free",
                needed.div_ceil(1 << 20)
            ),
        };
        StorageError::message(format!("writing to {}", dir.display()), reason)
    }
}

pub(crate) struct SharedStore {
    pub(crate) dir: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) limits: Limits,
    pub(crate) ballast: Ballast,
    pub(crate) queue: Queue,
    pub(crate) counters: Counters,
    pub(crate) frozen: Option<Frozen>,
    /// The directory's marker. It always matches the marker file.
    pub(crate) marker: SlowMutex<Marker>,
    /// If the store was opened on a full disk, this is a copy until space becomes available.
    pub(crate) database: Mutex<Arc<Database>>,
    /// Holds the logs and snapshots of a frozen store whose directory does not have them in files.
    pub(crate) _temporary: Option<Temporary>,
    /// Declared last, so that it is released after the database is closed.
    pub(crate) _lock: Lock,
}

impl SharedStore {
    pub(crate) fn db(&self) -> Arc<Database> {
        self.database.lock().clone()
    }

    /// Fails if the store is frozen.
    pub(crate) fn check_writable(&self) -> Result<(), StorageError> {
        self.frozen.map_or(Ok(()), |frozen| Err(frozen.refusal(&self.dir)))
    }

    /// Must be called before writing anything that contains `version`. Updates the marker so that releases which
    /// do not know this version refuse to open the directory. The marker is durable when this returns.
    pub(crate) fn prepare_for(&self, version: ClusterVersion) -> Result<(), StorageError> {
        let Some(raised) = self.marker().raised_for(version) else { return Ok(()) };
        let format = raised.format;
        self.change_marker(|marker| *marker = raised)?;
        tracing::info!(dir = %self.dir.display(), format, "earlier releases can no longer open the store");
        Ok(())
    }

    pub(crate) fn marker(&self) -> Marker {
        self.marker.lock().clone()
    }

    /// Changes the marker. The change is durable when this returns.
    pub(crate) fn change_marker(&self, change: impl FnOnce(&mut Marker)) -> Result<(), StorageError> {
        self.check_writable()?;
        let mut marker = self.marker.lock();
        let mut changed = marker.clone();
        change(&mut changed);
        if changed != *marker {
            changed.write(&*self.disk, &self.dir).map_err(|error| {
                StorageError::new(format!("updating the marker file in {}", self.dir.display()), &error)
            })?;
            *marker = changed;
        }
        Ok(())
    }

    /// How many bytes sled has written to its log.
    pub(crate) fn position(&self) -> u64 {
        self.db().position()
    }

    /// The barrier: when this returns, everything that sled has flushed survives a power failure.
    pub(crate) fn sync(&self) -> Result<(), StorageError> {
        self.db().sync().map_err(|e| StorageError::new(format!("fdatasync of {}", self.file()), &e))
    }

    /// The free space on the disk in bytes, or `u64::MAX` if the system does not report it.
    pub(crate) fn free_space(&self) -> u64 {
        disk::free_space(&self.dir)
    }

    /// Blocks until `free_space` reports at least `needed` bytes. Only fails if the store is closed meanwhile.
    pub(crate) fn wait_for_free_space(
        &self,
        free_space: fn(&Path) -> u64,
        needed: u64,
    ) -> Result<(), StorageError> {
        let mut has_logged = false;
        while free_space(&self.dir) < needed {
            if !has_logged {
                tracing::error!(
                    dir = %self.dir.display(),
                    needed,
                    "the disk is full: database writes are paused until you free some space"
                );
                has_logged = true;
            }
            if !self.queue.pause(SHORTAGE_PAUSE) {
                let action = format!("writing to {}", self.file());
                return Err(StorageError::message(action, "the disk is full"));
            }
        }
        if has_logged {
            tracing::info!(dir = %self.dir.display(), "disk space is available again");
        }
        Ok(())
    }

    /// sled's file, for error messages.
    pub(crate) fn file(&self) -> String {
        self.dir.join(DB).display().to_string()
    }

    /// The error for a failed read of `what`.
    pub(crate) fn read_failed(&self, what: impl std::fmt::Display, cause: impl ToString) -> StorageError {
        StorageError::message(format!("reading {what} from {}", self.file()), cause)
    }
}
