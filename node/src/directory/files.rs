//! Creates, syncs and removes files of a stopped node. Whatever root creates is given to the owner of the
//! surrounding store or directory, so that the node can still start under its own user.

use std::io::{self, ErrorKind};
use std::path::Path;

use openraft_adapters::system::data_dir::Owner;
use openraft_adapters::system::fs::{self, Entry, File};

/// The file that makes a directory a store.
pub(crate) const MARKER: &str = "openraft-store";

/// Creates the directory `path`, and makes its name durable.
pub(crate) fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir(path, mode)?;
    give_to_owner(path);
    sync_dir(&path.with_file_name("."))
}

/// If root has created `path`, gives it to the owner of the store next to it, or else to the owner of its directory.
/// A store's directory may belong to root, for example at the top of a volume.
pub(crate) fn give_to_owner(path: &Path) {
    if let Some(owner) = Owner::of_first([MARKER, "."].map(|name| path.with_file_name(name))) {
        owner.take(path);
    }
}

/// Makes the names in `dir` durable. A directory that this user may not list cannot be synced, and is left to the
/// operating system.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Removes a file, or a directory with its contents, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::own_entry(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(Entry::Dir) => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    }
}
