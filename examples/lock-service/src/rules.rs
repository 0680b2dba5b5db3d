//! What commands and queries do. The first byte of a key says what it is for.

use openraft_node::{HistoryCut, StateError};
use redb::ReadableTable;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::{Table, failed};
use crate::{Answer, Command, Event, Lock, Query, Reply};

const VALUE: u8 = b'v';
const LOCK: u8 = b'l';
const EVENT: u8 = b'e';
/// The number of the last event.
const COUNT: u8 = b'c';

const KEPT_EVENTS: u64 = 10_000;
const EVENTS_IN_AN_ANSWER: usize = 1_000;

pub(crate) fn execute(data: &mut Table, index: u64, command: &Command) -> Result<Reply, StateError> {
    use Command::{Acquire, Expire, Release, Set};
    let (Set { name, .. } | Acquire { name, .. } | Release { name, .. } | Expire { name, .. }) = command;
    let lock: Option<Lock> = get(data, LOCK, name)?;
    let (held_with, last_renewed) = lock.as_ref().map(|lock| (lock.token, lock.renewed)).unzip();
    let (reply, event) = match command {
        Set { value, token, .. } if *token == held_with => {
            put(data, VALUE, name, value.as_ref())?;
            (Reply::Done, Event::Set(name.clone()))
        }
        Acquire { holder, ttl_ms, .. } if lock.as_ref().is_none_or(|lock| lock.holder == *holder) => {
            let token = held_with.unwrap_or(index);
            put(
                data,
                LOCK,
                name,
                Some(&Lock { holder: holder.clone(), token, ttl_ms: *ttl_ms, renewed: index }),
            )?;
            (Reply::Granted { token }, Event::Locked(name.clone()))
        }
        Release { token, .. } if Some(*token) == held_with => unlock(data, name)?,
        Expire { renewed, .. } if Some(*renewed) == last_renewed => unlock(data, name)?,
        _ => return Ok(Reply::Refused { lock }),
    };
    let number = get::<u64>(data, COUNT, [])?.unwrap_or(0) + 1;
    put(data, COUNT, [], Some(&number))?;
    put(data, EVENT, number.to_be_bytes(), Some(&event))?;
    put(data, EVENT, number.saturating_sub(KEPT_EVENTS).to_be_bytes(), None::<&Event>)?;
    Ok(reply)
}

/// After a restore or a recovery, watchers may know the numbers of events that are lost. So the numbers go on above
/// them, and each watcher notices the gap.
pub(crate) fn pass_cut(data: &mut Table, cut: HistoryCut) -> Result<(), StateError> {
    // A lock that is kept may have had later holders. Its holder learns the new token when it renews the lock.
    let locks: Vec<(Vec<u8>, Lock)> = list(data, LOCK, &[], usize::MAX, |name| Ok(name.to_vec()))?;
    for (name, lock) in locks {
        put(data, LOCK, name, Some(&Lock { token: cut.resumed_at, ..lock }))?;
    }
    // New events push out only those after the gap.
    let kept: Vec<(u64, Event)> = list(data, EVENT, &[], usize::MAX, event_number)?;
    for (number, _) in kept.iter().rev().skip(KEPT_EVENTS as usize) {
        put(data, EVENT, number.to_be_bytes(), None::<&Event>)?;
    }
    put(data, COUNT, [], Some(&cut.resumed_at))
}

fn event_number(key: &[u8]) -> Result<u64, StateError> {
    Ok(u64::from_be_bytes(key.try_into()?))
}

fn unlock(data: &mut Table, name: &str) -> Result<(Reply, Event), StateError> {
    put(data, LOCK, name, None::<&Lock>).map(|()| (Reply::Done, Event::Unlocked(name.to_owned())))
}

pub(crate) fn answer(data: &impl Data, query: Query) -> Result<Answer, StateError> {
    Ok(match query {
        Query::Get { name } => Answer::Value(get(data, VALUE, name)?),
        Query::Locks => {
            Answer::Locks(list(data, LOCK, &[], usize::MAX, |key| Ok(String::from_utf8(key.to_vec())?))?)
        }
        Query::Events { after } => {
            let first = after.saturating_add(1).to_be_bytes();
            Answer::Events(list(data, EVENT, &first, EVENTS_IN_AN_ANSWER, event_number)?)
        }
    })
}

/// The table of a write or of a view.
pub(crate) trait Data: ReadableTable<&'static [u8], &'static [u8]> {}
impl<T: ReadableTable<&'static [u8], &'static [u8]>> Data for T {}

fn get<T: DeserializeOwned>(
    data: &impl Data,
    kind: u8,
    name: impl AsRef<[u8]>,
) -> Result<Option<T>, StateError> {
    let key = [&[kind], name.as_ref()].concat();
    let found = data.get(&key[..]).map_err(failed)?;
    found.map(|value| Ok(postcard::from_bytes(unseal(&key, value.value())?)?)).transpose()
}

fn list<K, T: DeserializeOwned>(
    data: &impl Data,
    kind: u8,
    first: &[u8],
    most: usize,
    name: impl Fn(&[u8]) -> Result<K, StateError>,
) -> Result<Vec<(K, T)>, StateError> {
    let rows = data.range(&[&[kind], first].concat()[..]..&[kind + 1][..]).map_err(failed)?.take(most);
    rows.map(|row| {
        let (key, value) = row.map_err(failed)?;
        let value = postcard::from_bytes(unseal(key.value(), value.value())?)?;
        Ok((name(&key.value()[1..])?, value))
    })
    .collect()
}

/// Stores a value, or deletes it. redb does not check its pages when it reads them, so each value gets a checksum.
fn put(
    data: &mut Table,
    kind: u8,
    name: impl AsRef<[u8]>,
    value: Option<&impl Serialize>,
) -> Result<(), StateError> {
    let key = [&[kind], name.as_ref()].concat();
    match value.map(postcard::to_stdvec).transpose()? {
        Some(value) => {
            data.insert(&key[..], &[&checksum(&key, &value), &value[..]].concat()[..]).map_err(failed)?
        }
        None => data.remove(&key[..]).map_err(failed)?,
    };
    Ok(())
}

pub(crate) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Result<&'a [u8], StateError> {
    let whole = sealed.split_first_chunk().filter(|(stated, value)| **stated == checksum(key, value));
    Ok(whole.ok_or_else(|| StateError::damaged("a value does not match its checksum"))?.1)
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    (crc32fast::hash(key) ^ crc32fast::hash(value)).to_le_bytes()
}
