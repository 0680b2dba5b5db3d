//! `Backfill` and `SlottedBackfill`: one pass over the rows that a table had when the application version was raised.
//!
//! These types only add the key and value types. `backfill_steps` does the work.

use std::marker::PhantomData;

use openraft_adapters::slots::{SlotSet, slot_of};
use serde::de::DeserializeOwned;

use super::backfill_steps::{AnyBackfill, BackfillStep};
use super::table::decode_key;
use super::{Slotted, TableKey, TypedTable, Versioned, VersionedTable, table, versioned_table};
use crate::error::Error;
use crate::table::{Kind, Name, Table};
use crate::view::View;
use crate::writer::Writer;

/// Decodes a value, given its table, its key and its bytes.
type Decode<V> = fn(Table<'_>, &[u8], &[u8]) -> Result<V, Error>;

/// Visits the existing rows of a table, for example to build a new index. [`TypedTable::backfill`] and
/// [`VersionedTable::backfill`] declare one.
///
/// Once the group has reached the backfill's [application version](Writer::app_version), its leader writes
/// [`BackfillStep`]s to the log, provided that you have called `NodeBuilder::backfill`. A step covers at most 512 rows,
/// and ends early after 1 MiB of keys and values. The progress is stored with the rows, so nothing is lost or repeated
/// after a leader change, a restore or a recovery.
///
/// From that version on, your commands must maintain the index themselves. The backfill visits every row that they
/// leave untouched exactly once, and **may also visit a row that they have already indexed**. So a visit must be
/// idempotent. It never sees a deleted row or an outdated value. See `docs/changing-a-service.md`.
///
/// ```
/// use openraft_tables::{Backfill, BackfillStep, Error, TypedTable, Writer};
///
/// const OWNERS: TypedTable<u64, String> = TypedTable::new("owners");
/// const BY_OWNER: TypedTable<(String, u64), ()> = TypedTable::new("by owner");
/// const INDEXING: Backfill<u64, String> = OWNERS.backfill("index by owner", 1);
///
/// fn apply(tables: &mut Writer, step: &BackfillStep) -> Result<(), Error> {
///     INDEXING.run(tables, step, |tables, id, owner| BY_OWNER.put(tables, (owner, id), &()))
/// }
/// ```
#[doc(alias("migration", "reindex"))]
pub struct Backfill<K, V> {
    pub(super) steps: AnyBackfill,
    decode: Decode<V>,
    keys: PhantomData<fn() -> K>,
}

/// A [`Backfill`] of a [`Slotted`] table. Each slot has its own progress, which moves with it to other groups.
///
/// That takes one small row in each of the 16,384 slots, even in empty ones.
pub struct SlottedBackfill<K, V>(pub(super) Backfill<K, V>);

impl<K, V: DeserializeOwned> TypedTable<'static, K, V> {
    /// Declares a backfill of this table that begins at application version `since`. Its progress is stored under
    /// `name`, which no other backfill may have or ever have had.
    ///
    /// # Panics
    /// If `since` is 0, or unless `name` has 1 to 64 bytes.
    pub const fn backfill(self, name: &'static str, since: u16) -> Backfill<K, V> {
        Backfill::new(name, since, self.table.name, table::decode_row::<V>)
    }
}

impl<K, V: Versioned> VersionedTable<'static, K, V> {
    /// Declares a backfill of this table, like [`TypedTable::backfill`].
    ///
    /// # Panics
    /// If `since` is 0, or unless `name` has 1 to 64 bytes.
    pub const fn backfill(self, name: &'static str, since: u16) -> Backfill<K, V> {
        Backfill::new(name, since, self.table.name, versioned_table::decode_row::<V>)
    }
}

impl<K, V: DeserializeOwned> Slotted<TypedTable<'_, K, V>> {
    /// Declares a backfill of the rows of all routing keys, like [`TypedTable::backfill`].
    ///
    /// # Panics
    /// If `since` is 0, or unless `name` has 1 to 64 bytes.
    pub const fn backfill(self, name: &'static str, since: u16) -> SlottedBackfill<K, V> {
        SlottedBackfill(Backfill::new(name, since, Name(Kind::Slotted, self.0), table::decode_row::<V>))
    }
}

impl<K, V: Versioned> Slotted<VersionedTable<'_, K, V>> {
    /// Declares a backfill of the rows of all routing keys, like [`TypedTable::backfill`].
    ///
    /// # Panics
    /// If `since` is 0, or unless `name` has 1 to 64 bytes.
    pub const fn backfill(self, name: &'static str, since: u16) -> SlottedBackfill<K, V> {
        SlottedBackfill(Backfill::new(
            name,
            since,
            Name(Kind::Slotted, self.0),
            versioned_table::decode_row::<V>,
        ))
    }
}

impl<K, V> Backfill<K, V> {
    const fn new(name: &'static str, since: u16, source: Name<'static>, decode: Decode<V>) -> Self {
        Self { steps: AnyBackfill::new(name, since, source), decode, keys: PhantomData }
    }
}

impl<K: TableKey, V> Backfill<K, V> {
    /// Applies a step: calls `visit` with the key and the value of each of the next rows. `visit` may change or delete
    /// rows, including those of this table.
    ///
    /// Pass every step to all of your backfills. Each ignores the steps of the others, and those that arrive below its
    /// application version.
    ///
    /// # Errors
    /// Fails if a read or `visit` fails, or if a row does not decode.
    pub fn run<E: From<Error>>(
        self,
        tables: &mut Writer,
        step: &BackfillStep,
        mut visit: impl FnMut(&mut Writer, K, V) -> Result<(), E>,
    ) -> Result<(), E> {
        self.run_with_routing_keys(tables, step, |tables, _, key, value| visit(tables, key, value))
    }

    /// Whether the backfill has visited all rows of this group. Once true, it stays true.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn is_finished(self, tables: &View) -> Result<bool, Error> {
        self.steps.is_finished_in(tables, None)
    }

    fn run_with_routing_keys<E: From<Error>>(
        self,
        tables: &mut Writer,
        step: &BackfillStep,
        mut visit: impl FnMut(&mut Writer, &[u8], K, V) -> Result<(), E>,
    ) -> Result<(), E> {
        self.steps.apply(tables, step, |tables, table, stored_key, stored_value| {
            let key = decode_key(table, stored_key)?;
            let value = (self.decode)(table, stored_key, stored_value)?;
            visit(tables, table.routing_key().unwrap_or_default(), key, value)
        })
    }
}

impl<K: TableKey, V> SlottedBackfill<K, V> {
    /// Like [`Backfill::run`]. `visit` also gets the routing key, and may use only rows of that routing key. If it
    /// uses a slot that the group does not serve, the step is rolled back, and the backfill stalls in that group.
    ///
    /// # Errors
    /// Fails if a read or `visit` fails, or if a row does not decode.
    pub fn run<E: From<Error>>(
        self,
        tables: &mut Writer,
        step: &BackfillStep,
        visit: impl FnMut(&mut Writer, &[u8], K, V) -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.run_with_routing_keys(tables, step, visit)
    }

    /// Whether the backfill has visited all rows of `routing_key`. Once true, it stays true. This reads one row.
    ///
    /// # Errors
    /// Like [`View::get`].
    pub fn is_finished(self, tables: &View, routing_key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.0.steps.is_finished_in(tables, Some(slot_of(routing_key.as_ref())))
    }

    /// Returns the slots of this group in which the backfill is finished. This reads a row for each of them.
    ///
    /// Call it from a query without a key, and send that to every group. The backfill is finished everywhere once the
    /// answers together contain all slots. That holds even if slots move between the queries.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn finished_slots(self, tables: &View) -> Result<SlotSet, Error> {
        self.0.steps.finished_among(tables, &SlotSet::all())
    }
}

impl<K, V> From<Backfill<K, V>> for AnyBackfill {
    fn from(backfill: Backfill<K, V>) -> Self {
        backfill.steps
    }
}

impl<K, V> From<SlottedBackfill<K, V>> for AnyBackfill {
    fn from(backfill: SlottedBackfill<K, V>) -> Self {
        backfill.0.steps
    }
}
