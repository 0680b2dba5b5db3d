//! Implements the commands and queries. The first byte of each key identifies the kind of row.

use std::io::{Read, Write};

use openraft_node::tables::{Migration, Table, TableApp, View, Writer};
use openraft_node::{AppRequest, HistoryCut, LogId, Operation, Protocol, StateError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Answer, Command, Event, Lock, Query, Reply, legacy};

pub(crate) const DATA: Table = Table::new("data");

const VALUE: u8 = b'v';
const LOCK: u8 = b'l';
const EVENT: u8 = b'e';
/// The number of the last event.
const COUNT: u8 = b'c';

const KEPT_EVENTS: u64 = 10_000;
const MAX_EVENTS_PER_ANSWER: usize = 1_000;

/// The application. It has no settings.
#[derive(Default)]
pub struct Rules;

impl Protocol for Rules {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn describe_request(request: AppRequest<'_, Command, Query>) -> Operation {
        match request {
            AppRequest::Command(Command::Set { name, value: Some(_), .. }) => Operation::new("set").key(name),
            AppRequest::Command(Command::Set { name, value: None, .. }) => Operation::new("delete").key(name),
            AppRequest::Command(Command::Acquire { name, .. }) => Operation::new("acquire").key(name),
            AppRequest::Command(Command::Release { name, .. }) => Operation::new("release").key(name),
            AppRequest::Command(Command::Expire { name, .. }) => Operation::new("expire").key(name),
            AppRequest::Command(Command::ExpireAll { locks }) => {
                locks.iter().fold(Operation::new("expire"), |operation, (name, _)| operation.key(name))
            }
            AppRequest::Query(Query::Get { name }) => Operation::new("get").key(name),
            AppRequest::Query(Query::Locks) => Operation::new("locks"),
            AppRequest::Query(Query::Events { .. }) => Operation::new("events"),
        }
    }
}

impl TableApp for Rules {
    fn apply(&self, tables: &mut Writer, log_id: LogId<u64>, command: &Command) -> Result<Reply, StateError> {
        use Command::{Acquire, Expire, ExpireAll, Release, Set};
        let name = match command {
            Set { name, .. } | Acquire { name, .. } | Release { name, .. } | Expire { name, .. } => name,
            ExpireAll { locks } => {
                for (name, renewed) in locks.iter().cloned() {
                    self.apply(tables, log_id, &Expire { name, renewed })?;
                }
                return Ok(Reply::Done);
            }
        };
        let lock: Option<Lock> = get(tables, LOCK, name)?;
        let current_token = lock.as_ref().map(|lock| lock.token);
        let last_renewed = lock.as_ref().map(|lock| lock.renewed);
        let (reply, event) = match command {
            Set { value, token, .. } if *token == current_token => {
                put(tables, VALUE, name, value.as_ref())?;
                (Reply::Done, Event::Set(name.clone()))
            }
            Acquire { holder, ttl_ms, .. } if lock.as_ref().is_none_or(|lock| lock.holder == *holder) => {
                let token = current_token.unwrap_or(log_id.index);
                let lock = Lock { holder: holder.clone(), token, ttl_ms: *ttl_ms, renewed: log_id.index };
                put(tables, LOCK, name, Some(&lock))?;
                (Reply::Granted { token }, Event::Locked(name.clone()))
            }
            Release { token, .. } if Some(*token) == current_token => unlock(tables, name),
            Expire { renewed, .. } if Some(*renewed) == last_renewed => unlock(tables, name),
            _ => return Ok(Reply::Refused { lock }),
        };
        let number = get::<u64>(tables, COUNT, [])?.unwrap_or(0) + 1;
        put(tables, COUNT, [], Some(&number))?;
        put(tables, EVENT, number.to_be_bytes(), Some(&event))?;
        tables.delete(DATA, key(EVENT, number.saturating_sub(KEPT_EVENTS).to_be_bytes()));
        Ok(reply)
    }

    fn query(tables: &View, query: Query) -> Result<Answer, StateError> {
        Ok(match query {
            Query::Get { name } => Answer::Value(get(tables, VALUE, name)?),
            Query::Locks => Answer::Locks(locks(tables)?),
            Query::Events { after } => {
                Answer::Events(events(tables, after.saturating_add(1), MAX_EVENTS_PER_ANSWER)?)
            }
        })
    }

    /// After a restore or recovery, watchers may have seen events that were lost. So the numbering continues
    /// above those, and every watcher notices the gap.
    fn pass_cut(&self, tables: &mut Writer, cut: HistoryCut) -> Result<(), StateError> {
        // A surviving lock may have had later holders. Its holder learns the new token on renewal.
        for (name, lock) in locks(tables)? {
            put(tables, LOCK, name, Some(&Lock { token: cut.resumed_at, ..lock }))?;
        }
        // New events only evict those after the gap, so trim the older ones here.
        if let Some((last, _)) = events(tables, 0, usize::MAX)?.iter().nth_back(KEPT_EVENTS as usize) {
            tables.delete_range(DATA, key(EVENT, [])..=key(EVENT, last.to_be_bytes()));
        }
        put(tables, COUNT, [], Some(&cut.resumed_at))
    }

    fn snapshot(tables: &View, out: &mut dyn Write) -> Result<(), StateError> {
        legacy::snapshot(tables, out)
    }

    fn restore(&self, tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
        legacy::restore(tables, input)
    }

    fn hash(tables: &View) -> Result<Option<u64>, StateError> {
        legacy::hash(tables).map(Some)
    }

    fn migration(&self) -> Option<Migration> {
        Some(Migration::new("locks.redb", legacy::copy_database))
    }
}

fn unlock(tables: &mut Writer, name: &str) -> (Reply, Event) {
    tables.delete(DATA, key(LOCK, name));
    (Reply::Done, Event::Unlocked(name.to_owned()))
}

fn locks(tables: &View) -> Result<Vec<(String, Lock)>, StateError> {
    let mut locks = Vec::new();
    for row in list(tables, LOCK, []) {
        let (name, lock) = row?;
        locks.push((String::from_utf8(name)?, lock));
    }
    Ok(locks)
}

fn events(tables: &View, first: u64, limit: usize) -> Result<Vec<(u64, Event)>, StateError> {
    let mut events = Vec::new();
    for row in list(tables, EVENT, first.to_be_bytes()).take(limit) {
        let (number, event) = row?;
        events.push((u64::from_be_bytes(number[..].try_into()?), event));
    }
    Ok(events)
}

fn key(kind: u8, name: impl AsRef<[u8]>) -> Vec<u8> {
    [&[kind], name.as_ref()].concat()
}

fn get<T: DeserializeOwned>(
    tables: &View,
    kind: u8,
    name: impl AsRef<[u8]>,
) -> Result<Option<T>, StateError> {
    Ok(tables.get(DATA, key(kind, name))?.map(|value| postcard::from_bytes(&value)).transpose()?)
}

fn list<T: DeserializeOwned>(
    tables: &View,
    kind: u8,
    first: impl AsRef<[u8]>,
) -> impl Iterator<Item = Result<(Vec<u8>, T), StateError>> {
    tables.range(DATA, key(kind, first)..key(kind + 1, [])).map(|row| {
        let (key, value) = row?;
        Ok((key[1..].to_vec(), postcard::from_bytes(&value)?))
    })
}

/// Stores a value, or deletes it.
fn put(
    tables: &mut Writer,
    kind: u8,
    name: impl AsRef<[u8]>,
    value: Option<&impl Serialize>,
) -> Result<(), StateError> {
    match value {
        Some(value) => tables.put(DATA, key(kind, name), postcard::to_vec(value)?),
        None => tables.delete(DATA, key(kind, name)),
    }
    Ok(())
}
