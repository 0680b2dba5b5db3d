//! Counts the bytes that the layers of all stores have in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft_adapters::system::scaled;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A larger fold keeps the disk from the log for too long.
const LARGEST_FOLD: u64 = 4 << 20;

pub(crate) struct Budget {
    bytes: u64,
    /// By [`Stage`].
    used: Mutex<[u64; 3]>,
    /// How many bytes of the disk the folds of all layers may take.
    pub(crate) room: AtomicU64,
    /// How many bytes of unsorted rows all loads may hold, and how many they do.
    pub(crate) load_limit: AtomicU64,
    pub(crate) loading: AtomicU64,
    /// Is notified of all that a store of the pool may wait for.
    pub(crate) changed: Notify,
}

/// What keeps a layer in memory.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    /// It takes writes.
    Active,
    /// It is being folded.
    Frozen,
    /// Views, or a store that has failed. No fold frees it.
    Kept,
}

/// The share of one layer. It ends with the last view of the layer.
pub(crate) struct Charge {
    budget: Arc<Budget>,
    booked: Mutex<(Stage, u64)>,
    room: AtomicU64,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Self {
        Self {
            bytes,
            used: Mutex::default(),
            room: AtomicU64::new(0),
            load_limit: AtomicU64::new(bytes),
            loading: AtomicU64::new(0),
            changed: Notify::new(),
        }
    }

    /// A layer of this size is full.
    pub(crate) fn fold_bytes(&self) -> u64 {
        scaled(LARGEST_FOLD.min(self.bytes / 8)).max(1)
    }

    pub(crate) fn used(&self) -> u64 {
        self.used.lock().iter().sum()
    }

    /// Whether writers must wait. Views count only up to their share: so when this holds, a fold will end it.
    pub(crate) fn is_used_up(&self) -> bool {
        let [active, frozen, kept] = *self.used.lock();
        active + frozen + kept.min(self.share_of_views()) > scaled(self.bytes)
    }

    /// Whether a layer should be frozen before it is full.
    pub(crate) fn wants_fold(&self) -> bool {
        self.used.lock()[Stage::Active as usize] > scaled(self.bytes) / 2
    }

    pub(crate) fn has_room_for_views(&self) -> bool {
        self.used.lock()[Stage::Kept as usize] <= self.share_of_views()
    }

    fn share_of_views(&self) -> u64 {
        scaled(self.bytes) / 2
    }

    /// Completes with the first result of `look`.
    pub(crate) async fn until<T>(&self, mut look: impl FnMut() -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = look() {
                return found;
            }
            changed.await;
        }
    }
}

impl Charge {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, booked: Mutex::new((Stage::Active, 0)), room: AtomicU64::new(0) }
    }

    pub(crate) fn book(&self, stage: Stage, bytes: u64) {
        let (mut booked, mut used) = (self.booked.lock(), self.budget.used.lock());
        used[booked.0 as usize] -= booked.1;
        used[stage as usize] += bytes;
        *booked = (stage, bytes);
        if matches!(stage, Stage::Kept) {
            self.book_room(0);
        }
    }

    pub(crate) fn book_room(&self, bytes: u64) {
        self.budget.room.fetch_add(bytes, Ordering::Relaxed);
        self.budget.room.fetch_sub(self.room.swap(bytes, Ordering::Relaxed), Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.book(Stage::Kept, 0);
        self.budget.changed.notify_waiters();
    }
}
