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

/// The files and subdirectories in `dir` that belong to the store, sorted by name.
pub(crate) fn list_store(dir: &Path) -> io::Result<Vec<PathBuf>> {
    list(dir, names::belongs_to_store)
}

/// The entries of `dir` whose names `which` accepts, sorted by name.
pub(crate) fn list(dir: &Path, which: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = disk::with_descriptor(|| fs::list(dir))?;
    found.retain(|path| which(&path.file_name().unwrap_or_default().to_string_lossy()));
    Ok(found)
}

pub(crate) fn remove(dir: &Path, which: impl Fn(&str) -> bool) -> Result<(), OpenError> {
    let removed = list(dir, which).and_then(|found| found.iter().try_for_each(|path| fs::remove_file(path)));
    removed.map_err(|e| OpenError::io(dir, "removing leftover files", e))
}

/// Creates sled's data file and directory as private, because sled would use the default mode. sled treats an
/// empty file as a new database. Its other files hold no data, only its settings and log positions.
pub(crate) fn create_data_files(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    let created = disk.create(&dir.join(DB), None).and_then(|_| disk.create_dir(&dir.join(BLOBS)));
    created.map_err(|e| OpenError::io(dir, "creating its files", e))
}

/// A private directory that is removed when this value is dropped.
pub(crate) enum Temporary {
    Real(TempDir),
    /// This one is only removed when its simulated machine is discarded.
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

/// Creates a private directory with at least `bytes` of free space, for data of the store in `dir`. The system's
/// temporary directory may be on the store's own disk, so the in-memory `/dev/shm` is tried too.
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
    for place in &places {
        if disk::free_space_for_files(place) >= bytes
            && let Ok(created) = builder.tempdir_in(place)
        {
            return Ok(Temporary::Real(created));
        }
    }
    let needed = bytes.div_ceil(1 << 20);
    let cause =
        format!("cannot store {needed} MiB in {}; set TMPDIR to another directory", places[0].display());
    Err(OpenError::io(dir, "making a temporary copy", io::Error::other(cause)))
}

pub(crate) fn files_len(dir: &Path) -> io::Result<u64> {
    let mut total = 0;
    for path in fs::list(dir)? {
        total += match fs::own_entry(&path) {
            Ok(Entry::File(len)) => len,
            Ok(Entry::Dir) => files_len(&path)?,
            // sled may remove its own files at any time.
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            Ok(Entry::Other) | Err(_) => 0,
        };
    }
    Ok(total)
}

/// Hands the store's root-owned files to the owner of the marker, or else to the owner of the directory. This
/// covers files that sled creates, and files left by an interrupted command.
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
