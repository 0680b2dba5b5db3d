//! `Device`: the underlying file, with its lock and its page cache.

use std::fs::TryLockError;
use std::io;
use std::path::Path;

use openraft_adapters::system::fs::{File, LockKind, Open};
use parking_lot::Mutex;

use super::direct::Direct;
use crate::error::Error;

/// A locked file. If it is opened read-only, changes are kept in memory, because redb writes whenever it
/// opens a database.
pub(super) struct Device {
    file: File,
    unwritten: Option<Mutex<Unwritten>>,
}

/// Where a read takes its bytes from.
pub(super) enum Source {
    /// The system's page cache, which reads from the device on a miss.
    Cache,
    Direct(Direct),
}

#[derive(Default)]
struct Unwritten {
    len: Option<u64>,
    /// In the order they were made, each with its file offset.
    writes: Vec<(u64, Vec<u8>)>,
}

fn open_error(path: &Path, cause: &io::Error) -> Error {
    Error::from_io(format_args!("opening {}", path.display()), cause)
}

impl Device {
    pub(super) fn open(path: &Path, how: Open) -> Result<Self, Error> {
        let file = File::private(path, how).map_err(|error| open_error(path, &error))?;
        let is_read_only = how == Open::Read;
        match file.try_lock(if is_read_only { LockKind::Shared } else { LockKind::Exclusive }) {
            Ok(()) => Ok(Self { file, unwritten: is_read_only.then(Mutex::default) }),
            Err(TryLockError::WouldBlock) => {
                Err(Error::other(format_args!("{} is already open", path.display())))
            }
            Err(TryLockError::Error(error)) => Err(open_error(path, &error)),
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.unwritten.is_some()
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        self.unwritten.as_ref().and_then(|unwritten| unwritten.lock().len).map_or_else(|| self.file.len(), Ok)
    }

    /// The disk space that the file occupies. This can be less than its length: redb doubles the length, and
    /// the new half has no blocks yet.
    pub(super) fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    pub(super) fn read(&self, source: &Source, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let Some(unwritten) = &self.unwritten else { return self.read_stored(source, bytes, offset) };
        let end = offset + bytes.len() as u64;
        if end > self.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (stored, added) = bytes.split_at_mut((self.file.len()?.clamp(offset, end) - offset) as usize);
        self.read_stored(source, stored, offset)?;
        added.fill(0);
        for (start, written) in &unwritten.lock().writes {
            let from = offset.max(*start);
            let to = end.min(start + written.len() as u64);
            if from < to {
                let part = &written[(from - start) as usize..(to - start) as usize];
                bytes[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
            }
        }
        Ok(())
    }

    fn read_stored(&self, source: &Source, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        match source {
            Source::Cache => self.file.read_at(bytes, offset),
            Source::Direct(direct) => direct.read_at(bytes, offset),
        }
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let Some(unwritten) = &self.unwritten else { return self.file.write_at(bytes, offset) };
        unwritten.lock().writes.push((offset, bytes.to_vec()));
        Ok(())
    }

    pub(super) fn set_len(&self, len: u64) -> io::Result<()> {
        let Some(unwritten) = &self.unwritten else { return self.file.set_len(len) };
        unwritten.lock().len = Some(len);
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        if self.is_read_only() { Ok(()) } else { self.file.sync_data() }
    }

    /// Evicts the file from the page cache, so that the next read of each clean page goes to the device.
    pub(super) fn drop_cached(&self) {
        // This fails only for pipes and similar files.
        let _ = self.file.drop_cached();
    }

    /// Returns a source that reads what is really on the device. If direct reads are unavailable, this evicts
    /// the file from the page cache. If they might be served from the cache, it evicts the file once per pass.
    pub(super) fn bypass_cache(&self, begins_pass: bool) -> Source {
        let direct = self.file.real().and_then(Direct::of);
        if direct.as_ref().is_none_or(|direct| begins_pass && !direct.is_confirmed()) {
            self.drop_cached();
        }
        direct.map_or(Source::Cache, Source::Direct)
    }

    pub(super) fn unlock(&self) {
        // Closing the file also releases the lock, but only once any child process that is being spawned has
        // closed its copy of the descriptor.
        let _ = self.file.unlock();
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.unlock();
    }
}
