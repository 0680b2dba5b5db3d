//! `Journal`: what commands have written to some slots since their copy began.
//!
//! It is a plain table, so it is part of every replica and every snapshot. The row with the empty key
//! describes the journal. Every other row holds the writes of one command, encoded as the items of `moving`,
//! and is keyed by the position at which they end.

use std::ops::RangeInclusive;

use openraft_adapters::slots::SlotSet;

use crate::error::Error;
use crate::stream::{TABLE, push_item};
use crate::table::Table;
use crate::view::View;
use crate::writer::Writer;

pub(crate) const JOURNAL: Table = Table::new("openraft: changes to moving slots");

/// Describes a journal. Positions count the bytes written since it began.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Journal {
    /// Distinguishes it from earlier and later journals.
    pub id: u64,
    /// The slots that it covers.
    pub slots: RangeInclusive<u16>,
    /// The position up to which it was trimmed.
    pub start: u64,
    /// The position after its last write.
    pub end: u64,
    /// The journal is deleted if it would grow beyond this size.
    max_bytes: u64,
}

impl Journal {
    /// Six big-endian numbers of eight bytes. This is a stored format.
    fn encode(&self) -> Vec<u8> {
        let first = u64::from(*self.slots.start());
        let last = u64::from(*self.slots.end());
        [self.id, first, last, self.start, self.end, self.max_bytes].map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, []) = bytes.as_chunks() else { return None };
        let [id, first, last, start, end, max_bytes] =
            <[_; 6]>::try_from(numbers).ok()?.map(u64::from_be_bytes);
        Some(Self { id, slots: first.try_into().ok()?..=last.try_into().ok()?, start, end, max_bytes })
    }
}

/// The writes of the current command that belong in the journal.
pub(crate) struct Recording {
    journal: Journal,
    items: Vec<u8>,
}

impl Recording {
    /// `None` if there is no journal. A failed read fails the whole batch, so it can be ignored here.
    pub(crate) fn begin(view: &View) -> Option<Self> {
        Some(Self { journal: view.journal().ok()??, items: Vec::new() })
    }

    pub(crate) fn record(&mut self, table: Table<'_>, kind: u8, parts: &[&[u8]]) {
        if table.slot().is_some_and(|slot| self.journal.slots.contains(&slot)) {
            push_item(&mut self.items, TABLE, &[table.name.1.as_bytes()]);
            push_item(&mut self.items, kind, parts);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    /// Forgets what was recorded since it had this `length`.
    pub(crate) fn truncate(&mut self, length: usize) {
        self.items.truncate(length);
    }

    pub(crate) fn store(self, tables: &mut Writer) {
        let Self { mut journal, items } = self;
        journal.end += items.len() as u64;
        if journal.end - journal.start > journal.max_bytes {
            tables.delete_range(JOURNAL, ..);
        } else if !items.is_empty() {
            tables.put(JOURNAL, journal.end.to_be_bytes(), items);
            tables.put(JOURNAL, [], journal.encode());
        }
    }
}

#[doc(hidden)]
impl View {
    /// The journal, if there is one.
    ///
    /// # Errors
    /// If a read fails.
    pub fn journal(&self) -> Result<Option<Journal>, Error> {
        Ok(self.get(JOURNAL, [])?.and_then(|bytes| Journal::decode(&bytes)))
    }

    /// Appends the journal's writes after the position `from` to `out`, for [`Writer::import_piece`]. It
    /// stops after the command that reaches `max_bytes`, and returns that position.
    ///
    /// # Errors
    /// If a read fails.
    pub fn export_journal(&self, from: u64, max_bytes: u64, out: &mut Vec<u8>) -> Result<u64, Error> {
        let mut end = from;
        for row in self.range(JOURNAL, from.saturating_add(1).to_be_bytes()..) {
            let (_, items) = row?;
            end += items.len() as u64;
            out.extend(items);
            if end - from >= max_bytes {
                break;
            }
        }
        Ok(end)
    }
}

#[doc(hidden)]
impl Writer {
    /// Records the writes of all later [commands](Self::command) to `slots`. This replaces any earlier
    /// journal.
    pub fn begin_journal(&mut self, id: u64, slots: RangeInclusive<u16>, max_bytes: u64) {
        self.delete_range(JOURNAL, ..);
        self.put(JOURNAL, [], Journal { id, slots, start: 0, end: 0, max_bytes }.encode());
    }

    /// Deletes the writes up to `position`, if the journal has this `id`.
    ///
    /// # Errors
    /// If a read fails.
    pub fn trim_journal(&mut self, id: u64, position: u64) -> Result<(), Error> {
        if let Some(journal) = self.journal()?
            && journal.id == id
            && (journal.start..=journal.end).contains(&position)
        {
            self.delete_range(JOURNAL, [0; 8]..=position.to_be_bytes());
            self.put(JOURNAL, [], Journal { start: position, ..journal }.encode());
        }
        Ok(())
    }

    /// Deletes the journal. Without one, this changes nothing, not even the hash.
    ///
    /// # Errors
    /// If a read fails.
    pub fn end_journal(&mut self) -> Result<(), Error> {
        if self.journal()?.is_some() {
            self.delete_range(JOURNAL, ..);
        }
        Ok(())
    }

    /// Deletes the journal if it covers any of `slots`.
    pub(crate) fn end_journal_of(&mut self, slots: &SlotSet) -> Result<(), Error> {
        if self.journal()?.is_some_and(|journal| !(slots & &journal.slots.into()).is_empty()) {
            self.end_journal()?;
        }
        Ok(())
    }
}
