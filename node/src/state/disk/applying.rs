//! Applies committed entries to the database of a [`DiskMachine`].
//!
//! A full disk delays a batch instead of failing it. If the database runs out of space during a batch, it is
//! reopened, and its records show whether the batch was committed. So no entry takes effect twice.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::system::timed;
use openraft_adapters::{EntryRange, StorageError};
use openraft_engine::{BasicNode, LogIdOptionExt, Membership};
use parking_lot::Mutex;

use super::app::DiskApp;
use super::batch::Results;
use super::error::StateError;
use super::last_copy;
use super::machine::DiskMachine;
use super::reporter::StateReporter;
use super::site::OpenDatabase;
use super::space::{ChangeError, RETRY_BACKOFF};
use super::state::DiskState;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::state::guard::{Interruption, Treatment};

pub(super) const APPLYING: &str = "applying entries to";

/// How an attempt has ended, unless the storage has failed.
enum Attempt {
    Committed,
    /// Nothing was committed, and the ledger is gone. This has the membership at the entry that was reached.
    Interrupted(Interruption, Membership<u64, BasicNode>),
}

enum ApplyError {
    Storage(StorageError),
    /// See [`Attempt::Interrupted`].
    Interrupted(Interruption, Membership<u64, BasicNode>),
}

impl From<StorageError> for ApplyError {
    fn from(cause: StorageError) -> Self {
        Self::Storage(cause)
    }
}

/// What was measured when a batch was applied.
struct Measurements {
    duration: Duration,
    /// The size of the state after the batch. `None` without a state limit, or if the disk is full.
    size_bytes: Option<u64>,
    /// How many sizes the database had reported just before `size_bytes` was measured.
    size_report_count: u64,
}

impl<A: DiskApp> DiskMachine<A> {
    /// Applies `entries`, waiting for disk space if necessary.
    pub(super) async fn apply_batch(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StorageError> {
        match self.apply_as(&entries, &Treatment::default()).await {
            Ok(results) => Ok(results),
            Err(error) => Err(self.stop_for(error).await),
        }
    }

    /// Applies one entry that an operator wants skipped. Returns `None` if it must be held.
    pub(super) async fn apply_or_hold(
        &mut self,
        entry: EntryRange<NodeTypes<A>>,
    ) -> Result<Option<Results<A>>, StorageError> {
        let log_id = entry.last_log_id().expect("it is one entry");
        while let Some(treatment) = self.guard.treatment_of(log_id) {
            match self.apply_as(&entry, &treatment).await {
                Ok(results) => {
                    self.guard.note_applied(log_id).await?;
                    return Ok(Some(results));
                }
                Err(ApplyError::Interrupted(Interruption::Failed(failure), membership))
                    if treatment.is_trial =>
                {
                    self.reopen_after_trial().await?;
                    self.guard.agree(failure, &membership).await?;
                }
                Err(error) => return Err(self.stop_for(error).await),
            }
        }
        Ok(None)
    }

    async fn stop_for(&mut self, error: ApplyError) -> StorageError {
        match error {
            ApplyError::Storage(cause) => cause,
            ApplyError::Interrupted(interruption, membership) => {
                self.guard.stop(interruption, &membership).await
            }
        }
    }

    async fn apply_as(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
        treatment: &Treatment,
    ) -> Result<Results<A>, ApplyError> {
        self.state.lineage.lock().record_entries(entries.runs());
        let applied = self.apply_in_parts(entries, treatment).await;
        self.clear_waiting();
        let results = applied?;
        self.state.gauges.traffic.record_commands(results.len());
        self.state.discard_received_before(entries.end_index().unwrap_or(0));
        self.state.discard_received_soon_if_unused();
        Ok(results)
    }

    /// Starts a new transaction at each entry that may delete moved rows, so that no transaction has more than one slice, and
    /// whole slots can be saved first.
    async fn apply_in_parts(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
        treatment: &Treatment,
    ) -> Result<Results<A>, ApplyError> {
        let may_delete_rows =
            self.has_movable_rows() && entries.iter().any(|entry| entry.plan_change().is_some());
        if !may_delete_rows {
            return self.apply_with_retries(entries, treatment).await;
        }
        let mut results = Vec::new();
        for part in last_copy::split(entries) {
            let sliced_slots = last_copy::sliced_slots(&self.state.gauges.plan(), &part);
            let applied = self.apply_with_retries(&part, treatment).await;
            if let Some(slots) = sliced_slots {
                self.context.departures.retaining.add(self.group, &slots);
            }
            results.extend(applied?);
        }
        Ok(results)
    }

    /// Applies `entries` in one transaction, and retries for as long as the disk is full.
    async fn apply_with_retries(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
        treatment: &Treatment,
    ) -> Result<Results<A>, ApplyError> {
        let mut backoff = RETRY_BACKOFF;
        loop {
            self.state.current()?;
            self.state.wait_for_space(APPLYING, Purpose::Apply, self.space_needed_for(entries)).await?;

            let results_out = Arc::default();
            let attempt =
                self.try_to_apply(entries.clone(), treatment.clone(), Arc::clone(&results_out)).await;
            let results = std::mem::take(&mut *results_out.lock());
            let cause = match attempt {
                Ok(Attempt::Committed) => return Ok(results),
                Ok(Attempt::Interrupted(interruption, membership)) => {
                    return Err(ApplyError::Interrupted(interruption, membership));
                }
                Err(ChangeError::Fault(cause)) => return Err(cause.into()),
                Err(ChangeError::NoSpace(cause)) => cause,
            };

            self.reopen(cause.clone()).await?;
            if self.position().is_some_and(|position| position.applied == entries.last_log_id()) {
                // The commit reached the device although it returned an error.
                return Ok(results);
            }
            self.state.back_off(cause, &mut backoff).await?;
        }
    }

    /// Makes one attempt. It fills `results_out` even if the commit fails, because the commit may still have
    /// taken effect.
    async fn try_to_apply(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
        treatment: Treatment,
        results_out: Arc<Mutex<Results<A>>>,
    ) -> Result<Attempt, ChangeError> {
        self.sync_if_due().await?;
        self.save_rows_deleted_by(&entries).await?;
        let reporter = wait_until_ready(&self.state).await?;
        // A fault may have been reported during the wait.
        self.state.current()?;

        // The ledger has the applied position, the sessions and the plan. It is put back only on success: after a
        // failure, it is read from the database again.
        let mut ledger = self.take_ledger();
        // After a recovery, these entries may lie before a gap in the history, which changes the positions of their events.
        ledger.expected_cut = self.expected_cut;
        ledger.treatment = treatment;
        let batch_bytes = entries.weight();
        let applied_end = entries.last_log_id().next_index();
        let size_limit = self.context.settings.limit;
        let applying = self.change(APPLYING, move |opened| {
            let app = opened.database().typed();
            let mut results = Vec::with_capacity(entries.len());
            // Only the conformance suite looks at the database in the middle of a batch.
            let no_probe = &mut || Ok(());
            let (applied, duration) = timed(|| ledger.apply_into(app, &entries, no_probe, &mut results));
            *results_out.lock() = results;
            if let Err(error) = applied {
                let interruption =
                    ledger.interruption.take().filter(|found| is_to_blame::<A>(found, opened, &error));
                let membership = ledger.position.membership.membership.clone();
                return Ok(Err(Attempt::Interrupted(interruption.ok_or(error)?, membership)));
            }
            Ok(Ok((ledger, measure(opened, duration, size_limit)?)))
        });
        let (ledger, measurements) = match applying.await? {
            Ok(committed) => committed,
            Err(interrupted) => return Ok(interrupted),
        };

        self.unsynced.add(measurements.duration, batch_bytes);
        self.state.gauges.record_unmeasured(batch_bytes);
        self.state.gauges.record_plan(ledger.sessions.plan());
        self.ledger = Some(ledger);
        self.reopen_backoff = None;
        publish_progress(&self.state, &reporter, applied_end, &measurements);
        if let Some(limit) = size_limit
            && measurements.size_bytes.is_some_and(|size| size >= limit)
        {
            // A database may keep counting deleted data until its next sync.
            self.start_background_sync();
        }
        Ok(Attempt::Committed)
    }
}

/// Whether `interruption` is the real reason why a batch has failed with `error`. An application may also fail or panic
/// because its database does.
fn is_to_blame<A: DiskApp>(interruption: &Interruption, opened: &OpenDatabase, error: &StateError) -> bool {
    if error.is_damage() || error.is_lack_of_room() || opened.reporter.check().is_err() {
        return false;
    }
    match interruption {
        // Unlike the library's tables, another database may report a full disk as any kind of error.
        Interruption::Failed(failure) if !failure.is_panic && A::TABLES.is_none() => {
            !opened.site.is_out_of_space(error)
        }
        Interruption::Failed(_) | Interruption::Diverged(_) => true,
    }
}

/// Waits until the database accepts another batch (see [`DiskApp::ready`]), and returns its reporter.
async fn wait_until_ready(state: &DiskState) -> Result<StateReporter, StorageError> {
    let opened = state.current()?;
    if let Some(ready) = opened.database().ready() {
        state.unless_stuck(&opened, ready).await?;
    }
    Ok(opened.reporter.clone())
}

/// Call this on the applying thread, right after a batch was committed.
fn measure(
    opened: &OpenDatabase,
    duration: Duration,
    size_limit: Option<u64>,
) -> Result<Measurements, StateError> {
    let size_report_count = opened.reporter.size_reports().count;
    let mut size_bytes = None;
    if size_limit.is_some() {
        match opened.size() {
            Ok(bytes) => size_bytes = Some(bytes),
            // Readers have already seen the batch, so a full disk must not roll it back.
            Err(error) if opened.site.is_out_of_space(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Measurements { duration, size_bytes, size_report_count })
}

/// Updates the gauges after a batch, which wakes the readers that wait for it.
fn publish_progress(
    state: &DiskState,
    reporter: &StateReporter,
    applied_end: u64,
    measurements: &Measurements,
) {
    state.gauges.record_batch(applied_end, measurements.size_bytes, reporter.take_changed_feeds());
    // If the database has reported a size since the measurement, that one is newer.
    let reports = reporter.size_reports();
    if reports.count != measurements.size_report_count {
        state.gauges.record_size(reports.last_bytes);
    }
}
