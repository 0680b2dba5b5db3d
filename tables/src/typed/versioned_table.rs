//! `VersionedTable`: a typed table whose rows are written in the form of the group's application version.

use std::marker::PhantomData;

use super::Slotted;
use super::key::{self, AsKey, TableKey, TypedRange};
use super::table::{Ends, decode_key, naming_row};
use super::versioned::{Versioned, decode, encode};
use crate::error::Error;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

/// A [`TypedTable`](super::TypedTable) whose values can gain fields. It reads the rows of all earlier releases,
/// and writes the form of the group's [application version](Writer::app_version). Until that is raised, its writes
/// are byte for byte those of the previous release.
///
/// To convert a `TypedTable`, keep its name and key type, and make its value type the [`First`](Versioned::First)
/// of `V`. No row needs to be rewritten. See `docs/changing-a-service.md`.
pub struct VersionedTable<'a, K, V> {
    pub(super) table: Table<'a>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> VersionedTable<'static, K, V> {
    /// Declares the table `name`. Its rows are those of [`Table::new`] with that name.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self { table: Table::new(name), types: PhantomData }
    }
}

impl<K, V> Slotted<VersionedTable<'_, K, V>> {
    /// The rows of one routing key. Pass the key by reference, as in `.of(&id.to_be_bytes())`.
    pub fn of(self, routing_key: &(impl AsRef<[u8]> + ?Sized)) -> VersionedTable<'_, K, V> {
        VersionedTable { table: Table::slotted(self.0).of(routing_key), types: PhantomData }
    }
}

impl<K: TableKey, V: Versioned> Slotted<VersionedTable<'_, K, V>> {
    /// Decodes the stored bytes of a row's key and value, such as those of a `ListedRow`.
    ///
    /// # Errors
    /// Fails if either does not have this table's type.
    pub fn decode(self, key: &[u8], value: &[u8]) -> Result<(K, V), Error> {
        let table = self.of("").table;
        Ok((decode_key(table, key)?, decode(table, value)?))
    }
}

impl<'a, K: TableKey, V: Versioned> VersionedTable<'a, K, V> {
    /// Returns the value of `key`, if it has one.
    ///
    /// # Errors
    /// Like [`View::get`]. Also fails if the value does not decode.
    pub fn get(self, tables: &View, key: impl AsKey<K>) -> Result<Option<V>, Error> {
        let key = key::encode(&key);
        tables.get(self.table, &key)?.map(|value| decode_row(self.table, &key, &value)).transpose()
    }

    /// Returns the rows of a range in order, like [`TypedTable::range`](super::TypedTable::range).
    #[doc(alias = "scan")]
    pub fn range<'v, R: TypedRange<K>>(
        self,
        tables: &'v View,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = Result<(K, V), Error>> + use<'v, K, V, R>
    where
        'a: 'v,
    {
        let table: Table<'v> = self.table;
        tables.range(table, Ends(keys.encoded())).map(move |row| {
            let (key, value) = row?;
            Ok((decode_key(table, &key)?, decode_row(table, &key, &value)?))
        })
    }

    /// Sets the value of `key`. **Fields from above the group's [application version](Writer::app_version) are not
    /// stored**, so a command that must not lose one should check that version first.
    ///
    /// # Errors
    /// Fails if the value cannot be encoded, and in debug builds, if it cannot be decoded again. Also fails in an import
    /// without a [version](Writer::set_import_version), and in a custom `restore`, which cannot know its group's.
    pub fn put(self, tables: &mut Writer, key: impl AsKey<K>, value: &V) -> Result<(), Error> {
        let app_version = tables.version_of_rows().ok_or_else(|| version_unknown(self.table))?;
        let bytes = encode(self.table, value, app_version)?;
        if tables.verifies_encodings() {
            decode::<V>(self.table, &bytes)?;
        }
        tables.put(self.table, key::encode(&key), bytes);
        Ok(())
    }

    /// Deletes `key`, if it is there.
    pub fn delete(self, tables: &mut Writer, key: impl AsKey<K>) {
        tables.delete(self.table, key::encode(&key));
    }

    /// Deletes all keys of a range, without reading them.
    pub fn delete_range(self, tables: &mut Writer, keys: impl TypedRange<K>) {
        tables.delete_range(self.table, Ends(keys.encoded()));
    }
}

/// Decodes a value. The error names the row.
pub(super) fn decode_row<V: Versioned>(table: Table<'_>, key: &[u8], value: &[u8]) -> Result<V, Error> {
    decode(table, value).map_err(|error| naming_row(&error, table, key))
}

fn version_unknown(table: Table<'_>) -> Error {
    Error::other(format_args!(
        "table {} is versioned: in an import, call `Writer::set_import_version` first. Its snapshots need the default format",
        table.name.1
    ))
}
