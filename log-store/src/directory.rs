//! The log's files in a directory of the file system.

use std::fs::TryLockError;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_adapters::system::data_dir::inherit_owner;
use openraft_adapters::system::fs::{self, File, LockKind, Open, sync_dir};
use openraft_adapters::system::scaled;

use crate::disk::{Disk, HIGH_WATER_FILES, SegmentFile};
use crate::error::OpenError;
use crate::open_files::{LazyFile, OpenFiles};
use crate::system::{
    cache_single_pages, copies_on_write, create_private_dir, drop_cached, forget_cached, free_space,
    sync_path, unreadable,
};

const LOCK_FILE: &str = "lock";
const EXTENSION: &str = "segment";
/// A preallocated file is synced after every slice of this size, because a round has to wait behind whatever is
/// already queued on the device.
const SLICE_BYTES: u64 = 256 << 10;

/// A directory that no other process changes.
pub(crate) struct Directory {
    dir: PathBuf,
    /// The OS releases the lock when this is dropped or the process exits. `None` if the directory was opened
    /// read-only and has no lock file.
    lock: Option<File>,
    is_read_only: bool,
    copies_on_write: bool,
    segments: Arc<OpenFiles>,
}

impl Directory {
    /// Opens `dir`, which is created if it is missing.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        if !fs::exists(dir) {
            create_private_dir(dir).map_err(failed("creating", dir))?;
        }
        let path = dir.join(LOCK_FILE);
        let lock = match File::private(&path, Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Sync before creating the lock file, so that the sync is retried if the process is killed.
                sync_path(dir).map_err(failed("syncing", dir))?;
                File::private(&path, Open::Any).inspect(|_| inherit_owner(&path))
            }
            opened => opened,
        };
        let lock = lock.map_err(failed("opening the lock file in", dir))?;
        check_lock(lock.try_lock(LockKind::Exclusive), dir)?;
        let copies_on_write = copies_on_write(&lock);
        Ok(Self {
            dir: dir.to_owned(),
            lock: Some(lock),
            is_read_only: false,
            copies_on_write,
            segments: Arc::default(),
        })
    }

    /// Opens `dir` for reading. Others may read it at the same time.
    pub(crate) fn open_read_only(dir: &Path) -> Result<Self, OpenError> {
        let lock = match File::open(dir.join(LOCK_FILE)) {
            // A process that had the directory open would have created it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.map_err(failed("opening the lock file in", dir))?),
        };
        if let Some(lock) = &lock {
            check_lock(lock.try_lock(LockKind::Shared), dir)?;
        }
        Ok(Self {
            dir: dir.to_owned(),
            lock,
            is_read_only: true,
            copies_on_write: false,
            segments: Arc::default(),
        })
    }

    /// Wraps the newly opened `file`. The high-water mark files are written in every round, so they stay open.
    fn wrap(&self, id: u64, len: u64, file: File) -> Arc<dyn SegmentFile> {
        let files = if HIGH_WATER_FILES.contains(&id) { Arc::default() } else { self.segments.clone() };
        Arc::new(DirectoryFile { id, len, file: files.add(id, file, self.path(id), self.mode()) })
    }

    fn create_file(&self, path: &Path, bytes: u64, is_awaited: &dyn Fn() -> bool) -> io::Result<File> {
        let mut file = File::private(path, Open::New)?;
        inherit_owner(path);
        let filled = fill(&mut file, bytes, is_awaited).and_then(|()| sync_dir(&self.dir));
        if let Err(error) = filled {
            // Free the space of the incomplete file. If this fails too, the next start removes it.
            let _ = fs::remove_file(path);
            return Err(error);
        }
        Ok(file)
    }

    fn mode(&self) -> Open {
        if self.is_read_only { Open::Read } else { Open::Existing }
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(match HIGH_WATER_FILES.iter().position(|other| *other == id) {
            Some(slot) => format!("evidence-{slot}"),
            None => format!("{id:08}.{EXTENSION}"),
        })
    }
}

fn failed(what: &str, dir: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let action = format!("{what} {}", dir.display());
    move |e| OpenError::io(action, e)
}

fn check_lock(attempt: Result<(), TryLockError>, dir: &Path) -> Result<(), OpenError> {
    attempt.map_err(|error| match error {
        TryLockError::WouldBlock => OpenError::InUse { dir: dir.to_owned() },
        TryLockError::Error(e) => failed("locking", dir)(e),
    })
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<u64>> {
        if !self.is_read_only {
            sync_dir(&self.dir)?;
        }
        let mut ids = Vec::new();
        for path in fs::list(&self.dir)? {
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                ids.extend(path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()));
            }
        }
        ids.retain(|id| !HIGH_WATER_FILES.contains(id));
        ids.sort_unstable();
        Ok(ids)
    }

    fn open(&self, id: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let path = self.path(id);
        let file = self.segments.freeing_descriptors(|| File::private(&path, self.mode()))?;
        if self.is_read_only { drop_cached(&file) } else { forget_cached(&file, &path) }?;
        Ok(self.wrap(id, file.len()?, file))
    }

    fn create(&self, id: u64, bytes: u64) -> io::Result<Arc<dyn SegmentFile>> {
        self.create_ahead(id, bytes, &|| true)
    }

    fn create_ahead(
        &self,
        id: u64,
        bytes: u64,
        is_awaited: &dyn Fn() -> bool,
    ) -> io::Result<Arc<dyn SegmentFile>> {
        let file =
            self.segments.freeing_descriptors(|| self.create_file(&self.path(id), bytes, is_awaited))?;
        Ok(self.wrap(id, bytes, file))
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(&self.path(id))
    }

    fn free_space_for_overwrites(&self) -> Option<u64> {
        if self.copies_on_write { self.lock.as_ref().and_then(free_space) } else { None }
    }

    fn name(&self, id: u64) -> String {
        self.path(id).display().to_string()
    }
}

/// Writes zeros. In a sparse file, every later sync would have to allocate blocks.
fn fill(file: &mut File, bytes: u64, is_awaited: &dyn Fn() -> bool) -> io::Result<()> {
    // Keep this small, because the allocator holds on to it for the thread that creates the files.
    let zeros = vec![0; 64 << 10];
    let mut left = bytes;
    while left > 0 {
        let chunk = left.min(zeros.len() as u64);
        file.write_all(&zeros[..chunk as usize])?;
        left -= chunk;
        if left > 0 && (bytes - left).is_multiple_of(scaled(SLICE_BYTES)) && !is_awaited() {
            file.sync_data()?;
        }
    }
    file.sync_all()?;
    // Linux may cache the zeros in units as large as these writes, and then walks a whole unit for each block
    // that is synced.
    drop_cached(file)
}

struct DirectoryFile {
    id: u64,
    len: u64,
    file: LazyFile,
}

impl SegmentFile for DirectoryFile {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        match self.file.open() {
            // Somebody has deleted the file. Its entries are repaired like unreadable ones.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(unreadable()),
            file => file?.read_at(bytes, at),
        }
    }

    fn stop_reading_ahead(&self) {
        // If this fails, more blocks count as corrupt than necessary.
        let _ = self.file.open().and_then(|file| cache_single_pages(&file));
    }

    fn begin_writing(&self) -> io::Result<()> {
        self.file.pin()
    }

    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.file.open()?.write_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
