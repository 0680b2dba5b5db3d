//! What a node learns from its store about the disk and the log.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft_core::TimeCounts;

use super::disk::Disk;
use crate::base::status::DiskStatus;

/// The disk under a node's store. The defaults are those of a store that knows nothing about it.
pub(crate) trait DiskProbe: Send + Sync {
    /// The free space and the log's size, without a reserve.
    fn measure(&self) -> Option<Disk> {
        None
    }

    /// The free space, and what the node has written.
    fn status(&self) -> Option<DiskStatus> {
        None
    }

    /// Why the log or the database accepts no more writes until the node restarts. The node keeps running until one
    /// of its replicas needs such a write, so the operator must be alerted.
    fn failure(&self) -> Option<String> {
        None
    }

    /// How long the syncs of the log have taken.
    fn sync_times(&self) -> Option<TimeCounts> {
        None
    }

    /// A number that identifies the log write in progress. While it stays the same, nothing becomes durable.
    fn unfinished_write(&self) -> Option<u64> {
        None
    }

    /// Sizes the log's files for a log of `share` bytes, of which purged segments may keep `spare_bytes` for reuse.
    fn fit_log_into(&self, _share: u64, _spare_bytes: u64) {}

    /// What must be purged so that the log's segments take `keep_bytes`: groups, each with the index to purge before,
    /// oldest first.
    fn oldest_entries(&self, _keep_bytes: u64) -> Vec<(u64, u64)> {
        Vec::new()
    }

    /// Returns the log's unused space to the file system. That may first take four times `copy_bytes`.
    fn shrink_log(&self, _copy_bytes: u64) {}

    /// Creates the store's ballast file, which takes one [`unit`](Disk::unit). Returns whether it exists now.
    fn create_ballast(&self) -> BoxFuture<'static, bool> {
        ready(false).boxed()
    }

    /// Removes the ballast file, if there is one.
    fn release_ballast(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }

    /// The part of the free space that comes from the released ballast file.
    fn released_ballast(&self) -> u64 {
        0
    }
}

pub(crate) type AnyDisk = Arc<dyn DiskProbe>;

/// The probe for an in-memory or custom store.
pub(crate) struct Unknown;

impl DiskProbe for Unknown {}

/// The reference is weak, so that the directory can be opened again after a shutdown, even if handles of the node remain.
#[cfg(feature = "sled")]
impl<C: crate::base::requirements::NodeTypeConfig> DiskProbe
    for std::sync::Weak<openraft_storage_sled::SledStore<C>>
{
    fn measure(&self) -> Option<Disk> {
        let store = self.upgrade()?;
        let log = store.log_metrics();
        Some(Disk {
            free: store.free_bytes(),
            unit: store.snapshot_room_bytes(),
            log: log.file_bytes,
            log_growth: log.next_file_bytes,
            ..Disk::default()
        })
    }

    fn status(&self) -> Option<DiskStatus> {
        let store = self.upgrade()?;
        let written = store.log_metrics();
        Some(DiskStatus {
            syncs: written.rounds,
            bytes: written.bytes,
            longest_sync_us: written.longest_sync.as_micros() as u64,
            free_bytes: store.free_bytes(),
            needed_bytes: store.snapshot_room_bytes(),
        })
    }

    fn failure(&self) -> Option<String> {
        self.upgrade()?.failure().map(|cause| cause.to_string())
    }

    fn sync_times(&self) -> Option<TimeCounts> {
        Some((&*self.upgrade()?.log_sync_times()).into())
    }

    fn unfinished_write(&self) -> Option<u64> {
        openraft_adapters::GroupStore::unfinished_write(&*self.upgrade()?)
    }

    fn fit_log_into(&self, share: u64, spare_bytes: u64) {
        if let Some(store) = self.upgrade() {
            store.logs().fit_into(share);
            store.logs().keep_spares(spare_bytes);
        }
    }

    fn oldest_entries(&self, keep_bytes: u64) -> Vec<(u64, u64)> {
        self.upgrade().map(|store| store.logs().oldest_entries(keep_bytes)).unwrap_or_default()
    }

    fn shrink_log(&self, copy_bytes: u64) {
        if let Some(store) = self.upgrade() {
            store.logs().shrink(copy_bytes);
        }
    }

    fn create_ballast(&self) -> BoxFuture<'static, bool> {
        let Some(store) = self.upgrade() else { return ready(false).boxed() };
        async move { store.create_ballast().await.is_ok() }.boxed()
    }

    fn release_ballast(&self) -> BoxFuture<'static, ()> {
        let Some(store) = self.upgrade() else { return ready(()).boxed() };
        // This fails only for a store that writes nothing, and so needs no space.
        async move { drop(store.release_ballast().await) }.boxed()
    }

    fn released_ballast(&self) -> u64 {
        self.upgrade().map_or(0, |store| store.released_ballast_bytes())
    }
}
