//! Makes the state of a [`DiskMachine`] durable, and writes the checkpoints that let the log be purged.
//!
//! A *foreground* sync holds up the next batch. A *background* sync runs while batches are applied, if the
//! database supports that (see [`DiskApp::begin_sync`]).
//!
//! A checkpoint is written only after a successful sync that began once its last entry had been applied. The
//! state may be durable beyond its checkpoint.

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
use super::records::{Meta, Position};
use super::site::OpenDatabase;
use super::space::{ChangeError, RETRY_BACKOFF};
use super::state::DiskState;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;

/// The state is synced once this much time has been spent applying since the last sync. That bounds what a
/// restart must replay. Also, some databases reuse their pages only after a sync.
const SYNC_AFTER: Duration = Duration::from_millis(250);
/// It is also synced after this many bytes of entries, for the same reasons.
const SYNC_AFTER_BYTES: u64 = 8 << 20;

const SYNCING: &str = "syncing";

/// What has been applied since the last sync began.
#[derive(Clone, Copy, Default)]
pub(super) struct Unsynced {
    apply_time: Duration,
    pub(super) bytes: u64,
}

impl Unsynced {
    pub(super) fn add(&mut self, apply_time: Duration, bytes: u64) {
        self.apply_time += apply_time;
        self.bytes += bytes;
    }

    fn is_sync_due(&self) -> bool {
        self.apply_time >= SYNC_AFTER || self.bytes >= scaled(SYNC_AFTER_BYTES)
    }
}

/// The outcome of [`DiskMachine::start_background_sync`].
pub(super) enum BackgroundSync {
    /// One has been started, or an earlier one has not finished.
    Running,
    /// The database does not support background syncs, or is not in service.
    Unavailable,
}

impl<A: DiskApp> DiskMachine<A> {
    /// Syncs if enough has been applied since the last sync, in the background if possible.
    pub(super) async fn sync_if_due(&mut self) -> Result<(), ChangeError> {
        if !self.unsynced.is_sync_due() {
            return Ok(());
        }
        match self.start_background_sync() {
            BackgroundSync::Running => Ok(()),
            BackgroundSync::Unavailable => self.try_to_sync().await,
        }
    }

    /// Starts a sync that nobody waits for, unless one is already running.
    pub(super) fn start_background_sync(&mut self) -> BackgroundSync {
        if Arc::strong_count(&self.background_sync) > 1 {
            return BackgroundSync::Running;
        }
        let Some(syncing) = self.state.current().ok().and_then(|opened| opened.begin_sync()) else {
            return BackgroundSync::Unavailable;
        };
        let running = self.background_sync.clone();
        let closing = self.state.closing();
        self.context.env.spawn("sync", async move {
            tokio::select! {
                biased;
                () = closing => {}
                // An error has already gone to the database's reporter.
                _ = syncing => drop(running),
            }
        });
        self.unsynced = Unsynced::default();
        BackgroundSync::Running
    }

    /// Syncs in the foreground.
    ///
    /// On a full disk this fails instead of waiting for space, because entries that may still fit must not be
    /// stuck behind a checkpoint. If the database itself has run out of space, this also reopens it.
    pub(super) async fn sync(&mut self) -> Result<(), StorageError> {
        let earlier_failure = self.state.current()?.out_of_space_error();
        if let Some(cause) = earlier_failure {
            // The sync will fail and reopen the database, which is needed however full the disk is.
            self.back_off_before_reopening(cause).await?;
        } else if self.unsynced.bytes > 0 {
            // Only new entries need space. Whatever the database had when it was opened is already on disk.
            let site = self.state.site()?;
            self.state.require_space(&site, SYNCING, Purpose::Apply, self.unsynced.bytes)?;
        }

        match self.try_to_sync().await {
            Ok(()) => Ok(()),
            Err(ChangeError::Fault(cause)) => Err(cause),
            Err(ChangeError::NoSpace(cause)) => {
                let reopened = self.reopen(cause.clone()).await;
                self.clear_waiting();
                reopened?;
                Err(cause)
            }
        }
    }

    /// A reopened database may run out of space again immediately, so repeated attempts are spaced out. The
    /// first attempt does not wait, and neither does a starting replica, whose retries have their own backoff.
    async fn back_off_before_reopening(&mut self, cause: StorageError) -> Result<(), StorageError> {
        match &mut self.reopen_backoff {
            Some(backoff) if self.state.may_wait() => self.state.back_off(cause, backoff).await?,
            _ => self.reopen_backoff = Some(RETRY_BACKOFF),
        }
        Ok(())
    }

    /// Makes one attempt at a foreground sync.
    async fn try_to_sync(&mut self) -> Result<(), ChangeError> {
        // Prefer `begin_sync` even here: unlike a blocking call, it can be abandoned if it waits for space.
        let opened = self.state.current()?;
        let async_result = match opened.begin_sync() {
            Some(syncing) => Some(self.state.unless_stuck(&opened, syncing).await?),
            None => None,
        };
        // If the sync fails, `change` waits until all references to the database are gone.
        drop(opened);

        let finishing = self.change(SYNCING, |opened| {
            match async_result {
                Some(result) => result?,
                None => opened.database().sync()?,
            }
            opened.size()
        });
        let size = finishing.await?;
        self.last_sync = self.position().map(Position::meta);
        self.unsynced = Unsynced::default();
        let gauges = &self.state.gauges;
        let applied = self.applied();
        if gauges.applied() == applied.map(|log_id| log_id.index) {
            gauges.record_size(size);
        } else {
            gauges.record_applied(applied.next_index(), Some(size));
        }
        Ok(())
    }

    /// Starts a background sync, and returns a builder that waits for it and then writes a checkpoint at the
    /// current position. Returns `None` if the sync must run in the foreground.
    pub(super) fn begin_background_checkpoint(
        &mut self,
    ) -> Result<Option<CheckpointBuilder<A>>, StorageError> {
        let opened = self.state.current()?;
        // The database may have run out of space, and only a foreground sync reopens it.
        if opened.reporter.check().is_err() {
            return Ok(None);
        }
        let Some(completion) = opened.begin_sync() else { return Ok(None) };
        self.unsynced = Unsynced::default();
        let pending_sync = PendingSync { completion, database: Arc::downgrade(&opened) };
        let meta = self.position().expect("a state without a fault has its ledger").meta();
        Ok(Some(self.checkpoint_builder(meta, Some(pending_sync))))
    }

    /// If the disk is too full for another sync, returns a builder for a checkpoint at the previous one, provided
    /// that this lets more of the log be purged.
    pub(super) fn checkpoint_at_last_sync(&self) -> Option<CheckpointBuilder<A>> {
        let opened = self.state.current().ok()?;
        if opened.reporter.check().is_err() {
            return None;
        }
        let can_sync = opened.site.check_space(SYNCING, Purpose::Apply, self.unsynced.bytes).is_ok();
        if can_sync {
            return None;
        }
        let checkpointed = self.snapshots.current().and_then(|stored| stored.meta.last_log_id);
        match &self.last_sync {
            Some(synced) if synced.last_log_id > checkpointed => {
                Some(self.checkpoint_builder(synced.clone(), None))
            }
            _ => None,
        }
    }

    /// Without a `pending_sync`, the state must already be durable up to `meta`.
    pub(super) fn checkpoint_builder(
        &self,
        meta: Meta,
        pending_sync: Option<PendingSync>,
    ) -> CheckpointBuilder<A> {
        CheckpointBuilder { pending_sync, state: self.state.clone(), snapshots: self.snapshots.clone(), meta }
    }

    /// Syncs the state and stores its checkpoint. This is used during startup.
    pub(super) async fn make_checkpoint(&mut self) -> Result<(), StorageError> {
        self.sync().await?;
        let meta = self.state.with_lineage(self.position().expect("it was just synced").meta());
        debug_assert_eq!(
            self.last_sync.as_ref().map(|synced| synced.last_log_id),
            Some(meta.last_log_id),
            "a checkpoint must cover exactly what was synced"
        );
        self.store_checkpoint(&meta).await?;
        self.startup_checkpoint = Some(meta);
        Ok(())
    }

    /// Stores a checkpoint, waiting for disk space if necessary. The state must be durable up to `meta`.
    pub(super) async fn store_checkpoint(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let site = self.state.site()?;
        loop {
            self.state.wait_for_space("storing the checkpoint of", Purpose::Checkpoint, 0).await?;
            let written = checkpoint::write(self.snapshots.writer(meta)).await;
            let ran_out_of_space = written.is_err() && site.budget.shortfall(Purpose::Checkpoint, 0) > 0;
            if !ran_out_of_space {
                self.clear_waiting();
                return written;
            }
        }
    }
}

/// A background sync that a checkpoint must wait for.
pub(super) struct PendingSync {
    completion: BoxFuture<'static, Result<(), StateError>>,
    database: Weak<OpenDatabase>,
}

/// Writes a checkpoint where the core expects a snapshot to be built.
pub(super) struct CheckpointBuilder<A: DiskApp> {
    /// `None` if the state is already durable.
    pending_sync: Option<PendingSync>,
    state: Arc<DiskState>,
    snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    meta: Meta,
}

#[async_trait]
impl<A: DiskApp> SnapshotBuilder<NodeTypes<A>> for CheckpointBuilder<A> {
    async fn build(self: Box<Self>) -> Result<Meta, StorageError> {
        let Self { pending_sync, state, snapshots, meta } = *self;
        let meta = state.with_lineage(meta);
        if let Some(PendingSync { completion, database }) = pending_sync {
            completion.await.map_err(sync_error)?;
            if !state.is_current(&database) {
                return Err(sync_error("it was replaced during the sync"));
            }
        }
        checkpoint::write(snapshots.writer(&meta)).await?;
        Ok(meta)
    }
}

fn sync_error(cause: impl ToString) -> StorageError {
    StorageError::message("syncing the state", cause)
}
