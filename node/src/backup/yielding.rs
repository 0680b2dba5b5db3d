//! Cancels the backup of an on-disk state before its view fills the disk.
//!
//! A backup reads the same kind of snapshot as a peer does. But it is background work, so it must give way sooner.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::{SnapshotSource, StorageError, TaskHandle};
use parking_lot::Mutex;

use crate::budget::VIEW_CANCELLED;
use crate::budget::disk::Purpose;
use crate::host::replica::Replica;

struct Yielding {
    length: u64,
    /// `None` once the backup is cancelled.
    source: Arc<Mutex<Option<Arc<dyn SnapshotSource>>>>,
    watch: TaskHandle,
}

pub(super) fn yielding(replica: &Replica, source: Arc<dyn SnapshotSource>) -> Arc<dyn SnapshotSource> {
    let host = &replica.host;
    let metrics = replica.raft.metrics_reader();
    let length = source.len();
    let source = Arc::new(Mutex::new(Some(source)));
    let applied = metrics().applied;
    let must_close =
        host.budget.view_must_close(&host.env, Purpose::ClientView, move || metrics().applied != applied);
    let watched = Arc::downgrade(&source);
    let watch = host.env.spawn("view", async move {
        must_close.await;
        tracing::warn!("cancelling a backup, because the disk is nearly full");
        drop(watched.upgrade().and_then(|source| source.lock().take()));
    });
    Arc::new(Yielding { length, source, watch })
}

impl Drop for Yielding {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

#[async_trait]
impl SnapshotSource for Yielding {
    fn len(&self) -> u64 {
        self.length
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        let source = self.source.lock().clone();
        source
            .ok_or_else(|| StorageError::message("reading the backup", VIEW_CANCELLED))?
            .read_at(offset, max_bytes)
            .await
    }
}
