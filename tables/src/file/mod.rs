//! The database on disk: a single redb file, in which every commit is durable and two-phase.
//!
//! - This module opens, creates and replaces the file. `transaction` changes it, and `base` reads it.
//! - `pages` is redb's storage backend. It verifies each page with `sums`, and sorts writes in `gathered`.
//!   A load's writes wait in the `backlog`. `device` is the real file, and `direct` bypasses the page cache.
//! - `format` parses redb's pages. `scrub` verifies all of them, and `usage` counts those in use.
//!
//! The file is never closed cleanly. Every open is therefore a crash recovery, and shutting down needs neither
//! time nor free space.

mod backlog;
mod base;
mod device;
mod direct;
mod format;
mod gathered;
mod pages;
#[cfg(feature = "fuzzing")]
pub(crate) mod samples;
mod scrub;
mod sums;
mod transaction;
mod usage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

pub(crate) use base::{Base, StoredRow};
use device::Device;
pub(crate) use format::PAGE_BYTES;
use openraft_adapters::system::fs::{self, Open};
pub(crate) use pages::Owner;
use pages::{Backend, Pages};
use redb::ReadableDatabase;
pub(crate) use scrub::Scrub;
pub(crate) use transaction::Tables;

use crate::error::Error;

/// Chosen so that it cannot clash with an application's own database.
pub(crate) const NAME: &str = "openraft-tables";
/// A file that is still being built. It is removed when the store is opened.
const NEW_NAME: &str = "openraft-tables.new";

pub(crate) struct Database {
    redb: redb::Database,
    pages: Arc<Pages>,
    dir: PathBuf,
    cache_bytes: usize,
}

/// Runs `call` on `path`, and returns `false` if it fails because the path does not exist.
pub(crate) fn path_exists<T>(path: &Path, call: fn(&Path) -> io::Result<T>) -> Result<bool, Error> {
    match call(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::from_io(path.display(), &error)),
    }
}

fn sync_dir(dir: &Path) -> Result<(), Error> {
    fs::sync_dir(dir).map_err(|error| Error::from_io(format_args!("syncing {}", dir.display()), &error))
}

impl Database {
    pub(crate) fn open_or_create(dir: &Path, cache_bytes: usize) -> Result<Arc<Self>, Error> {
        if !path_exists(&dir.join(NAME), fs::entry)? {
            let new = NewFile::create(dir, cache_bytes)?;
            new.database().commit(Some(0), |_| Ok(()))?;
            return new.install();
        }
        let device = Device::open(&dir.join(NAME), Open::Existing)?;
        path_exists(&dir.join(NEW_NAME), fs::remove_file)?;
        // A killed process may have renamed the file without syncing the directory. Later flushes must not
        // go to a file that could lose its name in a power failure.
        sync_dir(dir)?;
        Self::on_existing(device, dir, cache_bytes)
    }

    pub(crate) fn inspect(dir: &Path, cache_bytes: usize) -> Result<Arc<Self>, Error> {
        Self::on_existing(Device::open(&dir.join(NAME), Open::Read)?, dir, cache_bytes)
    }

    fn on_existing(device: Device, dir: &Path, cache_bytes: usize) -> Result<Arc<Self>, Error> {
        // After a failed sync, the page cache can hold data that never reached the device.
        device.drop_cached();
        match device.len().map_err(|error| Error::from_io("measuring the tables file", &error))? {
            // redb would silently create an empty database in it.
            0 => Err(Error::corrupt("the tables file is empty")),
            _ => Self::on(device, dir, cache_bytes),
        }
    }

    fn on(device: Device, dir: &Path, cache_bytes: usize) -> Result<Arc<Self>, Error> {
        let pages = Arc::new(Pages::new(device));
        let opened =
            redb::Builder::new().set_cache_size(cache_bytes).create_with_backend(Backend(pages.clone()));
        let redb = opened.map_err(|error| pages.explain(error))?;
        Ok(Arc::new(Self { redb, pages, dir: dir.to_owned(), cache_bytes }))
    }

    /// Creates the file that will replace this one.
    pub(crate) fn begin_successor(&self) -> Result<NewFile, Error> {
        if self.pages.device.is_read_only() {
            return Err(Error::other("the tables were opened read-only"));
        }
        NewFile::create(&self.dir, self.cache_bytes)
    }

    pub(crate) fn report_to(&self, owner: Weak<dyn Owner>) {
        self.pages.report_to(owner);
    }

    /// Runs one durable transaction. `hash` covers all writes up to and including this transaction.
    pub(crate) fn commit<T>(
        &self,
        hash: Option<u64>,
        work: impl FnOnce(&mut Tables<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        // If no reader needs the pages that a commit releases, redb frees them in a second, non-durable
        // commit. The next readers would write that commit out while holding a lock that the flush needs,
        // and would block there on a full disk.
        let _reader = self.redb.begin_read().map_err(|error| self.pages.explain(error))?;
        let mut transaction = self.redb.begin_write().map_err(|error| self.pages.explain(error))?;
        // With this, opening the file reads only a few pages. It also makes the commit two-phase: with a
        // single phase, redb deliberately reads torn pages after a crash.
        transaction.set_quick_repair(true);
        let mut tables = Tables::new(&transaction, &self.pages)?;
        let result = work(&mut tables)?;
        tables.finish(hash)?;
        transaction.commit().map_err(|error| self.pages.explain(error))?;
        // redb ignores some failed writes.
        self.pages.check().map(|()| result)
    }

    /// Like [`commit`](Self::commit), but may return before the transaction is durable. The next ordinary
    /// commit waits for it.
    pub(crate) fn commit_lagging(
        &self,
        hash: Option<u64>,
        work: impl FnOnce(&mut Tables<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.pages.allow_lag(true);
        let committed = self.commit(hash, work);
        self.pages.allow_lag(false);
        committed
    }

    /// Makes every later call fail. Returns the file's first error.
    pub(crate) fn fail(&self, error: Error) -> Error {
        self.pages.fail(error)
    }

    /// Lets another store open the file, even if views still refer to it.
    pub(crate) fn close(&self) {
        self.pages.close();
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // This must happen before redb's own drop, which would commit.
        self.close();
    }
}

/// A database under [`NEW_NAME`]. Its errors do not fail the store. Dropping it removes the file.
pub(crate) struct NewFile(Option<Arc<Database>>);

impl NewFile {
    fn create(dir: &Path, cache_bytes: usize) -> Result<Self, Error> {
        let path = dir.join(NEW_NAME);
        let device = Device::open(&path, Open::Any)?;
        let emptied = device.set_len(0).map_err(|error| Error::from_io(path.display(), &error));
        let created = emptied.and_then(|()| Database::on(device, dir, cache_bytes));
        if created.is_err() {
            // If this fails, the file is removed when the store is next opened.
            let _ = fs::remove_file(&path);
        }
        Ok(Self(Some(created?)))
    }

    pub(crate) fn database(&self) -> &Database {
        self.0.as_ref().expect("only the end of this value takes it")
    }

    /// Durably renames the file to [`NAME`], which makes it the store's file.
    pub(crate) fn install(mut self) -> Result<Arc<Database>, Error> {
        let dir = &self.database().dir;
        fs::rename(&dir.join(NEW_NAME), &dir.join(NAME)).map_err(|error| {
            Error::from_io(format_args!("renaming {NEW_NAME} in {}", dir.display()), &error)
        })?;
        sync_dir(dir)?;
        Ok(self.0.take().expect("only the end of this value takes it"))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some(database) = self.0.take() {
            // If this fails, the file is removed when the store is next opened.
            let _ = fs::remove_file(&database.dir.join(NEW_NAME));
        }
    }
}
