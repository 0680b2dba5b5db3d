//! What a store on disk needs of the operating system. `openraft-storage-sled` uses it too. Not a public interface.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft_adapters::StorageError;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Locks a mutex, even if another thread has panicked while it held the lock. This is safe for values that a panic
/// cannot leave half changed.
pub fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` on tokio's blocking threads. It takes a box, because tokio's code would otherwise be compiled again for every
/// kind of work.
fn spawn(runtime: &Handle, work: Box<dyn FnOnce() + Send>) -> JoinHandle<()> {
    runtime.spawn_blocking(work)
}

/// Runs a read of a disk, which may block, on tokio's blocking threads. Without a tokio runtime, runs it on this thread.
///
/// # Errors
/// If the thread panicked, or the runtime is shut down.
pub async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StorageError> {
    let Ok(runtime) = Handle::try_current() else { return Ok(read()) };
    let result = Arc::new(Mutex::new(None));
    let slot = result.clone();
    let work = Box::new(move || *locked(&slot) = Some(read()));
    spawn(&runtime, work).await.map_err(|e| {
        StorageError::message("a read of the store", format!("the reading thread ended: {e}"))
    })?;
    let read = locked(&result).take();
    Ok(read.expect("a thread that did not panic has left its result"))
}

/// Options for reading and writing a file that holds the data of every client. If it is created, only its owner may open
/// it from the first moment on. On systems other than Unix, the rules of the directory apply.
#[must_use]
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Fills `bytes` with what `file` holds from position `at` on.
///
/// # Errors
/// If the system cannot read it, or the file ends before.
#[cfg(unix)]
pub fn read_at(file: &File, bytes: &mut [u8], at: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, bytes, at)
}

/// Fills `bytes` with what `file` holds from position `at` on.
///
/// # Errors
/// If the system cannot read it, or the file ends before.
#[cfg(windows)]
pub fn read_at(file: &File, mut bytes: &mut [u8], mut at: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        match std::os::windows::fs::FileExt::seek_read(file, bytes, at)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => (bytes, at) = (&mut bytes[read..], at + read as u64),
        }
    }
    Ok(())
}

/// Creates `dir`, which only its owner may enter, and makes its name durable. Missing parents get the usual mode. A
/// directory that exists stays as it is.
///
/// # Errors
/// If the system cannot create or sync it.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)?;
    match dir.canonicalize()?.parent() {
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}

/// Does `work`, which may block, without waiting for it: on tokio's blocking threads, or on this thread if there is no tokio
/// runtime. When the runtime is shut down, `work` may be dropped.
pub fn in_background(work: impl FnOnce() + Send + 'static) {
    match Handle::try_current() {
        Ok(runtime) => drop(spawn(&runtime, Box::new(work))),
        Err(_) => work(),
    }
}

/// Makes creations, renames and removals in `dir` durable.
///
/// # Errors
/// If the disk fails.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    // Only Unix can open a directory to sync it.
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

/// Makes the next reads of `file` ask the device, and not the system's page cache.
///
/// If the device fails to write a page, Linux reports this once, and then treats the cached page as written. The page
/// can still be read, and a later sync succeeds without writing it (Rebello et al., "Can Applications Recover from
/// fsync Failures?", USENIX ATC 2020). So a node that is started again could read data that the next power failure
/// removes. To prevent this, a start calls this for each file before it reads it.
///
/// # Errors
/// If the device fails to write the changed pages of the file.
pub fn forget_cached(file: &File, path: &Path) -> io::Result<()> {
    if let Err(error) = file.sync_all() {
        // The write that failed may be one of an earlier process. The system reports each failure only once, so a second
        // call shows whether the device works now.
        tracing::warn!(path = %path.display(), %error, "the disk has failed to write data");
        file.sync_all()?;
    }
    drop_cached(file)
}

/// Drops the unchanged pages of `file` from the system's page cache, on systems that can do this.
#[allow(unused_variables)]
pub(crate) fn drop_cached(file: &File) -> io::Result<()> {
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(())
}
