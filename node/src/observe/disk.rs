//! What a node learns from its store about the disk.

use std::sync::Arc;

use super::report::DiskStatus;

/// The disk under a node's store.
pub(crate) trait DiskProbe: Send + Sync {
    /// The room that is left, and what the node has written.
    fn status(&self) -> Option<DiskStatus>;

    /// Why the log or the database takes no more writes, until the node is started again. The node goes on until one
    /// of its replicas needs such a write, so the operator must be told.
    fn failure(&self) -> Option<String>;
}

pub(crate) type AnyDisk = Arc<dyn DiskProbe>;

/// The probe of a store in memory, and of one that the program has brought.
pub(crate) struct Unknown;

impl DiskProbe for Unknown {
    fn status(&self) -> Option<DiskStatus> {
        None
    }

    fn failure(&self) -> Option<String> {
        None
    }
}

/// The reference is weak, so that the directory can be opened again after a shutdown, even if handles of the node remain.
#[cfg(feature = "sled")]
impl<C: crate::parts::NodeTypeConfig> DiskProbe for std::sync::Weak<openraft_storage_sled::SledStore<C>> {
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
}
