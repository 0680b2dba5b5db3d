//! The ballast: a file without content that keeps some disk space from other programs.
//!
//! Deleting a replica first needs a few records, which a completely full disk cannot take. The ballast is released for those,
//! and only then: whatever has filled the disk would take the space too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::system::data_dir::inherit_owner;
use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread::SlowMutex;

use super::names;

/// How much is written at a time, where the file system cannot allocate space without that.
const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct Ballast {
    path: PathBuf,
    /// Held while the file is being created or removed.
    changing: SlowMutex<()>,
    /// How much space the file had when this process released it. 0 once it is back.
    released_bytes: AtomicU64,
}

impl Ballast {
    pub(crate) fn in_store(dir: &Path) -> Self {
        let path = dir.join(names::BALLAST);
        Self { path, changing: SlowMutex::new(()), released_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn released_bytes(&self) -> u64 {
        self.released_bytes.load(Ordering::Relaxed)
    }

    /// Creates the file, unless it already has this size. After an error, there is none. This blocks.
    pub(crate) fn create(&self, bytes: u64) -> io::Result<()> {
        let _changing = self.changing.lock();
        let file = File::private(&self.path, Open::Any)?;
        if file.len()? < bytes
            && let Err(error) = allocate(&file, bytes)
        {
            // If this fails too, the next attempt completes the file.
            let _ = fs::remove_file(&self.path);
            return Err(error);
        }
        inherit_owner(&self.path);
        self.released_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the file, if there is one. This blocks.
    pub(crate) fn release(&self) {
        let _changing = self.changing.lock();
        let Ok(fs::Entry::File(bytes)) = fs::entry(&self.path) else { return };
        // Counted first, so that no other work takes the space.
        self.released_bytes.store(bytes, Ordering::Relaxed);
        match fs::remove_file(&self.path) {
            Ok(()) => tracing::warn!(
                bytes,
                "the disk is full: releasing the ballast file, so that space can be freed"
            ),
            Err(_) => self.released_bytes.store(0, Ordering::Relaxed),
        }
    }
}

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if let Some(real) = file.real() {
        match rustix::fs::fallocate(real, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => {}
            result => return Ok(result?),
        }
    }
    let chunk = vec![0; CHUNK_BYTES as usize];
    for offset in (0..bytes).step_by(chunk.len()) {
        let length = CHUNK_BYTES.min(bytes - offset);
        file.write_at(&chunk[..length as usize], offset)?;
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ballast_takes_its_space_and_counts_as_released_until_it_is_back() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::in_store(dir.path());
        ballast.release();
        assert_eq!(ballast.released_bytes(), 0);

        for _ in 0..2 {
            ballast.create(100_000).unwrap();
            assert_eq!(
                (File::open(&ballast.path).unwrap().len().unwrap(), ballast.released_bytes()),
                (100_000, 0)
            );
            ballast.release();
            ballast.release();
            assert_eq!((fs::exists(&ballast.path), ballast.released_bytes()), (false, 100_000));
        }
    }
}
