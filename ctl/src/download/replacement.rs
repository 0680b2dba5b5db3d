//! Replaces a file atomically: the new content goes to a private file beside it, which is renamed when it is
//! complete.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The mode of a file that holds the data of every client.
const PRIVATE: u32 = 0o600;

/// A file's new content, stored in `FILE.partial`. Dropping this before [`finish`](Self::finish) deletes it.
pub(super) struct Replacement {
    destination: PathBuf,
    partial: PathBuf,
    /// Locked, so that a second command does not mistake it for a leftover.
    new: File,
    finished: bool,
}

impl Replacement {
    /// Creates the new file for `destination`. From the start, only its owner can open it.
    pub(super) fn begin(destination: &Path) -> io::Result<Self> {
        let partial = destination.with_added_extension("partial");
        if let Ok(leftover) = File::open(&partial) {
            lock(&leftover)?;
        }
        // A leftover from a killed command may have wider permissions, so it is not reused.
        match fs::remove_file(&partial) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let new = File::options().write(true).create_new(true).mode(PRIVATE).open(&partial)?;
        lock(&new)?;
        Ok(Self { destination: destination.to_owned(), partial, new, finished: false })
    }

    /// Where the new content is until it is finished.
    pub(super) fn path(&self) -> &Path {
        &self.partial
    }

    pub(super) fn output(&self) -> io::Result<tokio::fs::File> {
        self.new.try_clone().map(tokio::fs::File::from_std)
    }

    /// Durably renames the new file to its destination. It gets the owner of the file that it replaces, and
    /// no wider permissions.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if let Ok(old) = fs::metadata(&self.destination) {
            // Only root can give a file away, and some file systems have neither modes nor owners.
            let _ = self.new.set_permissions(Permissions::from_mode(old.mode() & PRIVATE));
            let _ = fchown(&self.new, Some(old.uid()), Some(old.gid()));
        }
        self.new.sync_all()?;
        fs::rename(&self.partial, &self.destination)?;
        self.finished = true;
        match File::open(self.destination.with_file_name(".")) {
            // A directory that this user can write but not list cannot be synced.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            dir => dir?.sync_all(),
        }
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.finished {
            // Ignore a failure here, so that the error that caused the cleanup is reported.
            let _ = fs::remove_file(&self.partial);
        }
    }
}

/// Fails if another process has locked `file`, but not if the file system does not support locks.
fn lock(file: &File) -> io::Result<()> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another command is writing it")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(file: &Path) -> u32 {
        file.metadata().unwrap().mode() & 0o777
    }

    fn leave(file: &Path, mode: u32) {
        fs::write(file, "old").unwrap();
        fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_file_is_private_while_it_is_written_and_never_wider_than_the_one_before() {
        for (before, after) in [(None, 0o600), (Some(0o644), 0o600), (Some(0o400), 0o400)] {
            let dir = tempfile::tempdir().unwrap();
            let destination = dir.path().join("kv.backup");
            leave(&dir.path().join("kv.backup.partial"), 0o666);
            if let Some(mode) = before {
                leave(&destination, mode);
            }
            let replacement = Replacement::begin(&destination).unwrap();
            assert_eq!(mode(replacement.path()), 0o600);
            replacement.finish().unwrap();
            assert_eq!((mode(&destination), fs::read(&destination).unwrap()), (after, Vec::new()));
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }

    #[test]
    fn two_commands_do_not_write_one_file_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let destination = dir.path().join("kv.backup");
        let first = Replacement::begin(&destination).unwrap();
        fs::write(first.path(), "first").unwrap();
        assert!(Replacement::begin(&destination).is_err());
        first.finish().unwrap();
        assert_eq!(fs::read_to_string(&destination).unwrap(), "first");
    }
}
