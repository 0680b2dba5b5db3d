//! Moves the files of a store into a subdirectory, so that its node can begin with a new store and nothing is deleted.
//!
//! The subdirectory is `set-aside-N.part` until all files are in it. While it has this name, whoever locks the directory first
//! moves the rest.

use std::io;
use std::path::{Path, PathBuf};

use crate::disk::{Disk, System};
use crate::error::OpenError;
use crate::files;
use crate::lock::Lock;
use crate::marker::{self, LOCK_FILE};

const PREFIX: &str = "set-aside-";
const UNFINISHED: &str = ".part";

/// Moves the files of the store in `dir` into a new subdirectory `set-aside-N`, and returns its path. This is durable when it
/// returns. The store must be closed, and may be one that does not open any more. Other files in `dir` stay where they are.
///
/// Afterwards [`SledStore::open`](crate::SledStore::open) creates a new store in `dir`, and the subdirectory opens as the old
/// one. If a crash interrupts this call, the next one finishes it, and so does `open`.
///
/// This blocks on the disk.
///
/// # Errors
/// If there is no store, it is in use, or a file cannot be moved.
pub fn set_aside(dir: &Path) -> Result<PathBuf, OpenError> {
    set_aside_on(&System, dir)
}

pub(crate) fn set_aside_on(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, OpenError> {
    let missing = || OpenError::Missing { dir: dir.to_owned() };
    // A store that has lost its marker still has its lock. Without both, a file named `db` or `log` is somebody else's.
    if ![marker::FILE, LOCK_FILE].iter().any(|name| dir.join(name).exists()) {
        return Err(missing());
    }
    let _lock = Lock::to_write(dir)?;
    if let Some(aside) = finish(disk, dir)? {
        return Ok(aside);
    }
    if files::of_store(dir).map_err(|e| failed(dir, e))?.is_empty() {
        return Err(missing());
    }
    let earlier = files::list(dir, is_finished).map_err(|e| failed(dir, e))?;
    let last = earlier.iter().filter_map(|path| number(path.file_name()?.to_str()?)).max();
    let part = dir.join(format!("{PREFIX}{}{UNFINISHED}", last.map_or(1, |last| u64::from(last) + 1)));
    disk.create_dir(&part).and_then(|()| move_files(disk, dir, &part)).map_err(|e| failed(dir, e))
}

/// Finishes a call that was interrupted, if there was one, and returns its subdirectory. `dir` must be locked.
pub(crate) fn finish(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    let part = files::list(dir, is_unfinished).map_err(|e| failed(dir, e))?.pop();
    part.map(|part| move_files(disk, dir, &part)).transpose().map_err(|e| failed(dir, e))
}

fn move_files(disk: &dyn Disk, dir: &Path, part: &Path) -> io::Result<PathBuf> {
    // The marker goes first: without it, earlier releases refuse what is left.
    let (marker, others): (Vec<_>, Vec<_>) =
        files::of_store(dir)?.into_iter().partition(|path| path.ends_with(marker::FILE));
    for paths in [marker, others] {
        for path in paths {
            disk.rename(&path, &part.join(path.file_name().unwrap_or_default()))?;
        }
        disk.sync_dir(part)?;
        disk.sync_dir(dir)?;
    }
    let aside = part.with_extension("");
    disk.rename(part, &aside)?;
    disk.sync_dir(dir)?;
    tracing::info!(dir = %dir.display(), to = %aside.display(), "the store was set aside");
    Ok(aside)
}

fn number(name: &str) -> Option<u32> {
    name.strip_prefix(PREFIX)?.parse().ok()
}

/// Whether this is the name of a store that was set aside, here or by a tool that keeps a copy.
pub(crate) fn is_finished(name: &str) -> bool {
    name.starts_with(PREFIX) && !is_unfinished(name)
}

/// Whether this is the name of a store that is being set aside.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED).and_then(number).is_some()
}

fn failed(dir: &Path, error: io::Error) -> OpenError {
    OpenError::io(dir, "moving its files aside", error)
}
