//! The tables during a commit.

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::base::{Bytes, DATA_BYTES_ROW, FORMAT, FORMAT_ROW, HASH_ROW, TOTALS};
use super::pages::Pages;
use crate::error::Error;
use crate::layer::{Layer, data_bytes};
use crate::span::Span;
use crate::table::Name;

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
            changes.rows.iter().try_for_each(|(key, value)| table.set(key, value.as_deref()))?;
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
        let old = match value {
            Some(value) => self.table.insert(key, value),
            None => self.table.remove(key),
        };
        let old = old.map_err(|error| self.tables.pages.explain(error))?;
        self.tables.data_bytes += data_bytes(self.name, key, value);
        self.tables.data_bytes -= data_bytes(self.name, key, old.as_ref().map(|old| old.value()));
        Ok(())
    }

    fn delete(&mut self, span: &Span) -> Result<(), Error> {
        let deleted = self.table.retain_in(span.bounds(), |key, value| {
            self.tables.data_bytes -= data_bytes(self.name, key, Some(value));
            false
        });
        deleted.map_err(|error| self.tables.pages.explain(error))
    }
}
