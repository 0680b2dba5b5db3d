//! The names of tables, and the layout of their keys.

use std::borrow::Cow;
use std::fmt;

use openraft_adapters::slots::slot_of;

const MAX_NAME_BYTES: usize = 64;

/// An ordered map from bytes to bytes. It needs no creation: a table that was never written is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias("bucket", "column family"))]
pub struct Table<'a> {
    pub(crate) name: Name<'a>,
    routing_key: &'a [u8],
    /// Set for rows that belong to a whole slot. They have an empty routing key.
    whole_slot: Option<u16>,
}

/// A table whose rows are grouped by the slot of a routing key, such as a directory or a tenant, so that they
/// can move to another group with that slot. Rows are sorted only within one routing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlottedTable(&'static str);

/// The kind and name of a table. Tables of different kinds may have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name<'a>(pub(crate) Kind, pub(crate) &'a str);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnedName(Kind, Box<str>);

/// The number is the first byte of the table's name in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Kind {
    Local = b'l',
    Plain = b'p',
    Slotted = b's',
}

impl Table<'static> {
    /// The table with this name, which is stored with its rows.
    ///
    /// # Panics
    /// Unless `name` has 1 to 64 bytes.
    pub const fn new(name: &'static str) -> Self {
        Self { name: Name(Kind::Plain, checked(name)), routing_key: &[], whole_slot: None }
    }

    /// Like [`new`](Self::new), for a table with routing keys.
    pub const fn slotted(name: &'static str) -> SlottedTable {
        SlottedTable(checked(name))
    }

    /// A table that describes this replica. It is excluded from the hash, the data size and exports.
    #[doc(hidden)]
    pub const fn local(name: &'static str) -> Self {
        Self { name: Name(Kind::Local, checked(name)), routing_key: &[], whole_slot: None }
    }
}

pub(crate) const fn checked(name: &str) -> &str {
    assert!(is_valid(name), "a table name must be 1 to 64 bytes long");
    name
}

const fn is_valid(name: &str) -> bool {
    !name.is_empty() && name.len() <= MAX_NAME_BYTES
}

impl SlottedTable {
    /// The rows of one routing key, as a table of their own.
    pub fn of(self, routing_key: &(impl AsRef<[u8]> + ?Sized)) -> Table<'_> {
        Table { name: Name(Kind::Slotted, self.0), routing_key: routing_key.as_ref(), whole_slot: None }
    }
}

impl<'a> Table<'a> {
    /// A slotted table if there is a routing key, and otherwise a plain one.
    pub(crate) fn named(name: &'a str, routing_key: Option<&'a [u8]>) -> Self {
        let kind = if routing_key.is_some() { Kind::Slotted } else { Kind::Plain };
        Self { name: Name(kind, name), routing_key: routing_key.unwrap_or_default(), whole_slot: None }
    }

    /// Like [`named`](Self::named), for rows that all routing keys of a slot share.
    pub(crate) fn of_slot(name: &'a str, slot: Option<u16>) -> Self {
        Self { whole_slot: slot, ..Self::named(name, slot.map(|_| &[][..])) }
    }

    pub(crate) fn routing_key(&self) -> Option<&'a [u8]> {
        (self.name.0 == Kind::Slotted).then_some(self.routing_key)
    }

    /// `None` unless it is slotted.
    pub(crate) fn slot(&self) -> Option<u16> {
        self.whole_slot.or_else(|| self.routing_key().map(slot_of))
    }

    /// The prefix of all stored keys of this table. With a routing key, it is the slot (two bytes,
    /// big-endian), the routing key's length (LEB128), and its bytes. A range of slots is therefore one range
    /// of keys. This is a stored format.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let Some(slot) = self.slot() else { return Vec::new() };
        let mut prefix = slot.to_be_bytes().to_vec();
        let mut length = self.routing_key.len();
        while length >= 0x80 {
            prefix.push(length as u8 | 0x80);
            length >>= 7;
        }
        prefix.push(length as u8);
        prefix.extend_from_slice(self.routing_key);
        prefix
    }

    pub(crate) fn stored_key<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        match self.name.0 {
            Kind::Slotted => [&self.prefix()[..], key].concat().into(),
            Kind::Local | Kind::Plain => key.into(),
        }
    }
}

/// Splits the stored key of a slotted row into the routing key and the application's key.
pub(crate) fn split_key(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let after_slot = stored.get(2..)?;
    let digit_count = after_slot.iter().take(5).position(|byte| *byte < 0x80)? + 1;
    let (digits, rest) = after_slot.split_at(digit_count);
    let length = digits.iter().rev().fold(0, |length, digit| length << 7 | usize::from(digit & 0x7f));
    rest.split_at_checked(length)
}

impl<'a> Name<'a> {
    /// Reads what `Display` writes.
    pub(crate) fn parse(stored: &'a str) -> Option<Self> {
        let kind = [Kind::Local, Kind::Plain, Kind::Slotted]
            .into_iter()
            .find(|kind| stored.as_bytes().starts_with(&[*kind as u8, b':']))?;
        Some(Self(kind, &stored[2..])).filter(|name| is_valid(name.1))
    }

    pub(crate) fn owned(self) -> OwnedName {
        OwnedName(self.0, self.1.into())
    }

    pub(crate) fn is_data(self) -> bool {
        self.0 != Kind::Local
    }
}

impl OwnedName {
    pub(crate) fn get(&self) -> Name<'_> {
        Name(self.0, &self.1)
    }
}

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0 as u8 as char, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_slotted_keys_never_changes() {
        let table = Table::slotted("objects");
        assert_eq!(&*table.of("a").stored_key(b"key"), b"\x3e\x43\x01akey");
        assert_eq!(&*table.of("").stored_key(b""), [0, 0, 0]);
        assert_eq!(table.of(&[7; 300]).prefix()[2..5], [0xac, 0x02, 7]);
        for length in [0, 1, 127, 128, 20_000] {
            let routing_key = vec![0x80; length];
            let stored = table.of(&routing_key).stored_key(b"key");
            assert_eq!(split_key(&stored), Some((&routing_key[..], &b"key"[..])));
            assert_eq!(split_key(&stored[..stored.len() - 4]), None);
        }
    }

    #[test]
    fn names_are_read_back_and_others_are_refused() {
        let name = Table::slotted("a:b").of("").name;
        assert_eq!((name.to_string(), Name::parse("s:a:b")), ("s:a:b".to_owned(), Some(name)));
        assert!(["", "p", "p:", "x:a", "pé", "totals"].iter().all(|text| Name::parse(text).is_none()));
    }
}
