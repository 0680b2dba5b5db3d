//! `Base`: the file after one commit, for views.

use std::iter;
use std::sync::Arc;

use redb::{AccessGuard, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, TableHandle};

use super::{Database, usage};
use crate::error::Error;
use crate::span::{Direction, Span};
use crate::table::{Name, OwnedName};
use crate::view::Sizes;

pub(super) type Bytes = &'static [u8];

/// Numbers that describe the other tables, by the names below.
pub(super) const TOTALS: TableDefinition<'_, &str, u64> = TableDefinition::new("totals");
/// Its value is [`FORMAT`].
pub(super) const FORMAT_ROW: &str = "format";
pub(super) const FORMAT: u64 = 1;
pub(super) const DATA_BYTES_ROW: &str = "data_bytes";
/// It is missing if there is no hash.
pub(super) const HASH_ROW: &str = "hash";

pub(super) fn newer_release_error() -> Error {
    Error::other("the tables were written by a newer release of the library: run that release")
}

/// All its tables are open, so a read begins no transaction.
pub(crate) struct Base {
    /// In the order of their names.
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
    /// The last commit. No other may be under way.
    pub(crate) fn base(self: &Arc<Self>) -> Result<Base, Error> {
        let pages = &self.pages;
        let transaction = self.redb.begin_read().map_err(|error| pages.explain(error))?;
        let totals = transaction.open_table(TOTALS).map_err(|error| pages.explain(error))?;
        let total =
            |row| Ok(totals.get(row).map_err(|error| pages.explain(error))?.map(|total| total.value()));
        if total(FORMAT_ROW)? != Some(FORMAT) {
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
        tables.sort_by(|(one, _), (other, _)| one.cmp(other));
        let allocated =
            pages.device.allocated_bytes().map_err(|error| pages.failed_in("measuring", &error))?;
        // A file system may compress the file.
        let (in_use, held) = usage::bytes_in_use(pages)?;
        let (in_use, free) = (in_use.min(allocated), allocated.saturating_sub(in_use + held));
        let sizes = Sizes { allocated, in_use, free, data: total(DATA_BYTES_ROW)?.unwrap_or(0) };
        Ok(Base { tables, hash: total(HASH_ROW)?, sizes, database: self.clone() })
    }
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
        self.tables.binary_search_by(|(other, _)| other.get().cmp(&name)).ok().map(|at| &self.tables[at].1)
    }

    pub(crate) fn get(&self, name: Name<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let Some(table) = self.table(name) else { return Ok(None) };
        let value = table.get(key).map_err(|error| self.database.pages.explain(error))?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    /// `span` must not be empty. It ends after its first error.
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
            range.take_if(|_| row.is_err());
            Some(
                row.map(|(key, value)| StoredRow(key, value))
                    .map_err(|error| self.database.pages.explain(error)),
            )
        })
    }
}
