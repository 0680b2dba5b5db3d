//! `Versioned`: a value that gains fields from one application version to the next.
//!
//! A stored value is the postcard encoding of its first form, followed by one *addition* for each application version
//! that has added fields, in ascending order:
//!
//! | part of an addition | bytes |
//! |---|---|
//! | The application version, at least 1 | A postcard `u16` |
//! | The size of the fields | A postcard length |
//! | The fields | Their postcard encoding |
//!
//! This is a stored format. Without additions, it is exactly what a [`TypedTable`](super::TypedTable) stores.
//!
//! No tag in front of the value could tell the forms apart, because an untagged row may begin with any bytes. But
//! postcard finds the end of a value without looking beyond it, and an untagged row has nothing after that end. So
//! whatever follows the first form is an addition, and nothing is ever decoded on trial.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::codec::{decode_error_text, decode_value, try_encode_value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::table::unsuitable;
use crate::error::Error;
use crate::table::Table;

/// The value type of a [`VersionedTable`](super::VersionedTable). It consists of the value that the table's first
/// release stored, and of the fields that later application versions have added.
///
/// That first release needs no preparation: it may have used a [`TypedTable`](super::TypedTable), with or without
/// `Json`. Each later release adds a line to both methods, and leaves the existing ones as they are.
///
/// ```
/// use openraft_tables::{AddedFields, Error, FieldWriter, Versioned, VersionedTable};
///
/// struct Disk {
///     bytes: u64,
///     rack: Option<String>,
///     is_draining: bool,
/// }
///
/// impl Versioned for Disk {
///     // The first release had a `TypedTable<String, u64>`.
///     type First = u64;
///
///     fn read(bytes: u64, added: &mut AddedFields) -> Result<Self, Error> {
///         let rack = added.read(1)?.unwrap_or_default();
///         let is_draining = added.read(2)?.unwrap_or(false);
///         Ok(Self { bytes, rack, is_draining })
///     }
///
///     fn write(&self, added: &mut FieldWriter) -> Result<u64, Error> {
///         added.write(1, &self.rack)?;
///         added.write(2, &self.is_draining)?;
///         Ok(self.bytes)
///     }
/// }
///
/// const DISKS: VersionedTable<String, Disk> = VersionedTable::new("disks");
/// ```
#[doc(alias("schema", "migration"))]
pub trait Versioned: Sized {
    /// The value type of the table's first release. Never change it.
    type First: Serialize + DeserializeOwned;

    /// Builds the value from a stored row. It must read every version that [`write`](Self::write) writes.
    ///
    /// # Errors
    /// Pass on the errors of `added`.
    fn read(first: Self::First, added: &mut AddedFields<'_>) -> Result<Self, Error>;

    /// Writes the added fields, and returns the rest as the first release would store it.
    ///
    /// # Errors
    /// Pass on the errors of `added`.
    fn write(&self, added: &mut FieldWriter<'_>) -> Result<Self::First, Error>;
}

/// The fields that a stored row has beyond its [first form](Versioned::First).
#[derive(Debug)]
pub struct AddedFields<'a> {
    table: Table<'a>,
    /// By application version.
    unread: BTreeMap<u16, &'a [u8]>,
}

/// Collects the fields that a row has beyond its [first form](Versioned::First).
#[derive(Debug)]
pub struct FieldWriter<'a> {
    table: Table<'a>,
    app_version: u16,
    /// Includes the versions that are left out, so that a mistake shows before the raise.
    seen_versions: BTreeSet<u16>,
    /// By application version.
    encoded: BTreeMap<u16, Vec<u8>>,
}

impl<'a> AddedFields<'a> {
    /// Takes the field that application version `since` has added. Returns `None` if the row was last written
    /// below that version.
    ///
    /// # Errors
    /// Fails if the field does not decode as `T`.
    pub fn read<T: DeserializeOwned>(&mut self, since: u16) -> Result<Option<T>, Error> {
        let Some(bytes) = self.unread.remove(&since) else { return Ok(None) };
        let field = decode_value(bytes).map_err(|cause| {
            let expected = format!("a field of type {} from application version {since}", type_name::<T>());
            unsuitable(self.table, "decoded", &expected, &cause)
        })?;
        Ok(Some(field))
    }

    /// `None` unless `bytes` are whole additions in ascending order.
    fn parse(table: Table<'a>, mut bytes: &'a [u8]) -> Option<Self> {
        let mut unread = BTreeMap::new();
        let mut previous_version = 0;
        while !bytes.is_empty() {
            let ((version, fields), rest) = postcard::take_from_bytes::<(u16, &[u8])>(bytes).ok()?;
            if version <= previous_version {
                return None;
            }
            unread.insert(version, fields);
            previous_version = version;
            bytes = rest;
        }
        Some(Self { table, unread })
    }

    /// An unread field would be lost at the row's next write.
    fn check_all_read(&self) -> Result<(), Error> {
        let Some(version) = self.unread.keys().next() else { return Ok(()) };
        Err(Error::other(format_args!(
            "a value in table {} has a field from application version {version}, which `Versioned::read` does not read",
            self.table.name.1
        )))
    }
}

impl FieldWriter<'_> {
    /// Writes the field that application version `since` has added, unless the group is still below that version.
    /// If one version adds several fields, pass them as a tuple or a struct.
    ///
    /// # Errors
    /// Fails if `since` is 0 or was already used for this value, or if postcard cannot encode the field.
    pub fn write<T: Serialize + ?Sized>(&mut self, since: u16, field: &T) -> Result<(), Error> {
        self.claim(since)?;
        if since > self.app_version {
            return Ok(());
        }
        let bytes = try_encode_value(field)
            .map_err(|cause| unsuitable(self.table, "encoded", type_name::<T>(), &cause))?;
        self.encoded.insert(since, bytes);
        Ok(())
    }

    fn claim(&mut self, since: u16) -> Result<(), Error> {
        let table = self.table.name.1;
        if since == 0 {
            return Err(Error::other(format_args!(
                "a value in table {table} adds a field in application version 0: added fields need version 1 or higher"
            )));
        }
        if !self.seen_versions.insert(since) {
            return Err(Error::other(format_args!(
                "a value in table {table} adds two fields in application version {since}: write them as one tuple"
            )));
        }
        Ok(())
    }

    fn append_to(self, mut bytes: Vec<u8>) -> Vec<u8> {
        for (version, fields) in self.encoded {
            postcard::to_extend(&(version, fields.len()), &mut bytes).expect("a vector takes any integer");
            bytes.extend(fields);
        }
        bytes
    }
}

/// Encodes `value` in the form of `app_version`.
pub(super) fn encode<V: Versioned>(table: Table<'_>, value: &V, app_version: u16) -> Result<Vec<u8>, Error> {
    let mut added =
        FieldWriter { table, app_version, seen_versions: BTreeSet::new(), encoded: BTreeMap::new() };
    let first = value.write(&mut added)?;
    let bytes = try_encode_value(&first)
        .map_err(|cause| unsuitable(table, "encoded", type_name::<V::First>(), &cause))?;
    Ok(added.append_to(bytes))
}

pub(super) fn decode<V: Versioned>(table: Table<'_>, bytes: &[u8]) -> Result<V, Error> {
    let undecodable = |cause: &str| unsuitable(table, "decoded", type_name::<V::First>(), cause);
    let (first, rest) =
        postcard::take_from_bytes(bytes).map_err(|cause| undecodable(&decode_error_text(cause)))?;
    let mut added = AddedFields::parse(table, rest)
        .ok_or_else(|| undecodable("the bytes after it are not added fields"))?;
    let value = V::read(first, &mut added)?;
    added.check_all_read()?;
    Ok(value)
}
