//! `Handle`: keeps a store open. Its logs, readers and snapshots each have one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft_adapters::system::thread::Thread;
use openraft_adapters::{RaftTypeConfig, StorageError};
use openraft_log_store::LogStore;
use openraft_log_store::system::blocking;
use parking_lot::Mutex;

use crate::db::shared::SharedStore;

/// Keeps the writer running for as long as anyone may submit.
pub(crate) struct Handle<C: RaftTypeConfig> {
    /// Closed before `shared`, which unlocks the directory.
    pub(crate) logs: Arc<LogStore<C>>,
    pub(crate) shared: Arc<SharedStore>,
    thread: Mutex<Option<Thread>>,
    /// Whether a loss was found when the store was opened. The logs do not know about it if the store is frozen,
    /// or is still waiting for free space.
    has_loss: AtomicBool,
}

impl<C: RaftTypeConfig> Drop for Handle<C> {
    fn drop(&mut self) {
        self.shared.queue.close();
        let thread = self.thread.lock().take();
        // If a completion has dropped the last handle, this runs on the writer's thread.
        if thread.is_some_and(|thread| !thread.join()) {
            tracing::error!(dir = %self.shared.dir.display(), "the store's writer thread panicked");
        }
    }
}

impl<C: RaftTypeConfig> Handle<C> {
    pub(crate) fn new(
        logs: Arc<LogStore<C>>,
        shared: Arc<SharedStore>,
        thread: Thread,
        has_loss: bool,
    ) -> Self {
        Self { logs, shared, thread: Mutex::new(Some(thread)), has_loss: has_loss.into() }
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.has_loss.load(Ordering::Relaxed) || self.logs.is_set_back()
    }

    /// Clears the record of what the store has lost. Completes when that is durable.
    pub(crate) async fn forget_losses(&self) -> Result<(), StorageError> {
        self.logs.forget_lost_votes().await?;
        self.has_loss.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `work` on a blocking thread. The store stays open until it is done.
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&SharedStore) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let handle = self.clone();
        blocking(move || work(&handle.shared)).await?
    }
}
