//! `Base`: a read-only snapshot of the file as of one commit. Views read from it.

use std::iter;
use std::sync::Arc;

use redb::{AccessGuard, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

use super::pages::Pages;
use super::{Database, usage};
use crate::error::Error;
use crate::span::{Direction, Span};
use crate::table::{Name, OwnedName};
use crate::view::Sizes;

pub(super) type Bytes = &'static [u8];

/// Metadata about the other tables. Its keys are the constants below.
pub(super) const TOTALS: TableDefinition<'_, &str, u64> = TableDefinition::new("totals");
/// Its value is [`FORMAT`].
pub(super) const FORMAT_ROW: &str = "format";
pub(super) const FORMAT: u64 = 1;
pub(super) const DATA_BYTES_ROW: &str = "data_bytes";
/// Absent if the tables have no hash.
pub(super) const HASH_ROW: &str = "hash";

pub(super) fn newer_release_error() -> Error {
    Error::other("the tables were written by a newer release of the library: run that release")
}

/// All of its tables are already open, so a read does not need to begin a transaction.
pub(crate) struct Base {
    /// Sorted by name.
    tables: Vec<(OwnedName, ReadOnlyTable<Bytes, Bytes>)>,
    pub(crate) hash: Option<u64>,
    pub(crate) sizes: Sizes,
    database: Arc<Database>,
}

pub(crate) struct StoredRow<'a>(AccessGuard<'a, Bytes>, AccessGuard<'a, Bytes>);

impl StoredRow<'_> {
    pub(crate) fn key(&self) -> &[u8] {
        self.0.value()
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.1.value()
    }
}

impl Database {
    /// Opens the last commit for reading. No other commit may be in progress.
    pub(crate) fn base(self: &Arc<Self>) -> Result<Base, Error> {
        let pages = &self.pages;
        let transaction = self.redb.begin_read().map_err(|error| pages.explain(error))?;
        let totals = transaction.open_table(TOTALS).map_err(|error| pages.explain(error))?;
        if read_total(&totals, FORMAT_ROW, pages)? != Some(FORMAT) {
            return Err(newer_release_error());
        }
        let mut tables = Vec::new();
        for handle in transaction.list_tables().map_err(|error| pages.explain(error))? {
            if handle.name() != TOTALS.name() {
                let name = Name::parse(handle.name()).ok_or_else(newer_release_error)?.owned();
                let table = transaction.open_table(TableDefinition::new(handle.name()));
                tables.push((name, table.map_err(|error| pages.explain(error))?));
            }
        }
        tables.sort_by(|(left, _), (right, _)| left.cmp(right));
        let allocated =
            pages.device.allocated_bytes().map_err(|error| pages.failed_in("measuring", &error))?;
        let (in_use, retained) = usage::bytes_in_use(pages)?;
        let sizes = Sizes {
            allocated,
            // The pages can exceed the allocated size if the file system compresses the file.
            in_use: in_use.min(allocated),
            free: allocated.saturating_sub(in_use + retained),
            data: read_total(&totals, DATA_BYTES_ROW, pages)?.unwrap_or(0),
        };
        let hash = read_total(&totals, HASH_ROW, pages)?;
        Ok(Base { tables, hash, sizes, database: self.clone() })
    }
}

fn read_total(
    totals: &ReadOnlyTable<&'static str, u64>,
    row: &str,
    pages: &Pages,
) -> Result<Option<u64>, Error> {
    let total = totals.get(row).map_err(|error| pages.explain(error))?;
    Ok(total.map(|total| total.value()))
}

impl Base {
    pub(crate) fn without_rows(&self) -> Self {
        Self { tables: Vec::new(), hash: None, sizes: Sizes::default(), database: self.database.clone() }
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.database.pages.check()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = Name<'_>> {
        self.tables.iter().map(|(name, _)| name.get())
    }

    fn table(&self, name: Name<'_>) -> Option<&ReadOnlyTable<Bytes, Bytes>> {
        let index = self.tables.binary_search_by(|(other, _)| other.get().cmp(&name)).ok()?;
        Some(&self.tables[index].1)
    }

    pub(crate) fn get(&self, name: Name<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(table) = self.table(name) else { return Ok(None) };
        let value = table.get(key).map_err(|error| self.database.pages.explain(error))?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    /// `span` must not be empty. The iterator ends after its first error.
    pub(crate) fn scan<'a>(
        &'a self,
        name: Name<'_>,
        span: &Span,
        direction: Direction,
    ) -> impl Iterator<Item = Result<StoredRow<'a>, Error>> + use<'a> {
        let mut range = self.table(name).map(|table| table.range(span.bounds()));
        iter::from_fn(move || {
            let row = match range.as_mut()? {
                Ok(rows) => direction.next(rows)?,
                Err(_) => Err(range.take()?.err()?),
            };
            if row.is_err() {
                range = None;
            }
            Some(
                row.map(|(key, value)| StoredRow(key, value))
                    .map_err(|error| self.database.pages.explain(error)),
            )
        })
    }
}
