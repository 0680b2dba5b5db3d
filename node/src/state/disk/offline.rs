//! Reads the state on disk of a node that does not run. All calls block.
//!
//! A database may write when it is opened, so whatever only looks opens a temporary copy.

use std::io::{self, Write};

use openraft_adapters::PlanTable;
use openraft_storage_sled::{StateCopy, StateOwner, StatePlace};

use super::database::{Database, Export, StateOpener};
use super::error::StateError;
use super::records::{Meta, Position};
pub(crate) use super::start::{OF_ANOTHER_HISTORY, why_lost};
use crate::base::any_types::AnyTypes;

/// The state that counts in one place, and how to open it.
#[derive(Clone)]
pub(crate) struct StoredState {
    pub(crate) opener: StateOpener,
    pub(crate) place: StatePlace,
    pub(crate) number: u64,
}

impl StoredState {
    pub(super) fn copy(&self) -> Result<StateCopy, StateError> {
        match self.place.temporary_copy(self.number)? {
            (copy, 0) => Ok(copy),
            (_, blocks) => Err(StateError::damaged(format!("the disk cannot read {blocks} of its blocks"))),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&dyn Database) -> Result<T, StateError>) -> Result<T, StateError> {
        let copy = (!self.opener.only_inspects_tables).then(|| self.copy()).transpose()?;
        let dir = copy.as_ref().map_or_else(|| self.place.state(self.number), |copy| copy.path().to_owned());
        let database = self.opener.open(self.place.group(), &dir)?;
        read(&*database)
    }

    /// Writes the whole state as a snapshot. `begin` gets its description first, and says where to write.
    pub(crate) fn export<W: Write>(&self, begin: impl FnOnce(Meta) -> W) -> Result<(), StateError> {
        self.read(|database| export(database, begin))
    }

    /// Reads the whole state, and returns what [`records`](Self::records) does.
    pub(crate) fn examine(&self, owner: Option<StateOwner>) -> Result<(Position, PlanTable), StateError> {
        self.read(|database| export(database, |_| io::sink()).and_then(|()| self.records_in(database, owner)))
    }

    /// How far the state is, and its plan table. Fails unless it belongs to `owner`.
    pub(crate) fn records(&self, owner: Option<StateOwner>) -> Result<(Position, PlanTable), StateError> {
        self.read(|database| self.records_in(database, owner))
    }

    fn records_in(
        &self,
        database: &dyn Database,
        owner: Option<StateOwner>,
    ) -> Result<(Position, PlanTable), StateError> {
        let stored = database.view()?.records()?;
        let stored = stored.ok_or_else(|| StateError::damaged("the library's records are missing"))?;
        let (plan, position) = (stored.sessions::<AnyTypes>()?.plan().clone(), stored.position);
        match owner.filter(|owner| *owner != position.owner) {
            Some(owner) if !self.place.was_owned_by(position.owner)? => {
                Err(StateError::damaged(super::start::foreign(position.owner, owner)))
            }
            _ => Ok((position, plan)),
        }
    }

    /// Opens the state itself, and makes it durable.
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
