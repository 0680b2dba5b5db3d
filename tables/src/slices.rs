//! Deletes the rows of slots in *slices* of bounded size, and *retains* each slice until the library releases it.
//!
//! Retained rows are in local tables. So they are durable together with their deletion, but are not part of the hash or of
//! any snapshot, and each replica may release them at a different time. These are stored formats:
//!
//! | table | key | value |
//! |---|---|---|
//! | `SLICES` | The slice's id | Its weight, and the library's note |
//! | `ROWS` | The slice's id, the length of the table's name (one byte), that name, and the row's stored key | The row's value |
//!
//! Ids and weights take eight bytes, big-endian.

use std::ops::RangeInclusive;

use crate::error::Error;
use crate::slots::ROW_WEIGHT;
use crate::span::{Direction, End, Span, after};
use crate::stream::invalid;
use crate::table::{OwnedName, Table, split_key};
use crate::view::View;
use crate::writer::Writer;

const SLICES: Table = Table::local("openraft: retained slices");
const ROWS: Table = Table::local("openraft: retained rows");

/// A slice that was deleted, and whose rows this store still has.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetainedSlice {
    /// The id that was passed to [`Writer::delete_slice`].
    pub id: u64,
    /// The weight of its rows, as in [`View::weigh_slots`].
    pub weight: u64,
    /// The note that was passed to [`Writer::delete_slice`].
    pub note: Vec<u8>,
}

/// The part of a slice that is in one table.
struct TablePart {
    name: OwnedName,
    /// The stored keys and their values, in order. There is at least one.
    rows: Vec<(Vec<u8>, Vec<u8>)>,
}

#[doc(hidden)]
impl View {
    /// All retained slices, in the order of their ids.
    ///
    /// # Errors
    /// If a read fails.
    pub fn retained_slices(&self) -> Result<Vec<RetainedSlice>, Error> {
        let mut slices = Vec::new();
        for row in self.range(SLICES, ..) {
            let (key, value) = row?;
            let slice = decode_slice(&key, &value).ok_or_else(|| invalid("a retained slice is malformed"))?;
            slices.push(slice);
        }
        Ok(slices)
    }

    /// Like [`visit_slots`](Self::visit_slots), for the rows of the retained slices with these `ids`.
    ///
    /// # Errors
    /// If a read fails.
    pub fn visit_retained(
        &self,
        ids: &RangeInclusive<u64>,
        mut visit: impl FnMut(&str, &[u8], &[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        for row in self.0.scan(ROWS.name, span_of_slices(ids), Direction::Up) {
            let row = row?;
            let (table, routing_key, key) =
                decode_row_key(row.key()).ok_or_else(|| invalid("a retained row is malformed"))?;
            if !visit(table, routing_key, key, row.value()) {
                return Ok(());
            }
        }
        self.check()
    }

    /// The first rows of `slots`, up to and including the one that reaches `max_weight`. Also returns their weight.
    fn read_slice(
        &self,
        slots: &RangeInclusive<u16>,
        max_weight: u64,
    ) -> Result<(Vec<TablePart>, u64), Error> {
        let mut parts = Vec::new();
        let mut weight = 0;
        for name in self.slotted_names() {
            let mut rows = Vec::new();
            for row in self.0.scan(name, Span::of_slots(slots), Direction::Up) {
                if weight >= max_weight.max(1) {
                    break;
                }
                let row = row?;
                weight += ROW_WEIGHT + (row.key().len() + row.value().len()) as u64;
                rows.push((row.key().to_vec(), row.value().to_vec()));
            }
            // Skip empty tables: every deletion changes the hash, and replicas may know of different ones.
            if !rows.is_empty() {
                parts.push(TablePart { name: name.owned(), rows });
            }
        }
        Ok((parts, weight))
    }
}

#[doc(hidden)]
impl Writer {
    /// Deletes the first rows of `slots`, up to and including the one that reaches `max_weight`, and any journal of those
    /// slots. If there are such rows, it retains them with `note` under `id`, which must not be in use.
    ///
    /// # Errors
    /// If a read fails.
    pub fn delete_slice(
        &mut self,
        slots: &RangeInclusive<u16>,
        max_weight: u64,
        id: u64,
        note: &[u8],
    ) -> Result<(), Error> {
        self.end_journal_of(&slots.clone().into())?;
        let (parts, weight) = self.read_slice(slots, max_weight)?;
        if parts.is_empty() {
            return Ok(());
        }

        self.put(SLICES, id.to_be_bytes(), [&weight.to_be_bytes()[..], note].concat());
        for TablePart { name, rows } in parts {
            for (key, value) in &rows {
                self.put(ROWS, encode_row_key(id, name.get().1, key), value);
            }
            let (last_key, _) = rows.last().expect("a part has rows");
            let deleted = Span { end: End::Before(after(last_key)), ..Span::of_slots(slots) };
            self.delete_span(name.get(), deleted);
        }
        Ok(())
    }

    /// Deletes the retained slices with these `ids` for good. This does not change the hash.
    pub fn release_slices(&mut self, ids: &RangeInclusive<u64>) {
        self.delete_span(SLICES.name, span_of_slices(ids));
        self.delete_span(ROWS.name, span_of_slices(ids));
    }
}

fn span_of_slices(ids: &RangeInclusive<u64>) -> Span {
    let end = match ids.end().checked_add(1) {
        Some(next_id) => End::Before(next_id.to_be_bytes().to_vec()),
        None => End::Never,
    };
    Span { from: ids.start().to_be_bytes().to_vec(), end }
}

fn decode_slice(key: &[u8], value: &[u8]) -> Option<RetainedSlice> {
    let id = u64::from_be_bytes(key.try_into().ok()?);
    let (weight, note) = value.split_first_chunk()?;
    Some(RetainedSlice { id, weight: u64::from_be_bytes(*weight), note: note.to_vec() })
}

fn encode_row_key(id: u64, table: &str, stored_key: &[u8]) -> Vec<u8> {
    let name_length = u8::try_from(table.len()).expect("a table name has at most 64 bytes");
    [&id.to_be_bytes()[..], &[name_length], table.as_bytes(), stored_key].concat()
}

/// Returns the table, the routing key and the key.
fn decode_row_key(bytes: &[u8]) -> Option<(&str, &[u8], &[u8])> {
    let (_id, rest) = bytes.split_first_chunk::<8>()?;
    let (name_length, rest) = rest.split_first()?;
    let (name, stored_key) = rest.split_at_checked(usize::from(*name_length))?;
    let (routing_key, key) = split_key(stored_key)?;
    Some((str::from_utf8(name).ok()?, routing_key, key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft_adapters::slots::{SLOTS, SlotSet};
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::{Pool, SlottedTable, Store};

    const TABLES: [SlottedTable; 2] = [Table::slotted("a"), Table::slotted("ab")];
    const LOWER_HALF: RangeInclusive<u16> = 0..=SLOTS / 2 - 1;
    const MAX_VALUE_BYTES: usize = 300;

    /// The table, routing key, key and value.
    type Rows = BTreeSet<(String, Vec<u8>, Vec<u8>, Vec<u8>)>;

    fn open(dir: &tempfile::TempDir) -> Store {
        Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap()
    }

    fn fill(store: &Store, seed: u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let put = |tables: &mut Writer| {
            for key in 0..60_u8 {
                let routing_key = [rng.random_range(0..12_u8)];
                let value = vec![key; rng.random_range(0..MAX_VALUE_BYTES)];
                tables.put(TABLES[rng.random_range(0..2)].of(&routing_key), [key], value);
            }
            Ok::<_, Error>(())
        };
        store.write(put).unwrap();
    }

    fn rows_in(view: &View, slots: &SlotSet) -> Rows {
        let mut rows = Rows::new();
        view.visit_slots(slots, |table, routing_key, key, value| {
            rows.insert((table.to_owned(), routing_key.to_vec(), key.to_vec(), value.to_vec()))
        })
        .unwrap();
        rows
    }

    fn retained_rows(view: &View, ids: RangeInclusive<u64>) -> Rows {
        let mut rows = Rows::new();
        view.visit_retained(&ids, |table, routing_key, key, value| {
            rows.insert((table.to_owned(), routing_key.to_vec(), key.to_vec(), value.to_vec()))
        })
        .unwrap();
        rows
    }

    fn export(store: &Store) -> Vec<u8> {
        let mut bytes = Vec::new();
        store.view().export(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn slices_are_bounded_and_every_deleted_row_is_retained_across_a_restart() {
        for seed in 0..8 {
            let dir = tempfile::tempdir().unwrap();
            let mut store = open(&dir);
            fill(&store, seed);
            let max_weight = 500 * seed;
            let all_rows = rows_in(&store.view(), &SlotSet::all());
            let moved_rows = rows_in(&store.view(), &LOWER_HALF.into());

            let mut id = 0;
            while store.view().has_rows_in(&LOWER_HALF).unwrap() {
                id += 1;
                store.write(|tables| tables.delete_slice(&LOWER_HALF, max_weight, id, &[id as u8])).unwrap();
                if id == 2 {
                    store.sync().unwrap();
                    drop(store);
                    store = open(&dir);
                }
            }

            let view = store.view();
            assert_eq!(retained_rows(&view, 0..=u64::MAX), moved_rows, "seed {seed}");
            assert_eq!(rows_in(&view, &SlotSet::all()), &all_rows - &moved_rows, "seed {seed}");
            let largest_row = ROW_WEIGHT + MAX_VALUE_BYTES as u64 + 5;
            for slice in view.retained_slices().unwrap() {
                assert!(slice.weight <= max_weight + largest_row, "seed {seed}: {slice:?}");
                assert_eq!(slice.note, [slice.id as u8]);
            }
        }
    }

    #[test]
    fn releasing_slices_changes_neither_the_hash_nor_a_snapshot_nor_other_slices() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir);
        fill(&store, 1);
        for id in 1..=3 {
            store.write(|tables| tables.delete_slice(&LOWER_HALF, 500, id, &[])).unwrap();
        }
        let snapshot = export(&store);
        let hash = store.view().hash_of_writes();
        let last_slice = retained_rows(&store.view(), 3..=3);

        assert_eq!(store.try_write(|tables| tables.release_slices(&(1..=2))).unwrap(), Some(()));

        let view = store.view();
        assert_eq!(export(&store), snapshot);
        assert_eq!(view.hash_of_writes(), hash);
        assert!(!last_slice.is_empty());
        assert_eq!(retained_rows(&view, 0..=u64::MAX), last_slice);
        assert_eq!(view.retained_slices().unwrap().len(), 1);
    }
}
