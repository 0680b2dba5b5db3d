//! Reads the on-disk state of a node that is not running. All calls block.
//!
//! A database may write to its files when it is opened. So anything that only reads works on a temporary copy,
//! unless the opener is known not to write.

use std::io::{self, Write};

use openraft_adapters::PlanTable;
use openraft_storage_sled::{StateCopy, StateOwner, StatePlace};

use super::database::{Database, Export, StateOpener, required_records};
use super::error::StateError;
use super::records::{Meta, Position};
use super::retained;
use super::start::wrong_owner_message;
pub(crate) use super::start::{OF_ANOTHER_HISTORY, why_lost};
use crate::base::any_types::AnyTypes;
use crate::plan::stored::copies::Copies;

/// What a state has recorded.
pub(crate) struct IntactState {
    pub(crate) position: Position,
    pub(crate) plan: PlanTable,
    /// The slots of which it retains deleted rows.
    pub(crate) retained: Copies,
}

/// A replica's newest state, and how to open it.
#[derive(Clone)]
pub(crate) struct StoredState {
    pub(crate) opener: StateOpener,
    pub(crate) place: StatePlace,
    pub(crate) number: u64,
}

impl StoredState {
    /// A temporary copy of the state's files. Unreadable blocks count as corruption.
    pub(super) fn copy(&self) -> Result<StateCopy, StateError> {
        let (copy, unreadable_blocks) = self.place.temporary_copy(self.number)?;
        if unreadable_blocks > 0 {
            return Err(StateError::damaged(format!(
                "the disk cannot read {unreadable_blocks} of its blocks"
            )));
        }
        Ok(copy)
    }

    /// Calls `read` with the database, without changing the original files.
    fn read<T>(&self, read: impl FnOnce(&dyn Database) -> Result<T, StateError>) -> Result<T, StateError> {
        let copy = if self.opener.only_inspects_tables { None } else { Some(self.copy()?) };
        let dir = match &copy {
            Some(copy) => copy.path().to_owned(),
            None => self.place.state(self.number),
        };
        let database = self.opener.open(self.place.group(), &dir)?;
        read(&*database)
    }

    /// Verifies the state and writes it as a snapshot. `begin` gets the metadata, and returns the writer.
    pub(crate) fn export<W: Write>(&self, begin: impl FnOnce(Meta) -> W) -> Result<(), StateError> {
        self.read(|database| export(database, begin))
    }

    /// Like [`records`](Self::records), but first reads the whole state to check that it is intact.
    pub(crate) fn examine(&self, owner: Option<StateOwner>) -> Result<IntactState, StateError> {
        self.read(|database| {
            export(database, |_| io::sink())?;
            let (position, plan) = self.records_in(database, owner)?;
            let deletions = retained::in_database(database)?;
            let retained = Copies(deletions.into_iter().map(|rows| (rows.epoch, rows.slots)).collect());
            Ok(IntactState { position, plan, retained })
        })
    }

    /// The position and the plan table of the state. If an `owner` is given, fails unless the state belongs to it.
    pub(crate) fn records(&self, owner: Option<StateOwner>) -> Result<(Position, PlanTable), StateError> {
        self.read(|database| self.records_in(database, owner))
    }

    fn records_in(
        &self,
        database: &dyn Database,
        expected_owner: Option<StateOwner>,
    ) -> Result<(Position, PlanTable), StateError> {
        let stored = required_records(&*database.view()?)?;
        let plan = stored.sessions::<AnyTypes>()?.plan().clone();
        let recorded_owner = stored.position.owner;
        // After a recovery, the records name the former owner until the next start.
        if let Some(expected_owner) = expected_owner
            && expected_owner != recorded_owner
            && !self.place.was_owned_by(recorded_owner)?
        {
            return Err(StateError::damaged(wrong_owner_message(recorded_owner, expected_owner)));
        }
        Ok((stored.position, plan))
    }

    /// Opens the original files, makes them durable, and returns the position of the state.
    pub(crate) fn sync(&self) -> Result<Position, StateError> {
        self.place.forget_cached(self.number)?;
        let database = self.opener.open(self.place.group(), &self.place.state(self.number))?;
        database.sync()?;
        Ok(Export::of(&*database)?.position.clone())
    }
}

fn export<W: Write>(database: &dyn Database, begin: impl FnOnce(Meta) -> W) -> Result<(), StateError> {
    database.verify()?;
    let export = Export::of(database)?;
    let mut out = begin(export.position.meta());
    export.write(&mut out)?;
    Ok(out.flush()?)
}
