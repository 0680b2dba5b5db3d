//! The tables, and the checksum of each row.
//!
//! redb checks its own checksums only in a repair. So a row is a CRC-32 of its key and content, and then a message of
//! Protocol Buffers, to which later releases can add fields. Revisions may have gaps.

use bytes::Bytes;
use openraft_node::StateError;
use prost::Message;
use redb::{AccessGuard, Key, ReadableTable, StorageError, Table, TableDefinition, WriteTransaction};

use crate::api::{AlarmMember, AlarmType, Error};

/// A revision, and the number of an event in it.
pub(super) type Place = (i64, u32);
pub(super) type Sealed = &'static [u8];
pub(super) type IndexKey = (&'static [u8], i64, u32);
pub(super) type LeaseKey = (i64, &'static [u8]);
/// Whether it is a user or a role, and its name.
pub(super) type AccountKey = (u8, &'static [u8]);

/// Each version of each key as a `KeyValue`, in the order of their writing.
pub(super) const EVENTS: TableDefinition<Place, Sealed> = TableDefinition::new("events");
/// A [`Version`] for each event, by its key and place.
pub(super) const INDEX: TableDefinition<IndexKey, Sealed> = TableDefinition::new("index");
/// Each [`Lease`].
pub(super) const LEASES: TableDefinition<i64, Sealed> = TableDefinition::new("leases");
/// An empty row for each key whose last version has a lease.
pub(super) const LEASE_KEYS: TableDefinition<LeaseKey, Sealed> = TableDefinition::new("lease_keys");
/// Each `User` and `Role`.
pub(super) const ACCOUNTS: TableDefinition<AccountKey, Sealed> = TableDefinition::new("accounts");
/// A `Member` for each node: what it has announced, or its peer URL until then if it was added before it ran.
pub(super) const MEMBERS: TableDefinition<u64, Sealed> = TableDefinition::new("members");
/// The one [`Head`].
pub(super) const HEAD: TableDefinition<(), Sealed> = TableDefinition::new("head");
/// The library's records, with its sessions. They have checksums of their own.
pub(super) const RECORDS: TableDefinition<&[u8], &[u8]> = TableDefinition::new("records");

/// A state gets a higher format when it first has something that earlier programs must not skip.
pub(super) const FORMAT: u32 = 1;
pub(super) const FORMAT_WITH_ACCOUNTS: u32 = 2;

/// What is true of the store as a whole.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Head {
    #[prost(uint32, tag = "1")]
    pub(super) format: u32,
    /// The last revision.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The oldest revision that can be read. -1 before the first compaction.
    #[prost(int64, tag = "3")]
    pub compacted: i64,
    /// With the next field, the place at which the sweep goes on.
    #[prost(int64, tag = "4")]
    pub(super) sweep_revision: i64,
    #[prost(uint32, tag = "5")]
    pub(super) sweep_position: u32,
    /// Of all events and accounts that were written so far, in their order.
    #[prost(fixed64, tag = "6")]
    pub(super) hash: u64,
    /// What the stored events weigh.
    #[prost(uint64, tag = "7")]
    pub used_bytes: u64,
    /// The alarms that are raised.
    #[prost(message, repeated, tag = "8")]
    pub alarms: Vec<AlarmMember>,
    /// Counts the changes of users and roles, and of the next field.
    #[prost(uint64, tag = "9")]
    pub auth_revision: u64,
    /// That count when authentication was enabled. `None` while it is off.
    #[prost(uint64, optional, tag = "10")]
    pub auth_enabled_at: Option<u64>,
    /// Signs tokens.
    #[prost(bytes = "bytes", tag = "11")]
    pub token_key: Bytes,
}

impl Head {
    /// That of an empty store.
    pub fn first() -> Self {
        Self { format: FORMAT, revision: 1, compacted: -1, ..Self::default() }
    }

    pub(super) fn read(table: &impl ReadableTable<(), Sealed>) -> Result<Option<Self>, StateError> {
        get::<_, Self>(table, ())?.map(Self::known).transpose()
    }

    pub(super) fn known(self) -> Result<Self, StateError> {
        match self.format {
            FORMAT | FORMAT_WITH_ACCOUNTS => Ok(self),
            format => Err(StateError::new(format!(
                "a later release of raft-meta has written this state, in format {format}"
            ))),
        }
    }

    /// Takes the checksum of a new row into the hash.
    pub(super) fn absorb(&mut self, checksum: u32) {
        self.hash = (self.hash ^ u64::from(checksum)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Gives up the history before `revision`.
    pub(super) fn compact(&mut self, revision: i64) {
        // The events of the revision that was the oldest have all stayed, and its deletions can go now.
        (self.sweep_revision, self.sweep_position) =
            (self.sweep_revision, self.sweep_position).min((self.compacted, 0));
        self.compacted = revision;
    }

    /// Adds `by` to the revision, and marks all earlier ones as compacted.
    pub(super) fn raise_revision(&mut self, by: i64) -> Result<(), StateError> {
        let raised = self.revision.saturating_add(by);
        if raised > i64::MAX / 2 {
            return Err(StateError::new(format!("the revision {} cannot be raised so far", self.revision)));
        }
        self.revision = raised;
        self.compact(raised);
        Ok(())
    }

    /// Whether all is deleted that a compaction at `revision` has given up.
    pub fn is_swept_to(&self, revision: i64) -> bool {
        self.sweep_revision > revision
    }

    pub(super) fn check_alarms(&self, adds_data: impl FnOnce() -> bool) -> Result<(), Error> {
        let is_raised = |kind| self.alarms.iter().any(|alarm| alarm.alarm() == kind);
        if is_raised(AlarmType::Corrupt) {
            return Err(Error::CORRUPT);
        }
        if is_raised(AlarmType::NoSpace) && adds_data() { Err(Error::NO_SPACE) } else { Ok(()) }
    }
}

/// A `KeyValue` without what its place in the index says, and without its value.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Version {
    #[prost(int64, tag = "1")]
    pub(super) create_revision: i64,
    /// 0 for a deletion.
    #[prost(int64, tag = "2")]
    pub(super) version: i64,
    #[prost(int64, tag = "3")]
    pub(super) lease: i64,
    /// The encoded length of the `KeyValue`.
    #[prost(uint64, tag = "4")]
    pub(super) bytes: u64,
}

/// A lease. Its deadline is not replicated: each node counts for itself.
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

/// Tells the library which errors are damage.
pub(super) fn failed(error: impl Into<redb::Error>) -> StateError {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error.into() {
        error @ redb::Error::Corrupted(_) => StateError::damaged(error),
        redb::Error::Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
            StateError::damaged(error)
        }
        error => error.into(),
    }
}

/// The key of a table. Its checksum does not depend on how a release of redb encodes it.
pub(super) trait RowKey: Key + Sized + 'static {
    fn feed(key: &Self::SelfType<'_>, sum: &mut crc32fast::Hasher);
}

macro_rules! row_keys {
    ($($kind:ty: $key:pat => [$($part:expr),*];)*) => {$(
        impl RowKey for $kind {
            fn feed($key: &Self::SelfType<'_>, _sum: &mut crc32fast::Hasher) {
                $(_sum.update($part);)*
            }
        }
    )*};
}

row_keys! {
    (): () => [];
    i64: id => [&id.to_le_bytes()];
    u64: id => [&id.to_le_bytes()];
    Place: (revision, position) => [&revision.to_le_bytes(), &position.to_le_bytes()];
    IndexKey: (key, revision, position) => [key, &revision.to_le_bytes(), &position.to_le_bytes()];
    LeaseKey: (id, key) => [&id.to_le_bytes(), key];
    AccountKey: (kind, name) => [&[*kind], name];
}

fn checksum<K: RowKey>(key: &K::SelfType<'_>, content: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    K::feed(key, &mut sum);
    sum.update(content);
    sum.finalize()
}

pub(super) fn unseal<K: RowKey, M: Message + Default>(
    key: &K::SelfType<'_>,
    row: &[u8],
) -> Result<M, StateError> {
    let whole = row
        .split_first_chunk()
        .filter(|(stated, content)| u32::from_le_bytes(**stated) == checksum::<K>(key, content));
    let (_, content) = whole.ok_or_else(|| StateError::damaged("a row does not match its checksum"))?;
    M::decode(content).map_err(StateError::damaged)
}

/// Checks and decodes what an iterator of a table gives.
pub(super) fn entry<'a, K: RowKey, M: Message + Default>(
    row: Result<(AccessGuard<'a, K>, AccessGuard<'a, Sealed>), StorageError>,
) -> Result<(AccessGuard<'a, K>, M), StateError> {
    let (key, row) = row.map_err(failed)?;
    let content = unseal::<K, M>(&key.value(), row.value())?;
    Ok((key, content))
}

pub(super) fn get<K: RowKey, M: Message + Default>(
    table: &impl ReadableTable<K, Sealed>,
    key: K::SelfType<'_>,
) -> Result<Option<M>, StateError> {
    table.get(&key).map_err(failed)?.map(|row| unseal::<K, M>(&key, row.value())).transpose()
}

pub(super) fn all<K: RowKey, M: Message + Default>(
    table: &impl ReadableTable<K, Sealed>,
) -> Result<Vec<M>, StateError> {
    table.iter().map_err(failed)?.map(|row| Ok(entry(row)?.1)).collect()
}

/// Returns the checksum of the new row.
pub(super) fn insert<K: RowKey>(
    table: &mut Table<'_, K, Sealed>,
    key: K::SelfType<'_>,
    content: &impl Message,
) -> Result<u32, StateError> {
    let mut row = Vec::with_capacity(4 + content.encoded_len());
    row.extend([0; 4]);
    content.encode(&mut row)?;
    let sum = checksum::<K>(&key, &row[4..]);
    row[..4].copy_from_slice(&sum.to_le_bytes());
    table.insert(&key, &row[..]).map_err(failed)?;
    Ok(sum)
}

pub(super) fn remove<K: RowKey>(
    table: &mut Table<'_, K, Sealed>,
    key: K::SelfType<'_>,
) -> Result<(), StateError> {
    table.remove(&key).map(drop).map_err(failed)
}

pub(super) fn open<'t, K: Key + 'static>(
    transaction: &'t WriteTransaction,
    table: TableDefinition<K, Sealed>,
) -> Result<Table<'t, K, Sealed>, StateError> {
    transaction.open_table(table).map_err(failed)
}

/// The keys of a lease, in their order.
pub(super) fn keys_of(
    lease_keys: &impl ReadableTable<LeaseKey, Sealed>,
    lease: i64,
) -> Result<impl Iterator<Item = Result<Bytes, StateError>>, StateError> {
    let rows = lease_keys.range((lease, &[][..])..).map_err(failed)?.map(entry::<_, ()>);
    let own = rows.take_while(move |row| !row.as_ref().is_ok_and(|(key, ())| key.value().0 != lease));
    Ok(own.map(|row| Ok(Bytes::copy_from_slice(row?.0.value().1))))
}
