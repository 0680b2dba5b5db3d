//! When a [`DiskMachine`] makes its state durable, and the checkpoints that follow.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft_adapters::system::scaled;
use openraft_adapters::{SnapshotBuilder, SnapshotStore, StorageError};
use openraft_engine::LogIdOptionExt;

use super::app::DiskApp;
use super::checkpoint;
use super::error::StateError;
use super::machine::DiskMachine;
use super::records::Meta;
use super::room::{ChangeError, RETRY_BACKOFF};
use super::site::OpenDatabase;
use super::state::DiskState;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;

/// The state is synced when applying has taken this long since the last sync, or the entries weigh this much. A
/// restart applies them again, and some databases reuse their pages only after a sync.
const SYNC_AFTER: Duration = Duration::from_millis(250);
const SYNC_AFTER_BYTES: u64 = 8 << 20;

/// What was applied since the last sync began.
#[derive(Clone, Copy, Default)]
pub(super) struct Unsynced {
    time: Duration,
    pub(super) bytes: u64,
}

impl Unsynced {
    pub(super) fn add(&mut self, time: Duration, bytes: u64) {
        (self.time, self.bytes) = (self.time + time, self.bytes + bytes);
    }
}

impl<A: DiskApp> DiskMachine<A> {
    pub(super) async fn sync_if_due(&mut self) -> Result<(), ChangeError> {
        let is_due = self.unsynced.time >= SYNC_AFTER || self.unsynced.bytes >= scaled(SYNC_AFTER_BYTES);
        if is_due && !self.start_background_sync() { self.try_to_sync().await } else { Ok(()) }
    }

    /// Begins a sync for which nobody waits, unless one is under way. Returns `false` if the database has none of this kind.
    pub(super) fn start_background_sync(&mut self) -> bool {
        if Arc::strong_count(&self.syncing) > 1 {
            return true;
        }
        let Some(syncing) = self.state.current().ok().and_then(|opened| opened.begin_sync()) else {
            return false;
        };
        let (under_way, closing) = (self.syncing.clone(), self.state.closing());
        self.context.env.spawn("sync", async move {
            tokio::select! {
                biased;
                () = closing => {}
                // The reporter has its error.
                _ = syncing => drop(under_way),
            }
        });
        self.unsynced = Unsynced::default();
        true
    }

    /// `None` if the sync must run on this lane. The checkpoint names the last entry before the sync, and the state may be durable
    /// beyond it.
    pub(super) fn begin_background_checkpoint(
        &mut self,
    ) -> Result<Option<CheckpointBuilder<A>>, StorageError> {
        let opened = self.state.current()?;
        // After a lack of room, only a sync on this lane opens the database again.
        let Some(syncing) = opened.reporter.check().ok().and_then(|()| opened.begin_sync()) else {
            return Ok(None);
        };
        self.unsynced = Unsynced::default();
        let (syncing, meta) = (
            Some((syncing, Arc::downgrade(&opened))),
            self.position().expect("a state without a fault has its ledger").meta(),
        );
        Ok(Some(CheckpointBuilder {
            syncing,
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
            meta,
        }))
    }

    /// Fails if there is no room. Entries that may still fit must not wait behind a checkpoint.
    pub(super) async fn sync(&mut self) -> Result<(), StorageError> {
        let failure = self.state.current()?.out_of_space_error();
        if let Some(cause) = failure {
            // It must be opened again in any case. But it may fail again at once.
            match &mut self.pauses {
                Some(pauses) if self.state.may_wait() => self.state.pause(cause, pauses).await?,
                // A start has pauses of its own.
                _ => self.pauses = Some(RETRY_BACKOFF),
            }
        } else if self.unsynced.bytes > 0 {
            // What a start has found has its room already.
            let room = self.state.site()?.check_space("syncing", Purpose::Apply, self.unsynced.bytes);
            room.inspect_err(|cause| self.state.record_shortage(Some(cause.clone())))?;
        }
        let synced = self.try_to_sync().await;
        if let Err(ChangeError::NoSpace(cause)) = &synced {
            let reopened = self.reopen(cause.clone()).await;
            self.clear_waiting();
            reopened?;
        }
        Ok(synced?)
    }

    /// If there is no space for another sync, a checkpoint at the last one may still let the log be purged.
    pub(super) fn checkpoint_at_last_sync(&self) -> Option<CheckpointBuilder<A>> {
        let opened = self.state.current().ok().filter(|opened| opened.reporter.check().is_ok())?;
        opened.site.check_space("syncing", Purpose::Apply, self.unsynced.bytes).err()?;
        let stored = self.snapshots.current().and_then(|stored| stored.meta.last_log_id);
        let meta = self.synced.clone().filter(|synced| synced.last_log_id > stored)?;
        Some(CheckpointBuilder {
            syncing: None,
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
            meta,
        })
    }

    async fn try_to_sync(&mut self) -> Result<(), ChangeError> {
        let opened = self.state.current()?;
        let synced = match opened.begin_sync() {
            Some(syncing) => Some(self.state.unless_stuck(&opened, syncing).await?),
            None => None,
        };
        drop(opened);
        let finish = |opened: &OpenDatabase| {
            synced.unwrap_or_else(|| opened.database().sync()).and_then(|()| opened.size())
        };
        let size = self.change("syncing", finish).await?;
        self.synced = self.position().map(|position| position.meta());
        self.unsynced = Unsynced::default();
        self.state
            .gauges
            .note(self.position().and_then(|position| position.applied).next_index(), Some(size));
        Ok(())
    }

    /// Syncs the state, and stores its checkpoint.
    pub(super) async fn make_checkpoint(&mut self) -> Result<(), StorageError> {
        self.sync().await?;
        let meta = self.state.with_lineage(self.position().expect("it was just synced").meta());
        self.store_checkpoint(&meta).await?;
        self.checkpoint = Some(meta);
        Ok(())
    }

    /// Stores the checkpoint of a state that is durable, as soon as there is room.
    pub(super) async fn store_checkpoint(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let site = self.state.site()?;
        loop {
            self.state.wait_for_space("storing the checkpoint of", Purpose::Checkpoint, 0).await?;
            match checkpoint::write(self.snapshots.writer(meta)).await {
                Err(_) if site.budget.lacking(Purpose::Checkpoint, 0) > 0 => {}
                written => {
                    self.clear_waiting();
                    return written;
                }
            }
        }
    }
}

pub(super) struct CheckpointBuilder<A: DiskApp> {
    /// The sync, and its database. `None` if the state is durable already.
    #[allow(clippy::type_complexity)]
    pub(super) syncing: Option<(BoxFuture<'static, Result<(), StateError>>, Weak<OpenDatabase>)>,
    pub(super) state: Arc<DiskState>,
    pub(super) snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    pub(super) meta: Meta,
}

#[async_trait]
impl<A: DiskApp> SnapshotBuilder<NodeTypes<A>> for CheckpointBuilder<A> {
    async fn build(self: Box<Self>) -> Result<Meta, StorageError> {
        let Self { syncing, state, snapshots, meta } = *self;
        let meta = state.with_lineage(meta);
        if let Some((syncing, opened)) = syncing {
            let failed = |cause: String| StorageError::message("syncing the state", cause);
            syncing.await.map_err(|error| failed(error.to_string()))?;
            if !state.is_current(&opened) {
                return Err(failed("it was replaced during the sync".to_owned()));
            }
        }
        checkpoint::write(snapshots.writer(&meta)).await.map(|()| meta)
    }
}
