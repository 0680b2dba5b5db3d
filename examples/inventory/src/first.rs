//! The first release. It makes no provision for a second one.

use openraft_node::tables::{Slotted, TableApp, TypedTable, View, Writer};
use openraft_node::{Key, Keys, LogId, Protocol, StateError};
use serde::{Deserialize, Serialize};

use crate::program::Builder;

const ITEMS: Slotted<TypedTable<String, Item>> = Slotted::new("items");

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// Empty if nobody owns the item.
    pub owner: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Put { warehouse: String, name: String, owner: String },
    Delete { warehouse: String, name: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Query {
    Get { warehouse: String, name: String },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Item(Option<Item>),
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
    }
}

fn key_of_query(Query::Get { warehouse, .. }: &Query) -> Option<Key> {
    Some(Key::of(warehouse))
}

impl TableApp for Inventory {
    fn apply(&self, tables: &mut Writer, _: LogId<u64>, command: &Command) -> Result<(), StateError> {
        match command {
            Command::Put { warehouse, name, owner } => {
                ITEMS.of(warehouse).put(tables, name, &Item { owner: owner.clone() })?;
            }
            Command::Delete { warehouse, name } => ITEMS.of(warehouse).delete(tables, name),
        }
        Ok(())
    }

    fn query(tables: &View, Query::Get { warehouse, name }: Query) -> Result<Answer, StateError> {
        Ok(Answer::Item(ITEMS.of(&warehouse).get(tables, name)?))
    }
}

/// Adds this release's settings to a node.
pub fn configure(builder: Builder<Inventory>) -> Builder<Inventory> {
    builder.serve_clients().adds_data(|command| matches!(command, Command::Put { .. }))
}
