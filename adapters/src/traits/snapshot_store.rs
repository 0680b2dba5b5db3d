//! `SnapshotStore`: where a state machine in memory keeps its snapshots.

use async_trait::async_trait;

use crate::{RaftTypeConfig, Snapshot, SnapshotMetaOf, SnapshotSink, StorageError};

/// The snapshots of one node: the current one, and at most one that was received and is not installed yet.
///
/// This trait is for state machines that store nothing on the disk except snapshots. They then work with any
/// store. A state machine that has its own files does not need it.
#[async_trait]
pub trait SnapshotStore<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Returns the current durable snapshot, if there is one. Its content must stay readable if a newer
    /// snapshot replaces it.
    fn current(&self) -> Option<Snapshot<C>>;

    /// Opens a sink for a snapshot of this node's own state. When its `finish` returns, the snapshot is
    /// durable and is the current one. But if the current one covers more, that one stays.
    fn writer(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink>;

    /// Opens a sink for a snapshot from another node. When its `finish` returns, the snapshot is durable and
    /// can be read with [`received`](Self::received). It replaces one that was received before.
    fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink>;

    /// Returns the received snapshot `meta`. The state machine restores it before it calls
    /// [`install`](Self::install).
    fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>>;

    /// Makes the received snapshot `meta` the current one. This is atomic, and durable when it returns. It
    /// also replaces a current snapshot with the same metadata, which may be corrupt. If `meta` is already
    /// current and has not been received again since, nothing changes. It even replaces a current snapshot
    /// that covers more, if a read of that one has failed: a node that cannot restore its own snapshot adopts
    /// another node's, which may be older.
    ///
    /// # Errors
    /// If this snapshot was not received, or cannot be made the current one.
    async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError>;
}
