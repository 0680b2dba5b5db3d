//! `SnapshotFailure`: why a node has no newer snapshot.

use std::sync::Arc;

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

/// Shared by the core and its handles. The value is in a box, because a node may have thousands of groups
/// without one.
#[derive(Clone, Default)]
pub(crate) struct LastSnapshot(Arc<Mutex<Option<Box<SnapshotFailure>>>>);

impl LastSnapshot {
    pub(crate) fn failure(&self) -> Option<SnapshotFailure> {
        self.0.lock().as_deref().cloned()
    }

    /// A snapshot was built or installed, or has failed with this `error`.
    pub(crate) fn note(&self, error: Option<&StorageError>) {
        let mut last = self.0.lock();
        let in_a_row = last.as_ref().map_or(0, |failure| failure.in_a_row) + 1;
        *last = error.map(|error| Box::new(SnapshotFailure { in_a_row, cause: error.to_string() }));
    }
}
