//! Keeps a copy of a damaged directory inside it, before a recovery changes it. The copy opens as a store.

use std::io;
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::data_dir::{DirCopy, SET_ASIDE, SetAside};
use openraft_adapters::system::fs;
use openraft_adapters::system::thread::spawn_blocking;

use crate::directory::files::{create_dir, remove, sync_dir};

const KIND: &str = "before-recovery";

/// A name for a copy in `dir` that no earlier one has.
pub(super) fn free_place(dir: &Path) -> PathBuf {
    SetAside::new(dir, KIND).free()
}

/// The copies in `dir`, the oldest first.
pub(super) fn copies(dir: &Path) -> Vec<PathBuf> {
    SetAside::new(dir, KIND).taken()
}

/// Copies `dir` to `place`, which appears when the copy is complete and durable. Earlier copies are left out.
pub(super) async fn copy(dir: &Path, place: &Path) -> Result<(), StorageError> {
    let action = format!(
        "saving a copy in {} (nothing else was changed; the disk needs free space for the copy)",
        place.display()
    );
    let (dir, place) = (dir.to_owned(), place.to_owned());
    let work = move || {
        let partial = place.with_added_extension("partial");
        remove(&partial)?;
        let copied = copy_dir(&dir, &partial).and_then(|()| fs::rename(&partial, &place));
        copied.and_then(|()| sync_dir(&dir)).inspect_err(|_| drop(remove(&partial)))
    };
    let copied = spawn_blocking(work).await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    copied.map_err(|error| StorageError::new(action, &error))
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    create_dir(to, 0o700)?;
    DirCopy { durable: true, left_out: is_left_out, emptied: |_| false }.copy(from, to).map(drop)
}

fn is_left_out(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    // A link that leads nowhere has no data to lose, and must not prevent a recovery.
    let is_dangling = || fs::entry(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    name == "lost+found" || name.starts_with(SET_ASIDE) || is_dangling()
}
