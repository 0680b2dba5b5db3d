//! Keeps a replica from discarding the last copy of moved rows, whether through a snapshot or a log entry.
//!
//! A replica may do so long after the move, when the group that took over the rows has lost them. So it first
//! asks that group, their *owner*. Unless the owner promptly confirms that it has the rows, they are written to a
//! file. If the confirmation arrives later, the file is removed.
//!
//! An entry does this only if it was written below cluster version 14, and so deletes whole slots at once. A slice
//! never waits, because its rows are retained.
//!
//! None of this changes the replicated state. See "Late deletions" in `docs/internals/slots.md`.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::system::fs;
use openraft_adapters::{EntryRange, PlanTable, RaftTypeConfig, StorageError};
use openraft_client::SlotSet;

use super::app::DiskApp;
use super::error::StateError;
use super::machine::DiskMachine;
use super::retained;
use super::set_aside::{Destination, RowsOutcome};
use super::site::{OpenDatabase, Site, StagedState};
use super::space::{ChangeError, RETRY_BACKOFF};
use crate::base::any_types::AnyTypes;
use crate::base::threads::APPLY;
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::plan::local::departures::{Departure, Rows};
use crate::plan::stored::copying::CopyStep;
use crate::plan::stored::deletions::Selection;
use crate::plan::stored::owned_slots::RowChange;

/// How long an entry waits for the owner's answer. This is short because the group's clients wait too, and the
/// file would usually have the rows of only one move.
const OWNER_TIMEOUT_FOR_ENTRY: Duration = Duration::from_millis(500);
/// A snapshot waits longer, because it may span a whole resize.
pub(super) const OWNER_TIMEOUT_FOR_SNAPSHOT: Duration = Duration::from_secs(10);

const SAVING: &str = "setting aside moved rows of";

/// What happened to the moved rows of a state that a snapshot is about to replace.
#[derive(Clone, Copy)]
pub(super) enum OldRows {
    /// They are in a file, their owner has them, or there are none.
    Saved,
    /// They could not be saved, usually because the state is corrupt, missing or fenced. Whatever is left of
    /// the state must be set aside.
    Unreadable,
}

/// Splits `entries` before each plan change, so that only the first entry of a part can delete slots.
pub(super) fn split<C: RaftTypeConfig>(entries: &EntryRange<C>) -> Vec<EntryRange<C>> {
    let mut parts = Vec::new();
    let Some(mut start) = entries.first_index() else { return parts };
    let Some(end) = entries.end_index() else { return parts };
    for entry in entries.iter().skip(1) {
        if entry.plan_change().is_some() {
            parts.push(entries.slice(start..entry.log_id.index));
            start = entry.log_id.index;
        }
    }
    parts.push(entries.slice(start..end));
    parts
}

/// The slots that `part` deletes at once from a state whose plan table is `table`. `part` must come from [`split`].
pub(super) fn departure<C: RaftTypeConfig>(table: &PlanTable, part: &EntryRange<C>) -> Option<Departure> {
    let first_entry = part.iter().next()?;
    Departure::by_entry(table, first_entry.plan_change()?)
}

/// Like [`departure`], for the slots of which `part` deletes a slice.
pub(super) fn sliced_slots<C: RaftTypeConfig>(table: &PlanTable, part: &EntryRange<C>) -> Option<SlotSet> {
    let attachment = table.attachment(part.iter().next()?.plan_change()?)?;
    match RowChange::decode(&attachment).ok()?.copy_step? {
        CopyStep::DeleteSlice(slice) => Some(slice.slots.into()),
        _ => None,
    }
}

impl<A: DiskApp> DiskMachine<A> {
    /// Only rows in the library's tables can move, and only if the application has keys. Group 0 owns no slots.
    pub(super) fn has_movable_rows(&self) -> bool {
        A::TABLES.is_some() && self.group != 0 && A::keys().is_some()
    }

    /// Saves the rows that `part` is about to delete at once. It must be one of the parts that [`split`] returns.
    pub(super) async fn save_rows_deleted_by(
        &mut self,
        part: &EntryRange<NodeTypes<A>>,
    ) -> Result<(), ChangeError> {
        let Some(ledger) = &self.ledger else { return Ok(()) };
        if !self.has_movable_rows() {
            return Ok(());
        }
        debug_assert!(
            part.iter().skip(1).all(|entry| entry.plan_change().is_none()),
            "only the first entry of {part:?} may change the plan"
        );
        let Some(departure) = departure(ledger.sessions.plan(), part) else { return Ok(()) };
        self.save_slots(departure, OWNER_TIMEOUT_FOR_ENTRY).boxed().await
    }

    /// Saves the rows of slots that `staged` no longer has, retained rows, and unapplied entries that may have written to such
    /// slots, unless their owner is known to have them. Hands `staged` back.
    ///
    /// Call this before [`StagedState::complete`], because from then on even a restart discards the log.
    pub(super) async fn save_before_snapshot(
        &mut self,
        staged: StagedState,
    ) -> Result<(StagedState, OldRows), StorageError> {
        if !self.has_movable_rows() {
            return Ok((staged, OldRows::Saved));
        }
        let site = self.state.site()?;
        let (records, staged) = APPLY.run(false, move || (staged.records(), staged)).await;
        let new_sessions = records
            .and_then(|records| records.sessions::<AnyTypes>())
            .map_err(|error| self.state.record_error(&site, SAVING, &error))?;
        let new_table = new_sessions.plan();

        let old_rows = self.save_rows_missing_from(new_table).await;
        self.save_log(new_table, old_rows).await?;
        Ok((staged, old_rows))
    }

    /// Saves the rows that the state would give up for a snapshot whose plan table is `new_table`.
    async fn save_rows_missing_from(&mut self, new_table: &PlanTable) -> OldRows {
        let is_usable = self.state.current().is_ok() && self.state.gauges.raised_fence().is_none();
        if !is_usable {
            return OldRows::Unreadable;
        }
        let Some(ledger) = &self.ledger else { return OldRows::Saved };
        let departure = Departure::by_snapshot(ledger.sessions.plan(), new_table);
        match self.save_departing_and_retained(departure).await {
            Ok(()) => OldRows::Saved,
            Err(_) => OldRows::Unreadable,
        }
    }

    async fn save_departing_and_retained(&mut self, departure: Option<Departure>) -> Result<(), ChangeError> {
        if let Some(departure) = departure {
            self.save_slots(departure, OWNER_TIMEOUT_FOR_SNAPSHOT).await?;
        }
        for retained in self.change(SAVING, |opened| retained::in_database(opened.database())).await? {
            if !self.state.row_files.has_saved(&retained) {
                let departure = Departure::of_retained(&retained);
                self.save_rows(Selection::Retained(retained), departure, OWNER_TIMEOUT_FOR_SNAPSHOT).await?;
            }
        }
        Ok(())
    }

    /// Saves the rows that the tables have in the departing slots, if there are any.
    async fn save_slots(&mut self, departure: Departure, owner_timeout: Duration) -> Result<(), ChangeError> {
        let slots = departure.slots.clone();
        if !self.change(SAVING, move |opened| has_rows(opened, &slots)).await? {
            return Ok(());
        }
        self.save_rows(Selection::Slots(departure.slots.clone()), departure, owner_timeout).await
    }

    /// Returns once the departing `rows` are in a file, or their owner has confirmed that it has them.
    async fn save_rows(
        &mut self,
        rows: Selection,
        departure: Departure,
        owner_timeout: Duration,
    ) -> Result<(), ChangeError> {
        let site = self.state.site()?;
        let pending_answer = self.context.departures.ask(departure).boxed().shared();
        let mut answer = site.env.timeout(owner_timeout, pending_answer.clone()).await.ok().flatten();
        let mut backoff = RETRY_BACKOFF;
        while answer != Some(Rows::Safe) {
            let destination = self.destination_for_rows(&site, answer)?;
            let error = match self.write_rows(rows.clone(), destination).await? {
                RowsOutcome::Written(file) => {
                    if answer.is_none() {
                        site.env.spawn("unconfirmed-rows", remove_if_safe(file, pending_answer));
                    }
                    return Ok(());
                }
                RowsOutcome::NoFileNeeded => return Ok(()),
                RowsOutcome::NotWritten(error) => error,
            };
            // Retry after a pause. Meanwhile a late answer may make the file unnecessary.
            tokio::select! {
                biased;
                Some(late_answer) = pending_answer.clone(), if answer.is_none() => answer = Some(late_answer),
                paused = self.state.back_off(site.error(SAVING, error), &mut backoff) => paused?,
            }
        }
        Ok(())
    }

    /// The file is provisional if the owner has not given an `answer` yet.
    fn destination_for_rows(&self, site: &Site, answer: Option<Rows>) -> Result<Destination, StorageError> {
        let Some(dir) = self.context.store.upgrade().map(|store| store.dir().to_owned()) else {
            return Err(site.error(SAVING, "the node has stopped"));
        };
        Ok(Destination {
            dir,
            group: self.group,
            max_bytes: site.budget.allowance(Purpose::NewData),
            is_provisional: answer.is_none(),
        })
    }

    async fn write_rows(
        &mut self,
        rows: Selection,
        destination: Destination,
    ) -> Result<RowsOutcome, ChangeError> {
        let state = self.state.clone();
        let writing = self.change(SAVING, move |opened| {
            let view = opened.database().view()?;
            let Some(tables) = view.tables() else { return Ok(RowsOutcome::NoFileNeeded) };
            state.row_files.write(tables, &rows, &destination)
        });
        writing.await
    }
}

fn has_rows(opened: &OpenDatabase, slots: &SlotSet) -> Result<bool, StateError> {
    let view = opened.database().view()?;
    let Some(tables) = view.tables() else { return Ok(false) };
    for range in slots.ranges() {
        if tables.has_rows_in(&range)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes `file` if the owner confirms that it has the rows. If the node stops first, the file stays.
pub(super) async fn remove_if_safe(file: PathBuf, answer: impl Future<Output = Option<Rows>>) {
    if answer.await == Some(Rows::Safe) {
        tracing::info!(file = %file.display(), "removing rows that were set aside, because their owner has them");
        // If this fails, the file merely takes up space.
        drop(APPLY.run(false, move || fs::remove_file(&file)).await);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft_adapters::{Entry, EntryPayload};
    use openraft_engine::LogId;

    use super::*;

    /// Entries 1 to `count`.
    fn entries(count: u64, plan_changes: &[u64]) -> EntryRange<AnyTypes> {
        let mut entries = Vec::new();
        for index in 1..=count {
            let log_id = LogId::new(1, 1, index);
            if plan_changes.contains(&index) {
                entries.push(Entry::changing_plan(log_id, Bytes::from(vec![0])));
            } else {
                entries.push(Entry::new(log_id, EntryPayload::Blank));
            }
        }
        EntryRange::from_entries(entries)
    }

    #[test]
    fn each_plan_change_starts_a_new_part() {
        let table = [
            (0, vec![], vec![]),
            (3, vec![], vec![vec![1, 2, 3]]),
            (3, vec![1], vec![vec![1, 2, 3]]),
            (3, vec![3], vec![vec![1, 2], vec![3]]),
            (4, vec![1, 2, 3], vec![vec![1], vec![2], vec![3, 4]]),
        ];
        for (count, plan_changes, expected) in table {
            let parts = split(&entries(count, &plan_changes));
            let indexes: Vec<Vec<u64>> =
                parts.iter().map(|part| part.iter().map(|entry| entry.log_id.index).collect()).collect();
            assert_eq!(indexes, expected, "{count} entries, plan changes at {plan_changes:?}");
        }
    }
}
