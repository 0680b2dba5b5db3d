//! The way back to release 0.1.0: logs and snapshots are copied from their files into sled, and the marker is replaced.
//!
//! Until the marker is replaced, the files count, and what is in sled is removed by the next start. Afterwards sled counts, and
//! the files are removed.

use std::collections::VecDeque;
use std::path::Path;

use openraft_adapters::engine::{ClusterVersion, LogIdOptionExt};
use openraft_adapters::{EntryRange, RaftTypeConfig, ReadError, StorageError};
use openraft_log_store::system::blocking;

use crate::marker::{FIRST_FORMAT, Marker};
use crate::old_data;
use crate::old_logs::{Head, OldLog};
use crate::old_snapshots::OldSnapshot;
use crate::queue::{Pending, Write};
use crate::shared::SharedStore;
use crate::store::SledStore;
use crate::{OpenError, format, lock, logs, snapshot_dir};

/// How many bytes are read from the log at once.
const READ_BYTES: u64 = 1 << 20;
/// How many batches may wait for the disk.
const IN_FLIGHT: usize = 16;

/// Why a directory was not made ready for release 0.1.0. It is as it was.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GoBackError {
    /// It cannot be opened.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// Release 0.1.0 does not understand its content.
    #[error(
        "the cluster has version {version}, and release 0.1.0 knows only version {}: this node cannot go back to it",
        ClusterVersion::FIRST
    )]
    Raised {
        /// The version.
        version: ClusterVersion,
    },
    /// Something cannot be read or written. The same call begins again.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl<C: RaftTypeConfig> SledStore<C> {
    /// Makes the directory of a node that does not run ready for release 0.1.0, which keeps logs and snapshots in
    /// sled. Nothing is lost. When a later release opens the directory, it moves them into files again.
    ///
    /// # Errors
    /// See [`GoBackError`].
    ///
    /// # Cancellation
    /// As after a crash: repeat the call.
    pub async fn go_back(dir: &Path) -> Result<(), GoBackError> {
        let marker = if dir.exists() { Marker::read(dir)? } else { None };
        let marker = marker.ok_or_else(|| OpenError::Missing { dir: dir.to_owned() })?;
        if logs::are_in_segments(&marker) {
            let path = dir.to_owned();
            blocking(move || Self::open_any(&path)).await??.copy_to_sled().await?;
            tracing::info!(dir = %dir.display(), "release 0.1.0 can open the store now");
        }
        // Another process may have opened the directory since.
        let _lock = lock::lock(dir)?;
        if Marker::read(dir)?.is_some_and(|marker| !logs::are_in_segments(&marker)) {
            logs::remove(dir)?;
            snapshot_dir::remove(dir).map_err(|e| OpenError::io(dir, "removing snapshots", e))?;
        }
        Ok(())
    }

    async fn copy_to_sled(&self) -> Result<(), GoBackError> {
        if self.handle.logs.has_lost_votes() {
            let reason =
                "its log has lost votes: remove the node, and let it join again with an empty directory";
            return Err(StorageError::message("going back", reason).into());
        }
        let groups = self.groups()?;
        for group in &groups {
            let version = self.membership(*group).await?.membership.version();
            if version > ClusterVersion::FIRST {
                return Err(GoBackError::Raised { version });
            }
        }
        let shared = &self.handle.shared;
        // What an upgrade or an earlier attempt has left.
        loop {
            let removable = old_data::removable(shared.db(), &shared.limits);
            match removable.map_err(|e| shared.read_failed("what an upgrade left", e))? {
                keys if keys.is_empty() => break,
                keys => shared.queue.write(keys).await?,
            }
        }
        let mut output = Output { shared, batch: Vec::new(), bytes: 0, pending: VecDeque::new() };
        for group in groups {
            self.copy_log(group, &mut output).await?;
        }
        for group in self.snapshots.groups() {
            self.copy_snapshot(group, &mut output).await?;
        }
        output.submit();
        output.wait_until(0).await?;
        shared.change_marker(|marker| marker.format = FIRST_FORMAT)?;
        Ok(())
    }

    async fn copy_log(&self, group: u64, output: &mut Output<'_>) -> Result<(), StorageError> {
        let (log, limits) = (self.handle.logs.log(group), &self.handle.shared.limits);
        let log = openraft_adapters::RaftLogStorage::<C>::reader(&*log);
        let head = Head::<C>::of(&self.log(group).log_state().await?);
        let (mut old, mut indexes) = (OldLog::new(group, limits), head.indexes());
        while !indexes.is_empty() {
            let entries: EntryRange<C> =
                log.read(indexes.clone(), READ_BYTES).await.map_err(|error| match error {
                    ReadError::Storage(error) => error,
                    error => StorageError::new(format!("reading the log of group {group}"), &error),
                })?;
            indexes.start = entries.last_log_id().next_index();
            old.add(&entries, &mut |key, value| output.put(key, value));
            output.wait_until(IN_FLIGHT).await?;
        }
        old.finish(&mut |key, value| output.put(key, value));
        let key = format::head(group);
        let value = format::seal_value(&key, &head);
        output.put(key, value);
        Ok(())
    }

    async fn copy_snapshot(&self, group: u64, output: &mut Output<'_>) -> Result<(), StorageError> {
        let Some(snapshot) = self.snapshots(group).current() else { return Ok(()) };
        let mut old = OldSnapshot::new(group, self.handle.shared.limits.part_bytes);
        let mut at = 0;
        while at < snapshot.source.len() {
            let chunk = snapshot.source.read_at(at, old.chunk_bytes()).await?;
            at += chunk.len() as u64;
            old.add(&chunk, &mut |key, value| output.put(key, value));
            output.wait_until(IN_FLIGHT).await?;
        }
        old.finish::<C>(snapshot.meta, &mut |key, value| output.put(key, value));
        Ok(())
    }
}

/// Collects keys and values into batches for the writer.
struct Output<'a> {
    shared: &'a SharedStore,
    batch: Vec<Write>,
    bytes: usize,
    pending: VecDeque<Pending>,
}

impl Output<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.bytes += key.len() + value.len();
        self.batch.push((key, Some(value)));
        let limits = &self.shared.limits;
        if self.bytes >= limits.batch_bytes / 2 || self.batch.len() >= limits.batch_keys {
            self.submit();
        }
    }

    fn submit(&mut self) {
        self.bytes = 0;
        self.pending.push_back(self.shared.queue.submit_keys(std::mem::take(&mut self.batch)));
    }

    /// Waits until no more than `count` batches are under way.
    async fn wait_until(&mut self, count: usize) -> Result<(), StorageError> {
        while self.pending.len() > count
            && let Some(first) = self.pending.pop_front()
        {
            first.wait().await?;
        }
        Ok(())
    }
}
