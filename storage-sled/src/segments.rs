//! The segments that hold the logs, in a directory beside sled's files.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use openraft_adapters::system::fs::{self, sync_dir};
use openraft_adapters::system::thread;
use openraft_adapters::{RaftTypeConfig, StorageError};
use openraft_log_store::{LogOptions, LogStore, OpenError as LogError};

use crate::directory::error::OpenError;
use crate::directory::lock::{REOPEN_PAUSE, REOPEN_TRIES};
use crate::directory::marker::HIGH_WATER_MARKS;
use crate::directory::names;

/// The directory of the segments.
pub(crate) fn dir(store: &Path) -> PathBuf {
    store.join(names::LOG)
}

/// Removes the segments, if there are any.
pub(crate) fn remove(store: &Path) -> Result<(), OpenError> {
    let removed = match fs::remove_dir_all(&dir(store)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        removed => removed.and_then(|()| sync_dir(store)),
    };
    removed.map_err(|e| OpenError::io(store, "removing the log segments", e))
}

/// What may be done with the segments.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    ReadOnly,
    ReadWrite,
}

/// Opens the segments of a directory of this format. Returns `None` if they are all missing.
pub(crate) fn open<C: RaftTypeConfig>(
    store: &Path,
    format: u32,
    access: Access,
) -> Result<Option<LogStore<C>>, OpenError> {
    let mut options = LogOptions::default();
    options.create_if_missing = false;
    options.demand_evidence = format >= HIGH_WATER_MARKS;
    let open = match access {
        Access::ReadOnly => LogStore::open_read_only,
        Access::ReadWrite => LogStore::open,
    };
    match retry_while_in_use(|| open(&dir(store), options.clone())) {
        Err(LogError::Missing { .. }) => Ok(None),
        opened => opened.map(Some).map_err(|error| OpenError::from_log_error(store, error)),
    }
}

/// Creates a new log in `place`, which has none. Errors name `store`.
pub(crate) fn create<C: RaftTypeConfig>(store: &Path, place: &Path) -> Result<LogStore<C>, OpenError> {
    let created = retry_while_in_use(|| LogStore::open(&dir(place), LogOptions::default()));
    created.map_err(|error| OpenError::from_log_error(store, error))
}

/// Removes the log's high-water mark, which release 0.2.0 does not maintain.
pub(crate) fn remove_high_water_mark<C: RaftTypeConfig>(store: &Path) -> Result<(), OpenError> {
    retry_while_in_use(|| LogStore::<C>::remove_evidence(&dir(store)))
        .map_err(|error| OpenError::from_log_error(store, error))
}

/// Retries `call` while the log is in use. We hold the lock on the whole directory, so the only possible user is
/// an earlier handle of this process that is still closing.
fn retry_while_in_use<T>(call: impl Fn() -> Result<T, LogError>) -> Result<T, LogError> {
    for _ in 0..REOPEN_TRIES {
        match call() {
            Err(LogError::InUse { .. }) => thread::sleep(REOPEN_PAUSE),
            result => return result,
        }
    }
    call()
}

/// What the writer's thread needs from the logs. The trait erases their type, so that the code that starts the
/// thread is not compiled again in every application.
pub(crate) trait LogMarks: Send + Sync {
    /// Marks the logs as rolled back, and blocks until this is durable.
    fn mark_set_back(&self) -> Result<(), StorageError>;

    fn has_evidence(&self) -> bool;
}

impl<C: RaftTypeConfig> LogMarks for LogStore<C> {
    fn mark_set_back(&self) -> Result<(), StorageError> {
        thread::block_on(LogStore::mark_set_back(self))
    }

    fn has_evidence(&self) -> bool {
        LogStore::has_evidence(self)
    }
}
