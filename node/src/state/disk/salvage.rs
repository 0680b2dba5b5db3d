//! `Salvage`: saves the rows of some slots from a stopped replica that a recovery does not use. All calls block.
//!
//! It replays the replica's log on a temporary copy of its state, so the original files are not changed. Rows are
//! written to a file before each entry that deletes them at once. What is left or retained is written at the end.

use std::path::PathBuf;

use openraft_adapters::EntryRange;
use openraft_client::SlotSet;
use openraft_storage_sled::{StateCopy, StatePlace};

use super::database::Database;
use super::error::StateError;
use super::last_copy;
use super::offline::StoredState;
use super::retained;
use super::set_aside::{self, Destination, RowsOutcome};
use crate::base::any_types::AnyTypes;
use crate::plan::stored::deletions::Selection;

pub(crate) struct Salvage {
    database: Box<dyn Database>,
    /// Declared after the database, so that the files are removed only once it is closed.
    _copy: StateCopy,
    group: u64,
    wanted_slots: SlotSet,
    dir: PathBuf,
}

impl Salvage {
    /// The rows of `slots` will go into files in `dir`.
    pub(crate) fn begin(state: &StoredState, slots: SlotSet, dir: PathBuf) -> Result<Self, StateError> {
        let copy = state.copy()?;
        let group = state.place.group();
        let database = state.opener.open(group, copy.path())?;
        Ok(Self { database, _copy: copy, group, wanted_slots: slots, dir })
    }

    /// Applies the next entries, and saves the wanted rows that they delete without retaining them.
    pub(crate) fn replay(self, entries: &EntryRange<AnyTypes>) -> Result<Self, StateError> {
        for part in last_copy::split(entries) {
            if let Some(deleted) = self.slots_deleted_by(&part)? {
                self.save(&Selection::Slots(&deleted & &self.wanted_slots))?;
            }
            self.database.replay(&part)?;
        }
        // The copy need not be durable, but syncing frees the memory that the writes take.
        self.database.sync()?;
        Ok(self)
    }

    /// Saves the wanted rows that are left or retained.
    pub(crate) fn finish(self) -> Result<(), StateError> {
        for retained in retained::in_database(&*self.database)? {
            if !(&retained.slots & &self.wanted_slots).is_empty() {
                self.save(&Selection::Retained(retained))?;
            }
        }
        self.save(&Selection::Slots(self.wanted_slots.clone()))
    }

    fn slots_deleted_by(&self, part: &EntryRange<AnyTypes>) -> Result<Option<SlotSet>, StateError> {
        let Some(stored) = self.database.view()?.records()? else { return Ok(None) };
        let sessions = stored.sessions::<AnyTypes>()?;
        Ok(last_copy::departure(sessions.plan(), part).map(|departure| departure.slots))
    }

    fn save(&self, rows: &Selection) -> Result<(), StateError> {
        let view = self.database.view()?;
        let Some(tables) = view.tables() else { return Ok(()) };
        let destination = Destination {
            dir: self.dir.clone(),
            group: self.group,
            max_bytes: Some(StatePlace::room_in(&self.dir)),
            is_provisional: false,
        };
        match set_aside::write(tables, rows, &destination)? {
            RowsOutcome::Written(_) | RowsOutcome::NoFileNeeded => Ok(()),
            RowsOutcome::NotWritten(error) => Err(StateError::new(error.to_string())),
        }
    }
}
