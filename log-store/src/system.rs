//! What an on-disk store needs from the operating system. `openraft-storage-sled` uses it too. Not a public
//! interface.

use std::io;
use std::path::Path;
use std::time::Duration;

use openraft_adapters::StorageError;
use openraft_adapters::system::data_dir::inherit_owner;
pub(crate) use openraft_adapters::system::fs::is_full;
pub use openraft_adapters::system::fs::is_shortage;
use openraft_adapters::system::fs::{self, File, sync_dir};
use openraft_adapters::system::{is_simulated, thread};
#[cfg(unix)]
use rustix::io::Errno;
use tokio::runtime::Handle;

/// The pause before a call is retried that found no free space, inode or file descriptor.
pub const SHORTAGE_PAUSE: Duration = Duration::from_millis(500);

/// Retries `open` for as long as the process or the system is out of file descriptors. Connections release
/// theirs eventually, at the latest when the node shuts down.
///
/// # Errors
/// Any other error of `open`.
pub fn with_descriptor<T>(open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    retry_for_descriptor(open, |error| Some(error))
}

/// Retries `call` for as long as the `cause` of its error is a lack of file descriptors.
pub(crate) fn retry_for_descriptor<T, E>(
    mut call: impl FnMut() -> Result<T, E>,
    cause: impl Fn(&E) -> Option<&io::Error>,
) -> Result<T, E> {
    let mut has_logged = false;
    loop {
        let result = call();
        let lack = result.as_ref().err().and_then(&cause).filter(|error| fs::lacks_descriptor(error));
        let Some(error) = lack else { return result };
        if !has_logged {
            has_logged = true;
            tracing::error!(%error, "too many open files: the store is waiting for a file descriptor");
        }
        thread::sleep(SHORTAGE_PAUSE);
    }
}

/// Runs a disk read on the runtime's blocking pool, or on the current thread if there is no tokio runtime.
///
/// # Errors
/// If the thread panicked, or the runtime is shut down.
pub async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    if Handle::try_current().is_err() {
        return Ok(read());
    }
    thread::spawn_blocking(read).await.map_err(|e| {
        StorageError::message("reading from the store", format!("the reader thread exited: {e}"))
    })
}

/// Creates `dir`, which only its owner may enter, and makes its name durable. Missing parents get the usual
/// mode. All that is created [inherits its owner](inherit_owner). A directory that exists stays as it is.
///
/// # Errors
/// If the system cannot create or sync it.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|path| !path.as_os_str().is_empty() && !fs::exists(path)).collect();
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent, 0o777)?;
    }
    fs::create_dir_all(dir, 0o700)?;
    missing.iter().rev().for_each(|created| inherit_owner(created));
    // An earlier call may have been interrupted before the sync, so the name of `dir` is synced in any case.
    sync_name(dir)?;
    missing.iter().skip(1).try_for_each(|parent| sync_name(parent))
}

/// Makes the name of the directory `dir` durable, and those of its parents in the same file system. If `mkdir` or
/// a killed process created one of them, a power failure could otherwise remove it with all of its contents.
///
/// # Errors
/// If the device fails. A parent that this user or this file system cannot sync is skipped.
pub fn sync_path(dir: &Path) -> io::Result<()> {
    ignore_unsupported(fs::canonicalize(dir).and_then(|dir| {
        let device = device_of(&dir);
        let mut parents = dir.ancestors().skip(1).take_while(|parent| device_of(parent) == device);
        parents.try_for_each(|parent| ignore_unsupported(sync_dir(parent)))
    }))
}

/// Treats a sync that this user or this file system cannot perform as a success.
fn ignore_unsupported(synced: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    match synced.as_ref().map_err(io::Error::kind) {
        Err(InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported) => Ok(()),
        _ => synced,
    }
}

#[cfg_attr(not(unix), allow(unused_variables))]
fn device_of(path: &Path) -> Option<u64> {
    #[cfg(unix)]
    if !is_simulated() {
        return path.metadata().ok().as_ref().map(std::os::unix::fs::MetadataExt::dev);
    }
    None
}

/// Makes the name of the directory `dir` durable.
fn sync_name(dir: &Path) -> io::Result<()> {
    let dir = fs::canonicalize(dir)?;
    let Some(parent) = dir.parent() else { return Ok(()) };
    match sync_dir(parent) {
        // A user may be allowed to create a directory, but not to list its parent.
        #[cfg(target_os = "linux")]
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(rustix::fs::syncfs(std::fs::File::open(&dir)?)?)
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("syncing {}: {error}", parent.display()))),
        Ok(()) => Ok(()),
    }
}

/// Whether a read error means that the data is corrupt: the device cannot read it, or the file system has found
/// a bad checksum.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    #[cfg(unix)]
    return match Errno::from_io_error(error) {
        // Linux reports these for errors in the medium, in a device's integrity data, and in a file system's
        // metadata.
        #[cfg(target_os = "linux")]
        Some(Errno::NODATA | Errno::ILSEQ | Errno::UCLEAN) => true,
        errno => matches!(errno, Some(Errno::IO | Errno::BADMSG)),
    };
    // `ERROR_CRC`.
    #[cfg(not(unix))]
    return error.raw_os_error() == Some(23);
}

/// An error that [`is_unreadable`].
pub(crate) fn unreadable() -> io::Error {
    // `EIO`, or `ERROR_CRC`.
    io::Error::from_raw_os_error(if cfg!(unix) { 5 } else { 23 })
}

/// Whether the file system of `file` needs new blocks for every write, even to overwrite data. XFS needs them
/// only for cloned files, and reports a shortage before it accepts the write.
pub(crate) fn copies_on_write(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    {
        const BTRFS: u32 = 0x9123_683E;
        const ZFS: u32 = 0x2FC1_2FC1;
        const BCACHEFS: u32 = 0xCA45_1A4E;
        let found = file.real().and_then(|file| rustix::fs::fstatfs(file).ok());
        found.is_some_and(|found| matches!(found.f_type as u32, BTRFS | ZFS | BCACHEFS))
    }
    // APFS is the only file system that a Mac can boot from.
    #[cfg(not(target_os = "linux"))]
    return cfg!(target_os = "macos") && file.real().is_some();
}

/// How many more bytes this user may write to the file system of `file`, if the OS reports that.
#[cfg_attr(not(unix), allow(unused_variables))]
pub(crate) fn free_space(file: &File) -> Option<u64> {
    #[cfg(unix)]
    return rustix::fs::fstatvfs(file.real()?)
        .ok()
        .map(|found| found.f_bavail.saturating_mul(found.f_frsize));
    #[cfg(not(unix))]
    return None;
}

/// Makes the next reads of `file` ask the device, and not the system's page cache.
///
/// If the device fails to write a page, Linux reports this once, and then treats the cached page as written.
/// The page can still be read, and a later sync succeeds without writing it (Rebello et al., "Can
/// Applications Recover from fsync Failures?", USENIX ATC 2020). So a restarted node could read data that the
/// next power failure removes. To prevent that, recovery calls this for each file before reading it.
///
/// # Errors
/// If the device fails to write the changed pages of the file.
pub fn forget_cached(file: &File, path: &Path) -> io::Result<()> {
    if let Err(error) = file.sync_all() {
        // The write that failed may be one of an earlier process. The system reports each failure only once,
        // so a second call shows whether the device works now.
        tracing::warn!(path = %path.display(), %error, "the disk reported a failed write");
        file.sync_all()?;
    }
    drop_cached(file)
}

/// Like [`forget_cached`], for a reader that must not sync. See [`File::drop_cached`].
///
/// # Errors
/// If the file is a pipe, or the like.
pub fn drop_cached(file: &File) -> io::Result<()> {
    file.drop_cached()
}

/// Makes the OS read and cache `file` page by page. Linux reads ahead in larger units, and one bad block makes
/// its whole unit unreadable for as long as that is cached.
pub(crate) fn cache_single_pages(file: &File) -> io::Result<()> {
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    if let Some(file) = file.real() {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::Random)?;
    }
    drop_cached(file)
}
