//! The database: one table for the service, and one for the library's records.

use std::io::{Read, Write};

use openraft_node::{Batch, DiskApp, Opening, Protocol, StateError, hash_of};
use redb::{Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition};

use crate::{Answer, Command, Query, Reply, rules};

const DATA: TableDefinition<&[u8], &[u8]> = TableDefinition::new("data");
const RECORDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");

/// The first byte of a snapshot. Then each key and each value follows its length.
const FORMAT: u8 = 1;

/// The database of one replica.
pub struct Locks(Database);

impl Locks {
    /// Opens the database with a cache of `cache_bytes`, or creates it.
    ///
    /// # Errors
    /// If redb fails.
    pub fn open(opening: &Opening, cache_bytes: usize) -> Result<Self, StateError> {
        let file = opening.directory.join("locks.redb");
        let locks = Self(Database::builder().set_cache_size(cache_bytes).create(file).map_err(failed)?);
        // A view can open only tables that exist.
        locks.change(|_, _| Ok(())).map(|()| locks)
    }

    /// Runs one transaction, and does not sync it.
    fn change(
        &self,
        work: impl FnOnce(&mut Table, &mut Table) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::None)?;
        work(
            &mut transaction.open_table(DATA).map_err(failed)?,
            &mut transaction.open_table(RECORDS).map_err(failed)?,
        )?;
        transaction.commit().map_err(failed)
    }
}

pub(crate) type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;

/// Tells the library which errors are damage.
pub(crate) fn failed(error: impl Into<redb::Error>) -> StateError {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error.into() {
        error @ redb::Error::Corrupted(_) => StateError::damaged(error),
        redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
            StateError::damaged(error)
        }
        error => error.into(),
    }
}

impl Protocol for Locks {
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;
}

impl DiskApp for Locks {
    type View = ReadTransaction;

    fn apply(&self, batch: Batch<'_, Self>) -> Result<(), StateError> {
        self.change(|data, records| {
            batch.history_cut().map_or(Ok(()), |cut| rules::pass_cut(data, cut))?;
            for (key, value) in batch.run(|log_id, command| rules::execute(data, log_id.index, command))? {
                match value {
                    Some(value) => records.insert(&key[..], &value[..]).map_err(failed)?,
                    None => records.remove(&key[..]).map_err(failed)?,
                };
            }
            Ok(())
        })
    }

    fn sync(&self) -> Result<(), StateError> {
        let mut transaction = self.0.begin_write()?;
        // Otherwise the start after a crash reads the whole file.
        transaction.set_quick_repair(true);
        transaction.commit().map_err(failed)
    }

    fn view(&self) -> Result<ReadTransaction, StateError> {
        Ok(self.0.begin_read()?)
    }

    fn records(view: &ReadTransaction) -> Result<Vec<(Vec<u8>, Vec<u8>)>, StateError> {
        let records = view.open_table(RECORDS).map_err(failed)?;
        let rows = records.iter().map_err(failed)?;
        rows.map(|row| row.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())).map_err(failed))
            .collect()
    }

    fn query(view: &ReadTransaction, query: Query) -> Result<Answer, StateError> {
        rules::answer(&view.open_table(DATA).map_err(failed)?, query)
    }

    fn snapshot(view: &ReadTransaction, out: &mut dyn Write) -> Result<(), StateError> {
        out.write_all(&[FORMAT])?;
        for row in view.open_table(DATA).map_err(failed)?.iter().map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            // Damage must not reach another node.
            rules::unseal(key.value(), value.value())?;
            for part in [key.value(), value.value()] {
                out.write_all(&u32::try_from(part.len())?.to_le_bytes())?;
                out.write_all(part)?;
            }
        }
        // No key is empty.
        Ok(out.write_all(&[0; 4])?)
    }

    fn hash(view: &ReadTransaction) -> Result<Option<u64>, StateError> {
        let mut hash = 0;
        for row in view.open_table(DATA).map_err(failed)?.iter().map_err(failed)? {
            let (key, value) = row.map_err(failed)?;
            hash = hash_of(&(hash, key.value(), rules::unseal(key.value(), value.value())?));
        }
        Ok(Some(hash))
    }

    fn restore(&self, input: &mut dyn Read) -> Result<(), StateError> {
        if read(input, 1)? != [FORMAT] {
            return Err(StateError::new("a newer lock-service has written this snapshot"));
        }
        let mut part =
            || read(input, 4).and_then(|length| read(input, u32::from_le_bytes(length[..].try_into()?)));
        self.change(|data, _| {
            loop {
                match part()? {
                    key if key.is_empty() => return Ok(()),
                    key => data.insert(&key[..], &part()?[..]).map_err(failed)?,
                };
            }
        })
    }
}

fn read(input: &mut dyn Read, length: u32) -> Result<Vec<u8>, StateError> {
    let mut bytes = vec![0; length as usize];
    Ok(input.read_exact(&mut bytes).map(|()| bytes)?)
}
