//! Lists, creates, removes and measures the files of a store.

use std::io;
use std::path::{Path, PathBuf};

use openraft_adapters::system::data_dir::Owner;
use openraft_adapters::system::fs::{self, Entry};
use openraft_adapters::system::is_simulated;
use tempfile::TempDir;

use super::disk::{self, Disk};
use super::error::OpenError;
use super::id::generate_id;
use super::names::{self, BLOBS, DB, LOCK_FILE};

/// What `dir` holds of the store, in the order of the names.
pub(crate) fn list_store(dir: &Path) -> io::Result<Vec<PathBuf>> {
    list(dir, names::belongs_to_store)
}

/// What `dir` holds under the names that `which` accepts, in their order.
pub(crate) fn list(dir: &Path, which: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = disk::with_descriptor(|| fs::list(dir))?;
    found.retain(|path| which(&path.file_name().unwrap_or_default().to_string_lossy()));
    Ok(found)
}

pub(crate) fn remove(dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), OpenError> {
    let removed = list(dir, which).and_then(|found| found.iter().try_for_each(|path| fs::remove_file(path)));
    removed.map_err(|e| OpenError::io(dir, "removing leftover files", e))
}

/// Creates the places for data, because sled would create them with the usual mode. sled takes an empty file
/// for a new database. Its other files hold no data, only its settings and positions in its log.
pub(crate) fn create_data_files(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    let created = disk.create(&dir.join(DB), None).and_then(|_| disk.create_dir(&dir.join(BLOBS)));
    created.map_err(|e| OpenError::io(dir, "creating its files", e))
}

/// A private directory that is removed when this value is dropped.
pub(crate) enum Temporary {
    Real(TempDir),
    /// It stays until its machine is thrown away.
    Simulated(PathBuf),
}

impl Temporary {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Real(dir) => dir.path(),
            Self::Simulated(path) => path,
        }
    }
}

/// A private directory with room for `bytes` of the store in `dir`.
/// The system's temporary directory may be on the store's own disk, so the one in memory is tried too.
pub(crate) fn temporary(dir: &Path, bytes: u64) -> Result<Temporary, OpenError> {
    if is_simulated() {
        let path = PathBuf::from(format!("/tmp/{:032x}", generate_id(dir)?));
        fs::create_dir_all(&path, 0o700).map_err(|e| OpenError::io(dir, "making a temporary copy", e))?;
        return Ok(Temporary::Simulated(path));
    }
    let mut builder = tempfile::Builder::new();
    builder.prefix("openraft-");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let places = [std::env::temp_dir(), PathBuf::from("/dev/shm")];
    let mut large_enough = places.iter().filter(|place| disk::free_space_for_files(place) >= bytes);
    large_enough.find_map(|place| builder.tempdir_in(place).ok().map(Temporary::Real)).ok_or_else(|| {
        let needed = bytes.div_ceil(1 << 20);
        let cause =
            format!("cannot store {needed} MiB in {}; set TMPDIR to another directory", places[0].display());
        OpenError::io(dir, "making a temporary copy", io::Error::other(cause))
    })
}

pub(crate) fn files_len(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for path in fs::list(dir)? {
        total += match fs::own_entry(&path) {
            Ok(Entry::File(len)) => len,
            Ok(Entry::Dir) => files_len(&path)?,
            // sled removes files of its own at any time.
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            Ok(Entry::Other) | Err(_) => 0,
        };
    }
    Ok(total)
}

/// Gives the files of the store that belong to root to the owner of the marker, or else to that of the
/// directory. This is for the files that sled creates, and for those that an interrupted command has left.
pub(crate) fn restore_owner(dir: &Path) {
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let Some(owner) = Owner::of_first([&dir.join(names::MARKER), dir]) else { return };
    let mut paths = list_store(dir).unwrap_or_default();
    paths.push(dir.join(LOCK_FILE));
    while let Some(path) = paths.pop() {
        owner.take(&path);
        if fs::own_entry(&path).is_ok_and(|found| found == Entry::Dir) {
            paths.extend(fs::list(&path).unwrap_or_default());
        }
    }
}
