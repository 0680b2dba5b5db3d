//! Keeps a copy of a damaged directory inside it, before a recovery changes it. The copy opens as a store.

use std::io;
use std::path::{Path, PathBuf};

use openraft_adapters::StorageError;
use openraft_adapters::system::data_dir::{SET_ASIDE, SetAside};
use openraft_adapters::system::fs::{self, Entry, File, Open};
use openraft_adapters::system::thread::spawn_blocking;

use crate::directory::files::{create_dir, give_to_owner, remove, sync_dir};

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
        "keeping a copy in {} (nothing else was changed; the disk needs room for it)",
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
    for source in fs::list(from)? {
        let name = source.file_name().unwrap_or_default();
        let copy = to.join(name);
        if name == "lost+found" || name.to_string_lossy().starts_with(SET_ASIDE) {
            continue;
        }
        // Links are followed: the log may be on a disk of its own.
        let found = fs::entry(&source);
        if let Ok(Entry::Dir) = found {
            copy_dir(&source, &copy)?;
        } else if let Ok(Entry::File(_)) = found {
            let mut output = File::private(&copy, Open::New)?;
            let input = File::open(&source)?;
            let read = |bytes: &mut [u8], at| input.read_at(bytes, at);
            let blocks = fs::copy_readable(read, input.len()?, &mut output)?;
            if blocks > 0 {
                tracing::warn!(file = %source.display(), blocks, "the copy has zeros for blocks that cannot be read");
            }
            give_to_owner(&copy);
            output.sync_all()?;
        }
    }
    sync_dir(to)
}
