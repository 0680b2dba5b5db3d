//! Checks for free disk space before each change of a state, and waits while there is none.
//!
//! We cannot know how much a database will write, so a change may still run out of space. The database is then
//! taken out of service, and `reopening` brings it back.
//!
//! Waiting is allowed only while the replica runs. During startup and shutdown a wait fails instead, and
//! records the shortage, which tells the core to retry the start.

use std::time::Duration;

use openraft_adapters::{EntryRange, StorageError};
use openraft_engine::Backoff;

use super::app::DiskApp;
use super::error::StateError;
use super::machine::DiskMachine;
use super::site::{OpenDatabase, Site};
use super::state::DiskState;
use crate::base::types::NodeTypes;
use crate::budget::disk::{Disk, Purpose};

/// How often the free space is measured during a wait.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// For retrying calls that have failed although the disk seemed to have space, as happens under a quota.
pub(super) const RETRY_BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(30));
const PAGE_BYTES: u64 = 4096;

/// Why a change of the database has failed.
pub(super) enum ChangeError {
    /// The disk is full. The database that failed is closed, or is being closed.
    NoSpace(StorageError),
    /// Do not retry: the state has a fault, or the replica is starting or stopping and cannot wait.
    Fault(StorageError),
}

impl From<StorageError> for ChangeError {
    fn from(cause: StorageError) -> Self {
        Self::Fault(cause)
    }
}

impl From<ChangeError> for StorageError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::NoSpace(cause) | ChangeError::Fault(cause) => cause,
        }
    }
}

impl Site {
    /// Whether more disk space may fix `error`. Few databases pass on the system's error unchanged, so while
    /// the disk is full, every error except corruption counts.
    pub(super) fn is_out_of_space(&self, error: &StateError) -> bool {
        error.is_lack_of_room() || (!error.is_damage() && self.budget.shortfall(Purpose::Apply, 0) > 0)
    }

    /// How many more bytes must be free before `purpose` may take `bytes`.
    ///
    /// Applying must also leave the tables enough space to flush. If it would not, this starts their flushes,
    /// which free the pages that they replace.
    fn missing_bytes(&self, purpose: Purpose, bytes: u64) -> u64 {
        // The ballast is released so that the node can follow the plan. The other tables may not flush into its space.
        if self.owner.group == 0
            && let Some(missing) = self.budget.shortfall_in_ballast(purpose, bytes)
        {
            return missing;
        }
        match self.opener.pool.tables.get() {
            Some(tables) if purpose == Purpose::Apply => {
                let missing = self.budget.shortfall(purpose, bytes + tables.room_for_folds());
                if missing > 0 {
                    tables.fold_all();
                }
                missing
            }
            _ => self.budget.shortfall(purpose, bytes),
        }
    }

    /// Fails unless the disk has `bytes` free for `purpose`.
    pub(super) fn check_space(&self, action: &str, purpose: Purpose, bytes: u64) -> Result<(), StorageError> {
        match self.missing_bytes(purpose, bytes).div_ceil(1 << 20) {
            0 => Ok(()),
            mib => Err(self.error(action, format!("the disk is full and needs {mib} MiB more"))),
        }
    }

    /// Whether enough space for a checkpoint has been freed since the measurement `before`.
    fn has_gained_space(&self, before: Option<Disk>) -> bool {
        let Some((before, now)) = before.zip(self.budget.disk()) else { return false };
        now.free.saturating_sub(before.free) >= now.floor(Purpose::Checkpoint)
    }
}

impl OpenDatabase {
    /// The error that the database has reported, if it ran out of space on one of its own threads.
    pub(super) fn out_of_space_error(&self) -> Option<StorageError> {
        match self.reporter.check() {
            Err(error) if error.is_lack_of_room() => Some(self.site.error("keeping", error)),
            _ => None,
        }
    }

    /// Whether the database is waiting for disk space. It may do so indirectly, by waiting for memory that the
    /// tables of other groups cannot flush.
    fn is_waiting_for_space(&self) -> bool {
        self.reporter.is_waiting()
            || self.site.opener.pool.tables.get().is_some_and(|tables| tables.waits_for_room())
    }
}

impl DiskState {
    /// Adds context to `error`. If the disk is full, also records the shortage, so that a start is retried.
    pub(super) fn record_error(&self, site: &Site, action: &str, error: &StateError) -> StorageError {
        let cause = site.error(action, error);
        if site.is_out_of_space(error) {
            self.record_shortage(&cause);
        }
        cause
    }

    /// Takes the database out of service after a failed change: until it is reopened if the disk is full, and
    /// otherwise by reporting a fault.
    pub(super) fn change_failed(&self, site: &Site, action: &str, error: &StateError) -> ChangeError {
        if !site.is_out_of_space(error) {
            return ChangeError::Fault(self.write_failed(site, action, error));
        }
        let cause = site.error(action, error);
        tracing::error!(group = site.owner.group, error = %cause, "the disk is full: reopening the state");
        self.withdraw(&cause);
        ChangeError::NoSpace(cause)
    }

    /// Like [`Site::check_space`], but also records the shortage.
    pub(super) fn require_space(
        &self,
        site: &Site,
        action: &str,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<(), StorageError> {
        if let Err(cause) = site.check_space(action, purpose, bytes) {
            self.record_shortage(&cause);
            return Err(cause);
        }
        Ok(())
    }

    /// Waits until the disk has `bytes` free for `purpose`.
    ///
    /// # Errors
    /// If it does not, and the replica is starting or stopping.
    pub(super) async fn wait_for_space(
        &self,
        action: &str,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<(), StorageError> {
        self.wait_for_space_unless(action, purpose, bytes, &|| false).await
    }

    /// Like [`wait_for_space`](Self::wait_for_space), but also returns `Ok` once `is_interrupted` is true.
    pub(super) async fn wait_for_space_unless(
        &self,
        action: &str,
        purpose: Purpose,
        bytes: u64,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), StorageError> {
        let site = self.site()?;
        let Err(cause) = site.check_space(action, purpose, bytes) else { return Ok(()) };
        self.wait_until(&site, cause, || is_interrupted() || site.missing_bytes(purpose, bytes) == 0).await
    }

    /// Waits before retrying a call that has failed with `cause`: for the next pause of `backoff`, or until
    /// enough space for a checkpoint has been freed.
    ///
    /// # Errors
    /// Returns `cause` if the replica is starting or stopping.
    pub(super) async fn back_off(
        &self,
        cause: StorageError,
        backoff: &mut Backoff,
    ) -> Result<(), StorageError> {
        let site = self.site()?;
        let deadline = site.env.now() + backoff.next_pause();
        let disk_before = site.budget.disk();
        self.wait_until(&site, cause, || site.env.now() >= deadline || site.has_gained_space(disk_before))
            .await
    }

    /// Awaits `future`, which belongs to `opened` and may be waiting for disk space.
    ///
    /// # Errors
    /// If the database is waiting for space while the replica is starting or stopping, or if it is dropped meanwhile.
    pub(super) async fn unless_stuck<T>(
        &self,
        opened: &OpenDatabase,
        future: impl Future<Output = T>,
    ) -> Result<T, StorageError> {
        tokio::select! {
            biased;
            output = future => Ok(output),
            () = opened.until_close_requested() => Err(opened.site.error("writing", "it has been dropped")),
            () = self.until_stuck(opened) => {
                let cause = opened.site.error("writing", "the disk is full");
                self.record_shortage(&cause);
                Err(cause)
            }
        }
    }

    /// Completes once waiting has been forbidden, and `opened` is found waiting for space.
    async fn until_stuck(&self, opened: &OpenDatabase) {
        self.until_waiting_forbidden().await;
        loop {
            opened.site.env.sleep(CHECK_INTERVAL).await;
            if opened.is_waiting_for_space() {
                return;
            }
        }
    }

    /// Polls `is_over` until it is true. Fails with `cause` as soon as waiting is forbidden.
    async fn wait_until(
        &self,
        site: &Site,
        cause: StorageError,
        is_over: impl Fn() -> bool,
    ) -> Result<(), StorageError> {
        if self.may_wait() {
            let was_waiting = self.gauges.record_waiting(true);
            if !was_waiting {
                tracing::error!(
                    group = site.owner.group, error = %cause,
                    "the state is waiting for free space and is not applying entries"
                );
            }
        }
        loop {
            tokio::select! {
                biased;
                () = self.until_waiting_forbidden() => {
                    self.record_shortage(&cause);
                    return Err(cause);
                }
                () = site.env.sleep(CHECK_INTERVAL) => {}
            }
            if is_over() {
                return Ok(());
            }
        }
    }
}

impl<A: DiskApp> DiskMachine<A> {
    /// Estimates the disk space that it takes to make `entries` durable, along with earlier unsynced entries.
    pub(super) fn space_needed_for(&self, entries: &EntryRange<NodeTypes<A>>) -> u64 {
        if self.opener.pool.tables.get().is_none() {
            return entries.weight() + self.unsynced.bytes;
        }
        // `Site::missing_bytes` adds what the tables have not flushed. Each entry may dirty another page, up to
        // the size of the whole state.
        let state_bytes = self.state.gauges.size().unwrap_or(0);
        let dirtied_bytes = (entries.len() as u64 * PAGE_BYTES).min(state_bytes);
        entries.weight() + dirtied_bytes
    }

    /// Halves `entries` until the disk has space for them. Deletions in that prefix may free space for the rest.
    pub(super) fn prefix_that_fits(&self, entries: &EntryRange<NodeTypes<A>>) -> EntryRange<NodeTypes<A>> {
        let first = entries.first_index().unwrap_or(0);
        let mut prefix = entries.clone();
        while !prefix.is_empty() && self.lacks_space_for(&prefix) {
            prefix = prefix.slice(first..first + prefix.len() as u64 / 2);
        }
        prefix
    }

    fn lacks_space_for(&self, entries: &EntryRange<NodeTypes<A>>) -> bool {
        let Ok(site) = self.state.site() else { return false };
        site.missing_bytes(Purpose::Apply, self.space_needed_for(entries)) > 0
    }

    /// Stops reporting that the state is waiting for free space, if it was.
    pub(super) fn clear_waiting(&self) {
        let was_waiting = self.state.gauges.record_waiting(false);
        if was_waiting {
            tracing::info!(group = self.group, "the state is no longer waiting for free space");
        }
    }
}
