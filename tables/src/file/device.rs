//! `Device`: the file itself, and what the operating system knows of it.

use std::fs::TryLockError;
use std::io;
use std::path::Path;

use openraft_adapters::system::fs::{File, LockKind, Open};
use parking_lot::Mutex;

use super::direct::Direct;
use crate::error::Error;

/// A locked file. One that is opened only for reading keeps its changes in memory, because redb writes when it opens a
/// database.
pub(super) struct Device {
    file: File,
    unwritten: Option<Mutex<Unwritten>>,
}

/// Where a read takes its bytes from.
pub(super) enum Source {
    /// The system's page cache, which reads what it lacks from the device.
    Cache,
    Direct(Direct),
}

#[derive(Default)]
struct Unwritten {
    len: Option<u64>,
    /// In their order, each with its position.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Device {
    pub(super) fn open(path: &Path, how: Open) -> Result<Self, Error> {
        let failed = |error| Error::from_io(format_args!("opening {}", path.display()), &error);
        let (file, is_read_only) = (File::private(path, how).map_err(failed)?, how == Open::Read);
        match file.try_lock(if is_read_only { LockKind::Shared } else { LockKind::Exclusive }) {
            Ok(()) => Ok(Self { file, unwritten: is_read_only.then(Mutex::default) }),
            Err(TryLockError::WouldBlock) => {
                Err(Error::other(format_args!("{} is already open", path.display())))
            }
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.unwritten.is_some()
    }

    pub(super) fn len(&self) -> io::Result<u64> {
        self.unwritten.as_ref().and_then(|unwritten| unwritten.lock().len).map_or_else(|| self.file.len(), Ok)
    }

    /// What the file takes of the disk. redb doubles its length, and the new half has no blocks yet.
    pub(super) fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    pub(super) fn read(&self, source: &Source, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let read_stored = |bytes: &mut [u8]| match source {
            Source::Cache => self.file.read_at(bytes, offset),
            Source::Direct(direct) => direct.read_at(bytes, offset),
        };
        let Some(unwritten) = &self.unwritten else { return read_stored(bytes) };
        let end = offset + bytes.len() as u64;
        if end > self.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (stored, added) = bytes.split_at_mut((self.file.len()?.clamp(offset, end) - offset) as usize);
        read_stored(stored)?;
        added.fill(0);
        for (start, written) in &unwritten.lock().writes {
            let (from, to) = (offset.max(*start), end.min(start + written.len() as u64));
            if from < to {
                let part = &written[(from - start) as usize..(to - start) as usize];
                bytes[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
            }
        }
        Ok(())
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

    /// The next read of each page goes to the device, unless the page is changed.
    pub(super) fn drop_cached(&self) {
        // It fails only for a pipe or the like.
        let _ = self.file.drop_cached();
    }

    /// A source that shows what the device holds now. Where direct reads are not possible, this costs the file its
    /// cached pages. Where they may be served from the cache, it does so once in each pass over the file.
    pub(super) fn bypass_cache(&self, begins_pass: bool) -> Source {
        let direct = self.file.real().and_then(Direct::of);
        if direct.as_ref().is_none_or(|direct| begins_pass && !direct.is_confirmed()) {
            self.drop_cached();
        }
        direct.map_or(Source::Cache, Source::Direct)
    }

    pub(super) fn unlock(&self) {
        // Closing the file releases it too, but only when a child that is being started has closed its copy.
        let _ = self.file.unlock();
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.unlock();
    }
}
