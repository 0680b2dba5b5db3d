//! `Registers`: an application with keys, whose rows are in slotted tables.

use openraft_node::tables::{SlottedTable, Store, Table, TableApp, Tick, View, Writer};
use openraft_node::{AppRequest, Key, Keys, LogId, Opening, Operation, Protocol, SlotSet, StateError};
use serde::{Deserialize, Serialize};

use super::copies::Counter;
use super::feeds::{self, Timing};
use super::scarcity::bulk::{Bulk, ROWS_TABLE};
use crate::workload::{SUMMARIES, Scope, TABLES, Workload, verify};

/// The table that clients may list.
pub(super) const LISTED: &str = "registers";
/// One row for each key: its value, which is repeated as ballast.
const VALUES: SlottedTable = Table::slotted(LISTED);
/// One row for each time that a write was applied, in their order: its name and its version.
const WRITES: SlottedTable = Table::slotted(WRITES_TABLE);
pub(super) const WRITES_TABLE: &str = "writes";
const PLAIN: Table = Table::new("plain");
const VALUE: &str = "value";

/// Registers with compare-and-set. Each keeps all writes that were applied to it, so a lost or a repeated one shows.
#[derive(Debug)]
pub struct Registers(pub(super) Option<Counter>);

/// Sets a register to the name of this write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Set {
    /// The register. Without one, the command changes nothing.
    pub key: Option<String>,
    /// No other write has it.
    pub name: u64,
    /// The value that the register must have, if there is a condition.
    pub expect: Option<Option<u64>>,
    /// About how many bytes the value takes besides its own.
    pub ballast: usize,
    /// Makes the command larger, and has no effect.
    pub padding: String,
    /// A row that it also writes.
    pub stray: Option<Stray>,
    /// What else it does with the rows of its key.
    pub workload: Option<Workload>,
    /// With this, it changes the key's bulk rows instead of the register.
    pub bulk: Option<Bulk>,
    /// With this, it also emits an event, and sets its key's deadline.
    pub timing: Option<Timing>,
    /// Only in a leader's command without a key.
    pub tick: Option<Tick>,
}

/// A row that cannot move with the key of its command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Stray {
    /// The value of this other register.
    OfKey(String),
    /// One in a table that is not slotted.
    Plain,
}

/// The reply to a [`Set`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The value before it.
    pub found: Option<u64>,
    /// The version that the library has given it.
    pub version: u64,
}

/// The answer to a query, which is a key or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    /// The name of the last write whose condition has held.
    pub value: Option<u64>,
    /// The name and the version of each write, in the order in which they were applied.
    pub writes: Vec<(u64, u64)>,
    /// For a query without a key: the slots that the group serves, if it checks keys.
    pub served: Option<SlotSet>,
    /// What is wrong with the rows of its workload.
    pub flaw: Option<String>,
}

impl Set {
    /// A write without a condition.
    pub fn of(key: &str, name: u64) -> Self {
        Self { key: Some(key.to_owned()), name, ..Self::default() }
    }

    /// The command for `NodeBuilder::expiry`.
    pub fn tick(tick: Tick) -> Self {
        Self { tick: Some(tick), ..Self::default() }
    }
}

impl Registers {
    /// Opens the tables of one replica.
    ///
    /// # Errors
    /// Like [`Store::of`].
    pub fn open(opening: &Opening) -> Result<Store<Self>, StateError> {
        Store::of(Self(None), opening)
    }
}

impl Protocol for Registers {
    type Command = Set;
    type Reply = Done;
    type Query = Option<String>;
    type Answer = Register;

    fn keys() -> Option<Keys<Self>> {
        let keys = Keys::<Self>::new(|set| set.key.as_ref().map(Key::of), |key| key.as_ref().map(Key::of));
        Some(keys.listed(&[LISTED, SUMMARIES, TABLES[0], TABLES[1], TABLES[2], ROWS_TABLE]))
    }

    fn describe_request(request: AppRequest<'_, Set, Option<String>>) -> Operation {
        let (name, key) = match request {
            AppRequest::Command(set) => ("set", &set.key),
            AppRequest::Query(key) => ("get", key),
        };
        key.iter().fold(Operation::new(name), Operation::key)
    }
}

/// The same messages, for a client that does not know their keys.
pub(super) struct WithoutKeys;

impl Protocol for WithoutKeys {
    type Command = Set;
    type Reply = Done;
    type Query = Option<String>;
    type Answer = Register;
}

pub(super) fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks::<8>().0.iter().map(|number| u64::from_be_bytes(*number)).collect()
}

fn read(tables: &View, key: &str) -> Result<Register, StateError> {
    let copies = numbers(&tables.get(VALUES.of(key), VALUE)?.unwrap_or_default());
    assert!(copies.iter().all(|copy| *copy == copies[0]), "the value of {key} is mixed: {copies:?}");
    let mut writes = Vec::new();
    for row in tables.range(WRITES.of(key), ..) {
        let write = numbers(&row?.1);
        writes.push((write[0], write[1]));
    }
    Ok(Register { value: copies.first().copied(), writes, ..Register::default() })
}

impl TableApp for Registers {
    fn apply(&self, tables: &mut Writer, log_id: LogId<u64>, set: &Set) -> Result<Done, StateError> {
        let version = tables.version();
        set.tick.as_ref().map_or(Ok(()), |tick| feeds::expire(tables, tick))?;
        let Some(key) = set.key.as_deref() else { return Ok(Done { found: None, version }) };
        if let Some(bulk) = &set.bulk {
            return bulk.apply(tables, key).map(|()| Done { found: None, version });
        }
        let (before, name) = (read(tables, key)?, set.name.to_be_bytes());
        let place = before.writes.len() as u32;
        tables.put(WRITES.of(key), place.to_be_bytes(), [name, version.to_be_bytes()].concat());
        if set.expect.is_none_or(|expected| expected == before.value) {
            tables.put(VALUES.of(key), VALUE, name.repeat(1 + set.ballast / name.len()));
        }
        if let Some(workload) = set.workload {
            workload.apply(tables, Scope::Key(key), set.name)?.map_err(StateError::new)?;
        }
        if let Some(timing) = set.timing {
            timing.apply(tables, key, set.name, before.writes.last().map(|(name, _)| *name))?;
        }
        match &set.stray {
            Some(Stray::OfKey(other)) => tables.put(VALUES.of(other), VALUE, name),
            Some(Stray::Plain) => tables.put(PLAIN, key, name),
            None => {
                self.0.iter().for_each(|counter| counter.note(key, before.writes.len(), set.name, log_id))
            }
        }
        Ok(Done { found: before.value, version })
    }

    fn published(&self, tables: &View) -> Result<(), StateError> {
        self.0.iter().try_for_each(|counter| counter.count(tables))
    }

    fn query(tables: &View, key: Option<String>) -> Result<Register, StateError> {
        match key {
            Some(key) => {
                Ok(Register { flaw: verify(tables, Scope::Key(&key))?.err(), ..read(tables, &key)? })
            }
            None => Ok(Register { served: tables.slots().cloned(), ..Register::default() }),
        }
    }
}
