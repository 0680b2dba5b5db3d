//! Writes snapshots to files, and reads them from any offset, on tokio's blocking threads.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::{io, mem};

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::system::data_dir::CHECKPOINT;
use openraft_adapters::system::fs::File;
use openraft_adapters::system::thread::{self, in_background};
use openraft_adapters::{RaftTypeConfig, SnapshotMetaOf, SnapshotSource, StorageError};
use openraft_log_store::system::is_shortage;

use super::dir as snapshot_dir;
use super::file::{self, FileWriter, WRITE_BYTES};
use super::stored::StoredSnapshot;
use crate::db::shared::SharedStore;
use crate::directory::disk::SHORTAGE_PAUSE;
use crate::handle::Handle;

enum OutputFile {
    /// Not created yet. This will be its final name.
    Missing(PathBuf),
    Open(FileWriter),
    /// A write has failed, or the caller did not wait for it.
    Lost,
}

impl OutputFile {
    /// Returns the file for the next write, if the disk has enough free space.
    fn open(self, shared: &SharedStore, caller: &Weak<()>, is_checkpoint: bool) -> io::Result<FileWriter> {
        let free_space = shared.free_space();
        let needed = shared.limits.min_free_space_for_snapshot();
        // A checkpoint takes about one block, and a node with a full disk needs it to purge its log.
        let min_free_space = if is_checkpoint { needed / 64 } else { needed };
        if free_space < min_free_space {
            let free_mib = free_space >> 20;
            let needed_mib = needed >> 20;
            return Err(io::Error::other(format!(
                "the disk has {free_mib} MiB free, but snapshots need at least {needed_mib} MiB"
            )));
        }
        match self {
            Self::Missing(path) => create(shared, &path, caller),
            Self::Open(file) => Ok(file),
            Self::Lost => Err(io::Error::other("an earlier write to it did not complete")),
        }
    }
}

/// Creates the file. If the disk has no space or inode for it, retries for as long as the `caller` is waiting.
fn create(shared: &SharedStore, path: &Path, caller: &Weak<()>) -> io::Result<FileWriter> {
    let mut has_logged = false;
    loop {
        match FileWriter::create(shared.disk.clone(), path.to_owned()) {
            Err(error) if is_shortage(&error) && caller.strong_count() > 0 => {
                if !has_logged {
                    has_logged = true;
                    tracing::error!(
                        path = %path.display(),
                        %error,
                        "cannot create a snapshot file: waiting for disk space or a file descriptor"
                    );
                }
                thread::sleep(SHORTAGE_PAUSE);
            }
            created => return created,
        }
    }
}

fn write_failed(shared: &SharedStore, error: &io::Error) -> StorageError {
    StorageError::new(format!("writing a snapshot to {}", snapshot_dir::dir(&shared.dir).display()), error)
}

/// A snapshot that is being written.
pub(crate) struct SnapshotOutput<C: RaftTypeConfig> {
    handle: Arc<Handle<C>>,
    meta: SnapshotMetaOf<C>,
    len: u64,
    /// Collects small writes.
    buffer: Vec<u8>,
    file: OutputFile,
}

impl<C: RaftTypeConfig> SnapshotOutput<C> {
    pub(crate) fn new(handle: Arc<Handle<C>>, path: PathBuf, meta: SnapshotMetaOf<C>) -> Self {
        Self { handle, meta, len: 0, buffer: Vec::new(), file: OutputFile::Missing(path) }
    }

    pub(super) async fn write(&mut self, content: Bytes) -> Result<(), StorageError> {
        self.len += content.len() as u64;
        if self.buffer.len() + content.len() < WRITE_BYTES {
            self.buffer.extend_from_slice(&content);
            return Ok(());
        }
        let buffer = mem::take(&mut self.buffer);
        let file = self
            .with_file(false, move |_, mut file| {
                file.write(&buffer)?;
                file.write(&content)?;
                Ok(file)
            })
            .await?;
        self.file = OutputFile::Open(file);
        Ok(())
    }

    /// Like [`write`](Self::write), but first checks that `offset` is the end of the content so far.
    pub(super) async fn write_at(
        &mut self,
        what: &str,
        offset: u64,
        content: Bytes,
    ) -> Result<(), StorageError> {
        if offset != self.len {
            return Err(StorageError::message(
                format!("{what} snapshot {:?}", self.meta.name()),
                format!("got a chunk for offset {offset}, but expected offset {}", self.len),
            ));
        }
        self.write(content).await
    }

    /// Writes the rest. The snapshot is durable when this returns, but it is not the current one.
    pub(super) async fn finish(mut self) -> Result<Arc<StoredSnapshot<C>>, StorageError> {
        let buffer = mem::take(&mut self.buffer);
        let meta = self.meta.clone();
        let handle = self.handle.clone();
        let is_checkpoint = self.len == CHECKPOINT.len() as u64 && buffer == CHECKPOINT;
        self.with_file(is_checkpoint, move |shared, mut file| {
            file.write(&buffer)?;
            // This must come before the manifest, which contains the version.
            shared.prepare_for(meta.members().version()).map_err(io::Error::other)?;
            Ok(StoredSnapshot::new(handle, file.finish(meta)?))
        })
        .await
    }

    /// Passes the file to `step`, on a blocking thread.
    async fn with_file<R: Send + 'static>(
        &mut self,
        is_checkpoint: bool,
        step: impl FnOnce(&SharedStore, FileWriter) -> io::Result<R> + Send + 'static,
    ) -> Result<R, StorageError> {
        let file = mem::replace(&mut self.file, OutputFile::Lost);
        // `waiting` is dropped with this future, which lets the blocking thread see that the caller is gone.
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        self.handle
            .blocking(move |shared| {
                shared.check_writable()?;
                file.open(shared, &caller, is_checkpoint)
                    .and_then(|file| step(shared, file))
                    .map_err(|error| write_failed(shared, &error))
            })
            .await
    }
}

impl<C: RaftTypeConfig> Drop for SnapshotOutput<C> {
    fn drop(&mut self) {
        if let OutputFile::Open(file) = mem::replace(&mut self.file, OutputFile::Lost) {
            // Dropping the writer removes the file. Keep the directory locked until then, because the next
            // process could reuse the file's name.
            let shared = self.handle.shared.clone();
            in_background(move || {
                drop(file);
                drop(shared);
            });
        }
    }
}

/// Reads a snapshot. Its file is not removed as long as this value exists.
pub(crate) struct Source<C: RaftTypeConfig> {
    group: u64,
    stored: Arc<StoredSnapshot<C>>,
    /// Opened by the first read.
    file: Arc<OnceLock<File>>,
}

impl<C: RaftTypeConfig> Source<C> {
    pub(crate) fn new(group: u64, stored: Arc<StoredSnapshot<C>>) -> Self {
        Self { group, stored, file: Arc::default() }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSource for Source<C> {
    fn len(&self) -> u64 {
        self.stored.file.manifest.len
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let len = self.len();
        let end = len.min(offset.saturating_add(max_bytes as u64));
        let group = self.group;
        let snapshot = self.stored.file.clone();
        let opened = self.file.clone();
        let read = self
            .stored
            .handle
            .blocking(move |_| {
                read_content(group, snapshot.path(), len, offset..end, &opened, &|| snapshot.open())
            })
            .await;
        if read.is_err() {
            self.stored.mark_unreadable();
        }
        read
    }
}

/// Reads `range` of the snapshot `path` of `group`, which has `len` bytes. The first read opens the file.
fn read_content(
    group: u64,
    path: &Path,
    len: u64,
    range: Range<u64>,
    opened: &OnceLock<File>,
    open: &dyn Fn() -> io::Result<File>,
) -> Result<Bytes, StorageError> {
    let path = path.display();
    let failed = |what: String, cause: &dyn std::error::Error| {
        StorageError::message(format!("reading {what} of group {group}"), cause)
    };
    let file = match opened.get() {
        Some(file) => file,
        None => {
            let file = open().map_err(|error| failed(format!("the snapshot {path}"), &error))?;
            opened.get_or_init(|| file)
        }
    };
    file::content(len, range.start, range.end, &|bytes, offset| file.read_at(bytes, offset))
        .map(Bytes::from)
        .map_err(|(chunk, error)| failed(format!("chunk {chunk} of the snapshot {path}"), &error))
}
