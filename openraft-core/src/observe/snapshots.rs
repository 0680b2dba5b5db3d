//! How many snapshots a node has built, and why it has no newer one.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::StorageError;
use parking_lot::Mutex;

/// The last snapshot that a node began to build or to install has failed. The node goes on without it, and
/// cannot purge its log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotFailure {
    /// How many have failed since one succeeded, or since the node was started.
    pub in_a_row: u64,
    /// Why the last one has failed.
    pub cause: String,
}

/// The snapshots that a node has built since its start. Those that have failed do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotBuilds {
    /// How many.
    pub count: u64,
    /// How long they took together.
    pub time: Duration,
}

/// Shared by the core and its handles. The failure is in a box, because a node may have thousands of groups
/// without one.
#[derive(Clone, Default)]
pub(crate) struct LastSnapshot(Arc<Mutex<(Option<Box<SnapshotFailure>>, SnapshotBuilds)>>);

impl LastSnapshot {
    pub(crate) fn failure(&self) -> Option<SnapshotFailure> {
        self.0.lock().0.as_deref().cloned()
    }

    pub(crate) fn builds(&self) -> SnapshotBuilds {
        self.0.lock().1
    }

    pub(crate) fn record_built(&self, took: Duration) {
        let (failure, builds) = &mut *self.0.lock();
        (*failure, builds.count, builds.time) = (None, builds.count + 1, builds.time + took);
    }

    /// A snapshot was installed, or one has failed with this `error`.
    pub(crate) fn record_outcome(&self, error: Option<&StorageError>) {
        let (last, _) = &mut *self.0.lock();
        let in_a_row = last.as_ref().map_or(0, |failure| failure.in_a_row) + 1;
        *last = error.map(|error| Box::new(SnapshotFailure { in_a_row, cause: error.to_string() }));
    }
}
