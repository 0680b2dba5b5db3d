//! Carries the rows of some slots to another store, as a stream of bytes that may be cut into pieces anywhere.
//!
//! The stream has the items of `stream`, without its beginning and its end. Equal rows give equal bytes.

use std::io::Write;
use std::ops::RangeInclusive;

use openraft_adapters::slots::SlotSet;

use crate::error::Error;
use crate::span::{Direction, Span};
use crate::stream::{ROW, TABLE, invalid, write_item};
use crate::table::{Kind, Name, OwnedName, Table};
use crate::view::View;
use crate::writer::Writer;

/// Between two pieces, its one row has the item of the present table, and what has arrived of the next item. It is a plain
/// table, so that snapshots carry it.
pub(crate) const REST: Table = Table::new("openraft: the rest of a piece");

#[doc(hidden)]
impl View {
    /// Writes the rows of `slots`, for [`Writer::import_piece`].
    ///
    /// # Errors
    /// If the file or `out` fails.
    pub fn export_slots(&self, slots: &RangeInclusive<u16>, out: &mut dyn Write) -> Result<(), Error> {
        let failed = |error| Error::of_io("exporting slots", &error);
        for name in self.slotted_names() {
            for (number, row) in self.0.scan(name, Span::of_slots(slots), Direction::Up).enumerate() {
                let row = row?;
                if number == 0 {
                    write_item(out, &[TABLE], &[name.1.as_bytes()]).map_err(failed)?;
                }
                write_item(out, &[ROW], &[row.key(), row.value()]).map_err(failed)?;
            }
        }
        self.check()
    }
}

#[doc(hidden)]
impl Writer {
    /// Deletes all rows of `slots`, and forgets a stream that has arrived in part.
    ///
    /// # Errors
    /// If a read fails.
    pub fn delete_slots(&mut self, slots: &SlotSet) -> Result<(), Error> {
        // Copies with the same rows may know different empty tables, and each deletion goes into the hash.
        let mut spans: Vec<(OwnedName, Span)> = Vec::new();
        for name in self.slotted_names() {
            for span in slots.ranges().map(|range| Span::of_slots(&range)) {
                if self.has_row(name, span.clone())? {
                    spans.push((name.owned(), span));
                }
            }
        }
        spans.into_iter().for_each(|(name, span)| self.delete_span(name.get(), span));
        self.delete(REST, []);
        Ok(())
    }

    /// Takes the next piece of what [`View::export_slots`] has written.
    ///
    /// # Errors
    /// If a read fails, or the stream is not valid.
    pub fn import_piece(&mut self, piece: &[u8], is_last: bool) -> Result<(), Error> {
        let bytes = [&self.get(REST, [])?.unwrap_or_default()[..], piece].concat();
        let (table, rest) =
            read_piece(&bytes, |name, key, value| self.set(Name(Kind::Slotted, name), key, Some(value)))?;
        match (is_last, rest) {
            (false, _) => self.put(REST, [], [table, rest].concat()),
            (true, []) => self.delete(REST, []),
            (true, _) => return Err(invalid("it ends in the middle of an item")),
        }
        Ok(())
    }
}

/// Passes on each complete row with its table's name. Returns the item of the last table, and the incomplete item at the end.
pub(crate) fn read_piece<'a>(
    bytes: &'a [u8],
    mut each: impl FnMut(&'a str, &[u8], &[u8]),
) -> Result<(&'a [u8], &'a [u8]), Error> {
    // The item of the present table, and its name.
    let (mut rest, mut table) = (bytes, None::<(&[u8], &str)>);
    while let Some((kind, parts)) = rest.split_first() {
        let Some((first, behind)) = counted(parts) else { break };
        rest = match (*kind, table) {
            (TABLE, _) => {
                let name = str::from_utf8(first).map_err(|_| invalid("a table name is malformed"))?;
                table = Some((&rest[..rest.len() - behind.len()], name));
                behind
            }
            (ROW, Some((_, name))) => {
                let Some((value, behind)) = counted(behind) else { break };
                each(name, first, value);
                behind
            }
            _ => return Err(invalid("it contains an unknown or misplaced item")),
        };
    }
    Ok((table.unwrap_or_default().0, rest))
}

/// The bytes behind a length, and what follows them. `None` if not all have arrived.
fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

#[cfg(test)]
mod tests {
    use openraft_adapters::slots::{SLOTS, slot_of};

    use super::*;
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
                (exported(&target.view(), &ALL), target.view().get(REST, []).unwrap()),
                (stream.clone(), None)
            );
        }
        assert!(target.write(|tables| tables.import_piece(&stream[..stream.len() - 1], true)).is_err());
        source.write(|tables| tables.delete_slots(&slots.clone().into())).unwrap();
        assert_eq!([&slots, &ALL].map(|slots| source.view().has_rows_in(slots).unwrap()), [false, true]);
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
        for most in (0..all).step_by(500) {
            let (count, weight) = view.weigh_slots(&ALL, most).unwrap();
            assert!(weight <= most && view.weigh_slots(&(0..=count), u64::MAX).unwrap().1 > most);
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
