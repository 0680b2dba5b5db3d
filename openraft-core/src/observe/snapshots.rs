//! Snapshot statistics: how many a node has built, and why its last attempt failed.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::StorageError;
use parking_lot::Mutex;

/// The node's last attempt to build or install a snapshot has failed. It continues without that snapshot, and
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

/// Shared by the core and its handles.
#[derive(Clone, Default)]
pub(crate) struct LastSnapshot(Arc<Mutex<SnapshotStats>>);

#[derive(Default)]
struct SnapshotStats {
    /// Boxed, because a node may have thousands of groups without a failure.
    failure: Option<Box<SnapshotFailure>>,
    builds: SnapshotBuilds,
}

impl LastSnapshot {
    pub(crate) fn failure(&self) -> Option<SnapshotFailure> {
        self.0.lock().failure.as_deref().cloned()
    }

    pub(crate) fn builds(&self) -> SnapshotBuilds {
        self.0.lock().builds
    }

    pub(crate) fn record_built(&self, took: Duration) {
        let mut stats = self.0.lock();
        stats.failure = None;
        stats.builds.count += 1;
        stats.builds.time += took;
    }

    /// Records a successful installation, or the `error` of a failed build or installation.
    pub(crate) fn record_outcome(&self, error: Option<&StorageError>) {
        let mut stats = self.0.lock();
        let in_a_row = stats.failure.as_ref().map_or(0, |failure| failure.in_a_row) + 1;
        stats.failure = error.map(|error| Box::new(SnapshotFailure { in_a_row, cause: error.to_string() }));
    }
}
