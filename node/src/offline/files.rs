//! Creates, syncs and removes files for a node that does not run. What root creates belongs to the owner of
//! the directory around it, so that the node's own user can start afterwards.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::Path;

/// Creates the directory `path`, and makes its name durable.
pub(crate) fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    DirBuilder::new().mode(mode).create(path)?;
    give_to_owner(path)?;
    sync_dir(&path.with_file_name("."))
}

/// Gives `path` to the owner of the directory in which it lies, if root has created it.
pub(crate) fn give_to_owner(path: &Path) -> io::Result<()> {
    let around = fs::metadata(path.with_file_name("."))?;
    if fs::symlink_metadata(path)?.uid() == 0 && around.uid() != 0 {
        lchown(path, Some(around.uid()), Some(around.gid()))?;
    }
    Ok(())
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
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    }
}
