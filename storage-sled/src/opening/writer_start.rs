//! The last step of opening a store: makes what was found durable, and starts the writer.

use std::io;
use std::sync::Arc;

use openraft_adapters::StorageError;
use openraft_adapters::system::fs::lacks_descriptor;
use openraft_adapters::system::thread::Thread;

use super::opener::Opener;
use crate::db::database::{self, Database, Sizes};
use crate::db::high_water_mark::Latest;
use crate::db::shared::SharedStore;
use crate::db::tally::Tally;
use crate::db::writer::{self, Writer};
use crate::directory::error::OpenError;
use crate::directory::marker::{HIGH_WATER_MARKS, SNAPSHOT_FILES, Stage};
use crate::directory::{disk, files};
use crate::segments::LogMarks;

/// What must be written before the writer's first round.
pub(super) struct WriterStart {
    /// Closed before `shared`, which unlocks the directory.
    pub(super) logs: Arc<dyn LogMarks>,
    pub(super) shared: Arc<SharedStore>,
    pub(super) sizes: Sizes,
    pub(super) opener: Opener,
    /// Whether a loss was found while opening the store.
    pub(super) is_rolled_back: bool,
    /// The high-water mark, if it exists and the database agrees with it.
    pub(super) high_water_mark: Option<Latest>,
}

impl WriterStart {
    /// Starts the writer's thread. Unless the store is frozen or waiting for free space, everything that was
    /// found is durable when this returns.
    pub(super) fn spawn(self) -> Result<Thread, OpenError> {
        let shared = self.shared.clone();
        let dir = self.shared.dir.clone();
        let is_copy = shared.db().is_copy();
        let run: Box<dyn FnOnce() + Send> = match shared.frozen {
            Some(frozen) => Box::new(move || writer::refuse_frozen(&shared, frozen)),
            None if is_copy => Box::new(move || match self.write_once_space_is_free() {
                Ok(writer) => writer.run(),
                Err(cause) => writer::refuse_after(&shared, &cause),
            }),
            None => {
                let writer = self.write().map_err(|e| OpenError::io(&dir, "writing", io::Error::other(e)))?;
                Box::new(move || writer.run())
            }
        };
        Thread::start("sled-writer", run).map_err(|e| OpenError::io(&dir, "starting a thread", e))
    }

    fn write_once_space_is_free(self) -> Result<Writer, StorageError> {
        let shared = &self.shared;
        shared.wait_for_free_space(disk::free_space_for_files, shared.limits.min_free_space())?;
        let action = format!("opening {}", shared.file());
        // The replicas are already running, and may have used up all file descriptors.
        let opened = disk::with_descriptor(|| match self.open_in_place() {
            Err(OpenError::Io { source, .. }) if lacks_descriptor(&source) => Err(source),
            opened => Ok(opened),
        });
        let db = opened
            .expect("its only error is retried")
            .map_err(|error| StorageError::new(action.clone(), &error))?;
        if Tally::recomputed(&db) != Tally::recomputed(&shared.db()) {
            return Err(StorageError::message(action, "it has changed since the node started"));
        }
        *shared.database.lock() = Arc::new(db);
        self.write()
    }

    fn open_in_place(&self) -> Result<Database, OpenError> {
        database::check_readable(&self.shared.dir)?;
        Database::open(&*self.shared.disk, &self.shared.dir, self.sizes)
    }

    /// This order tolerates a crash at any point. The rollback is durably recorded before a new tally hides the
    /// loss. Logs, snapshots and the high-water mark are durable before the marker makes them authoritative.
    fn write(self) -> Result<Writer, StorageError> {
        if self.is_rolled_back {
            self.logs.mark_set_back()?;
        }
        let latest = if self.is_rolled_back { None } else { self.high_water_mark };
        let writer = Writer::open(self.shared.clone(), latest)?;
        let has_high_water_mark = self.logs.has_evidence() && self.opener != Opener::GoingBack;
        let format = if has_high_water_mark { HIGH_WATER_MARKS } else { SNAPSHOT_FILES };
        self.shared.change_marker(|marker| {
            marker.format = marker.format.max(format);
            if marker.stage == Stage::Creating {
                marker.stage = Stage::Complete;
            }
        })?;
        files::restore_owner(&self.shared.dir);
        Ok(writer)
    }
}
