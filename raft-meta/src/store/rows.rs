//! The tables. Rows are Protocol Buffers messages, so later releases can add fields.

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::{Prefix, Table, View as Tables};
use prost::Message;

/// Each version of each key, by its [`Place`]: the place of the version before it, and then a `KeyValue`.
pub(super) const EVENTS: Table = Table::new(EVENTS_NAME);
pub(super) const EVENTS_NAME: &str = "events";
/// The last version of each key, without its value. A deletion stays until it is swept.
pub(super) const KEYS: Table = Table::new("keys");
/// An empty row for every 16th version of a key, by that key and its place. A search for an old version
/// begins there.
pub(super) const MARKS: Table = Table::new("marks");
/// Each [`Lease`], by its id.
pub(super) const LEASES: Table = Table::new("leases");
/// An empty row for each key whose last version has a lease, by the lease's id and the key.
pub(super) const LEASE_KEYS: Table = Table::new("lease_keys");
/// Each `User` and each `Role`, by its name.
pub(super) const USERS: Table = Table::new("users");
pub(super) const ROLES: Table = Table::new("roles");
/// A `Member` for each node, as it announced itself. A node that was added but has not started has its peer URL.
pub(super) const MEMBERS: Table = Table::new("members");
/// The one `Head`.
pub(super) const HEAD: Table = Table::new("head");

/// A revision, and the index of an event within it. Revisions may have gaps.
pub(crate) type Place = (i64, u32);
pub(super) const PLACE_BYTES: usize = 12;

/// A lease. Its deadline is not replicated: each node tracks it locally.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// Never 0.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// In seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The log index of its grant or last renewal.
    #[prost(uint64, tag = "3")]
    pub renewed: u64,
}

/// Encodes a number so that byte order matches numeric order.
pub(super) fn number_key(number: i64) -> [u8; 8] {
    (number ^ i64::MIN).to_be_bytes()
}

pub(super) fn place_key((revision, position): Place) -> [u8; PLACE_BYTES] {
    let mut key = [0; PLACE_BYTES];
    key[..8].copy_from_slice(&number_key(revision));
    key[8..].copy_from_slice(&position.to_be_bytes());
    key
}

pub(super) fn place_of(&[ref revision @ .., a, b, c, d]: &[u8; PLACE_BYTES]) -> Place {
    (i64::from_be_bytes(*revision) ^ i64::MIN, u32::from_be_bytes([a, b, c, d]))
}

/// The length prefix keeps the marks of one key contiguous.
pub(super) fn mark_key(key: &[u8], place: Place) -> Vec<u8> {
    [&(key.len() as u32).to_be_bytes(), key, &place_key(place)].concat()
}

pub(super) fn lease_key(lease: i64, key: &[u8]) -> Vec<u8> {
    [&number_key(lease), key].concat()
}

pub(super) fn decode<M: Message + Default>(row: Vec<u8>) -> Result<M, StateError> {
    Ok(M::decode(Bytes::from(row))?)
}

pub(super) fn get<M: Message + Default>(
    tables: &Tables,
    table: Table<'_>,
    key: impl AsRef<[u8]>,
) -> Result<Option<M>, StateError> {
    tables.get(table, key)?.map(decode).transpose()
}

pub(super) fn all<M: Message + Default>(tables: &Tables, table: Table<'_>) -> Result<Vec<M>, StateError> {
    tables.range(table, ..).map(|row| decode(row?.1)).collect()
}

/// The keys attached to a lease, in key order.
pub(super) fn keys_of(tables: &Tables, lease: i64) -> impl Iterator<Item = Result<Bytes, StateError>> {
    let id = number_key(lease);
    tables.range(LEASE_KEYS, Prefix(id)).map(move |row| Ok(Bytes::from(row?.0).slice(id.len()..)))
}
