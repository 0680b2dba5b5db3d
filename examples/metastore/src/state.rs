//! The replicated state: the commands, and what they do to the tables.

use std::time::Duration;

use openraft_node::tables::{Deadlines, Feed, Prefix, TableApp, Tick, TypedTable, View, Writer};
use openraft_node::{AppRequest, JsonText, LogId, Operation, Protocol, StateError};
use serde::{Deserialize, Serialize};

/// Each value with the revision of the write that set it.
pub(crate) const ROWS: TypedTable<String, (JsonText, u64)> = TypedTable::new("rows");
pub(crate) const COUNTERS: TypedTable<String, u64> = TypedTable::new("counters");
/// A key with its new value, or `None` if it was deleted.
pub(crate) const CHANGES: Feed<(String, Option<JsonText>)> = Feed::new("changes");
const DEADLINES: Deadlines<String> = Deadlines::new("deadlines");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put { key: String, value: JsonText, ttl: Option<Duration>, if_revision: Option<u64> },
    Delete { key: String },
    DeletePrefix { prefix: String },
    NextId { counter: String },
    Tick(Tick),
}

pub(crate) struct Metadata;

impl Protocol for Metadata {
    type Command = Command;
    /// The write's revision or the new id. `None` if a condition did not hold.
    type Reply = Option<u64>;
    type Query = String;
    type Answer = Option<(JsonText, u64)>;

    fn describe_request(request: AppRequest<'_, Command, String>) -> Operation {
        match request {
            AppRequest::Command(Command::Put { key, .. }) => Operation::new("put").key(key),
            AppRequest::Command(Command::Delete { key }) => Operation::new("delete").key(key),
            AppRequest::Command(Command::DeletePrefix { prefix }) => Operation::new("delete").prefix(prefix),
            AppRequest::Command(Command::NextId { counter }) => Operation::new("next id").key(counter),
            AppRequest::Command(Command::Tick(_)) => Operation::new("expire").unknown_keys(),
            AppRequest::Query(key) => Operation::new("get").key(key),
        }
    }
}

impl TableApp for Metadata {
    fn apply(
        &self,
        tables: &mut Writer,
        _: LogId<u64>,
        command: &Command,
    ) -> Result<Option<u64>, StateError> {
        match command {
            Command::Put { key, value, ttl, if_revision } => {
                let revision = ROWS.get(tables, key)?.map_or(0, |(_, revision)| revision);
                if if_revision.is_some_and(|expected| expected != revision) {
                    return Ok(None);
                }
                ROWS.put(tables, key, &(value.clone(), tables.version()))?;
                match ttl {
                    Some(ttl) => DEADLINES.set(tables, key, *ttl)?,
                    None => DEADLINES.cancel(tables, key)?,
                }
                CHANGES.emit(tables, &(key.clone(), Some(value.clone())))?;
            }
            Command::Delete { key } if ROWS.get(tables, key)?.is_none() => {}
            Command::Delete { key } => delete(tables, key.clone())?,
            Command::DeletePrefix { prefix } => {
                for row in ROWS.range(&View::clone(tables), Prefix(prefix)) {
                    let (key, _) = row?;
                    delete(tables, key)?;
                }
            }
            Command::NextId { counter } => {
                let id = COUNTERS.get(tables, counter)?.unwrap_or(0).checked_add(1);
                if let Some(id) = id {
                    COUNTERS.put(tables, counter, &id)?;
                }
                return Ok(id);
            }
            Command::Tick(tick) => DEADLINES.expire(tables, tick, delete)?,
        }
        Ok(Some(tables.version()))
    }

    fn query(tables: &View, key: String) -> Result<Self::Answer, StateError> {
        Ok(ROWS.get(tables, key)?)
    }
}

fn delete(tables: &mut Writer, key: String) -> Result<(), StateError> {
    ROWS.delete(tables, &key);
    DEADLINES.cancel(tables, &key)?;
    Ok(CHANGES.emit(tables, &(key, None))?)
}
