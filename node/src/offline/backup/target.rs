//! Prepares the directory into which a backup is restored, and moves the finished store into it.
//!
//! The directory may be a mount point, or its parent may be read-only, so it cannot be replaced with one rename.
//! Instead, a restore takes these steps:
//!
//! 1. Build the store in the subdirectory `unfinished-restore`.
//! 2. Write a durable list of the store's files.
//! 3. Move those files up into the directory, and sync it.
//! 4. Move the store's marker up, and sync again. This commits the restore.
//! 5. Remove `unfinished-restore`.
//!
//! A node refuses a directory that has `unfinished-restore` but no marker, so it never starts on a partial store.
//! After a crash, the list tells the next restore which files to remove, so it never deletes anyone else's.

use std::fs::TryLockError;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use openraft_adapters::system::fs::{self, Entry, File, LockKind};
use openraft_storage_sled::{OpenError, SledStore, check_beside_restore};

use super::BackupError;
use crate::base::any_types::AnyTypes;
use crate::directory::files::{MARKER, create_dir, remove, sync_dir};

/// The subdirectory in which the store is built.
const UNFINISHED: &str = "unfinished-restore";
/// The file in [`UNFINISHED`] that lists the files to be moved up, one name per line.
const MOVE_LIST: &str = "moved";

/// A directory that holds no store, and is locked against other restores. All calls block.
pub(super) struct Target {
    dir: PathBuf,
    /// The directories that this restore has created, outermost first.
    created_dirs: Vec<PathBuf>,
    /// Whether an earlier restore was interrupted here. If so, nodes must stay out even if this one fails.
    was_interrupted: bool,
    _lock: File,
}

impl Target {
    /// Creates `dir` if it is missing, locks it, and removes whatever an interrupted restore left in it.
    pub(super) fn prepare(dir: &Path) -> Result<Self, BackupError> {
        let was_interrupted = fs::exists(&dir.join(UNFINISHED));
        let mut created_dirs = Vec::new();
        let claimed =
            create_missing_dirs(dir, &mut created_dirs).map_err(io_error(dir)).and_then(|()| claim(dir));
        match claimed {
            Ok(lock) => Ok(Self { dir: dir.to_owned(), created_dirs, was_interrupted, _lock: lock }),
            Err(error) => {
                remove_created_dirs(&created_dirs);
                Err(error)
            }
        }
    }

    /// The directory in which to build the store.
    pub(super) fn unfinished(&self) -> PathBuf {
        self.dir.join(UNFINISHED)
    }

    /// Moves the store into the directory. The store must be complete and closed.
    pub(super) fn finish(&self) -> Result<(), BackupError> {
        if has_marker(&self.dir) {
            return Err(not_empty(&self.dir, MARKER));
        }
        self.move_store_up().map_err(io_error(&self.dir))
    }

    /// Steps 2 to 5 in the module's description.
    fn move_store_up(&self) -> io::Result<()> {
        let unfinished = self.unfinished();
        for name in self.write_move_list()? {
            fs::rename(&unfinished.join(&name), &self.dir.join(&name))?;
        }
        // The files must be durable before the marker, or a power failure could leave a store that lacks some.
        sync_dir(&self.dir)?;
        fs::rename(&unfinished.join(MARKER), &self.dir.join(MARKER))?;
        sync_dir(&self.dir)?;
        remove(&unfinished)
    }

    /// Durably records the names of the store's files, except for its marker, and returns them.
    fn write_move_list(&self) -> io::Result<Vec<String>> {
        let unfinished = self.unfinished();
        let mut names: Vec<_> = fs::list(&unfinished)?.iter().map(|path| file_name(path)).collect();
        names.retain(|name| name != MARKER);

        let mut list = File::create(unfinished.join(MOVE_LIST))?;
        list.write_all(names.join("\n").as_bytes())?;
        list.sync_all()?;
        sync_dir(&unfinished)?;
        Ok(names)
    }

    /// Removes what this restore has created, as far as the disk allows. If the marker was already moved up, the
    /// store is complete and stays.
    pub(super) fn abandon(&self) {
        if let Err(error) = self.remove_partial_store() {
            tracing::warn!(
                dir = %self.dir.display(), %error,
                "a failed restore left files behind; the next restore will remove them"
            );
        }
        remove_created_dirs(&self.created_dirs);
    }

    fn remove_partial_store(&self) -> io::Result<()> {
        let must_keep_nodes_out = self.was_interrupted && !has_marker(&self.dir);
        clear_unfinished(&self.dir)?;
        if !must_keep_nodes_out {
            remove(&self.unfinished())?;
        }
        Ok(())
    }
}

/// Creates `dir` and its missing parents. Adds each one to `created_dirs`, so that the caller can remove them even if
/// this fails halfway.
fn create_missing_dirs(dir: &Path, created_dirs: &mut Vec<PathBuf>) -> io::Result<()> {
    // Strips a trailing `/` or `/.`.
    let dir: PathBuf = dir.components().collect();
    let missing: Vec<_> =
        dir.ancestors().take_while(|path| *path != Path::new("") && !fs::exists(path)).collect();
    for path in missing.into_iter().rev() {
        // Check again: a path such as `new/..` exists as soon as `new` does.
        if !fs::exists(path) {
            let mode = if path == dir { 0o700 } else { 0o777 };
            create_dir(path, mode)?;
            created_dirs.push(path.to_owned());
        }
    }
    Ok(())
}

fn remove_created_dirs(created_dirs: &[PathBuf]) {
    for dir in created_dirs.iter().rev() {
        // This fails for a directory that is not empty, which should stay.
        let _ = fs::remove_dir(dir);
    }
}

/// Locks `dir` against other restores, and checks that a node would start empty in it. Leaves an empty [`UNFINISHED`]
/// in it, which keeps nodes out. Returns the lock.
fn claim(dir: &Path) -> Result<File, BackupError> {
    let lock = lock_dir(dir)?;
    if has_marker(dir) {
        return Err(not_empty(dir, MARKER));
    }
    let unfinished = dir.join(UNFINISHED);
    // A file or a symbolic link with that name was not left by a restore.
    if fs::own_entry(&unfinished).is_ok_and(|entry| !matches!(entry, Entry::Dir)) {
        return Err(not_empty(dir, UNFINISHED));
    }
    clear_unfinished(dir).map_err(io_error(dir))?;
    check_empty(dir)?;
    if !fs::exists(&unfinished) {
        create_dir(&unfinished, 0o700).map_err(io_error(dir))?;
    }
    Ok(lock)
}

fn lock_dir(dir: &Path) -> Result<File, BackupError> {
    let lock = File::open(dir).map_err(io_error(dir))?;
    // Other errors are ignored, because some file systems cannot lock a directory.
    if let Err(TryLockError::WouldBlock) = lock.try_lock(LockKind::Exclusive) {
        let reason = format!("another restore is writing to {}: wait for it to finish", dir.display());
        return Err(BackupError::Directory { reason });
    }
    Ok(lock)
}

/// Checks that nothing but [`UNFINISHED`] would stop a node from creating a new store in `dir`.
fn check_empty(dir: &Path) -> Result<(), BackupError> {
    // The store knows which other files it tolerates. Without a marker, opening it changes nothing.
    let checked = match SledStore::<AnyTypes>::open_existing(dir) {
        Ok(_) => return Err(not_empty(dir, MARKER)),
        Err(OpenError::Missing { .. }) => Ok(()),
        Err(OpenError::Foreign { found, .. }) if found == UNFINISHED => check_beside_restore(dir),
        Err(error) => Err(error),
    };
    match checked {
        Ok(()) => Ok(()),
        Err(OpenError::Foreign { found, .. }) => Err(not_empty(dir, &found)),
        Err(error) => Err(error.into()),
    }
}

/// Removes everything in [`UNFINISHED`], and the files that an uncommitted restore has moved out of it.
///
/// [`UNFINISHED`] itself stays. Without it, a node would start empty if the restore were interrupted here.
fn clear_unfinished(dir: &Path) -> io::Result<()> {
    let unfinished = dir.join(UNFINISHED);
    // Never follow a symbolic link.
    if !matches!(fs::own_entry(&unfinished), Ok(Entry::Dir)) {
        return Ok(());
    }
    match fs::read_to_string(&unfinished.join(MOVE_LIST)) {
        Ok(move_list) => remove_uncommitted_files(dir, &move_list)?,
        // Nothing is moved before the list exists.
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    for path in fs::list(&unfinished)? {
        remove(&path)?;
    }
    sync_dir(&unfinished)
}

/// Removes the files in `move_list` from `dir`, unless the marker has followed them: then they are a complete store.
///
/// On return, either their removal or the marker is durable. Only then may the list be deleted.
fn remove_uncommitted_files(dir: &Path, move_list: &str) -> io::Result<()> {
    // If the marker has left the subdirectory, it was moved up, even if it has been lost since.
    let is_committed = has_marker(dir) || !has_marker(&dir.join(UNFINISHED));
    for path in fs::list(dir)? {
        let was_moved = move_list.lines().any(|name| name == file_name(&path));
        if was_moved && !is_committed {
            remove(&path)?;
        }
    }
    sync_dir(dir)
}

fn has_marker(dir: &Path) -> bool {
    fs::exists(&dir.join(MARKER))
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn not_empty(dir: &Path, found: &str) -> BackupError {
    let reason = format!(
        "{} is not empty (found {found:?}): a restored node needs an empty or new directory. Move the old \
         files aside first",
        dir.display()
    );
    BackupError::Directory { reason }
}

fn io_error(dir: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::Io { path: dir.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use openraft_storage_sled::SledOptions;

    use super::*;

    fn open(dir: &Path) -> Result<(), OpenError> {
        SledStore::<AnyTypes>::open(dir, SledOptions::new(1, "shop")).map(drop)
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|entry| file_name(&entry.unwrap().path())).collect();
        names.sort();
        names
    }

    #[test]
    fn a_restore_interrupted_at_any_file_keeps_nodes_out_and_can_be_repeated() {
        for beside in ["lost+found", "set-aside-1"] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            fs::create_dir(dir.join(beside)).unwrap();
            for count in 0.. {
                let target = Target::prepare(dir).unwrap();
                assert_eq!(names(dir), [beside, UNFINISHED]);
                assert!(open(dir).is_err(), "before the store is built");
                open(&target.unfinished()).unwrap();
                let listed = target.write_move_list().unwrap();
                for name in listed.iter().take(count) {
                    fs::rename(target.unfinished().join(name), dir.join(name)).unwrap();
                }
                assert!(open(dir).is_err(), "after {count} of {listed:?}");
                if count >= listed.len() {
                    break;
                }
            }
        }
    }

    #[test]
    fn a_file_added_after_an_interrupted_restore_is_not_deleted() {
        let root = tempfile::tempdir().unwrap();
        drop(Target::prepare(root.path()).unwrap());
        fs::write(root.path().join("thesis"), "precious").unwrap();
        assert!(Target::prepare(root.path()).is_err_and(|error| error.to_string().contains("thesis")));
        assert_eq!(names(root.path()), ["thesis", UNFINISHED]);
        fs::remove_file(root.path().join("thesis")).unwrap();
        assert!(open(root.path()).is_err(), "the refused restore has not let nodes in");
    }

    #[test]
    fn no_node_starts_after_an_interrupted_restore_and_a_failed_one() {
        let root = tempfile::tempdir().unwrap();
        Target::prepare(root.path()).unwrap().abandon();
        assert!(names(root.path()).is_empty());
        drop(Target::prepare(root.path()).unwrap());
        Target::prepare(root.path()).unwrap().abandon();
        assert!(open(root.path()).is_err());
        Target::prepare(root.path()).unwrap();
    }

    #[test]
    fn a_link_in_place_of_the_unfinished_store_is_refused_and_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        fs::write(other.path().join("thesis"), "precious").unwrap();
        std::os::unix::fs::symlink(other.path(), root.path().join(UNFINISHED)).unwrap();
        assert!(Target::prepare(root.path()).is_err_and(|error| error.to_string().contains(UNFINISHED)));
        assert_eq!(names(other.path()), ["thesis"]);
    }

    #[test]
    fn two_restores_do_not_share_a_directory() {
        let root = tempfile::tempdir().unwrap();
        let _first = Target::prepare(root.path()).unwrap();
        assert!(
            Target::prepare(root.path()).is_err_and(|error| error.to_string().contains("another restore"))
        );
        assert_eq!(names(root.path()), [UNFINISHED]);
    }
}
