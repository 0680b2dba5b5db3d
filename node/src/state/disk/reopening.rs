//! Brings a database back into service after it has run out of disk space, or after a command has failed its trial.
//!
//! The failed call is never retried on the same handle: after a failed sync, the next one may succeed without
//! the pages that were lost. Instead the database is closed, and then:
//!
//! 1. Its files are evicted from the page cache, so that opening it again reads the device.
//! 2. If it lacks entries that readers have seen, they are replayed from the log and synced. The database is
//!    then closed and opened once more.
//! 3. It serves reads again. Readers therefore never see the state go backwards.

use std::sync::Arc;

use openraft_adapters::{StateFault, StorageError};
use openraft_engine::LogIdOptionExt;

use super::app::DiskApp;
use super::applying::APPLYING;
use super::batch::Ledger;
use super::machine::DiskMachine;
use super::site::OpenDatabase;
use super::space::{ChangeError, RETRY_BACKOFF};
use crate::base::threads::APPLY;
use crate::budget::disk::Purpose;

/// How many bytes of entries are replayed in one batch.
const REPLAY_BATCH_BYTES: u64 = 1 << 20;

impl<A: DiskApp> DiskMachine<A> {
    /// Reopens the database after a change has failed with `cause`, because the disk was full.
    ///
    /// The state then includes every entry that readers have seen. It also includes the failed change, if that
    /// reached the device despite its error.
    ///
    /// # Errors
    /// If the state is lost or has failed, or if the replica is starting or stopping.
    pub(super) async fn reopen(&mut self, cause: StorageError) -> Result<(), StorageError> {
        let visible_end = self.state.gauges.applied().map_or(0, |index| index + 1);
        if !self.state.may_wait() {
            return Err(cause);
        }
        let mut backoff = RETRY_BACKOFF;
        loop {
            // The first attempt does not wait for space, because it only rewrites what had fit before.
            match self.try_to_reopen(visible_end).await {
                Ok(()) => return Ok(()),
                Err(ChangeError::Fault(cause)) => return Err(cause),
                Err(ChangeError::NoSpace(cause)) => self.state.back_off(cause, &mut backoff).await?,
            }
            self.state.wait_for_space("opening", Purpose::Apply, self.unsynced.bytes).await?;
        }
    }

    /// Reopens the database after a command has failed its trial. Its transaction was not committed, but the application may
    /// have kept some of its effects in memory.
    pub(super) async fn reopen_after_trial(&mut self) -> Result<(), StorageError> {
        let opened = self.state.current()?;
        self.state.take_out_of_service();
        opened.close().await;
        let visible_end = self.state.gauges.applied().map_or(0, |index| index + 1);
        match self.try_to_reopen(visible_end).await {
            Ok(()) => Ok(()),
            Err(ChangeError::Fault(cause)) => Err(cause),
            Err(ChangeError::NoSpace(cause)) => self.reopen(cause).await,
        }
    }

    /// `visible_end` is the index after the last entry that readers have seen.
    async fn try_to_reopen(&mut self, visible_end: u64) -> Result<(), ChangeError> {
        // A read may have found corruption while the failed call was running.
        self.state.check_fault()?;
        let (mut opened, mut ledger) = self.open_from_device().await?;
        if ledger.position.applied.next_index() < visible_end {
            let replayed = self.replay(&opened, ledger, visible_end).await;
            // A database that enters service must have received no commands since it was opened: the
            // application may rely on what it read then.
            opened.close().await;
            replayed?;
            (opened, ledger) = self.open_from_device().await?;
        }
        if ledger.position.applied.next_index() < visible_end {
            let cause = opened.site.error("opening", "it has lost entries that it had just synced");
            self.state.report(StateFault::Lost(cause.clone()));
            opened.close().await;
            return Err(ChangeError::Fault(cause));
        }
        self.put_in_service(opened, ledger).await;
        Ok(())
    }

    /// Opens the state that was last in service.
    async fn open_from_device(&mut self) -> Result<(Arc<OpenDatabase>, Ledger<A>), ChangeError> {
        let site = self.state.site()?;
        let state = self.state.clone();
        let number = self.state_number;
        let opening = APPLY.run(false, move || {
            site.open_from_device(number)
                .and_then(|(opened, stored)| Ok((Arc::new(opened), Ledger::<A>::of(&stored)?)))
                .map_err(|error| state.change_failed(&site, "opening", &error))
        });
        opening.await
    }

    /// Applies the entries before index `end` that `opened` lacks, and syncs it. The results are discarded,
    /// because the clients already have their replies.
    async fn replay(
        &mut self,
        opened: &Arc<OpenDatabase>,
        mut ledger: Ledger<A>,
        end: u64,
    ) -> Result<(), ChangeError> {
        ledger.expected_cut = self.expected_cut;
        ledger.treatment = self.guard.replay();
        let Some(log) = self.context.store.upgrade().map(|store| store.log(self.group).reader()) else {
            return Err(ChangeError::Fault(opened.site.error("opening", "the node has stopped")));
        };
        while ledger.position.applied.next_index() < end {
            let next = ledger.position.applied.next_index();
            let entries = match log.read(next..end, REPLAY_BATCH_BYTES).await {
                Ok(entries) => entries,
                Err(error) => {
                    let cause = opened.site.error(&format!("reading entry {next} of the log for"), error);
                    self.state.report(StateFault::Lost(cause.clone()));
                    return Err(ChangeError::Fault(cause));
                }
            };
            let opened = opened.clone();
            let state = self.state.clone();
            let applying =
                APPLY.run(false, move || match ledger.apply(opened.database().typed(), &entries) {
                    Ok(_results) => Ok(ledger),
                    Err(error) => Err(state.change_failed(&opened.site, APPLYING, &error)),
                });
            ledger = applying.await?;
        }

        let opened = opened.clone();
        let state = self.state.clone();
        let syncing = APPLY.run(false, move || {
            opened.database().sync().map_err(|error| state.change_failed(&opened.site, "syncing", &error))
        });
        syncing.await
    }
}
