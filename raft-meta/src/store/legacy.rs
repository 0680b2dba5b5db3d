//! Reads the redb file of release 0.3.0, which a member copies into its tables at the first start.
//!
//! Each row is a [`checksum`] followed by a message. The index is not read, because the copy rebuilds it.

use std::io::ErrorKind;
use std::path::Path;

use openraft_node::StateError;
use openraft_node::tables::Writer as Tables;
use prost::Message;
use redb::{Database, Key, ReadTransaction, ReadableDatabase, TableDefinition};

use super::Head;
use super::snapshot::{Content, Row, restore};

pub(super) const FILE: &str = "meta.redb";

/// The first part of the key of an account.
pub(super) const USER: u8 = 0;
pub(super) const ROLE: u8 = 1;

type Rows<'a> = Box<dyn Iterator<Item = Result<Row, StateError>> + 'a>;

/// A CRC-32 of the parts of a row's key, with numbers in little-endian, and of its message.
pub(super) fn checksum(key: &[&[u8]], content: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    key.iter().chain([&content]).for_each(|part| sum.update(part));
    sum.finalize()
}

/// Returns the library's records.
#[allow(clippy::type_complexity)]
pub(super) fn copy_database(file: &Path, tables: &mut Tables) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
    let database = Database::builder().set_cache_size(4 << 20).set_check_integrity_on_open(true).open(file);
    let database = database.map_err(failed)?;
    let view = database.begin_read().map_err(failed)?;
    let events = rows::<(i64, u32)>(&view, "events", |(revision, position), row| {
        let kv = unseal(&[&revision.to_le_bytes(), &position.to_le_bytes()], row)?;
        Ok(Row { position, content: Some(Content::Event(kv)) })
    })?;
    let leases =
        rows::<i64>(
            &view,
            "leases",
            |id, row| Ok(Content::Lease(unseal(&[&id.to_le_bytes()], row)?).into()),
        )?;
    let members = rows::<u64>(&view, "members", |id, row| {
        Ok(Content::Member(unseal(&[&id.to_le_bytes()], row)?).into())
    })?;
    let accounts = rows::<(u8, &[u8])>(&view, "accounts", |(kind, name), row| match kind {
        USER => Ok(Content::User(unseal(&[&[kind], name], row)?).into()),
        _ => Ok(Content::Role(unseal(&[&[kind], name], row)?).into()),
    })?;
    let head = rows::<()>(&view, "head", |(), row| Ok(Content::Head(unseal(&[], row)?).into()))?.next();
    let head = head.unwrap_or_else(|| Err(StateError::damaged("the row that holds the revision is missing")));
    let used_bytes = restore(tables, &mut events.chain(leases).chain(members).chain(accounts).chain([head]))?;
    // redb gives a corrupt page a new checksum when it writes to it.
    if used_bytes != Head::read(tables)?.used_bytes {
        return Err(StateError::damaged("the size of its events does not match the recorded total"));
    }
    let records = view.open_table(TableDefinition::<&[u8], &[u8]>::new("records")).map_err(failed)?;
    let records = records.range_owned(..).map_err(failed)?;
    records
        .map(|row| row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())).map_err(failed))
        .collect()
}

fn rows<K: Key + 'static>(
    view: &ReadTransaction,
    table: &str,
    convert: fn(K::SelfType<'_>, &[u8]) -> Result<Row, StateError>,
) -> Result<Rows<'static>, StateError> {
    let rows = match view.open_table(TableDefinition::<K, &[u8]>::new(table)) {
        // The first programs had no users.
        Err(redb::TableError::TableDoesNotExist(_)) if table == "accounts" => {
            return Ok(Box::new(std::iter::empty()));
        }
        opened => opened.map_err(failed)?.range_owned(..).map_err(failed)?,
    };
    Ok(Box::new(
        rows.map(move |row| row.map_err(failed).and_then(|(key, row)| convert(key.value(), row.value()))),
    ))
}

fn unseal<M: Message + Default>(key: &[&[u8]], row: &[u8]) -> Result<M, StateError> {
    let intact =
        row.split_first_chunk().filter(|(stated, content)| **stated == checksum(key, content).to_le_bytes());
    let (_, content) = intact.ok_or_else(|| StateError::damaged("a row does not match its checksum"))?;
    M::decode(content).map_err(StateError::damaged)
}

/// Converts an error of redb, marking those that indicate corruption.
fn failed(error: impl Into<redb::Error>) -> StateError {
    use redb::Error::{Corrupted, Io, TableDoesNotExist, UpgradeRequired};
    const EIO: i32 = 5;
    match error.into() {
        Io(error)
            if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
                || error.raw_os_error() == Some(EIO) =>
        {
            StateError::damaged(error)
        }
        Io(error) => error.into(),
        error @ (Corrupted(_) | TableDoesNotExist(_) | UpgradeRequired(_)) => StateError::damaged(error),
        error => error.into(),
    }
}
