//! Moves the files of a store into a subdirectory, so that its node can start with a new store without deleting
//! anything.
//!
//! The subdirectory is called `set-aside-N.part` until all files are in it. If it still has that name, the next
//! process to lock the directory finishes the move first.

use std::io;
use std::path::{Path, PathBuf};

use openraft_adapters::system::data_dir::{SET_ASIDE, SetAside};
use openraft_adapters::system::fs;

use super::disk::{Disk, System};
use super::error::OpenError;
use super::files;
use super::lock::Lock;
use super::names::{self, LOCK_FILE, UNFINISHED};

/// Moves the files of the store in `dir` into a new subdirectory `set-aside-N`, and returns its path. The
/// move is durable when this returns. The store must be closed, and may be one that cannot be opened. Other
/// files in `dir` stay where they are, except for `fenced-states`, in which a node lists this store's fenced
/// states.
///
/// Afterwards [`SledStore::open`](crate::SledStore::open) creates a new store in `dir`, and the subdirectory
/// opens as the old one. If a crash interrupts this call, the next one finishes it, and so does `open`.
///
/// This blocks on the disk.
///
/// # Errors
/// If there is no store, it is in use, or a file cannot be moved.
#[doc(alias = "quarantine")]
pub fn set_aside(dir: &Path) -> Result<PathBuf, OpenError> {
    set_aside_on(&System, dir)
}

pub(crate) fn set_aside_on(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, OpenError> {
    // A store that has lost its marker still has its lock file. If both are missing, a file named `db` or `log`
    // belongs to something else.
    if ![names::MARKER, LOCK_FILE].iter().any(|name| fs::exists(&dir.join(name))) {
        return Err(OpenError::missing(dir));
    }
    let _lock = Lock::to_write(dir)?;
    if let Some(aside) = finish(disk, dir)? {
        return Ok(aside);
    }
    if files::list_store(dir).map_err(|e| failed(dir, e))?.is_empty() {
        return Err(OpenError::missing(dir));
    }
    let earlier = files::list(dir, names::is_set_aside).map_err(|e| failed(dir, e))?;
    let last = earlier.iter().filter_map(|path| names::set_aside_number(path.file_name()?.to_str()?)).max();
    let part = dir.join(format!("{SET_ASIDE}{}{UNFINISHED}", last.map_or(1, |last| u64::from(last) + 1)));
    disk.create_dir(&part).and_then(|()| move_files(disk, dir, &part)).map_err(|e| failed(dir, e))
}

/// Finishes a call that was interrupted, if there was one, and returns its subdirectory. `dir` must be
/// locked.
pub(crate) fn finish(disk: &dyn Disk, dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    let part = files::list(dir, names::is_being_set_aside).map_err(|e| failed(dir, e))?.pop();
    part.map(|part| move_files(disk, dir, &part)).transpose().map_err(|e| failed(dir, e))
}

fn move_files(disk: &dyn Disk, dir: &Path, part: &Path) -> io::Result<PathBuf> {
    // Move the marker first: without it, earlier releases refuse to open what is left.
    let moved = files::list(dir, |name| names::belongs_to_store(name) || name == names::FENCED_STATES)?;
    move_all(disk, dir, moved, names::MARKER, part)?;
    let aside = part.with_extension("");
    disk.rename(part, &aside)?;
    disk.sync_dir(dir)?;
    tracing::info!(dir = %dir.display(), to = %aside.display(), "the store was set aside");
    Ok(aside)
}

/// Moves what is left of a lost database into a new subdirectory `set-aside-database-N`. `dir` must be
/// locked.
///
/// `db` is moved first, so after a crash the database still counts as lost, and the next call moves the rest
/// into another subdirectory.
pub(crate) fn set_database_aside(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    let aside = SetAside::new(dir, "database").free();
    let moved = files::list(dir, names::belongs_to_database).and_then(|paths| {
        disk.create_dir(&aside)?;
        move_all(disk, dir, paths, names::DB, &aside)
    });
    tracing::warn!(dir = %dir.display(), to = %aside.display(), "setting the lost database aside");
    moved.map_err(|e| failed(dir, e))
}

/// Moves `paths` from `dir` to `to`, durably. The file named `first` is durably moved before any other.
fn move_all(disk: &dyn Disk, dir: &Path, paths: Vec<PathBuf>, first: &str, to: &Path) -> io::Result<()> {
    let (first, others): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| path.ends_with(first));
    for paths in [first, others] {
        for path in paths {
            disk.rename(&path, &to.join(path.file_name().unwrap_or_default()))?;
        }
        disk.sync_dir(to)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

fn failed(dir: &Path, error: io::Error) -> OpenError {
    OpenError::io(dir, "moving its files aside", error)
}
