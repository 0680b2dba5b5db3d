//! The second release. From application version 1, the existing commands also store a revision, emit events, let unowned
//! items expire, and maintain an index by owner. A backfill indexes the items that were there before.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use openraft_node::tables::{
    AddedFields, BackfillStep, Deadlines, Feed, FieldWriter, Slotted, SlottedBackfill, TableApp, TableError,
    Tick, TypedTable, Versioned, VersionedTable, View, Writer,
};
use openraft_node::{Client, Consistency, Key, Keys, LogId, Protocol, ReadError, SlotSet, StateError};
use serde::{Deserialize, Serialize};

use crate::program::Builder;

/// The application version of this release.
const V1: u16 = 1;
const UNOWNED_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of names in one answer.
const PAGE: usize = 1_000;

pub const ITEMS: Slotted<VersionedTable<String, Item>> = Slotted::new("items");
/// The names of the items that were written or deleted.
pub const CHANGES: Slotted<Feed<String>> = Slotted::new("changes");
const DEADLINES: Slotted<Deadlines<String>> = Slotted::new("deadlines");
const BY_OWNER: Slotted<TypedTable<(String, String), ()>> = Slotted::new("by owner");
const INDEXING: SlottedBackfill<String, Item> = ITEMS.backfill("index by owner", V1);

/// The first release's `Item`, unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstItem {
    /// Empty if nobody owns the item.
    pub owner: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub owner: String,
    /// 0 if the item has not been written since the raise.
    pub revision: u64,
}

impl Versioned for Item {
    type First = FirstItem;

    fn read(first: FirstItem, added: &mut AddedFields) -> Result<Self, TableError> {
        Ok(Self { owner: first.owner, revision: added.read(V1)?.unwrap_or(0) })
    }

    fn write(&self, added: &mut FieldWriter) -> Result<FirstItem, TableError> {
        added.write(V1, &self.revision)?;
        Ok(FirstItem { owner: self.owner.clone() })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Put { warehouse: String, name: String, owner: String },
    Delete { warehouse: String, name: String },
    Tick(Tick),
    Backfill(BackfillStep),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Query {
    Get {
        warehouse: String,
        name: String,
    },
    Revision {
        warehouse: String,
        name: String,
    },
    /// The names of an owner's items, in order. Repeat it with the last name as `after` until the answer is empty.
    OwnedBy {
        warehouse: String,
        owner: String,
        after: Option<String>,
    },
    /// It has no key, so it must be sent to a group.
    IndexedSlots,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Item(Option<FirstItem>),
    Revision(Option<u64>),
    Names(Vec<String>),
    NotIndexedYet,
    Slots(SlotSet),
}

#[derive(Debug, Default)]
pub struct Inventory;

impl Protocol for Inventory {
    type Command = Command;
    type Reply = ();
    type Query = Query;
    type Answer = Answer;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(key_of_command, key_of_query).listed(&["items"]))
    }
}

fn key_of_command(command: &Command) -> Option<Key> {
    match command {
        Command::Put { warehouse, .. } | Command::Delete { warehouse, .. } => Some(Key::of(warehouse)),
        Command::Tick(_) | Command::Backfill(_) => None,
    }
}

fn key_of_query(query: &Query) -> Option<Key> {
    match query {
        Query::Get { warehouse, .. }
        | Query::Revision { warehouse, .. }
        | Query::OwnedBy { warehouse, .. } => Some(Key::of(warehouse)),
        Query::IndexedSlots => None,
    }
}

impl TableApp for Inventory {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<(), StateError> {
        match command {
            Command::Put { warehouse, name, owner } => put(tables, warehouse.as_bytes(), name, owner)?,
            Command::Delete { warehouse, name } => delete(tables, warehouse.as_bytes(), name.clone())?,
            Command::Tick(tick) => DEADLINES.expire(tables, tick, delete)?,
            Command::Backfill(step) => INDEXING.run(tables, step, index)?,
        }
        Ok(())
    }

    fn query(tables: &View, query: Query) -> Result<Answer, StateError> {
        Ok(match query {
            Query::Get { warehouse, name } => {
                let item = ITEMS.of(&warehouse).get(tables, name)?;
                Answer::Item(item.map(|item| FirstItem { owner: item.owner }))
            }
            Query::Revision { warehouse, name } => {
                let item = ITEMS.of(&warehouse).get(tables, name)?;
                Answer::Revision(item.map(|item| item.revision))
            }
            Query::OwnedBy { warehouse, .. } if !INDEXING.is_finished(tables, &warehouse)? => {
                Answer::NotIndexedYet
            }
            Query::OwnedBy { warehouse, owner, after } => {
                Answer::Names(owned_by(tables, &warehouse, &owner, after.as_deref())?)
            }
            Query::IndexedSlots => Answer::Slots(INDEXING.finished_slots(tables)?),
        })
    }
}

fn put(tables: &mut Writer, warehouse: &[u8], name: &str, owner: &str) -> Result<(), TableError> {
    let item = Item { owner: owner.to_owned(), revision: tables.version() };
    if tables.app_version() >= V1 {
        CHANGES.of(warehouse).emit(tables, &name.to_owned())?;
        if owner.is_empty() {
            DEADLINES.of(warehouse).set(tables, name, UNOWNED_TTL)?;
        } else {
            DEADLINES.of(warehouse).cancel(tables, name)?;
        }
        unindex(tables, warehouse, name)?;
        index(tables, warehouse, name.to_owned(), item.clone())?;
    }
    ITEMS.of(warehouse).put(tables, name, &item)
}

fn delete(tables: &mut Writer, warehouse: &[u8], name: String) -> Result<(), TableError> {
    if tables.app_version() >= V1 {
        CHANGES.of(warehouse).emit(tables, &name)?;
        DEADLINES.of(warehouse).cancel(tables, &name)?;
        unindex(tables, warehouse, &name)?;
    }
    ITEMS.of(warehouse).delete(tables, name);
    Ok(())
}

fn index(tables: &mut Writer, warehouse: &[u8], name: String, item: Item) -> Result<(), TableError> {
    BY_OWNER.of(warehouse).put(tables, (item.owner, name), &())
}

fn unindex(tables: &mut Writer, warehouse: &[u8], name: &str) -> Result<(), TableError> {
    if let Some(item) = ITEMS.of(warehouse).get(tables, name)? {
        BY_OWNER.of(warehouse).delete(tables, (item.owner, name));
    }
    Ok(())
}

fn owned_by(
    tables: &View,
    warehouse: &str,
    owner: &str,
    after: Option<&str>,
) -> Result<Vec<String>, TableError> {
    let start = match after {
        Some(name) => Excluded((owner, name)),
        None => Included((owner, "")),
    };
    let mut names = Vec::new();
    for row in BY_OWNER.of(warehouse).range(tables, (start, Unbounded)).take(PAGE) {
        let ((row_owner, name), ()) = row?;
        if row_owner != owner {
            break;
        }
        names.push(name);
    }
    Ok(names)
}

/// Adds this release's settings to a node.
pub fn configure(builder: Builder<Inventory>) -> Builder<Inventory> {
    builder
        .serve_clients()
        .app_version(V1, |command| match command {
            Command::Put { .. } | Command::Delete { .. } => 0,
            Command::Tick(_) | Command::Backfill(_) => V1,
        })
        .expiry(Command::Tick)
        .backfill(INDEXING, Command::Backfill)
        .adds_data(|command| matches!(command, Command::Put { .. } | Command::Backfill(_)))
}

/// Whether the index is complete in all groups.
///
/// # Errors
/// Fails if a group does not answer.
pub async fn is_indexed_everywhere(client: &Client<Inventory>) -> Result<bool, ReadError> {
    let mut indexed = SlotSet::default();
    for group in client.slots().await?.owners().into_keys() {
        let answer = client.group(group).read(Query::IndexedSlots, Consistency::Linearizable).await?;
        if let Answer::Slots(slots) = answer {
            indexed = &indexed | &slots;
        }
    }
    Ok(indexed == SlotSet::all())
}
