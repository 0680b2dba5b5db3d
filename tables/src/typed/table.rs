//! `TypedTable`: rows with a key type and a value type.

use std::any::type_name;
use std::marker::PhantomData;

use openraft_adapters::codec::{NOT_SELF_DESCRIBING, decode_value, try_encode_value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Slotted;
use super::key::{self, AsKey, TableKey, TypedRange};
use crate::error::Error;
use crate::span::KeyRange;
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

/// A [`Table`] with [keys](TableKey) of type `K` in their natural order, and values of any serde type `V`.
///
/// Values are encoded with postcard, which stores neither names nor types. So never change `V` once it has
/// rows, except by adding variants at the end of an enum. To add a field, turn the table into a
/// [`VersionedTable`](super::VersionedTable). Wrap a self-describing value, such as a `serde_json::Value`, in
/// `Json`.
///
/// ```
/// use openraft_tables::{Error, Pool, Prefix, Store, TypedTable};
///
/// const PORTS: TypedTable<(String, u32), u16> = TypedTable::new("ports");
///
/// # let dir = tempfile::tempdir().unwrap();
/// # let store = Store::open(dir.path(), &Pool::default(), 1 << 20)?;
/// store.write(|tables| PORTS.put(tables, ("db", 7), &5432))?;
/// let view = store.view();
/// assert_eq!(PORTS.get(&view, ("db", 7))?, Some(5432));
/// assert_eq!(PORTS.range(&view, Prefix(("db",))).count(), 1);
/// # Ok::<(), Error>(())
/// ```
pub struct TypedTable<'a, K, V> {
    pub(super) table: Table<'a>,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> TypedTable<'static, K, V> {
    /// Declares the table `name`. Its rows are those of [`Table::new`] with that name.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self::over(Table::new(name))
    }
}

impl<K, V> Slotted<TypedTable<'_, K, V>> {
    /// The rows of one routing key. Pass the key by reference, as in `.of(&id.to_be_bytes())`.
    pub fn of(self, routing_key: &(impl AsRef<[u8]> + ?Sized)) -> TypedTable<'_, K, V> {
        TypedTable::over(Table::slotted(self.0).of(routing_key))
    }
}

impl<K: TableKey, V: DeserializeOwned> Slotted<TypedTable<'_, K, V>> {
    /// Decodes the stored bytes of a row's key and value, such as those of a `ListedRow`.
    ///
    /// # Errors
    /// Fails if either does not have this table's type.
    pub fn decode(self, key: &[u8], value: &[u8]) -> Result<(K, V), Error> {
        let table = self.of("").table;
        Ok((decode_key(table, key)?, decode(table, value)?))
    }
}

impl<'a, K, V> TypedTable<'a, K, V> {
    pub(super) const fn over(table: Table<'a>) -> Self {
        Self { table, types: PhantomData }
    }
}

impl<'a, K: TableKey, V: Serialize + DeserializeOwned> TypedTable<'a, K, V> {
    /// Returns the value of `key`, if it has one.
    ///
    /// # Errors
    /// Like [`View::get`]. Also fails if the value does not decode.
    pub fn get(self, tables: &View, key: impl AsKey<K>) -> Result<Option<V>, Error> {
        let key = key::encode(&key);
        tables.get(self.table, &key)?.map(|value| decode_row(self.table, &key, &value)).transpose()
    }

    /// Returns the rows of a range in order. Use [`rev`](Iterator::rev) to start from the end. A row that
    /// does not decode is an error.
    ///
    /// To read in pages, start each one after the last key of the previous one:
    ///
    /// ```
    /// use std::ops::Bound::{Excluded, Unbounded};
    ///
    /// use openraft_tables::{Error, TypedTable, View};
    ///
    /// const SIZES: TypedTable<String, u64> = TypedTable::new("sizes");
    ///
    /// fn page(tables: &View, after: Option<&str>) -> Result<Vec<(String, u64)>, Error> {
    ///     let start = after.map_or(Unbounded, Excluded);
    ///     SIZES.range(tables, (start, Unbounded)).take(100).collect()
    /// }
    /// ```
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

    /// Sets the value of `key`.
    ///
    /// # Errors
    /// Fails if postcard cannot encode the value, and in debug builds, if it cannot decode it again.
    pub fn put(self, tables: &mut Writer, key: impl AsKey<K>, value: &V) -> Result<(), Error> {
        let value = encode(tables, self.table, value)?;
        tables.put(self.table, key::encode(&key), value);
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

pub(super) struct Ends(pub(super) (Vec<u8>, Option<Vec<u8>>));

impl KeyRange for Ends {
    fn ends(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        self.0.clone()
    }
}

pub(super) fn decode_key<K: TableKey>(table: Table<'_>, bytes: &[u8]) -> Result<K, Error> {
    let name = table.name.1;
    let expected = type_name::<K>();
    key::decode(bytes).ok_or_else(|| {
        Error::other(format_args!(
            "a key in table {name} cannot be decoded as {expected}: has its type changed? {}",
            describe_row(table, bytes)
        ))
    })
}

/// Also checks that the value decodes again, in debug builds and outside commands.
pub(super) fn encode<V: Serialize + DeserializeOwned>(
    tables: &Writer,
    table: Table<'_>,
    value: &V,
) -> Result<Vec<u8>, Error> {
    let bytes =
        try_encode_value(value).map_err(|cause| unsuitable(table, "encoded", type_name::<V>(), &cause))?;
    if tables.verifies_encodings() {
        decode::<V>(table, &bytes)?;
    }
    Ok(bytes)
}

pub(super) fn decode<V: DeserializeOwned>(table: Table<'_>, bytes: &[u8]) -> Result<V, Error> {
    decode_value(bytes).map_err(|cause| unsuitable(table, "decoded", type_name::<V>(), &cause))
}

/// Like [`decode`], but the error also names the row.
pub(super) fn decode_row<V: DeserializeOwned>(
    table: Table<'_>,
    key: &[u8],
    value: &[u8],
) -> Result<V, Error> {
    decode(table, value).map_err(|error| naming_row(&error, table, key))
}

pub(super) fn naming_row(error: &Error, table: Table<'_>, key: &[u8]) -> Error {
    Error::other(format_args!("{error}. {}", describe_row(table, key)))
}

/// A sentence that names a row by the stored bytes of its keys.
fn describe_row(table: Table<'_>, key: &[u8]) -> String {
    match table.routing_key() {
        None | Some([]) => format!("The row has the key {}", quoted(key)),
        Some(routing_key) => {
            format!("The row has the routing key {} and the key {}", quoted(routing_key), quoted(key))
        }
    }
}

pub(super) fn quoted(key: &[u8]) -> String {
    const MAX_SHOWN_BYTES: usize = 100;
    if key.len() <= MAX_SHOWN_BYTES {
        return format!("\"{}\"", key.escape_ascii());
    }
    format!("\"{}\"… ({} bytes)", key[..MAX_SHOWN_BYTES].escape_ascii(), key.len())
}

pub(super) fn unsuitable(table: Table<'_>, verb: &str, expected: &str, cause: &str) -> Error {
    Error::other(format_args!(
        "a value in table {} cannot be {verb} as {expected} ({cause}): the type has changed, or does not work with postcard \
         ({NOT_SELF_DESCRIBING})",
        table.name.1
    ))
}
