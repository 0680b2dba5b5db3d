//! What a [`DiskMachine`] does about a full disk: it looks for room before each change, and waits while there is none.
//!
//! It cannot know how much a database will write, so a call may still fail. That call is never repeated: after a
//! failed sync, the next one may succeed without the pages that were lost. The database is closed instead, and opened
//! again from the device. It gets the entries since its last sync from the log, and is synced. Then it is opened a third
//! time, and serves reads again.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{EntryRange, StateFault, StorageError};
use openraft_engine::{Backoff, LogIdOptionExt};

use super::app::DiskApp;
use super::batch::Ledger;
use super::error::StateError;
use super::machine::DiskMachine;
use super::records::Stored;
use super::site::{OpenDatabase, Progress, Site, StagedState};
use super::state::DiskState;
use crate::base::threads::CHANGES;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;

/// The pause before the disk is looked at again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The pauses after calls that have failed although the disk seemed to have room, as under a quota.
pub(super) const RETRY_BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(30));
/// How many bytes of entries are applied again in one batch.
const REPLAY_BYTES: u64 = 1 << 20;
const PAGE_BYTES: u64 = 4096;

/// Why a call of the database has failed.
pub(super) enum ChangeError {
    /// The database is closed, or is being closed.
    NoSpace(StorageError),
    /// The state has this fault from now on.
    Fault(StorageError),
}

impl From<StorageError> for ChangeError {
    fn from(cause: StorageError) -> Self {
        Self::Fault(cause)
    }
}

impl From<ChangeError> for StorageError {
    fn from(failure: ChangeError) -> Self {
        let (ChangeError::NoSpace(cause) | ChangeError::Fault(cause)) = failure;
        cause
    }
}

impl Site {
    /// Whether more room may mend `error`. Few databases pass on the system's error as it is.
    pub(super) fn is_out_of_space(&self, error: &StateError) -> bool {
        error.is_lack_of_room() || (!error.is_damage() && self.budget.lacking(Purpose::Apply, 0) > 0)
    }

    /// How many bytes the disk lacks for `purpose`. A change must leave the tables room for their folds.
    fn lacking(&self, purpose: Purpose, bytes: u64) -> u64 {
        let (Some(pool), Purpose::Apply) = (self.opener.pool.made.get(), purpose) else {
            return self.budget.lacking(purpose, bytes);
        };
        let lacking = self.budget.lacking(purpose, bytes + pool.room_for_folds());
        if lacking > 0 {
            // They free the pages that they replace.
            pool.fold_all();
        }
        lacking
    }

    /// Fails unless the disk has `bytes` for `purpose`.
    pub(super) fn check_space(&self, action: &str, purpose: Purpose, bytes: u64) -> Result<(), StorageError> {
        match self.lacking(purpose, bytes).div_ceil(1 << 20) {
            0 => Ok(()),
            mib => Err(self.failed(action, format!("the disk is full and needs {mib} MiB more"))),
        }
    }
}

impl OpenDatabase {
    /// The error of the database, if that has failed for lack of room on a thread of its own.
    pub(super) fn out_of_space_error(&self) -> Option<StorageError> {
        let error = self.reporter.check().err().filter(StateError::is_lack_of_room)?;
        Some(self.site.failed("keeping", error))
    }
}

impl DiskState {
    /// `error` as a message. Notes if more room may mend it, so that a start is tried again.
    pub(super) fn failed(&self, site: &Site, action: &str, error: &StateError) -> StorageError {
        let cause = site.failed(action, error);
        if site.is_out_of_space(error) {
            self.record_shortage(Some(cause.clone()));
        }
        cause
    }

    /// A change of a database has failed, so it must not be used again.
    pub(super) fn change_failed(&self, site: &Site, action: &str, error: &StateError) -> ChangeError {
        if !site.is_out_of_space(error) {
            return ChangeError::Fault(self.write_failed(site, action, error));
        }
        let cause = site.failed(action, error);
        tracing::error!(group = site.owner.group, error = %cause, "the disk is full: reopening the state");
        self.withdraw(&cause);
        ChangeError::NoSpace(cause)
    }

    /// Waits until the disk has `bytes` for `purpose`.
    ///
    /// # Errors
    /// If there is none, and the replica starts or ends.
    pub(super) async fn wait_for_space(
        &self,
        action: &str,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<(), StorageError> {
        self.wait_for_space_unless(action, purpose, bytes, &|| false).await
    }

    /// Like [`wait_for_space`](Self::wait_for_space), but also returns once it `is_interrupted`.
    pub(super) async fn wait_for_space_unless(
        &self,
        action: &str,
        purpose: Purpose,
        bytes: u64,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), StorageError> {
        let site = self.site()?;
        let Err(cause) = site.check_space(action, purpose, bytes) else { return Ok(()) };
        self.wait(&site, cause, || is_interrupted() || site.lacking(purpose, bytes) == 0).await
    }

    /// A call has failed with `cause`. Waits for the next of `pauses`, or until the disk has gained room for a checkpoint.
    pub(super) async fn pause(&self, cause: StorageError, pauses: &mut Backoff) -> Result<(), StorageError> {
        let site = self.site()?;
        let (end, before) = (site.env.now() + pauses.next_pause(), site.budget.disk());
        let has_gained = || {
            let both = before.as_ref().zip(site.budget.disk());
            both.is_some_and(|(before, now)| {
                now.free.saturating_sub(before.free) >= now.floor(Purpose::Checkpoint)
            })
        };
        self.wait(&site, cause, || site.env.now() >= end || has_gained()).await
    }

    /// Awaits a future of `opened`, which may wait for room.
    ///
    /// # Errors
    /// If it does, and the replica starts or ends.
    pub(super) async fn unless_stuck<T>(
        &self,
        opened: &OpenDatabase,
        future: impl Future<Output = T>,
    ) -> Result<T, StorageError> {
        let OpenDatabase { site, reporter, .. } = opened;
        let stuck = async {
            self.until_waiting_forbidden().await;
            loop {
                site.env.sleep(CHECK_INTERVAL).await;
                // It may wait for the memory of other groups, which wait for room.
                if reporter.is_waiting()
                    || site.opener.pool.made.get().is_some_and(|pool| pool.waits_for_room())
                {
                    return site.failed("writing", "the disk is full");
                }
            }
        };
        tokio::select! {
            biased;
            done = future => Ok(done),
            cause = stuck => {
                self.record_shortage(Some(cause.clone()));
                Err(cause)
            }
        }
    }

    async fn wait(
        &self,
        site: &Site,
        cause: StorageError,
        is_over: impl Fn() -> bool,
    ) -> Result<(), StorageError> {
        if self.may_wait() && !self.gauges.note_waiting(true) {
            tracing::error!(
                group = site.owner.group, error = %cause,
                "the state is waiting for free space and is not applying entries"
            );
        }
        loop {
            tokio::select! {
                biased;
                () = self.until_waiting_forbidden() => break,
                () = site.env.sleep(CHECK_INTERVAL) => if is_over() {
                    return Ok(());
                },
            }
        }
        self.record_shortage(Some(cause.clone()));
        Err(cause)
    }
}

impl<A: DiskApp> DiskMachine<A> {
    /// About how many bytes of the disk the state needs, to make `entries` durable with what it has not synced.
    pub(super) fn space_needed_for(&self, entries: &EntryRange<NodeTypes<A>>) -> u64 {
        match self.opener.pool.made.get() {
            // The pool knows what is not folded. Each entry may change another page.
            Some(_) => {
                entries.weight()
                    + (entries.len() as u64 * PAGE_BYTES).min(self.state.gauges.size().unwrap_or(0))
            }
            None => entries.weight() + self.unsynced.bytes,
        }
    }

    /// The first of `entries` for which the disk has room. Deletions among them may make room for the rest.
    pub(super) fn part_that_fits(&self, entries: &EntryRange<NodeTypes<A>>) -> EntryRange<NodeTypes<A>> {
        let (first, mut part) = (entries.first_index().unwrap_or(0), entries.clone());
        let is_out_of_space = |part: &_| {
            self.state.site().is_ok_and(|site| site.lacking(Purpose::Apply, self.space_needed_for(part)) > 0)
        };
        while !part.is_empty() && is_out_of_space(&part) {
            part = part.slice(first..first + part.len() as u64 / 2);
        }
        part
    }

    /// Makes `part` the state that counts, and opens it. With [`ChangeError::NoSpace`], the replica may go on as it was.
    pub(super) async fn complete(
        &mut self,
        mut part: StagedState,
    ) -> Result<(OpenDatabase, Stored), ChangeError> {
        let (site, mut pauses) = (self.state.site()?, RETRY_BACKOFF);
        loop {
            let completed;
            (completed, part) = CHANGES.run(false, move || (part.complete(), part)).await;
            let error = &match completed {
                Ok(completed) => return Ok(completed),
                Err(error) => error,
            };
            let cause = self.state.failed(&site, "replacing", error);
            match (site.is_out_of_space(error), part.progress()) {
                (false, _) | (_, Progress::InDoubt) => return Err(ChangeError::Fault(cause)),
                (true, Progress::Staged) => return Err(ChangeError::NoSpace(cause)),
                (true, Progress::Complete(_)) => {}
            }
            // A start that is tried again finds it. A state in service must not go on beside it.
            let ended = if self.state.current().is_ok() { ChangeError::Fault } else { ChangeError::NoSpace };
            self.state.pause(cause, &mut pauses).await.map_err(ended)?;
        }
    }

    /// Notes that the state has what it has waited for, if it has waited.
    pub(super) fn clear_waiting(&self) {
        if self.state.gauges.note_waiting(false) {
            tracing::info!(group = self.group, "the state is no longer waiting for free space");
        }
    }

    /// A change has failed with `cause`, for lack of room. Opens the database again, and brings it as far as readers
    /// have seen it. If the change has reached the device in spite of its error, the state is further.
    ///
    /// # Errors
    /// If the state is lost or has failed, and if the replica starts or ends.
    pub(super) async fn reopen(&mut self, cause: StorageError) -> Result<(), StorageError> {
        let (end, mut pauses) = (self.state.gauges.applied().map_or(0, |index| index + 1), RETRY_BACKOFF);
        if !self.state.may_wait() {
            return Err(cause);
        }
        loop {
            match self.try_to_reopen(end).await {
                Err(ChangeError::NoSpace(cause)) => self.state.pause(cause, &mut pauses).await?,
                reopened => return Ok(reopened?),
            }
            // The first attempt does not wait: it writes what the database had room for before.
            self.state.wait_for_space("opening", Purpose::Apply, self.unsynced.bytes).await?;
        }
    }

    async fn try_to_reopen(&mut self, end: u64) -> Result<(), ChangeError> {
        // A read may have met damage during the call that has failed.
        self.state.check_fault()?;
        let (mut opened, mut ledger) = self.open_again().await?;
        if ledger.position.applied.next_index() < end {
            let replayed = self.replay(&opened, ledger, end).await;
            // An application may rely on what it has read when it was opened, until it enters service.
            opened.close().await;
            replayed?;
            (opened, ledger) = self.open_again().await?;
        }
        if ledger.position.applied.next_index() < end {
            let cause = opened.site.failed("opening", "it has lost entries that it had just synced");
            self.state.report(StateFault::Lost(cause.clone()));
            opened.close().await;
            return Err(cause.into());
        }
        self.put_in_service(opened, ledger).await;
        Ok(())
    }

    async fn open_again(&mut self) -> Result<(Arc<OpenDatabase>, Ledger<A>), ChangeError> {
        let (site, state, number) = (self.state.site()?, self.state.clone(), self.number);
        let opening = move || {
            let opened = site
                .open_from_device(number)
                .and_then(|(opened, stored)| Ok((Arc::new(opened), Ledger::<A>::of(&stored)?)));
            opened.map_err(|error| state.change_failed(&site, "opening", &error))
        };
        CHANGES.run(false, opening).await
    }

    /// Applies the entries before the index `end` that `opened` lacks, and syncs it. Their callers have their replies.
    async fn replay(
        &mut self,
        opened: &Arc<OpenDatabase>,
        mut ledger: Ledger<A>,
        end: u64,
    ) -> Result<(), ChangeError> {
        ledger.expected_cut = self.expected_cut;
        let ended = || opened.site.failed("opening", "the node has stopped");
        let log = self.context.store.upgrade().ok_or_else(ended)?.log(self.group).reader();
        while let next = ledger.position.applied.next_index()
            && next < end
        {
            let entries = log.read(next..end, REPLAY_BYTES).await.map_err(|error| {
                let cause = opened.site.failed(&format!("reading entry {next} of the log for"), error);
                self.state.report(StateFault::Lost(cause.clone()));
                cause
            })?;
            let (opened, state) = (opened.clone(), self.state.clone());
            let applying = move || match ledger.apply(opened.database().typed(), &entries) {
                Ok(_) => Ok(ledger),
                Err(error) => Err(state.change_failed(&opened.site, "applying entries to", &error)),
            };
            ledger = CHANGES.run(false, applying).await?;
        }
        let (opened, state) = (opened.clone(), self.state.clone());
        let syncing = move || {
            opened.database().sync().map_err(|error| state.change_failed(&opened.site, "syncing", &error))
        };
        CHANGES.run(false, syncing).await
    }
}
