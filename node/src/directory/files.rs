//! Creates, syncs and removes files for a node that does not run. What root creates belongs to the owner of
//! the store or directory around it, so that the node's own user can start afterwards.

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

/// If root has created `path`, gives it to the owner of the store beside it, or else to that of its directory. The
/// directory of a store may be root's, as the top of a volume is.
pub(crate) fn give_to_owner(path: &Path) {
    if let Some(owner) = Owner::of_first([MARKER, "."].map(|name| path.with_file_name(name))) {
        owner.take(path);
    }
}

/// Makes the names in `dir` durable. A directory that this user may not list cannot be synced, and is left to
/// the system.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

/// Removes a file, or a directory with all that is in it, if it is there.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::own_entry(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(Entry::Dir) => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    }
}
