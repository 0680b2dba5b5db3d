//! Saves a safety copy of a directory inside that directory, before a recovery changes it.
//!
//! The copy can be opened as a store. It gets its final name only once it is complete and durable.

use std::io;
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::data_dir::{DirCopy, SET_ASIDE, SetAside};
use openraft_adapters::system::fs;
use openraft_adapters::system::thread::spawn_blocking;

use crate::directory::files::{create_dir, remove, sync_dir};

/// The copies are named `set-aside-before-recovery-N`.
const KIND: &str = "before-recovery";

/// A path for a new copy in `dir`, which no earlier copy has.
pub(super) fn unused_path(dir: &Path) -> PathBuf {
    SetAside::new(dir, KIND).free()
}

/// The copies in `dir`, oldest first.
pub(super) fn existing_copies(dir: &Path) -> Vec<PathBuf> {
    SetAside::new(dir, KIND).taken()
}

/// Copies `dir` to `destination`, which is inside it. Anything that was set aside earlier is left out.
pub(super) async fn copy(dir: &Path, destination: &Path) -> Result<(), StorageError> {
    let action = format!(
        "saving a copy in {} (nothing else was changed; the disk needs free space for the copy)",
        destination.display()
    );
    let dir = dir.to_owned();
    let destination = destination.to_owned();
    let joined = spawn_blocking(move || copy_atomically(&dir, &destination)).await;
    let result = joined.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    result.map_err(|error| StorageError::new(action, &error))
}

fn copy_atomically(dir: &Path, destination: &Path) -> io::Result<()> {
    let partial = destination.with_added_extension("partial");
    // An interrupted run may have left one behind.
    remove(&partial)?;
    let result = copy_and_rename(dir, &partial, destination);
    if result.is_err() {
        // Free the space if possible. The first error is the one to report.
        let _ = remove(&partial);
    }
    result
}

fn copy_and_rename(dir: &Path, partial: &Path, destination: &Path) -> io::Result<()> {
    create_dir(partial, 0o700)?;
    DirCopy { durable: true, left_out: is_left_out, emptied: |_| false }.copy(dir, partial)?;
    fs::rename(partial, destination)?;
    sync_dir(dir)
}

fn is_left_out(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name == "lost+found" || name.starts_with(SET_ASIDE) || is_dangling_link(path)
}

/// A dangling link has no data to lose, and must not prevent a recovery.
fn is_dangling_link(path: &Path) -> bool {
    fs::entry(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}
