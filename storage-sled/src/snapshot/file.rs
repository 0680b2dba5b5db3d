//! The format of a snapshot's file. A snapshot is complete when its file has its final name; before that, the
//! name ends with `.part`.
//!
//! | part of the file | content |
//! |---|---|
//! | chunks | 64 KiB of content each (the last may be shorter), followed by a CRC-32 of the chunk's number and bytes |
//! | manifest | the snapshot's metadata and length, in postcard |
//! | footer | 16 bytes: the length of the manifest, its CRC-32, and `raftsnap` |

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

use openraft_adapters::system::fs::File;
use openraft_adapters::system::thread::{self, SlowMutex};
use openraft_adapters::system::timed;
use openraft_adapters::{RaftTypeConfig, SnapshotMetaOf};
use serde::{Deserialize, Serialize};

use crate::db::format::{self, Corruption};
use crate::directory::disk::{Disk, DiskFile, with_descriptor};

/// The content in a chunk, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// The size of the checksum after each chunk.
const CHECKSUM_BYTES: usize = 4;
const FOOTER_BYTES: usize = 16;
const MAGIC: &[u8; 8] = b"raftsnap";
/// How much content one write contains, in bytes.
pub(crate) const WRITE_BYTES: usize = 256 << 10;
/// The file is synced after this many bytes. A larger value would delay the log's syncs for longer.
const SYNC_BYTES: usize = 512 << 10;

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Manifest<C: RaftTypeConfig> {
    pub(crate) meta: SnapshotMetaOf<C>,
    pub(crate) len: u64,
    pub(crate) chunk_bytes: u64,
}

impl<C: RaftTypeConfig> Manifest<C> {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Corruption> {
        let manifest: Self = format::decode(bytes)?;
        match manifest.chunk_bytes {
            0 => Err(Corruption::Decode("its chunk size is zero".to_owned())),
            _ => Ok(manifest),
        }
    }
}

fn checksum(chunk: u64, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&chunk.to_le_bytes());
    hasher.update(content);
    hasher.finalize()
}

/// Turns the content of a snapshot into the bytes of its file.
#[derive(Default)]
pub(crate) struct Encoder {
    len: u64,
    /// The content that does not fill a chunk yet.
    rest: Vec<u8>,
    /// Whether `rest` was corrupt at its source.
    is_corrupt: bool,
    chunks: u64,
    /// The bytes waiting to be written to the file.
    out: Vec<u8>,
}

impl Encoder {
    pub(crate) fn add(&mut self, mut content: &[u8]) {
        self.len += content.len() as u64;
        while !content.is_empty() {
            let (now, later) = content.split_at(content.len().min(CHUNK_BYTES - self.rest.len()));
            self.rest.extend_from_slice(now);
            content = later;
            if self.rest.len() == CHUNK_BYTES {
                self.end_chunk();
            }
        }
    }

    fn end_chunk(&mut self) {
        let sum = checksum(self.chunks, &self.rest);
        let sum = if mem::take(&mut self.is_corrupt) { !sum } else { sum };
        self.out.extend_from_slice(&self.rest);
        self.out.extend_from_slice(&sum.to_le_bytes());
        self.rest.clear();
        self.chunks += 1;
    }

    pub(crate) fn finish<C: RaftTypeConfig>(&mut self, meta: SnapshotMetaOf<C>) -> Manifest<C> {
        if !self.rest.is_empty() {
            self.end_chunk();
        }
        let manifest = Manifest { meta, len: self.len, chunk_bytes: CHUNK_BYTES as u64 };
        let encoded = format::encode(&manifest);
        self.out.extend_from_slice(&encoded);
        self.out.extend_from_slice(&(encoded.len() as u32).to_le_bytes());
        self.out.extend_from_slice(&crc32fast::hash(&encoded).to_le_bytes());
        self.out.extend_from_slice(MAGIC);
        manifest
    }

    /// The bytes that were not written to a file.
    #[cfg(feature = "fuzzing")]
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.out
    }
}

/// Why a part of a file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Corrupt(#[from] Corruption),
}

/// Reads bytes at a position of a file.
pub(crate) type Read<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<()>;

/// Reads the manifest of a file that has `len` bytes.
pub(crate) fn manifest<C: RaftTypeConfig>(len: u64, read: Read<'_>) -> Result<Manifest<C>, FileError> {
    let footer_offset = len.checked_sub(FOOTER_BYTES as u64).ok_or(Corruption::Short)?;
    let mut footer = [0; FOOTER_BYTES];
    read(&mut footer, footer_offset)?;
    let size = u64::from(u32_at(&footer, 0));
    let stored = u32_at(&footer, 4);
    if footer[8..] != *MAGIC || size > footer_offset {
        return Err(Corruption::Decode("its footer is invalid".to_owned()).into());
    }
    let mut encoded = vec![0; size as usize];
    read(&mut encoded, footer_offset - size)?;
    let computed = crc32fast::hash(&encoded);
    if stored != computed {
        return Err(Corruption::Checksum { stored, computed }.into());
    }
    let manifest = Manifest::<C>::decode(&encoded)?;
    let sums = manifest.len.div_ceil(CHUNK_BYTES as u64) * CHECKSUM_BYTES as u64;
    if manifest.chunk_bytes != CHUNK_BYTES as u64
        || manifest.len.checked_add(sums) != Some(footer_offset - size)
    {
        return Err(Corruption::Short.into());
    }
    Ok(manifest)
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}

/// Reads the bytes `from..end` of a snapshot of `len` bytes. An error includes the number of the failed chunk.
pub(crate) fn content(len: u64, from: u64, end: u64, read: Read<'_>) -> Result<Vec<u8>, (u64, FileError)> {
    let mut out = Vec::with_capacity(end.saturating_sub(from) as usize);
    let mut bytes = vec![0; CHUNK_BYTES + CHECKSUM_BYTES];
    let mut offset = from;
    while offset < end {
        let chunk = offset / CHUNK_BYTES as u64;
        let begin = chunk * CHUNK_BYTES as u64;
        let size = (len - begin).min(CHUNK_BYTES as u64) as usize;
        read(&mut bytes[..size + CHECKSUM_BYTES], chunk * (CHUNK_BYTES + CHECKSUM_BYTES) as u64)
            .map_err(|error| (chunk, error.into()))?;
        let (content, sum) = bytes[..size + CHECKSUM_BYTES].split_at(size);
        let stored = u32_at(sum, 0);
        let computed = checksum(chunk, content);
        if stored != computed {
            return Err((chunk, Corruption::Checksum { stored, computed }.into()));
        }
        let until = (end - begin).min(size as u64);
        out.extend_from_slice(&content[(offset - begin) as usize..until as usize]);
        offset = begin + until;
    }
    Ok(out)
}

/// The name of an incomplete snapshot.
fn part(path: &Path) -> PathBuf {
    path.with_extension("part")
}

/// A file that is being written. It is removed if it is dropped before it is finished. All functions block.
pub(crate) struct FileWriter {
    encoder: Encoder,
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    path: PathBuf,
    written: u64,
    unsynced: usize,
    finished: bool,
}

impl FileWriter {
    /// Starts a snapshot whose final name will be `path`.
    pub(crate) fn create(disk: Arc<dyn Disk>, path: PathBuf) -> io::Result<Self> {
        let file = disk.create(&part(&path), None)?;
        Ok(Self { encoder: Encoder::default(), disk, file, path, written: 0, unsynced: 0, finished: false })
    }

    pub(crate) fn write(&mut self, content: &[u8]) -> io::Result<()> {
        for piece in content.chunks(WRITE_BYTES) {
            self.encoder.add(piece);
            self.write_out()?;
        }
        Ok(())
    }

    /// Writes content that was corrupt at its source. Its chunks get wrong checksums, so they stay corrupt.
    pub(crate) fn write_corrupt(&mut self, content: &[u8]) -> io::Result<()> {
        let mut content = content;
        while !content.is_empty() {
            let (now, later) = content.split_at(content.len().min(CHUNK_BYTES - self.encoder.rest.len()));
            self.encoder.is_corrupt = true;
            self.encoder.add(now);
            content = later;
        }
        self.write_out()
    }

    fn write_out(&mut self) -> io::Result<()> {
        self.file.write_at(&self.encoder.out, self.written)?;
        self.written += self.encoder.out.len() as u64;
        self.unsynced += self.encoder.out.len();
        self.encoder.out.clear();
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            let (synced, took) = timed(|| self.file.sync_data());
            synced?;
            // Leave the disk to the log for as long as this sync has occupied it.
            thread::sleep(took);
        }
        Ok(())
    }

    /// Writes the rest, and makes the file durable. It still has the name of an incomplete snapshot.
    pub(crate) fn finish<C: RaftTypeConfig>(
        mut self,
        meta: SnapshotMetaOf<C>,
    ) -> io::Result<SnapshotFile<C>> {
        let manifest = self.encoder.finish(meta);
        self.write_out()?;
        self.file.sync_all()?;
        self.finished = true;
        let disk = self.disk.clone();
        let path = mem::take(&mut self.path);
        Ok(SnapshotFile { manifest, disk, path, installed: SlowMutex::new(false) })
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        if !self.finished {
            remove(&*self.disk, &part(&self.path));
        }
    }
}

/// A snapshot whose file is complete. The file is not kept open: a node can have many groups. All functions
/// block.
pub(crate) struct SnapshotFile<C: RaftTypeConfig> {
    pub(crate) manifest: Manifest<C>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Whether the file has its final name. Locked while it is renamed and while it is opened.
    installed: SlowMutex<bool>,
}

impl<C: RaftTypeConfig> SnapshotFile<C> {
    /// Reads the manifest of the installed snapshot `path`.
    pub(crate) fn read(disk: Arc<dyn Disk>, file: &File, path: PathBuf) -> Result<Self, FileError> {
        let manifest = manifest(file.len()?, &|bytes, offset| file.read_at(bytes, offset))?;
        Ok(Self { manifest, disk, path, installed: SlowMutex::new(true) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn open(&self) -> io::Result<File> {
        with_descriptor(|| {
            let installed = self.installed.lock();
            if *installed { File::open(&self.path) } else { File::open(part(&self.path)) }
        })
    }

    /// Gives the file its final name. This is atomic, and durable when it returns.
    pub(crate) fn install(&self) -> io::Result<()> {
        let mut installed = self.installed.lock();
        self.disk.rename(&part(&self.path), &self.path)?;
        *installed = true;
        drop(installed);
        self.path.parent().map_or(Ok(()), |dir| self.disk.sync_dir(dir))
    }

    /// Removes the file. Readers that have it open can still read it.
    pub(crate) fn remove(&self) {
        let installed = *self.installed.lock();
        remove(&*self.disk, &if installed { self.path.clone() } else { part(&self.path) });
    }
}

/// Removes a file that is not needed. If this fails, the next start removes it.
fn remove(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an unused snapshot");
    }
}
