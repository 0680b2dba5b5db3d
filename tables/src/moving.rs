//! Carries the rows of some slots to another store, as a stream of bytes that may be cut into pieces anywhere.
//!
//! The stream consists of the items of `stream`, without its header and end marker. The same rows always
//! produce the same bytes. Items from a `journal` may also be deletions.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::RangeInclusive;

use openraft_adapters::slots::SlotSet;

use crate::error::Error;
use crate::rows::Row;
use crate::slots::ROW_WEIGHT;
use crate::span::{Direction, End, Span};
use crate::stream::{ROW, TABLE, invalid, push_item, write_item};
use crate::table::{Kind, Name, OwnedName, Table};
use crate::view::View;
use crate::writer::Writer;

/// Followed by the deleted key.
pub(crate) const DELETION: u8 = 3;
/// Followed by the inclusive start and the exclusive end of the range.
pub(crate) const RANGE_DELETION: u8 = 4;

/// The table and the key at which a pass over some slots continues. The default is the beginning.
pub type Cursor = (String, Vec<u8>);

pub(crate) enum Item<'a> {
    Row(&'a [u8], &'a [u8]),
    Deletion(&'a [u8]),
    RangeDeletion(&'a [u8], &'a [u8]),
}

/// Between two pieces, its only row holds the item that names the current table, followed by the part of the
/// next item that has arrived. It is a plain table, so that snapshots include it.
pub(crate) const REMAINDER: Table = Table::new("openraft: the rest of a piece");

#[doc(hidden)]
impl View {
    /// Writes the rows of `slots`, for [`Writer::import_piece`].
    ///
    /// # Errors
    /// If the file or `out` fails.
    pub fn export_slots(&self, slots: &RangeInclusive<u16>, out: &mut dyn Write) -> Result<(), Error> {
        for name in self.slotted_names() {
            for (number, row) in self.0.scan(name, Span::of_slots(slots), Direction::Up).enumerate() {
                let row = row?;
                if number == 0 {
                    write_item(out, &[TABLE], &[name.1.as_bytes()]).map_err(export_error)?;
                }
                write_item(out, &[ROW], &[row.key(), row.value()]).map_err(export_error)?;
            }
        }
        self.check()
    }

    /// Like [`export_slots`](Self::export_slots), but appends only one page: about `max_weight` bytes of rows,
    /// starting at `cursor`. Returns where to continue, or `None` at the end.
    ///
    /// # Errors
    /// If a read fails.
    pub fn export_page(
        &self,
        slots: &RangeInclusive<u16>,
        cursor: &Cursor,
        max_weight: u64,
        out: &mut Vec<u8>,
    ) -> Result<Option<Cursor>, Error> {
        let mut table = None;
        self.visit_page(slots, cursor, max_weight, |name, key, value| {
            if table.replace(name) != Some(name) {
                push_item(out, TABLE, &[name.as_bytes()]);
            }
            push_item(out, ROW, &[key, value]);
        })
    }

    /// Measures the page that [`export_page`](Self::export_page) would write, and adds each slot's bytes to
    /// `sizes`.
    ///
    /// # Errors
    /// If a read fails.
    pub fn measure_page(
        &self,
        slots: &RangeInclusive<u16>,
        cursor: &Cursor,
        max_weight: u64,
        sizes: &mut BTreeMap<u16, u64>,
    ) -> Result<Option<Cursor>, Error> {
        self.visit_page(slots, cursor, max_weight, |_, key, value| {
            let slot = key.first_chunk().map_or(*slots.start(), |slot| u16::from_be_bytes(*slot));
            // The overhead is one byte for the kind, and two lengths.
            *sizes.entry(slot).or_default() += (9 + key.len() + value.len()) as u64;
        })
    }

    fn visit_page<'a>(
        &'a self,
        slots: &RangeInclusive<u16>,
        (table, key): &Cursor,
        max_weight: u64,
        mut visit: impl FnMut(&'a str, &[u8], &[u8]),
    ) -> Result<Option<Cursor>, Error> {
        let mut weight = 0;
        for name in self.slotted_names().filter(|name| name.1 >= table.as_str()) {
            let mut span = Span::of_slots(slots);
            let mut last: Option<Row<'_>> = None;
            if name.1 == table && *key > span.from {
                span.from.clone_from(key);
            }
            for row in self.0.scan(name, span, Direction::Up) {
                let row = row?;
                if weight >= max_weight.max(1) {
                    let key = last.map(|last| separator(last.key(), row.key())).unwrap_or_default();
                    return Ok(Some((name.1.to_owned(), key)));
                }
                weight += ROW_WEIGHT + (row.key().len() + row.value().len()) as u64;
                visit(name.1, row.key(), row.value());
                last = Some(row);
            }
        }
        self.check().map(|()| None)
    }
}

fn export_error(cause: io::Error) -> Error {
    Error::from_io("exporting slots", &cause)
}

/// The shortest prefix of `next` that sorts after `last`. Keys can be long, and every piece stores a cursor.
fn separator(last: &[u8], next: &[u8]) -> Vec<u8> {
    let common = last.iter().zip(next).take_while(|(left, right)| left == right).count();
    next[..=common].to_vec()
}

#[doc(hidden)]
impl Writer {
    /// Deletes all rows of `slots` and their journal, and discards any partially received stream.
    ///
    /// # Errors
    /// If a read fails.
    pub fn delete_slots(&mut self, slots: &SlotSet) -> Result<(), Error> {
        // Skip empty spans: every deletion changes the hash, and replicas with the same rows may know of
        // different empty tables.
        let mut spans: Vec<(OwnedName, Span)> = Vec::new();
        for name in self.slotted_names() {
            for span in slots.ranges().map(|range| Span::of_slots(&range)) {
                if self.has_row(name, span.clone())? {
                    spans.push((name.owned(), span));
                }
            }
        }
        for (name, span) in spans {
            self.delete_span(name.get(), span);
        }
        self.end_journal_of(slots)?;
        self.forget_pieces();
        Ok(())
    }

    /// Forgets the incomplete item at the end of the last piece, so that the next piece begins a new stream.
    pub fn forget_pieces(&mut self) {
        self.delete(REMAINDER, []);
    }

    /// Imports the next piece of the output of [`View::export_slots`], [`View::export_page`] or
    /// [`View::export_journal`].
    ///
    /// # Errors
    /// If a read fails, or the stream is not valid.
    pub fn import_piece(&mut self, piece: &[u8], is_last: bool) -> Result<(), Error> {
        let bytes = [&self.get(REMAINDER, [])?.unwrap_or_default()[..], piece].concat();
        let (table, rest) = read_piece(&bytes, |table, item| {
            let name = Name(Kind::Slotted, table);
            match item {
                Item::Row(key, value) => self.set(name, key, Some(value)),
                Item::Deletion(key) => self.set(name, key, None),
                Item::RangeDeletion(from, end) => {
                    self.delete_span(name, Span { from: from.to_vec(), end: End::Before(end.to_vec()) });
                }
            }
        })?;
        match (is_last, rest) {
            (false, _) => self.put(REMAINDER, [], [table, rest].concat()),
            (true, []) => self.delete(REMAINDER, []),
            (true, _) => return Err(invalid("it ends in the middle of an item")),
        }
        Ok(())
    }
}

/// Calls `visit` with each complete item and the name of its table. Returns the item that names the last
/// table, and the incomplete item at the end.
pub(crate) fn read_piece<'a>(
    bytes: &'a [u8],
    mut visit: impl FnMut(&'a str, Item<'a>),
) -> Result<(&'a [u8], &'a [u8]), Error> {
    let mut rest = bytes;
    // The encoded item that names the current table, and that name.
    let mut table: Option<(&[u8], &str)> = None;
    while let Some((kind, parts)) = rest.split_first() {
        let Some((first, tail)) = length_prefixed(parts) else { break };
        rest = match (*kind, table) {
            (TABLE, _) => {
                let name = str::from_utf8(first).map_err(|_| invalid("a table name is malformed"))?;
                table = Some((&rest[..rest.len() - tail.len()], name));
                tail
            }
            (DELETION, Some((_, name))) => {
                visit(name, Item::Deletion(first));
                tail
            }
            (ROW | RANGE_DELETION, Some((_, name))) => {
                let Some((second, tail)) = length_prefixed(tail) else { break };
                visit(
                    name,
                    if *kind == ROW { Item::Row(first, second) } else { Item::RangeDeletion(first, second) },
                );
                tail
            }
            _ => return Err(invalid("it contains an unknown or misplaced item")),
        };
    }
    Ok((table.unwrap_or_default().0, rest))
}

/// Splits off a length-prefixed part, and returns it with the remaining bytes. `None` if it is incomplete.
fn length_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

#[cfg(test)]
mod tests {
    use openraft_adapters::slots::{SLOTS, slot_of};
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::journal::JOURNAL;
    use crate::{Pool, SlottedTable, Store};

    const TABLES: [SlottedTable; 2] = [Table::slotted("a"), Table::slotted("b")];
    const ALL: RangeInclusive<u16> = 0..=SLOTS - 1;

    fn store() -> (Store, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        (Store::open(dir.path(), &Pool::default(), 1 << 20).unwrap(), dir)
    }

    fn filled() -> (Store, tempfile::TempDir) {
        let (store, dir) = store();
        for number in 0..40_u8 {
            let table = TABLES[usize::from(number % 2)];
            let put = |tables: &mut Writer| {
                tables.put(table.of(&[number / 4]), [number], vec![number; 9 * usize::from(number)]);
                Ok::<_, Error>(())
            };
            store.write(put).unwrap();
        }
        (store, dir)
    }

    fn exported(view: &View, slots: &RangeInclusive<u16>) -> Vec<u8> {
        let mut bytes = Vec::new();
        view.export_slots(slots, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn the_rows_of_slots_arrive_in_pieces_of_any_size_and_a_cut_stream_is_refused() {
        let ((source, _kept), (target, _also_kept), slots) = (filled(), store(), 4_000..=12_000);
        let stream = exported(&source.view(), &slots);
        assert!(!stream.is_empty() && stream.len() < exported(&source.view(), &ALL).len());
        for size in [1, 7, 100, stream.len()] {
            let import = |tables: &mut Writer| {
                tables.import_piece(&stream[..9], false)?;
                tables.delete_slots(&SlotSet::all())?;
                stream.chunks(size).try_for_each(|piece| tables.import_piece(piece, false))?;
                tables.import_piece(&[], true)
            };
            target.write(import).unwrap();
            assert_eq!(
                (exported(&target.view(), &ALL), target.view().get(REMAINDER, []).unwrap()),
                (stream.clone(), None)
            );
        }
        assert!(target.write(|tables| tables.import_piece(&stream[..stream.len() - 1], true)).is_err());
        source.write(|tables| tables.delete_slots(&slots.clone().into())).unwrap();
        assert_eq!([&slots, &ALL].map(|slots| source.view().has_rows_in(slots).unwrap()), [false, true]);
    }

    fn begin_journal(store: &Store, slots: RangeInclusive<u16>, max_bytes: u64) {
        let begin = |tables: &mut Writer| {
            tables.begin_journal(7, slots, max_bytes);
            Ok::<_, Error>(())
        };
        store.write(begin).unwrap();
    }

    /// A put, a deletion or a range deletion. Some also use another slot, and are rolled back.
    fn run_command(store: &Store, rng: &mut SmallRng) {
        let (routing_key, key) = ([rng.random_range(0..10)], [rng.random_range(0..40_u8)]);
        let (table, slot) = (TABLES[rng.random_range(0..2)].of(&routing_key), slot_of(&routing_key));
        let command = |tables: &mut Writer| match rng.random_range(0..8) {
            0 => tables.delete_range(table, key..[key[0] + 9]),
            1 => tables.delete_range(table, key..),
            2 | 3 => tables.delete(table, key),
            4 => _ = (tables.delete_range(table, ..), tables.put(TABLES[0].of("other"), [], [])),
            _ => tables.put(table, key, vec![rng.random(); rng.random_range(0..50)]),
        };
        store.write(|tables| Ok::<_, Error>(tables.command(1, Some((slot..=slot).into()), command))).unwrap();
    }

    #[test]
    fn pages_and_the_journal_give_the_rows_of_a_source_that_keeps_changing() {
        for seed in 0..40 {
            let ((source, _kept), (target, _also_kept), slots) = (filled(), store(), 3_000..=14_000);
            let mut rng = SmallRng::seed_from_u64(seed);
            begin_journal(&source, slots.clone(), 1 << 20);
            let (mut position, mut cursor) = (0, Some(Cursor::default()));
            for round in 0.. {
                (0..rng.random_range(0..6))
                    .filter(|_| round < 30)
                    .for_each(|_| run_command(&source, &mut rng));
                let (view, mut part) = (source.view(), Vec::new());
                let end = view.export_journal(position, rng.random_range(1..200), &mut part).unwrap();
                let page =
                    |from| view.export_page(&slots, from, rng.random_range(1..600), &mut part).unwrap();
                let next = cursor.as_ref().and_then(page);
                if part.is_empty() && round >= 30 {
                    break;
                }
                // The sender of a part may die at any byte.
                let (sent, is_whole) = match rng.random_ratio(1, 4) {
                    true => (rng.random_range(0..=part.len()), false),
                    false => (part.len(), true),
                };
                let import = |tables: &mut Writer| {
                    tables.forget_pieces();
                    tables.import_piece(&part[..sent], is_whole)
                };
                target.write(import).unwrap();
                if is_whole {
                    (position, cursor) = (end, next);
                    source.write(|tables| tables.trim_journal(7 + round % 2, position)).unwrap();
                }
            }
            assert_eq!(exported(&target.view(), &ALL), exported(&source.view(), &slots), "seed {seed}");
            assert_eq!(source.view().plain_table().unwrap(), None);
            source.write(|tables| tables.delete_slots(&slots.into())).unwrap();
            assert_eq!(source.view().range(JOURNAL, ..).count(), 0);
        }
    }

    #[test]
    fn a_journal_that_outgrows_its_limit_is_deleted_unless_it_is_trimmed() {
        let ((store, _kept), table) = (store(), TABLES[0].of("a"));
        let put = || {
            let command = |tables: &mut Writer| tables.put(table, [], [0; 100]);
            store.write(|tables| Ok::<_, Error>(tables.command(1, Some(SlotSet::all()), command))).unwrap();
            store.view().journal().unwrap().map(|journal| (journal.start, journal.end))
        };
        begin_journal(&store, ALL, 250);
        assert_eq!([put(), put()], [Some((0, 119)), Some((0, 238))]);
        store.write(|tables| tables.trim_journal(7, 119)).unwrap();
        let head = [7, 0, 16_383, 119, 238, 250].map(u64::to_be_bytes).concat();
        assert_eq!(store.view().get(JOURNAL, []).unwrap(), Some(head), "the stored form never changes");
        assert_eq!([put(), put(), put()], [Some((119, 357)), None, None]);
        assert_eq!(store.view().range(JOURNAL, ..).count(), 0);
    }

    #[test]
    fn pages_of_any_size_measure_every_row_once() {
        let (store, _kept) = filled();
        let measured = [1, 700, u64::MAX].map(|max_weight| {
            let (mut sizes, mut cursor) = (BTreeMap::new(), Some(Cursor::default()));
            while let Some(from) = cursor {
                cursor = store.view().measure_page(&ALL, &from, max_weight, &mut sizes).unwrap();
            }
            sizes
        });
        // The stream also names two tables.
        assert_eq!(measured[0].values().sum::<u64>() + 12, exported(&store.view(), &ALL).len() as u64);
        assert!(measured[0].len() == 10 && measured.iter().all(|sizes| *sizes == measured[0]));
    }

    #[test]
    fn an_empty_table_changes_nothing_in_the_hash_of_a_deletion() {
        let ((first, _kept), (copy, _also_kept)) = (filled(), store());
        let gone = Table::slotted("gone").of("x");
        first.write(|tables| Ok::<_, Error>((tables.put(gone, [], []), tables.delete(gone, [])))).unwrap();
        let mut snapshot = Vec::new();
        first.view().export(&mut snapshot).unwrap();
        copy.load(|tables| tables.import(&mut &snapshot[..])).unwrap();
        let hashes = [first, copy].map(|store| {
            store.write(|tables| tables.delete_slots(&SlotSet::all())).unwrap();
            store.view().hash_of_writes().unwrap()
        });
        assert_eq!(hashes[0], hashes[1]);
    }

    #[test]
    fn the_first_slots_are_weighed_over_all_tables() {
        let (store, _kept) = filled();
        let (view, (_, all)) = (store.view(), store.view().weigh_slots(&ALL, u64::MAX).unwrap());
        for max_weight in (0..all).step_by(500) {
            let (count, weight) = view.weigh_slots(&ALL, max_weight).unwrap();
            assert!(weight <= max_weight && view.weigh_slots(&(0..=count), u64::MAX).unwrap().1 > max_weight);
            assert_eq!(view.weigh_slots(&(0..=count - 1), u64::MAX).unwrap(), (count, weight));
        }
    }

    #[test]
    fn a_command_that_uses_another_slot_leaves_no_trace() {
        let (store, _kept) = filled();
        let (own, other, slot) = (TABLES[0].of("own"), TABLES[0].of("other"), slot_of(b"own"));
        let (before, hash) = (exported(&store.view(), &ALL), store.view().hash_of_writes());
        let mistakes: [&dyn Fn(&mut Writer); 5] = [
            &|tables| tables.put(other, [], []),
            &|tables| tables.delete(other, []),
            &|tables| tables.delete_range(other, ..),
            &|tables| assert!(tables.get(other, []).is_err()),
            &|tables| assert!(View::clone(tables).range(other, ..).next().unwrap().is_err()),
        ];
        for mistake in mistakes {
            let command = |tables: &mut Writer| (tables.put(own, [], []), mistake(tables));
            let done =
                store.write(|tables| Ok::<_, Error>(tables.command(1, Some((slot..=slot).into()), command)));
            assert!(done.unwrap().is_none());
            assert_eq!(
                (exported(&store.view(), &ALL), store.view().hash_of_writes()),
                (before.clone(), hash)
            );
        }
    }
}
