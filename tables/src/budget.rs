//! Tracks how much memory the layers of all stores use.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::system::scaled;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A larger flush would block the log's access to the disk for too long.
const MAX_FLUSH_BYTES: u64 = 4 << 20;
/// Every flush also writes redb's allocator state, about 135 KB for each GiB of the file. This keeps that to an eighth of it.
const FILE_BYTES_PER_FLUSHED_BYTE: u64 = 1 << 10;

pub(crate) struct Budget {
    bytes: u64,
    /// Indexed by [`Stage`].
    used: Mutex<[u64; 3]>,
    /// The disk space that flushing all layers may need.
    pub(crate) reserved_disk_bytes: AtomicU64,
    /// How many bytes of unsorted rows all loads may hold together, and how many they currently hold.
    pub(crate) load_limit: AtomicU64,
    pub(crate) loading: AtomicU64,
    /// Notified of every change that a store in the pool may be waiting for.
    pub(crate) changed: Notify,
}

/// Why a layer is in memory.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    /// It accepts writes.
    Active,
    /// It is being flushed.
    Frozen,
    /// Views or a failed store still hold it. Flushing does not free it.
    Kept,
}

/// One layer's share of the budget. It is released when the last view of the layer is dropped.
pub(crate) struct Charge {
    budget: Arc<Budget>,
    accounted: Mutex<(Stage, u64)>,
    reserved_disk_bytes: AtomicU64,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            bytes,
            used: Mutex::default(),
            reserved_disk_bytes: AtomicU64::new(0),
            load_limit: AtomicU64::new(bytes),
            loading: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    /// The size of a flush to a small file. Other work on the file is divided into steps of about this size.
    pub(crate) fn flush_bytes(&self) -> u64 {
        scaled(MAX_FLUSH_BYTES.min(self.bytes / 8)).max(1)
    }

    /// The size at which a layer above a file of `file_bytes` is full. A view holds up to two layers, and two views
    /// must fit into their share.
    pub(crate) fn layer_bytes(&self, file_bytes: u64) -> u64 {
        let for_file = (file_bytes / FILE_BYTES_PER_FLUSHED_BYTE).min(scaled(self.bytes / 8));
        for_file.max(self.flush_bytes())
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.lock().iter().sum()
    }

    /// Whether writers must wait. Memory held by views counts only up to their share, so a flush always ends
    /// this condition.
    pub(crate) fn is_exhausted(&self) -> bool {
        let [active, frozen, kept] = *self.used.lock();
        active + frozen + kept.min(self.share_of_views()) > scaled(self.bytes)
    }

    /// Whether a layer should be frozen before it is full.
    pub(crate) fn needs_flush(&self) -> bool {
        self.used.lock()[Stage::Active as usize] > scaled(self.bytes) / 2
    }

    pub(crate) fn has_room_for_views(&self) -> bool {
        self.used.lock()[Stage::Kept as usize] <= self.share_of_views()
    }

    fn share_of_views(&self) -> u64 {
        scaled(self.bytes) / 2
    }

    /// Calls `poll` after every change until it returns a value.
    pub(crate) async fn until<T>(&self, mut poll: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = poll() {
                return found;
            }
            changed.await;
        }
    }
}

impl Charge {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, accounted: Mutex::new((Stage::Active, 0)), reserved_disk_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn account(&self, stage: Stage, bytes: u64) {
        let mut accounted = self.accounted.lock();
        let mut used = self.budget.used.lock();
        let (old_stage, old_bytes) = *accounted;
        used[old_stage as usize] -= old_bytes;
        used[stage as usize] += bytes;
        *accounted = (stage, bytes);
        if matches!(stage, Stage::Kept) {
            self.reserve_disk(0);
        }
    }

    pub(crate) fn reserve_disk(&self, bytes: u64) {
        self.budget.reserved_disk_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.budget
            .reserved_disk_bytes
            .fetch_sub(self.reserved_disk_bytes.swap(bytes, Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account(Stage::Kept, 0);
        self.budget.changed.notify_waiters();
    }
}

#[test]
fn a_layer_grows_with_a_large_file_as_far_as_the_budget_allows() {
    let layer_mib =
        |budget_mib: u64, file_gib: u64| Budget::new(budget_mib << 20).layer_bytes(file_gib << 30) >> 20;
    assert_eq!([0, 4, 6, 100].map(|file_gib| layer_mib(64, file_gib)), [4, 4, 6, 8]);
    assert_eq!([8, 1_024].map(|budget_mib| layer_mib(budget_mib, 100)), [1, 100]);
}
