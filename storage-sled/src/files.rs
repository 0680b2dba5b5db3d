//! The files of a store: created, removed, opened and synced.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use openraft_log_store::system::{create_private_dir, forget_cached, private_file, sync_dir};

use crate::error::OpenError;
use crate::lock::{WIND_UP_PAUSE, WIND_UP_TRIES};

/// Creates `dir`, and makes its entry in its parent durable.
pub(crate) fn create_dir(dir: &Path) -> Result<(), OpenError> {
    create_private_dir(dir).map_err(|e| OpenError::io(dir, "creating it", e))
}

/// When sled opens, it writes its page table under this name and then renames it. After a crash, it would mistake a
/// partly written file for the newest table.
pub(crate) fn remove_half_written(dir: &Path) -> Result<(), OpenError> {
    remove_files(dir, |name| name.starts_with("snap.") && name.ends_with(".generating"))
}

/// Removes sled's files from a directory whose creation was interrupted. They hold no acknowledged data.
pub(crate) fn remove_half_created(dir: &Path) -> Result<(), OpenError> {
    remove_files(dir, |name| name == "db" || name == "conf" || name.starts_with("snap."))
}

/// Creates the places for data, because sled would create them with the usual mode. sled takes an empty file for a new
/// database. Its other files hold no data, only its settings and positions in its log.
pub(crate) fn create_data_files(dir: &Path) -> Result<(), OpenError> {
    let file = private_file().create(true).truncate(false).open(dir.join("db"));
    file.and_then(|_| create_private_dir(&dir.join("blobs")))
        .map_err(|e| OpenError::io(dir, "creating its files", e))
}

fn remove_files(dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), OpenError> {
    let remove = || {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if which(&entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    };
    remove().map_err(|e: io::Error| OpenError::io(dir, "clearing leftovers", e))
}

pub(crate) fn open_sled(dir: &Path, cache_bytes: u64, segment_size: usize) -> Result<sled::Db, OpenError> {
    let config = sled::Config::new()
        .path(dir)
        .cache_capacity(cache_bytes)
        .segment_size(segment_size)
        // Our writer flushes after each batch, so sled's background flusher is not needed.
        .flush_every_ms(None)
        .print_profile_on_drop(false);
    let mut tries = WIND_UP_TRIES;
    loop {
        // This process holds the directory's lock. So only its own threads can hold sled's lock, while they close an
        // earlier handle.
        let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| config.open()));
        match opened {
            Ok(Ok(db)) => return Ok(db),
            Ok(Err(sled::Error::Io(e))) if e.to_string().contains("could not acquire lock") => {
                if tries == 0 {
                    return Err(OpenError::InUse { dir: dir.to_owned(), process: std::process::id() });
                }
                tries -= 1;
                std::thread::sleep(WIND_UP_PAUSE);
            }
            Ok(Err(sled::Error::Io(e))) => return Err(OpenError::io(dir, "opening its database", e)),
            Ok(Err(e)) => return Err(OpenError::damaged(dir, e)),
            Err(_) => return Err(OpenError::damaged(dir, "sled panicked while it opened its database")),
        }
    }
}

/// Makes durable what sled creates on opening and does not sync itself: its configuration and the directory's entries.
pub(crate) fn sync_files(dir: &Path) -> io::Result<()> {
    File::open(dir.join("conf"))?.sync_all()?;
    sync_dir(&dir.join("blobs"))?;
    sync_dir(dir)
}

/// Makes sled read its files from the device, and not from the system's cache.
pub(crate) fn read_from_device(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            forget_cached(&File::open(entry.path())?, &entry.path())?;
        }
    }
    Ok(())
}

/// Reads sled's log once. If a read fails while sled opens it, sled takes the whole segment for an unfinished write and overwrites
/// it, with all values in it.
pub(crate) fn check_readable(dir: &Path) -> Result<(), OpenError> {
    match File::open(dir.join("db")).and_then(|mut db| io::copy(&mut db, &mut io::sink())) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            let action = "reading its database (if the disk has failed before, mount it again)";
            Err(OpenError::io(dir, action, error))
        }
        _ => Ok(()),
    }
}

pub(crate) fn files_len(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let meta = match entry.metadata() {
            Ok(meta) => meta,
            // sled removes files of its own at any time.
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            Err(e) => return Err(e),
        };
        total += if meta.is_dir() { files_len(&entry.path())? } else { meta.len() };
    }
    Ok(total)
}
