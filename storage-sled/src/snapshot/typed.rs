//! `SledSnapshots` and `SnapshotWriter`: public wrappers around types that depend only on the ids of `C`.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::{
    IdsOf, RaftTypeConfig, Snapshot, SnapshotMetaOf, SnapshotSink, SnapshotStore, StorageError,
};

use super::{GroupSnapshots, Writer};

/// The snapshots of one group, for a state machine. It is cheap to clone. The store stays open as long as a
/// clone exists.
pub struct SledSnapshots<C: RaftTypeConfig>(pub(crate) GroupSnapshots<IdsOf<C>>);

impl<C: RaftTypeConfig> Clone for SledSnapshots<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: RaftTypeConfig> fmt::Debug for SledSnapshots<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SledSnapshots(group {} in {})", self.0.group, self.0.handle.shared.dir.display())
    }
}

impl<C: RaftTypeConfig> SledSnapshots<C> {
    /// The current snapshot. Its content can still be read if a newer snapshot replaces it.
    pub fn current(&self) -> Option<Snapshot<C>> {
        self.0.as_store().current().map(Snapshot::cast)
    }

    /// Whether the group had a snapshot whose metadata has become unreadable, and has no other.
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// The snapshot `meta`, if it was received completely and is not installed yet. The state machine
    /// restores it before it calls [`install`](Self::install).
    pub fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>> {
        self.0.as_store().received(meta).map(Snapshot::cast)
    }

    /// Writes a snapshot. When this returns, it is durable and is the current one. But if the current
    /// snapshot covers more, that one stays, and the new one is removed.
    ///
    /// # Errors
    /// If the snapshot cannot be written. The current one stays.
    pub async fn write(&self, meta: SnapshotMetaOf<C>, content: Bytes) -> Result<(), StorageError> {
        let mut writer = self.writer(meta);
        writer.write(content).await?;
        writer.finish().await
    }

    /// Returns a writer for a snapshot of this node's own state. If the writer is dropped before it has
    /// finished, what it has written is removed.
    pub fn writer(&self, meta: SnapshotMetaOf<C>) -> SnapshotWriter<C> {
        SnapshotWriter(self.0.writer(meta))
    }

    /// Returns a sink for the snapshot `meta`, which another node is about to send.
    pub fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        self.0.as_store().sink(meta)
    }

    /// Makes the received snapshot `meta` the current one. This is atomic: after a crash, the current
    /// snapshot is either this one or the previous one. The change is durable when this returns. It also
    /// replaces a current snapshot with the same metadata, which may be corrupt. If `meta` is already current
    /// and has not been received again since, nothing changes.
    ///
    /// # Errors
    /// If this snapshot was not completely received since the store was opened, if the write fails, or if the
    /// current one covers more and is readable. If a read of the current one has failed, even an older snapshot
    /// replaces it: together with the log entries after it, that gives the node its whole state back.
    ///
    /// # Cancellation
    /// If the future is dropped after it was polled, the snapshot still becomes the current one.
    pub async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        self.0.as_store().install(meta).await
    }

    /// Removes all snapshots of the group, including corrupt ones. Completes when the removal is durable. No
    /// state machine may use them afterwards. A snapshot that was started before this call fails when it is
    /// finished.
    ///
    /// # Errors
    /// If they cannot be removed.
    pub async fn remove_all(&self) -> Result<(), StorageError> {
        self.0.remove_all().await
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotStore<C> for SledSnapshots<C> {
    fn current(&self) -> Option<Snapshot<C>> {
        SledSnapshots::current(self)
    }

    fn writer(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        self.0.as_store().writer(meta)
    }

    fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        SledSnapshots::sink(self, meta)
    }

    fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>> {
        SledSnapshots::received(self, meta)
    }

    async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        SledSnapshots::install(self, meta).await
    }
}

/// Writes a snapshot of this node's own state, in pieces of any size. See [`SledSnapshots::writer`].
pub struct SnapshotWriter<C: RaftTypeConfig>(Writer<IdsOf<C>>);

impl<C: RaftTypeConfig> SnapshotWriter<C> {
    /// Adds `content` at the end. If the disk is slow, this waits for it.
    ///
    /// # Errors
    /// If the store fails. Drop the writer then.
    pub async fn write(&mut self, content: Bytes) -> Result<(), StorageError> {
        self.0.output.write(content).await
    }

    /// Completes the snapshot after its last piece. When this returns, it is durable and is the current one,
    /// unless the current one covers more.
    ///
    /// # Errors
    /// If the snapshot could not be made durable. The current one stays.
    pub async fn finish(self) -> Result<(), StorageError> {
        self.0.finish().await
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSink for SnapshotWriter<C> {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        self.0.write_at(offset, chunk).await
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        SnapshotWriter::finish(*self).await
    }

    async fn abort(self: Box<Self>) {
        // The writer removes its file when it is dropped.
    }
}
