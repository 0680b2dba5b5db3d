//! Puts a database into service, and replaces the state of a [`DiskMachine`] with a new one.
//!
//! A new state is built in a staging directory. Renaming that directory is the commit point: from then on, a
//! restart uses the new state. So the replica may continue with its old state only if the rename certainly
//! did not happen, and anything worth saving from the old state or the log must be saved before it.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::{StateFault, StorageError};
use openraft_client::SlotSet;
use openraft_engine::{Lineage, LogIdOptionExt};

use super::app::DiskApp;
use super::batch::Ledger;
use super::last_copy::OldRows;
use super::machine::DiskMachine;
use super::records::{Meta, Stored};
use super::retained;
use super::site::{Disposal, OpenDatabase, Progress, Site, StagedState};
use super::space::{ChangeError, RETRY_BACKOFF};
use super::state::Predecessor;
use super::syncing::Unsynced;
use crate::base::threads::APPLY;
use crate::budget::disk::Purpose;

const REPLACING: &str = "replacing";
const TABLE_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// What to do after [`StagedState::complete`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterFailure {
    /// Stop the replica. The disk has failed, or we cannot tell which state a restart would use.
    Stop,
    /// The disk is full and nothing was renamed, so the old state is still valid.
    KeepOldState,
    /// The new state is committed, but the disk is too full to open it.
    RetryOpening,
}

fn after_failure(progress: Progress, is_out_of_space: bool) -> AfterFailure {
    if !is_out_of_space {
        return AfterFailure::Stop;
    }
    match progress {
        Progress::Staged => AfterFailure::KeepOldState,
        Progress::InDoubt => AfterFailure::Stop,
        Progress::Complete(_) => AfterFailure::RetryOpening,
    }
}

impl<A: DiskApp> DiskMachine<A> {
    /// Replaces the state with the snapshot `meta`, which must have been received completely.
    pub(super) async fn install_received(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let staged = self.state.take_received(meta)?;
        let (staged, old_rows) = self.save_before_snapshot(staged).boxed().await?;
        let unsaved_state = match old_rows {
            OldRows::Saved => None,
            OldRows::Unreadable => self.state.current().ok(),
        };
        self.install(staged).await?;
        // Our reference has kept the old database open, so its files have not been removed yet.
        if let Some(old_state) = unsaved_state {
            *old_state.disposal.lock() = Disposal::SetAside;
        }
        *self.state.lineage.lock() = Lineage::of(meta);
        Ok(())
    }

    /// Replaces the state with `staged`, provided that the disk has space for its checkpoint.
    ///
    /// Most errors stop the replica, because a restart might find either state. After a full disk it waits instead,
    /// unless the rename is in doubt or the replica cannot wait.
    pub(super) async fn install(&mut self, staged: StagedState) -> Result<(), StorageError> {
        let site = self.state.site()?;
        self.state.require_space(&site, REPLACING, Purpose::Checkpoint, 0)?;
        let switched = self.switch_to(staged, site).await;
        self.clear_waiting();
        if let Err(ChangeError::Fault(cause)) = &switched {
            self.state.report(StateFault::Failed(cause.clone()));
        }
        Ok(switched?)
    }

    async fn switch_to(&mut self, staged: StagedState, site: Arc<Site>) -> Result<(), ChangeError> {
        let (opened, stored) = self.complete(staged).await?;
        let number = opened.number;
        // An open predecessor disposes of its own files when it is closed. Otherwise there may be a directory
        // that could not be opened.
        if self.adopt(opened, &stored).await? == Predecessor::NotOpen {
            APPLY.run(false, move || site.set_others_aside(number)).await;
        }
        Ok(())
    }

    /// Commits `staged` and opens it. After [`ChangeError::NoSpace`], the replica may continue as it was.
    async fn complete(&mut self, mut staged: StagedState) -> Result<(OpenDatabase, Stored), ChangeError> {
        let site = self.state.site()?;
        let mut backoff = RETRY_BACKOFF;
        loop {
            let attempt;
            (attempt, staged) = APPLY.run(false, move || (staged.complete(), staged)).await;
            let error = match attempt {
                Ok(completed) => return Ok(completed),
                Err(error) => error,
            };
            let cause = self.state.record_error(&site, REPLACING, &error);
            match after_failure(staged.progress(), site.is_out_of_space(&error)) {
                AfterFailure::Stop => return Err(ChangeError::Fault(cause)),
                AfterFailure::KeepOldState => return Err(ChangeError::NoSpace(cause)),
                AfterFailure::RetryOpening => {}
            }

            let is_old_state_in_service = self.state.current().is_ok();
            if let Err(cause) = self.state.back_off(cause, &mut backoff).await {
                // The replica is starting or stopping, and cannot wait. A retried start finds the new state,
                // but an old state must not stay in service once it has been superseded on disk.
                if is_old_state_in_service {
                    return Err(ChangeError::Fault(cause));
                }
                return Err(ChangeError::NoSpace(cause));
            }
        }
    }

    /// Puts `opened`, whose records are `stored`, into service.
    pub(super) async fn adopt(
        &mut self,
        opened: OpenDatabase,
        stored: &Stored,
    ) -> Result<Predecessor, StorageError> {
        let ledger = Ledger::of(stored).map_err(|error| opened.site.error("opening", error))?;
        Ok(self.put_in_service(Arc::new(opened), ledger).await)
    }

    /// Directs all reads and batches to `opened` from now on. `ledger` must match its records.
    pub(super) async fn put_in_service(
        &mut self,
        opened: Arc<OpenDatabase>,
        ledger: Ledger<A>,
    ) -> Predecessor {
        // If the size cannot be read, the next sync tries again and reports the error.
        let (size, opened) = APPLY.run(false, move || (opened.size().ok(), opened)).await;
        let predecessor = self.expose_to_readers(&opened);
        self.start_table_ticker();
        self.state.gauges.record_plan(ledger.sessions.plan());
        self.state.gauges.record_cuts(ledger.sessions.cuts());

        let applied_end = ledger.position.applied.next_index();
        self.ledger = Some(ledger);
        self.state_number = opened.number;
        self.unsynced = Unsynced::default();
        self.last_sync = None;
        self.report_retained_rows(&opened).await;

        if let Some(hook) = A::AFTER_ENTERING_SERVICE {
            let running = APPLY.run(false, move || {
                if let Err(error) = hook(opened.database().typed()) {
                    opened.reporter.failed(error);
                }
            });
            running.await;
        }
        self.state.gauges.record_applied(applied_end, size);
        predecessor
    }

    /// Lets the node release the rows that `opened` has retained before it entered service.
    async fn report_retained_rows(&mut self, opened: &Arc<OpenDatabase>) {
        if !self.has_movable_rows() {
            return;
        }
        let opened = opened.clone();
        let listed = APPLY.run(false, move || retained::slots_in(opened.database())).await;
        // The next read reports the error.
        let slots = listed.unwrap_or_else(|_| SlotSet::all());
        if !slots.is_empty() {
            self.context.departures.retaining.add(self.group, &slots);
        }
    }

    /// Makes `opened` the database that reads use, and calls [`DiskApp::enter_service`].
    ///
    /// The library's tables must get that call before their first view is opened. Any other database gets it
    /// afterwards, because it may notify readers, who must then find the new database.
    fn expose_to_readers(&self, opened: &Arc<OpenDatabase>) -> Predecessor {
        let app = opened.database().typed::<A>();
        let is_tables = A::AFTER_ENTERING_SERVICE.is_some();
        if is_tables {
            app.enter_service();
        }
        let predecessor = self.state.replace(opened.clone());
        opened.reporter.enter_service(&self.state, opened);
        if !is_tables {
            app.enter_service();
        }
        predecessor
    }

    /// Starts the task that drives the timers of the node's tables, unless it has none or the task is running.
    fn start_table_ticker(&self) {
        let Some(pool) = self.opener.pool.tables.get() else { return };
        if self.opener.pool.is_ticking.set(()).is_err() {
            return;
        }
        let pool = pool.clone();
        let env = self.context.env.clone();
        let context = Arc::downgrade(&self.context);
        self.context.env.spawn("tables", async move {
            while context.upgrade().is_some_and(|context| context.store.strong_count() > 0) {
                pool.tick();
                env.sleep(TABLE_TICK_INTERVAL).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::AfterFailure::*;
    use super::*;

    #[test]
    fn the_old_state_is_kept_only_if_a_full_disk_prevented_the_rename() {
        let table = [
            (Progress::Staged, true, KeepOldState),
            (Progress::InDoubt, true, Stop),
            (Progress::Complete(2), true, RetryOpening),
            (Progress::Staged, false, Stop),
            (Progress::InDoubt, false, Stop),
            (Progress::Complete(2), false, Stop),
        ];
        for (progress, is_out_of_space, expected) in table {
            assert_eq!(after_failure(progress, is_out_of_space), expected, "{progress:?}, {is_out_of_space}");
        }
    }
}
