//! `Shelves`: a service with keys in two releases. The first did not plan for the second, which adds a field, a feed, a
//! deadline and an index to the existing commands.

use std::time::Duration;

use openraft_node::tables::{
    AddedFields, Backfill, BackfillStep, Deadlines, Feed, FieldWriter, Slotted, SlottedBackfill, TableApp,
    TableError, Tick, TypedTable, Versioned, VersionedTable, View, Writer,
};
use openraft_node::{Json, StateError};

use super::*;

/// The application version of the second release.
pub(super) const INDEXED: u16 = 1;
/// From that version on, an item whose name begins like this expires.
pub(super) const TEMPORARY: &str = "tmp";
pub(super) const TTL: Duration = Duration::from_secs(5);
/// The shelf at which [`Release::StallingInGroup2`] stalls.
pub(super) const LARGE_SHELF: &str = "photos";

const FIRST_ITEMS: Slotted<TypedTable<String, Json<FirstItem>>> = Slotted::new("items");
const ITEMS: Slotted<VersionedTable<String, Item>> = Slotted::new("items");
const BY_OWNER: Slotted<TypedTable<(u64, String), ()>> = Slotted::new("by owner");
const DEADLINES: Slotted<Deadlines<String>> = Slotted::new("deadlines");
pub(super) const PUTS: Slotted<Feed<String>> = Slotted::new("puts");
/// How many rows of a shelf the backfill has visited.
const VISITS: Slotted<TypedTable<(), u32>> = Slotted::new("visits");
pub(super) const INDEXING: SlottedBackfill<String, Item> = ITEMS.backfill("index by owner", INDEXED);
/// Its table is plain, and stays empty.
pub(super) const PLAIN_SCAN: Backfill<(), ()> = TypedTable::<(), ()>::new("plain").backfill("plain", INDEXED);

#[derive(Serialize, Deserialize)]
pub(super) struct FirstItem {
    owner: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) owner: u64,
    pub(super) revision: Option<u64>,
}

impl Versioned for Item {
    type First = Json<FirstItem>;

    fn read(first: Json<FirstItem>, added: &mut AddedFields) -> Result<Self, TableError> {
        Ok(Self { owner: first.owner, revision: added.read(INDEXED)?.unwrap_or_default() })
    }

    fn write(&self, added: &mut FieldWriter) -> Result<Json<FirstItem>, TableError> {
        added.write(INDEXED, &self.revision)?;
        Ok(Json(FirstItem { owner: self.owner }))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    First,
    Second,
    /// The second, but it emits events as soon as it runs, whatever the version.
    Careless,
    /// The second, but group 2 ignores all steps once the backfill has entered the [`LARGE_SHELF`].
    StallingInGroup2,
}

pub(super) struct Shelves {
    pub(super) release: Release,
    pub(super) group: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Put { shelf: String, names: Vec<String>, owner: u64 },
    Delete { shelf: String, name: String },
    Tick(Tick),
    Backfill(BackfillStep),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Query {
    Shelf(String),
    Group,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Shelf(Shelf),
    Group(GroupState),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Shelf {
    pub(super) items: Vec<(String, Item)>,
    pub(super) by_owner: Vec<(u64, String)>,
    pub(super) is_indexed: bool,
    pub(super) visits: u32,
    pub(super) feed_position: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct GroupState {
    pub(super) hash: Option<u64>,
    pub(super) indexed_slots: SlotSet,
    pub(super) is_plain_scan_finished: bool,
}

impl Protocol for Shelves {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn keys() -> Option<Keys<Self>> {
        let of_command = |command: &Command| match command {
            Command::Put { shelf, .. } | Command::Delete { shelf, .. } => Some(Key::of(shelf)),
            Command::Tick(_) | Command::Backfill(_) => None,
        };
        let of_query = |query: &Query| match query {
            Query::Shelf(shelf) => Some(Key::of(shelf)),
            Query::Group => None,
        };
        Some(Keys::new(of_command, of_query))
    }
}

impl TableApp for Shelves {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<(), StateError> {
        match self.release {
            Release::First => apply_in_first_release(tables, command),
            _ => Ok(self.apply_in_second_release(tables, command)?),
        }
    }

    fn query(tables: &View, query: Query) -> Result<Answer, StateError> {
        Ok(match query {
            Query::Shelf(shelf) => Answer::Shelf(read_shelf(tables, &shelf)?),
            Query::Group => Answer::Group(GroupState {
                hash: tables.hash_of_writes(),
                indexed_slots: INDEXING.finished_slots(tables)?,
                is_plain_scan_finished: PLAIN_SCAN.is_finished(tables)?,
            }),
        })
    }
}

fn apply_in_first_release(tables: &mut Writer, command: &Command) -> Result<(), StateError> {
    match command {
        Command::Put { shelf, names, owner } => {
            for name in names {
                FIRST_ITEMS.of(shelf).put(tables, name, &Json(FirstItem { owner: *owner }))?;
            }
        }
        Command::Delete { shelf, name } => FIRST_ITEMS.of(shelf).delete(tables, name),
        Command::Tick(_) | Command::Backfill(_) => panic!("the first release does not know {command:?}"),
    }
    Ok(())
}

impl Shelves {
    fn apply_in_second_release(&self, tables: &mut Writer, command: &Command) -> Result<(), TableError> {
        match command {
            Command::Put { shelf, names, owner } => {
                names.iter().try_for_each(|name| self.put(tables, shelf.as_bytes(), name, *owner))
            }
            Command::Delete { shelf, name } => delete(tables, shelf.as_bytes(), name.clone()),
            Command::Tick(tick) => DEADLINES.expire(tables, tick, delete),
            Command::Backfill(_) if self.has_stalled(tables)? => Ok(()),
            Command::Backfill(step) => {
                PLAIN_SCAN.run(tables, step, |_, (), ()| Ok::<_, TableError>(()))?;
                INDEXING.run(tables, step, visit)
            }
        }
    }

    fn put(&self, tables: &mut Writer, shelf: &[u8], name: &str, owner: u64) -> Result<(), TableError> {
        let is_raised = tables.app_version() >= INDEXED;
        if is_raised {
            unindex(tables, shelf, name)?;
            BY_OWNER.of(shelf).put(tables, (owner, name), &())?;
        }
        if is_raised && name.starts_with(TEMPORARY) {
            DEADLINES.of(shelf).set(tables, name, TTL)?;
        }
        if is_raised || self.release == Release::Careless {
            PUTS.of(shelf).emit(tables, &name.to_owned())?;
        }
        let item = Item { owner, revision: Some(tables.version()) };
        ITEMS.of(shelf).put(tables, name, &item)
    }

    fn has_stalled(&self, tables: &View) -> Result<bool, TableError> {
        if self.release != Release::StallingInGroup2 || self.group != 2 {
            return Ok(false);
        }
        Ok(VISITS.of(LARGE_SHELF).get(tables, ())?.is_some())
    }
}

fn delete(tables: &mut Writer, shelf: &[u8], name: String) -> Result<(), TableError> {
    if tables.app_version() >= INDEXED {
        unindex(tables, shelf, &name)?;
        DEADLINES.of(shelf).cancel(tables, &name)?;
    }
    ITEMS.of(shelf).delete(tables, name);
    Ok(())
}

fn unindex(tables: &mut Writer, shelf: &[u8], name: &str) -> Result<(), TableError> {
    if let Some(item) = ITEMS.of(shelf).get(tables, name)? {
        BY_OWNER.of(shelf).delete(tables, (item.owner, name));
    }
    Ok(())
}

fn visit(tables: &mut Writer, shelf: &[u8], name: String, item: Item) -> Result<(), TableError> {
    let visits = VISITS.of(shelf).get(tables, ())?.unwrap_or(0);
    VISITS.of(shelf).put(tables, (), &(visits + 1))?;
    BY_OWNER.of(shelf).put(tables, (item.owner, name), &())
}

fn read_shelf(tables: &View, shelf: &str) -> Result<Shelf, TableError> {
    Ok(Shelf {
        items: ITEMS.of(shelf).range(tables, ..).collect::<Result<_, _>>()?,
        by_owner: BY_OWNER
            .of(shelf)
            .range(tables, ..)
            .map(|row| Ok(row?.0))
            .collect::<Result<_, TableError>>()?,
        is_indexed: INDEXING.is_finished(tables, shelf)?,
        visits: VISITS.of(shelf).get(tables, ())?.unwrap_or(0),
        feed_position: PUTS.of(shelf).position(tables)?,
    })
}
