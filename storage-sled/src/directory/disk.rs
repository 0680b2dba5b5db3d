//! The file operations of this crate, as traits, so that tests can substitute a disk that fails or loses
//! unsynced data. sled and the log store write their own files.

use std::io::{self, ErrorKind};
use std::path::Path;

use openraft_adapters::system::data_dir::{Owner, inherit_owner};
pub(crate) use openraft_adapters::system::fs::free_space;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::simulated;
use openraft_log_store::system;
pub(crate) use openraft_log_store::system::{SHORTAGE_PAUSE, with_descriptor};

/// A power failure may undo a change of a directory until [`sync_dir`](Self::sync_dir) has returned. All
/// functions block.
pub(crate) trait Disk: Send + Sync + 'static {
    /// Creates an empty file, replacing any file of that name. It gets the mode and owner of the file `like`, if
    /// that exists. Otherwise it is private, and belongs to the owner of its directory.
    fn create(&self, path: &Path, like: Option<&Path>) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file that exists.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Creates a private directory unless it exists. Its name is durable when this returns.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or a directory, atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file, if it exists.
    fn remove(&self, path: &Path) -> io::Result<()>;

    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// A power failure may lose any part of a write until one of the syncs has returned.
pub(crate) trait DiskFile: Send + Sync + 'static {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes content and length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes mode and owner durable, too.
    fn sync_all(&self) -> io::Result<()>;
}

/// The file system.
pub(crate) struct System;

impl Disk for System {
    fn create(&self, path: &Path, like: Option<&Path>) -> io::Result<Box<dyn DiskFile>> {
        // An existing file of this name may belong to another user, or be a link.
        self.remove(path)?;
        let file = with_descriptor(|| File::private(path, Open::New))?;
        inherit_owner(path);
        if let Some(file) = file.real()
            && let Some(like) = like.and_then(|like| like.metadata().ok())
        {
            // This fails on file systems without permissions.
            let _ = file.set_permissions(like.permissions());
        }
        if let Some(owner) = Owner::of_first(like) {
            owner.take(path);
        }
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(with_descriptor(|| File::private(path, Open::Existing))?))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        system::create_private_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // Only opening the directory can run out of descriptors, so this never retries a failed sync.
        with_descriptor(|| fs::sync_dir(dir))
    }
}

impl DiskFile for File {
    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        File::write_at(self, bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn sync_all(&self) -> io::Result<()> {
        File::sync_all(self)
    }
}

/// Like [`free_space`], but 0 if the disk lacks the inodes for a few more files. A file system that does not
/// count inodes reports a total of 0, and is exempt.
pub(crate) fn free_space_for_files(dir: &Path) -> u64 {
    const FILES: u64 = 8;
    let lacks_inodes = simulated().is_none()
        && rustix::fs::statvfs(dir).is_ok_and(|disk| disk.f_files > 0 && disk.f_favail < FILES);
    if lacks_inodes { 0 } else { free_space(dir) }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::fs::{CWD, Mode};

    use rustix::io::Errno;

    use super::*;

    /// Linux can sync neither a pipe nor a directory of `/proc`, so the error shows that it was asked.
    #[test]
    fn every_sync_reaches_the_system() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        rustix::fs::mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
        let pipe = System.open(&path).unwrap();
        for synced in [pipe.sync_data(), pipe.sync_all(), System.sync_dir(Path::new("/proc"))] {
            assert_eq!(synced.map_err(|error| error.kind()), Err(ErrorKind::InvalidInput));
        }
    }

    #[test]
    fn a_lack_of_descriptors_is_waited_out_and_no_other_error() {
        let mut results = [Err(Errno::MFILE), Err(Errno::NFILE), Ok(7), Err(Errno::IO), Ok(8)].into_iter();
        let mut open = || results.next().unwrap().map_err(io::Error::from);
        assert_eq!(with_descriptor(&mut open).unwrap(), 7);
        assert_eq!(Errno::from_io_error(&with_descriptor(&mut open).unwrap_err()), Some(Errno::IO));
    }
}
