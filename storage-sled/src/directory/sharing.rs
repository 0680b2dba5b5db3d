//! A directory that a store shares with unrelated files.

use std::path::Path;

use openraft_adapters::system::fs;

use super::disk::{Disk, System};
use super::error::OpenError;
use super::marker::ALLOWED_WITHOUT_STORE;
use super::marker::Marker;
use super::names::{self, FENCED_STATES, RESTORE, SHARED};

/// Allows a store to be created or restored in `dir` although it contains other files, such as an installer's.
/// Those are left untouched. [Remnants of a store](is_remnant_of_store) are still refused.
///
/// This creates `dir` with mode 0700 if it is missing, and the empty file `shared-directory` in it. Both are
/// durable when it returns. It blocks on the disk.
///
/// # Errors
/// If `dir` cannot be written.
pub fn share_directory(dir: &Path) -> Result<(), OpenError> {
    create_marker(dir).map_err(|e| OpenError::io(dir, format!("writing {SHARED}"), e))
}

fn create_marker(dir: &Path) -> std::io::Result<()> {
    System.create_dir(dir)?;
    let marker = dir.join(SHARED);
    if !fs::exists(&marker) {
        System.create(&marker, None)?.sync_all()?;
    }
    System.sync_dir(dir)
}

/// Checks that nothing but an unfinished restore prevents creating a store in `dir`, which has none.
///
/// # Errors
/// [`OpenError::Foreign`] names another file that prevents it.
#[doc(hidden)]
pub fn check_beside_restore(dir: &Path) -> Result<(), OpenError> {
    Marker::check_empty_ignoring(dir, Some(RESTORE)).map(drop)
}

/// Whether a file with this name, in a directory without a store, is left over from a store or an unfinished
/// restore. No store is created next to it: the node may have voted, and this may be the last good data.
pub fn is_remnant_of_store(name: &str) -> bool {
    !ALLOWED_WITHOUT_STORE.contains(&name)
        && (names::belongs_to_store(name) || [FENCED_STATES, RESTORE].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_directory_may_have_foreign_files_but_no_remains_of_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        std::fs::write(dir.join("config"), "of an installer").unwrap();
        assert!(matches!(Marker::read(dir), Err(OpenError::Foreign { .. })));
        for _ in 0..2 {
            share_directory(dir).unwrap();
            assert!(matches!(Marker::read(dir), Ok(None)));
        }
        for name in [names::LOG, names::DB, names::APP_STATES, FENCED_STATES, RESTORE] {
            std::fs::write(dir.join(name), "").unwrap();
            assert!(matches!(Marker::read(dir), Err(OpenError::Foreign { found, .. }) if found == name));
            std::fs::remove_file(dir.join(name)).unwrap();
        }
    }
}
