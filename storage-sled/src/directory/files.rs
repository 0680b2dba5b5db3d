//! Lists, creates, removes and measures the files of a store.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tempfile::TempDir;

use super::disk::{self, Disk};
use super::error::OpenError;
use super::names::{self, BLOBS, DB, LOCK_FILE};
use super::owner;

/// What `dir` holds of the store, in the order of the names.
pub(crate) fn of_store(dir: &Path) -> io::Result<Vec<PathBuf>> {
    list(dir, names::is_of_store)
}

/// What `dir` holds under the names that `which` accepts, in their order.
pub(crate) fn list(dir: &Path, which: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    list_by(dir, &which)
}

/// Takes a trait object, so that reading and sorting are compiled once.
fn list_by(dir: &Path, which: &dyn Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in disk::with_descriptor(|| fs::read_dir(dir))? {
        let entry = entry?;
        if which(&entry.file_name().to_string_lossy()) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

pub(crate) fn remove(dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), OpenError> {
    let removed = list(dir, which).and_then(|found| found.iter().try_for_each(fs::remove_file));
    removed.map_err(|e| OpenError::io(dir, "clearing leftovers", e))
}

/// Creates the places for data, because sled would create them with the usual mode. sled takes an empty file
/// for a new database. Its other files hold no data, only its settings and positions in its log.
pub(crate) fn create_data_files(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    let created = disk.create(&dir.join(DB), None).and_then(|_| disk.create_dir(&dir.join(BLOBS)));
    created.map_err(|e| OpenError::io(dir, "creating its files", e))
}

/// A private directory with room for `bytes` of the store in `dir`. It is removed when the value is dropped.
/// The system's temporary directory may be on the store's own disk, so the one in memory is tried too.
pub(crate) fn temporary(dir: &Path, bytes: u64) -> Result<TempDir, OpenError> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("openraft-");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let places = [std::env::temp_dir(), PathBuf::from("/dev/shm")];
    let mut with_room = places.iter().filter(|place| disk::room_for_files(place) >= bytes);
    with_room.find_map(|place| builder.tempdir_in(place).ok()).ok_or_else(|| {
        let needed = bytes.div_ceil(1 << 20);
        let cause = format!("{} cannot take {needed} MiB; name another place in TMPDIR", places[0].display());
        OpenError::io(dir, "making a temporary copy", io::Error::other(cause))
    })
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

/// Gives the files of the store that belong to root to the owner of the marker, or else to that of the
/// directory. This is for the files that sled creates, and for those that an interrupted command has left.
pub(crate) fn restore_owner(dir: &Path) {
    let owners = [dir.join(names::MARKER), dir.to_owned()].map(fs::metadata);
    let Some(owner) = owners.into_iter().flatten().find(owner::can_give_to) else { return };
    let mut paths = of_store(dir).unwrap_or_default();
    paths.push(dir.join(LOCK_FILE));
    while let Some(path) = paths.pop() {
        owner::give(&path, &owner);
        if fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) {
            paths.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
}
