//! Keeps a replica from deleting the last copy of moved rows, whether by a log entry or by a snapshot.
//!
//! The rows go into a file unless their owner promptly confirms that it has them. If it does so later, the file is removed.
//! None of this changes the replicated state.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::system::fs;
use openraft_adapters::{EntryRange, PlanTable, RaftTypeConfig, StorageError};
use openraft_client::SlotSet;

use super::app::DiskApp;
use super::error::StateError;
use super::machine::DiskMachine;
use super::room::{ChangeError, RETRY_BACKOFF};
use super::set_aside::Destination;
use super::site::{OpenDatabase, StagedState};
use crate::base::any_types::AnyTypes;
use crate::base::threads::CHANGES;
use crate::base::types::NodeTypes;
use crate::plan::local::departures::{Departure, Rows};

/// How long an entry waits for the owner. Clients of the group wait too, and the rows are usually those of one move.
const ENTRY_WAITS: Duration = Duration::from_millis(500);
/// A snapshot waits longer, because it may cover a whole resize.
pub(super) const SNAPSHOT_WAITS: Duration = Duration::from_secs(10);

const SAVING: &str = "setting aside moved rows of";

/// What has become of the moved rows in a state that a snapshot replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldRows {
    /// They are in a file or at their owner, or there are none.
    Saved,
    /// The state is corrupt, missing or fenced. What is left of it must be set aside.
    Unreadable,
}

/// Splits `entries` so that only the first entry of a part can delete slots.
pub(super) fn split<C: RaftTypeConfig>(entries: &EntryRange<C>) -> Vec<EntryRange<C>> {
    let edits = entries.iter().skip(1).filter(|it| it.plan_change().is_some()).map(|it| it.log_id.index);
    let bounds: Vec<u64> =
        entries.first_index().into_iter().chain(edits).chain(entries.end_index()).collect();
    bounds.windows(2).map(|pair| entries.slice(pair[0]..pair[1])).collect()
}

/// What such a part deletes in a state with this `table`.
pub(super) fn departure<C: RaftTypeConfig>(table: &PlanTable, part: &EntryRange<C>) -> Option<Departure> {
    Departure::by_entry(table, part.iter().next()?.plan_change()?)
}

impl<A: DiskApp> DiskMachine<A> {
    pub(super) fn has_movable_rows(&self) -> bool {
        A::TABLES.is_some() && self.group != 0 && A::keys().is_some()
    }

    fn slot_table(&self) -> Option<&PlanTable> {
        self.ledger.as_ref().filter(|_| self.has_movable_rows()).map(|ledger| ledger.sessions.plan())
    }

    /// Call this before applying one of the parts that [`split`] returns.
    pub(super) async fn save_before_entries(
        &mut self,
        part: &EntryRange<NodeTypes<A>>,
    ) -> Result<(), ChangeError> {
        let Some(departure) = self.slot_table().and_then(|table| departure(table, part)) else {
            return Ok(());
        };
        self.save(departure, ENTRY_WAITS).boxed().await
    }

    /// Call this before `part` is completed, because from then on even a restart discards the log.
    pub(super) async fn save_before_snapshot(
        &mut self,
        part: StagedState,
    ) -> Result<(StagedState, OldRows), StorageError> {
        if !self.has_movable_rows() {
            return Ok((part, OldRows::Saved));
        }
        let site = self.state.site()?;
        let (new, part) = CHANGES.run(false, move || (part.records(), part)).await;
        let new = new.and_then(|new| new.sessions::<AnyTypes>());
        let new = new.map_err(|error| self.state.failed(&site, SAVING, &error))?;
        let is_usable = self.state.current().is_ok() && self.state.gauges.raised_fence().is_none();
        let table = self.slot_table().filter(|_| is_usable);
        let is_saved = match table.and_then(|table| Departure::by_snapshot(table, new.plan())) {
            Some(departure) => self.save(departure, SNAPSHOT_WAITS).await.is_ok(),
            None => is_usable,
        };
        let old = if is_saved { OldRows::Saved } else { OldRows::Unreadable };
        self.save_log(new.plan(), old).await.map(|()| (part, old))
    }

    /// Returns once the rows are in a file, or are known to be safe.
    async fn save(&mut self, departure: Departure, patience: Duration) -> Result<(), ChangeError> {
        let (site, slots, sought) = (self.state.site()?, departure.slots.clone(), departure.slots.clone());
        if !self.change(SAVING, move |opened| has_rows(opened, &sought)).await? {
            return Ok(());
        }
        let (answer, mut pauses) = (self.context.departures.ask(departure).boxed().shared(), RETRY_BACKOFF);
        let mut rows = site.env.timeout(patience, answer.clone()).await.ok().flatten();
        while rows != Some(Rows::Safe) {
            let dir = self.context.store.upgrade().map(|store| store.dir().to_owned());
            let dir = dir.ok_or_else(|| site.failed(SAVING, "the node has stopped"))?;
            let (group, spare_bytes) =
                (self.group, site.budget.allowance(crate::budget::disk::Purpose::NewData));
            let to = Destination { dir, group, spare_bytes, is_provisional: rows.is_none() };
            let (state, slots) = (self.state.clone(), slots.clone());
            let write = move |opened: &OpenDatabase| {
                let view = opened.database().view()?;
                view.tables().map_or(Ok(Ok(None)), |tables| state.row_files.write(tables, &slots, &to))
            };
            match self.change(SAVING, write).await? {
                Ok(Some(file)) if rows.is_none() => {
                    site.env.spawn("unconfirmed-rows", remove_if_safe(file, answer));
                    break;
                }
                Ok(_) => break,
                Err(reason) => tokio::select! {
                    biased;
                    Some(late) = answer.clone(), if rows.is_none() => rows = Some(late),
                    paused = self.state.pause(site.failed(SAVING, reason), &mut pauses) => paused?,
                },
            }
        }
        Ok(())
    }
}

fn has_rows(opened: &OpenDatabase, slots: &SlotSet) -> Result<bool, StateError> {
    let view = opened.database().view()?;
    let Some(tables) = view.tables() else { return Ok(false) };
    slots.ranges().try_fold(false, |found, range| Ok(found || tables.has_rows_in(&range)?))
}

/// If the node stops first, the file stays.
pub(super) async fn remove_if_safe(file: PathBuf, answer: impl Future<Output = Option<Rows>>) {
    if answer.await == Some(Rows::Safe) {
        tracing::info!(file = %file.display(), "removing rows that were set aside, because their owner has them");
        // A file that stays only takes up space.
        drop(CHANGES.run(false, move || fs::remove_file(&file)).await);
    }
}
