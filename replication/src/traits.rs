//! Where the task gets what it sends: the core's tail of the log in memory, and the current snapshot.

use std::ops::Range;

use async_trait::async_trait;
use openraft_adapters::{EntryRange, LogIdOf, RaftTypeConfig, Snapshot, StorageError};

/// The newest entries of the leader's log. The core keeps them in memory, and shares them with every
/// follower's task.
///
/// Both functions are called often, so they must not block.
pub trait TailReader<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Returns a prefix of the entries in `indexes`: as many as fit into `max_bytes`, and at least one. Returns
    /// `None` if the first of them is not in memory, in which case the task reads it from the log store.
    /// `indexes` is never empty.
    fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Option<EntryRange<C>>;

    /// The log id of the entry at `index`, if it is in memory. This must succeed for every entry in the tail, and
    /// for the last purged entry, because a snapshot may end there.
    fn log_id_at(&self, index: u64) -> Option<LogIdOf<C>>;
}

/// Provides the snapshot for a follower that needs entries which are no longer in the log.
#[async_trait]
pub trait SnapshotProvider<C: RaftTypeConfig>: Send + Sync + 'static {
    /// The current durable snapshot, if there is one. It stays readable as long as the caller has it.
    ///
    /// # Errors
    /// If there is one but it cannot be read. The task tries again after a pause.
    async fn current(&self) -> Result<Option<Snapshot<C>>, StorageError>;
}
