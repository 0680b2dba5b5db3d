//! `SledStore`: the store of one node, with its logs, snapshots and application records.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::engine::ClusterId;
use openraft_adapters::{
    Identity, IdentityStore, IdsOf, RaftLogStorage, RaftTypeConfig, ReplicaOf, StorageError,
};
use openraft_log_store::{LogMetrics, LogStore};

use crate::db::app_records;
use crate::db::metrics::SledMetrics;
use crate::directory::disk;
use crate::directory::files::files_len;
use crate::handle::Handle;
use crate::identity::IdentityState;
use crate::log::SledLog;
use crate::snapshot::{SledSnapshots, SnapshotRegistry};

/// The store of one node: one directory, with one sled database and the logs of any number of groups.
///
/// It stays open until this value and all its logs, readers, snapshots and sources are dropped. Then the
/// writer finishes the queued writes, and the directory is unlocked.
#[doc(alias = "data directory")]
pub struct SledStore<C: RaftTypeConfig> {
    pub(crate) handle: Arc<Handle<IdsOf<C>>>,
    pub(crate) identity: IdentityState<IdsOf<C>>,
    pub(crate) snapshots: SnapshotRegistry<IdsOf<C>>,
    /// Descriptions of the losses and corruption that were found outside the log when the store was opened.
    pub(crate) problems: Vec<String>,
}

impl<C: RaftTypeConfig> SledStore<C> {
    /// The log of `group`. A group is created by its first write. Only one core may write to each group.
    pub fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>> {
        Arc::new(SledLog::<C>::new(self.handle.clone(), group))
    }

    /// The snapshots of `group`.
    pub fn snapshots(&self, group: u64) -> SledSnapshots<C> {
        SledSnapshots(self.snapshots.group(&self.handle, group))
    }

    /// The groups that have a snapshot, in ascending order.
    pub fn snapshot_groups(&self) -> Vec<u64> {
        self.snapshots.groups()
    }

    /// Whether the store is rolled back: it has lost acknowledged writes, in its logs or in sled. Its node is
    /// then quarantined in every group. The store remembers this until
    /// [`found_new_cluster`](Self::found_new_cluster).
    #[doc(alias("rolled back", "rollback", "lost writes"))]
    pub fn is_set_back(&self) -> bool {
        self.handle.is_rolled_back()
    }

    /// Marks the store as [rolled back](Self::is_set_back), without changing any vote. Call this before removing
    /// entries that the node has acknowledged. Completes when the mark is durable.
    ///
    /// # Errors
    /// If it could not be written.
    #[doc(alias = "rolled back")]
    pub async fn mark_set_back(&self) -> Result<(), StorageError> {
        self.handle.shared.check_writable()?;
        self.handle.logs.mark_set_back().await
    }

    /// Whether votes may have been lost: part of the log is unreadable, or the store
    /// [is rolled back](Self::is_set_back).
    pub fn has_lost_votes(&self) -> bool {
        self.handle.logs.has_lost_votes() || self.is_set_back()
    }

    /// Describes, for an operator, what was corrupt or missing when the store was opened. Opening only reads
    /// some of the entries, and only the metadata of each snapshot.
    #[doc(alias("corrupt", "corruption"))]
    pub fn damage(&self) -> Vec<String> {
        self.problems
            .iter()
            .cloned()
            .chain(self.handle.logs.damage().iter().map(ToString::to_string))
            .collect()
    }

    /// The format of the directory, as its file `openraft-store` states it.
    pub fn format(&self) -> u32 {
        self.handle.shared.marker().format
    }

    /// The value that the application stored under `name`.
    ///
    /// # Errors
    /// If it cannot be read or is corrupt.
    pub fn get_app(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        app_records::read(&self.handle.shared, name)
    }

    /// Stores a small value under `name`, replacing any earlier one. It is durable when this returns.
    ///
    /// # Errors
    /// If it could not be made durable, `name` exceeds 1 KiB, or `value` exceeds about 1/128 of a segment.
    ///
    /// # Cancellation
    /// Dropping the future does not cancel the write.
    pub async fn put_app(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        app_records::submit(&self.handle.shared, name, value)?.wait().await
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.handle.shared.dir
    }

    /// For `openraft-node`, which keeps the logs within their share of the disk.
    #[doc(hidden)]
    pub fn logs(&self) -> &LogStore<IdsOf<C>> {
        &self.handle.logs
    }

    /// What was written to the logs since the store was opened.
    pub fn log_metrics(&self) -> LogMetrics {
        self.handle.logs.metrics()
    }

    /// The durations of the logs' syncs. The store keeps updating the returned value.
    #[doc(alias = "fsync")]
    pub fn log_sync_times(&self) -> Arc<openraft_adapters::Durations> {
        self.handle.logs.sync_times()
    }

    /// What was written to sled since the store was opened.
    pub fn metrics(&self) -> SledMetrics {
        self.handle.shared.counters.read()
    }

    /// The free space on the disk, in bytes. Below [`snapshot_room_bytes`](Self::snapshot_room_bytes), no
    /// snapshot is written, and the log grows. `u64::MAX` if the system does not report it, and 0 if the disk
    /// has no inodes left.
    pub fn free_bytes(&self) -> u64 {
        disk::free_space_for_files(self.dir())
    }

    /// The free space that is required to write a snapshot, in bytes.
    pub fn snapshot_room_bytes(&self) -> u64 {
        self.handle.shared.limits.min_free_space_for_snapshot()
    }

    /// For `openraft-node`: creates the ballast file, of [`snapshot_room_bytes`](Self::snapshot_room_bytes). The store releases
    /// it when a record finds the disk full.
    #[doc(hidden)]
    pub async fn create_ballast(&self) -> Result<(), StorageError> {
        self.handle.shared.check_writable()?;
        let bytes = self.snapshot_room_bytes();
        let creating = self.handle.blocking(move |shared| {
            shared
                .ballast
                .create(bytes)
                .map_err(|error| StorageError::new("creating the ballast file", &error))
        });
        creating.await
    }

    /// For `openraft-node`: removes the ballast file, if there is one.
    #[doc(hidden)]
    pub async fn release_ballast(&self) -> Result<(), StorageError> {
        self.handle.shared.check_writable()?;
        let releasing = self.handle.blocking(|shared| {
            shared.ballast.release();
            Ok(())
        });
        releasing.await
    }

    /// For `openraft-node`: the part of the free space that comes from the released ballast file.
    #[doc(hidden)]
    pub fn released_ballast_bytes(&self) -> u64 {
        self.handle.shared.ballast.released_bytes()
    }

    /// The total size of the directory's files, in bytes.
    ///
    /// # Errors
    /// If it cannot be listed.
    pub fn bytes_on_disk(&self) -> Result<u64, StorageError> {
        files_len(self.dir()).map_err(|e| StorageError::new(format!("listing {}", self.dir().display()), &e))
    }

    /// Why the store has stopped writing, to the logs or to sled. It writes again only after it is reopened.
    pub fn failure(&self) -> Option<StorageError> {
        self.handle.logs.failure().or_else(|| self.handle.shared.queue.failure())
    }
}

#[async_trait]
impl<C: RaftTypeConfig> IdentityStore<C> for SledStore<C> {
    fn identity(&self) -> Identity<C::NodeId> {
        self.identity.identity()
    }

    async fn record_peer(&self, peer: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError> {
        self.identity.record_peer(&self.handle.shared, peer).await
    }

    async fn record_cluster(&self, cluster_id: ClusterId) -> Result<(), StorageError> {
        self.identity.record_cluster(&self.handle.shared, cluster_id).await
    }

    fn replaced_clusters(&self) -> Vec<ClusterId> {
        self.identity.replaced()
    }

    async fn record_replaced_clusters(&self, ids: Vec<ClusterId>) -> Result<(), StorageError> {
        self.identity.record_replaced(&self.handle.shared, ids).await
    }
}
