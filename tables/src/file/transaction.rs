//! The tables during a commit.

use std::iter::Peekable;
use std::ops::Bound::Included;

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::base::{Bytes, DATA_BYTES_ROW, FORMAT, FORMAT_ROW, HASH_ROW, TOTALS};
use super::pages::Pages;
use crate::error::Error;
use crate::layer::{Change, Layer, data_bytes};
use crate::span::{Direction, Span};
use crate::table::Name;

/// After this many new keys in a row, the following ones probably fall into the same gap between two stored
/// keys.
const STREAK_MIN: usize = 8;

pub(crate) struct Tables<'t> {
    transaction: &'t WriteTransaction,
    pages: &'t Pages,
    totals: redb::Table<'t, &'static str, u64>,
    data_bytes: u64,
}

pub(crate) struct OpenTable<'a, 't> {
    name: Name<'a>,
    table: redb::Table<'t, Bytes, Bytes>,
    tables: &'a mut Tables<'t>,
}

impl<'t> Tables<'t> {
    pub(super) fn new(transaction: &'t WriteTransaction, pages: &'t Pages) -> Result<Self, Error> {
        let totals = transaction.open_table(TOTALS).map_err(|error| pages.explain(error))?;
        let data_bytes =
            totals.get(DATA_BYTES_ROW).map_err(|error| pages.explain(error))?.map_or(0, |row| row.value());
        Ok(Self { transaction, pages, totals, data_bytes })
    }

    pub(crate) fn open<'a>(&'a mut self, name: Name<'a>) -> Result<OpenTable<'a, 't>, Error> {
        let table = self.transaction.open_table(TableDefinition::new(&name.to_string()));
        Ok(OpenTable { name, table: table.map_err(|error| self.pages.explain(error))?, tables: self })
    }

    pub(crate) fn apply(&mut self, layer: &Layer) -> Result<(), Error> {
        for (name, changes) in layer.tables() {
            let mut table = self.open(name)?;
            changes.deleted_ranges().try_for_each(|span| table.delete(&span))?;
            table.set_all(changes.range(Span::ALL, Direction::Up))?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self, hash: Option<u64>) -> Result<(), Error> {
        for (row, total) in
            [(FORMAT_ROW, Some(FORMAT)), (DATA_BYTES_ROW, Some(self.data_bytes)), (HASH_ROW, hash)]
        {
            let changed = match total {
                Some(total) => self.totals.insert(row, total),
                None => self.totals.remove(row),
            };
            changed.map_err(|error| self.pages.explain(error))?;
        }
        Ok(())
    }
}

impl OpenTable<'_, '_> {
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        self.replace(key, value).map(drop)
    }

    /// Applies changes in ascending key order. Rows that fall between the same two stored keys are inserted
    /// through a cursor, which builds each page only once.
    fn set_all<'r>(&mut self, changes: impl Iterator<Item = Change<'r>>) -> Result<(), Error> {
        let mut changes = changes.peekable();
        let mut streak = 0;
        let mut needed = STREAK_MIN;
        while let Some((key, value)) = changes.next() {
            let was_there = self.replace(key, value)?;
            streak = if was_there || value.is_none() { 0 } else { streak + 1 };
            if streak == needed {
                // A cursor costs more than an insertion, so it is tried less often where keys are scattered.
                let filled = self.fill_gap_after(key, &mut changes)?;
                streak = 0;
                needed = if filled < STREAK_MIN { 2 * needed } else { STREAK_MIN };
            }
        }
        Ok(())
    }

    /// Inserts the upcoming puts that sort before the first stored key after `last`. Returns their number.
    fn fill_gap_after<'r>(
        &mut self,
        last: &[u8],
        changes: &mut Peekable<impl Iterator<Item = Change<'r>>>,
    ) -> Result<usize, Error> {
        let pages = self.tables.pages;
        let mut count = 0;
        let mut cursor = self.table.upper_bound_mut(Included(last)).map_err(|error| pages.explain(error))?;
        let end =
            cursor.peek_next().map_err(|error| pages.explain(error))?.map(|(key, _)| key.value().to_vec());
        while let Some((key, Some(value))) =
            changes.next_if(|(key, value)| value.is_some() && end.as_deref().is_none_or(|end| *key < end))
        {
            cursor.insert_before(key, value).map_err(|error| pages.explain(error))?;
            self.tables.data_bytes += data_bytes(self.name, key, Some(value));
            count += 1;
        }
        cursor.close().map_err(|error| pages.explain(error))?;
        Ok(count)
    }

    /// Returns whether `key` had a value.
    fn replace(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, Error> {
        let old = match value {
            Some(value) => self.table.insert(key, value),
            None => self.table.remove(key),
        };
        let old = old.map_err(|error| self.tables.pages.explain(error))?;
        self.tables.data_bytes += data_bytes(self.name, key, value);
        self.tables.data_bytes -= data_bytes(self.name, key, old.as_ref().map(|old| old.value()));
        Ok(old.is_some())
    }

    fn delete(&mut self, span: &Span) -> Result<(), Error> {
        let deleted = self.table.retain_in(span.bounds(), |key, value| {
            self.tables.data_bytes -= data_bytes(self.name, key, Some(value));
            false
        });
        deleted.map_err(|error| self.tables.pages.explain(error))
    }
}
