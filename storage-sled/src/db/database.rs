//! `Database`: sled, opened in the store's directory or from a copy of its files.
//!
//! sled writes whenever it opens: it overwrites the rest of its newest segment and stores its page table. So a
//! directory that must not change, or whose disk is full, is read from a copy.

use std::io;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use openraft_adapters::Opaque;
use openraft_adapters::system::fs::{self, Entry, File};
use openraft_adapters::system::thread;
use openraft_log_store::system::forget_cached;

use super::tree::Tree;
use crate::directory::disk::{Disk, DiskFile};
use crate::directory::error::OpenError;
use crate::directory::files;
use crate::directory::lock::{REOPEN_PAUSE, REOPEN_TRIES};
use crate::directory::names::{self, BLOBS, CONF, DB};

/// Part of sled's error message when another handle holds its file lock. sled has no error kind for that, so
/// this text is matched. It must not change unless sled's does.
const SLED_LOCK_IS_HELD: &str = "could not acquire lock";

/// The sizes with which sled is opened, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) cache_bytes: u64,
    pub(crate) segment_bytes: usize,
}

pub(crate) struct Database {
    dir: PathBuf,
    /// `None` only while this value is being dropped.
    db: Option<Tree>,
    /// A second descriptor of sled's file, used for the barrier. `None` for a copy.
    barrier: Option<Box<dyn DiskFile>>,
}

impl Database {
    /// Opens the database in `dir`, which this process has locked.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, sizes: Sizes) -> Result<Self, OpenError> {
        files::remove(dir, names::is_half_written)?;
        let db = Some(open_sled(dir, dir, sizes)?);
        let mut database = Self { dir: dir.to_owned(), db, barrier: None };
        let barrier = disk.open(&dir.join(DB)).map_err(|e| OpenError::io(dir, "opening sled's file", e))?;
        database.barrier = Some(barrier);
        // sled does not sync its settings and the directory's entries.
        let synced = disk.open(&dir.join(CONF)).and_then(|conf| {
            conf.sync_all()?;
            disk.sync_dir(&dir.join(BLOBS))?;
            disk.sync_dir(dir)
        });
        synced.map_err(|e| OpenError::io(dir, "syncing it", e))?;
        Ok(database)
    }

    /// Opens a private copy of the database in `dir`. The copy is unlinked immediately, so that a killed process
    /// leaves nothing behind: sled only needs the file that it has open.
    pub(crate) fn open_copy(dir: &Path, sizes: Sizes) -> Result<Self, OpenError> {
        let failed = |e| OpenError::io(dir, "copying its database", e);
        let paths = files::list(dir, |name| names::belongs_to_sled(name) && !names::is_half_written(name))
            .map_err(failed)?;
        let bytes: u64 = paths.iter().flat_map(File::open).flat_map(|file| file.len()).sum();
        let copy = files::temporary(dir, bytes + 2 * sizes.segment_bytes as u64)?;
        for path in paths {
            let to = copy.path().join(path.file_name().unwrap_or_default());
            fs::copy_content(&path, &to).map_err(failed)?;
        }
        Ok(Self { dir: dir.to_owned(), db: Some(open_sled(dir, copy.path(), sizes)?), barrier: None })
    }

    /// Opens a private, empty database for the store in `dir`. It counts as a copy.
    pub(crate) fn open_empty(dir: &Path, sizes: Sizes) -> Result<Self, OpenError> {
        let place = files::temporary(dir, 2 * sizes.segment_bytes as u64)?;
        Ok(Self { dir: dir.to_owned(), db: Some(open_sled(dir, place.path(), sizes)?), barrier: None })
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.barrier.is_none()
    }

    /// The barrier: when this returns, everything that sled has flushed survives a power failure.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.barrier
            .as_ref()
            .ok_or_else(|| io::Error::other("only a copy of the database is open"))?
            .sync_data()
    }
}

impl Deref for Database {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        self.db.as_ref().expect("sled is closed only when its `Database` is dropped")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // sled syncs again when it is dropped, and panics if that fails. This can happen after a failed
        // barrier. Nothing depends on this sync, and the callers already have the error of the barrier.
        let db = self.db.take();
        if catch_unwind(AssertUnwindSafe(|| drop(db))).is_err() {
            tracing::error!(dir = %self.dir.display(), "sled panicked while closing");
        }
    }
}

/// Opens sled in `place`. Errors name `dir`, the directory of the store.
fn open_sled(dir: &Path, place: &Path, sizes: Sizes) -> Result<Tree, OpenError> {
    if openraft_adapters::system::is_simulated() {
        #[cfg(feature = "testing")]
        let opened = super::simulated::Records::open(place).map(Tree::Simulated);
        #[cfg(not(feature = "testing"))]
        let opened = Err(io::Error::other("simulations need the `testing` feature of openraft-storage-sled"));
        return opened.map_err(|e| OpenError::io(dir, "opening its database", e));
    }
    let config = sled::Config::new()
        .path(place)
        .cache_capacity(sizes.cache_bytes)
        .segment_size(sizes.segment_bytes)
        // Our writer flushes after each batch, so sled's background flusher is not needed.
        .flush_every_ms(None)
        .print_profile_on_drop(false);
    let mut tries = REOPEN_TRIES;
    loop {
        // This process holds the directory's lock, so sled's lock can only be held by one of our own threads
        // that is still closing an earlier handle.
        match catch_unwind(AssertUnwindSafe(|| config.open())) {
            Ok(Ok(db)) => return Ok(Tree::Sled(Opaque::new(db))),
            Ok(Err(sled::Error::Io(e))) if e.to_string().contains(SLED_LOCK_IS_HELD) => {
                if tries == 0 {
                    return Err(OpenError::InUse { dir: dir.to_owned(), process: std::process::id() });
                }
                tries -= 1;
                thread::sleep(REOPEN_PAUSE);
            }
            // sled reports a truncated file as an I/O error (`UnexpectedEof`), but that is corruption.
            Ok(Err(sled::Error::Io(e))) if e.kind() != io::ErrorKind::UnexpectedEof => {
                return Err(OpenError::io(dir, "opening its database", e));
            }
            Ok(Err(e)) => return Err(OpenError::damaged(dir, format!("cannot read its database: {e}"))),
            Err(_) => return Err(OpenError::damaged(dir, "sled panicked while opening the database")),
        }
    }
}

/// Refuses a store whose database is missing or empty, because sled would silently create a new one.
pub(crate) fn check_present(dir: &Path) -> Result<(), OpenError> {
    match fs::entry(&dir.join(DB)) {
        Ok(Entry::File(1..) | Entry::Dir) => Ok(()),
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(OpenError::io(dir, "finding its database", e)),
        _ => Err(OpenError::damaged(
            dir,
            format!("cannot read its identity: the file {DB} is empty or missing"),
        )),
    }
}

/// Evicts the store's files from the page cache, and reads sled's log once. If a read fails while sled opens
/// the log, sled mistakes the whole segment for an unfinished write and overwrites it, with all its values.
pub(crate) fn check_readable(dir: &Path) -> Result<(), OpenError> {
    evict_from_page_cache(dir)
        .map_err(|e| OpenError::io(dir, "syncing files left by an earlier process", e))?;
    let read = File::open(dir.join(DB)).and_then(|mut db| io::copy(&mut db, &mut io::sink()));
    let action = "reading its database (remount the disk if it failed earlier)";
    read.map(drop).map_err(|e| OpenError::io(dir, action, e))
}

fn evict_from_page_cache(dir: &Path) -> io::Result<()> {
    for path in files::list_store(dir)? {
        if let Ok(Entry::File(_)) = fs::entry(&path) {
            forget_cached(&File::open(&path)?, &path)?;
        }
    }
    Ok(())
}
