//! The formats of release 0.3.0, which kept the state in redb. Its nodes exchange snapshots with current ones.
//!
//! In that release, each value is prefixed with a checksum. A snapshot is a format byte, followed by
//! length-prefixed keys and values.

use std::io::{ErrorKind, Read, Write};
use std::path::Path;

use openraft_node::tables::{View, Writer};
use openraft_node::{StateError, hash_of};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use crate::rules::DATA;

const FORMAT: u8 = 1;

pub(crate) fn snapshot(tables: &View, out: &mut dyn Write) -> Result<(), StateError> {
    out.write_all(&[FORMAT])?;
    for row in tables.range(DATA, ..) {
        let (key, value) = row?;
        for part in [&key, &[&checksum(&key, &value), &value[..]].concat()] {
            out.write_all(&u32::try_from(part.len())?.to_le_bytes())?;
            out.write_all(part)?;
        }
    }
    // An empty key marks the end, because real keys are never empty.
    Ok(out.write_all(&[0; 4])?)
}

pub(crate) fn restore(tables: &mut Writer, input: &mut dyn Read) -> Result<(), StateError> {
    if read(input, 1)? != [FORMAT] {
        return Err(StateError::new("this snapshot was written by a newer lock-service"));
    }
    while let key = read_length_prefixed(input)?
        && !key.is_empty()
    {
        tables.put(DATA, &key, unseal(&key, &read_length_prefixed(input)?)?);
    }
    Ok(())
}

pub(crate) fn hash(tables: &View) -> Result<u64, StateError> {
    let mut hash = 0;
    for row in tables.range(DATA, ..) {
        let (key, value) = row?;
        hash = hash_of(&(hash, &key[..], &value[..]));
    }
    Ok(hash)
}

/// Copies the application's data from a redb file into `tables`, and returns the library's records.
#[allow(clippy::type_complexity)]
pub(crate) fn copy_database(file: &Path, tables: &mut Writer) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
    let database = Database::builder().set_cache_size(4 << 20).set_check_integrity_on_open(true).open(file);
    let database = database.map_err(failed)?;
    let mut records = Vec::new();
    let view = database.begin_read().map_err(failed)?;
    for name in ["data", "records"] {
        let table = view.open_table(TableDefinition::<&[u8], &[u8]>::new(name)).map_err(failed)?;
        for row in table.iter().map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            match name {
                "data" => tables.put(DATA, key.value(), unseal(key.value(), value.value())?),
                _ => records.push((key.value().to_vec(), value.value().to_vec())),
            }
        }
    }
    Ok(records)
}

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

fn read(input: &mut dyn Read, length: u32) -> Result<Vec<u8>, StateError> {
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_length_prefixed(input: &mut dyn Read) -> Result<Vec<u8>, StateError> {
    let length = u32::from_le_bytes(read(input, 4)?[..].try_into()?);
    read(input, length)
}

/// Verifies and strips the checksum of a value.
fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Result<&'a [u8], StateError> {
    match sealed.split_first_chunk() {
        Some((stored, value)) if *stored == checksum(key, value) => Ok(value),
        _ => Err(StateError::damaged("a value does not match its checksum")),
    }
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    (crc32fast::hash(key) ^ crc32fast::hash(value)).to_le_bytes()
}
