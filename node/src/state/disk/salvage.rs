//! `Salvage`: replays a stopped replica's log on a temporary copy of its state, to write some slots to files. All calls block.

use std::path::PathBuf;

use openraft_adapters::EntryRange;
use openraft_client::SlotSet;
use openraft_storage_sled::{StateCopy, StatePlace};

use super::database::Database;
use super::error::StateError;
use super::last_copy;
use super::offline::StoredState;
use super::set_aside::{self, Destination};
use crate::base::any_types::AnyTypes;

pub(crate) struct Salvage {
    database: Box<dyn Database>,
    /// Dropped after the database.
    _copy: StateCopy,
    group: u64,
    slots: SlotSet,
    dir: PathBuf,
}

impl Salvage {
    /// The rows of `slots` will go into files in `dir`.
    pub(crate) fn begin(state: &StoredState, slots: SlotSet, dir: PathBuf) -> Result<Self, StateError> {
        let (copy, group) = (state.copy()?, state.place.group());
        Ok(Self { database: state.opener.open(group, copy.path())?, _copy: copy, group, slots, dir })
    }

    /// Applies the next entries, and saves the wanted rows that they delete.
    pub(crate) fn replay(self, entries: &EntryRange<AnyTypes>) -> Result<Self, StateError> {
        for part in last_copy::split(entries) {
            let stored = self.database.view()?.records()?;
            let sessions = stored.map(|stored| stored.sessions::<AnyTypes>()).transpose()?;
            if let Some(departure) = sessions.and_then(|it| last_copy::departure(it.plan(), &part)) {
                self.save(&(&departure.slots & &self.slots))?;
            }
            self.database.replay(&part)?;
        }
        // This frees the memory of the writes.
        self.database.sync().map(|()| self)
    }

    /// Saves the wanted rows that are left.
    pub(crate) fn finish(self) -> Result<(), StateError> {
        self.save(&self.slots)
    }

    fn save(&self, slots: &SlotSet) -> Result<(), StateError> {
        let view = self.database.view()?;
        let Some(tables) = view.tables() else { return Ok(()) };
        let spare_bytes = Some(StatePlace::room_in(&self.dir));
        let to = Destination { dir: self.dir.clone(), group: self.group, spare_bytes, is_provisional: false };
        set_aside::write(tables, slots, &to)?.map(drop).map_err(StateError::new)
    }
}
