//! The log's files in a directory of the file system.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, SegmentFile};
use crate::error::OpenError;
use crate::system::{create_private_dir, drop_cached, forget_cached, private_file, read_at, sync_dir};

const LOCK_FILE: &str = "lock";
const EXTENSION: &str = "segment";

/// A directory that this process alone uses.
pub(crate) struct Directory {
    dir: PathBuf,
    /// The system releases the lock when this is dropped, or the process ends.
    _lock: File,
}

impl Directory {
    /// Opens `dir`, which is created if it is missing.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        let failed = |what: &str| {
            let action = format!("{what} {}", dir.display());
            move |e| OpenError::io(action, e)
        };
        if !dir.exists() {
            create_private_dir(dir).map_err(failed("creating"))?;
        }
        let lock = private_file().create(true).truncate(false).open(dir.join(LOCK_FILE));
        let lock = lock.map_err(failed("opening the lock of"))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { dir: dir.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(OpenError::InUse { dir: dir.to_owned() }),
            Err(TryLockError::Error(e)) => Err(failed("locking")(e)),
        }
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:08}.{EXTENSION}"))
    }
}

impl Disk for Directory {
    fn list(&self) -> io::Result<Vec<u64>> {
        sync_dir(&self.dir)?;
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                ids.extend(path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()));
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    fn open(&self, id: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let path = self.path(id);
        let file = private_file().open(&path)?;
        forget_cached(&file, &path)?;
        Ok(Arc::new(OpenFile { id, len: file.metadata()?.len(), file }))
    }

    fn create(&self, id: u64, bytes: u64) -> io::Result<Arc<dyn SegmentFile>> {
        let path = self.path(id);
        let mut file = private_file().create_new(true).open(&path)?;
        let filled = fill(&mut file, bytes).and_then(|()| sync_dir(&self.dir));
        if let Err(error) = filled {
            // Free the space of the incomplete file. If this fails too, the next start removes it.
            let _ = fs::remove_file(&path);
            return Err(error);
        }
        Ok(Arc::new(OpenFile { id, len: bytes, file }))
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(self.path(id))
    }

    fn name(&self, id: u64) -> String {
        self.path(id).display().to_string()
    }
}

/// Writes zeros. A file with a length but without written blocks would have to get them later, at each sync.
fn fill(file: &mut File, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut left = bytes;
    while left > 0 {
        let now = left.min(zeros.len() as u64);
        file.write_all(&zeros[..now as usize])?;
        left -= now;
    }
    file.sync_all()?;
    // Linux may cache the zeros in units as large as these writes, and then walks a whole unit for each block that is synced.
    drop_cached(file)
}

struct OpenFile {
    id: u64,
    len: u64,
    file: File,
}

impl SegmentFile for OpenFile {
    fn id(&self) -> u64 {
        self.id
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        read_at(&self.file, bytes, at)
    }

    #[cfg(unix)]
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(&self.file, bytes, at)
    }

    #[cfg(windows)]
    fn write(&self, mut bytes: &[u8], mut at: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = std::os::windows::fs::FileExt::seek_write(&self.file, bytes, at)?;
            (bytes, at) = (&bytes[written..], at + written as u64);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}
