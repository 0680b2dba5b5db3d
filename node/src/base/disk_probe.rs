//! What a node learns from its store about the disk.

use std::sync::Arc;

use openraft_core::TimeCounts;

use super::status::DiskStatus;

/// The disk under a node's store.
pub(crate) trait DiskProbe: Send + Sync {
    /// The room that is left, and what the node has written.
    fn status(&self) -> Option<DiskStatus>;

    /// Why the log or the database takes no more writes, until the node is started again. The node goes on until one
    /// of its replicas needs such a write, so the operator must be told.
    fn failure(&self) -> Option<String>;

    /// How many bytes of the disk the log may take at once, for its next file.
    fn log_growth(&self) -> u64;

    /// How long the syncs of the log have taken.
    fn sync_times(&self) -> Option<TimeCounts> {
        None
    }

    /// A number for the write that the log has under way. While it stays the same, nothing becomes durable.
    fn unfinished_write(&self) -> Option<u64> {
        None
    }
}

/// What needs room. As a disk fills, the node gives up the later ones first.
#[derive(Clone, Copy, Debug)]
#[cfg(feature = "sled")]
pub(crate) enum Purpose {
    /// A state on disk writes so many bytes. It leaves sled its reserve, because sled does not recover from a full disk.
    Change(u64),
    /// Without one, the log is not purged.
    Checkpoint,
}

impl dyn DiskProbe {
    /// How many bytes the disk lacks for `purpose`.
    #[cfg(feature = "sled")]
    pub(crate) fn lacking(&self, purpose: Purpose) -> u64 {
        let Some(DiskStatus { free_bytes, needed_bytes, .. }) = self.status() else { return 0 };
        let wanted = match purpose {
            Purpose::Change(bytes) => needed_bytes / 2 + bytes,
            Purpose::Checkpoint => needed_bytes,
        };
        wanted.saturating_sub(free_bytes)
    }

    /// How many bytes are left for new data. The rest is a reserve for the log, for checkpoints, and for commands that
    /// delete.
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        self.spare_bytes_with(|| 0)
    }

    /// The same, with the room that the states can use again in their files. A disk may be too full for the copy that would
    /// give that back. The log and other states cannot use it, so they keep the reserve, less half of its part for deletions.
    pub(crate) fn spare_bytes_with(&self, reusable_bytes: impl FnOnce() -> u64) -> Option<u64> {
        let DiskStatus { free_bytes, needed_bytes, .. } = self.status()?;
        let Some(left) = free_bytes.checked_sub(needed_bytes + self.log_growth()) else { return Some(0) };
        let spare_bytes = left.saturating_sub(needed_bytes);
        // A node may have thousands of states, so they are asked only near the reserve.
        Some(if spare_bytes < needed_bytes {
            (spare_bytes + reusable_bytes()).min(left.saturating_sub(needed_bytes / 2))
        } else {
            spare_bytes
        })
    }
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

    fn log_growth(&self) -> u64 {
        0
    }
}

/// The reference is weak, so that the directory can be opened again after a shutdown, even if handles of the node remain.
#[cfg(feature = "sled")]
impl<C: super::requirements::NodeTypeConfig> DiskProbe
    for std::sync::Weak<openraft_storage_sled::SledStore<C>>
{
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

    fn log_growth(&self) -> u64 {
        self.upgrade().map_or(0, |store| store.log_metrics().next_file_bytes)
    }

    fn sync_times(&self) -> Option<TimeCounts> {
        Some((&*self.upgrade()?.log_sync_times()).into())
    }

    fn unfinished_write(&self) -> Option<u64> {
        openraft_adapters::GroupStore::unfinished_write(&*self.upgrade()?)
    }
}
