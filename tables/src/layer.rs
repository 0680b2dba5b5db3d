//! `Layer`: the changes of many batches, in memory (a memtable).
//!
//! Its maps are persistent: a clone shares their nodes, and a change copies only the path to its row. So a view needs no
//! lock, and a batch that fails leaves no trace.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rpds::RedBlackTreeMapSync;

use crate::budget::{Budget, Charge, Stage};
use crate::file::PAGE_BYTES;
use crate::span::{Direction, End, Span};
use crate::table::{Name, OwnedName};

/// What a row takes besides its bytes: a node, an entry, and four allocations.
const ROW_BYTES: u64 = 160;

#[derive(Clone)]
pub(crate) struct Layer {
    /// In the order of their names.
    tables: Arc<Vec<(OwnedName, Changes)>>,
    /// Of all changes, also those that later ones have replaced: a view may keep them.
    pub(crate) bytes: u64,
    /// Of the keys and values that are in it now, without local tables.
    pub(crate) data_bytes: u64,
    common: Arc<Common>,
}

/// What all clones of a layer share.
struct Common {
    charge: Charge,
    slows_reads: AtomicBool,
}

/// The changes of one table. The rows are newer than the deleted ranges.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// `None` is a deletion.
    pub(crate) rows: RedBlackTreeMapSync<Box<[u8]>, Option<Box<[u8]>>>,
    /// The start and the end of each deleted range. No two of them overlap or touch.
    deleted: RedBlackTreeMapSync<Vec<u8>, End>,
}

impl Layer {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        let common = Arc::new(Common { charge: Charge::new(budget), slows_reads: AtomicBool::new(false) });
        Self { tables: Arc::default(), bytes: 0, data_bytes: 0, common }
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = (Name<'_>, &Changes)> {
        self.tables.iter().map(|(name, changes)| (name.get(), changes))
    }

    pub(crate) fn table(&self, name: Name<'_>) -> Option<&Changes> {
        self.find(name).ok().map(|at| &self.tables[at].1)
    }

    fn find(&self, name: Name<'_>) -> Result<usize, usize> {
        self.tables.binary_search_by(|(other, _)| other.get().cmp(&name))
    }

    fn table_mut(&mut self, name: Name<'_>) -> &mut Changes {
        let (found, tables) = (self.find(name), Arc::make_mut(&mut self.tables));
        let at = found.unwrap_or_else(|at| {
            tables.insert(at, (name.owned(), Changes::default()));
            at
        });
        &mut tables[at].1
    }

    pub(crate) fn set(&mut self, name: Name<'_>, key: &[u8], value: Option<&[u8]>) {
        let rows = &mut self.table_mut(name).rows;
        let replaced = rows.get(key).map_or(0, |old| data_bytes(name, key, old.as_deref()));
        rows.insert_mut(key.into(), value.map(Box::from));
        self.bytes += ROW_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64;
        self.data_bytes = self.data_bytes - replaced + data_bytes(name, key, value);
    }

    /// `span` must not be empty.
    pub(crate) fn delete_range(&mut self, name: Name<'_>, span: Span) {
        self.bytes += ROW_BYTES + 2 * span.from.len() as u64;
        let (changes, mut removed) = (self.table_mut(name), 0);
        for (key, value) in changes.rows.clone().range::<[u8], _>(span.bounds()) {
            removed += data_bytes(name, key, value.as_deref());
            changes.rows.remove_mut(key);
        }
        changes.add_deleted(span);
        self.data_bytes -= removed;
    }

    pub(crate) fn book(&self, stage: Stage) {
        self.common.charge.book(stage, self.bytes);
    }

    /// A fold writes its rows, and a copy of each page that it changes, before it frees any. The file has `in_use` bytes.
    /// Only half of its `free_bytes` count: the frozen layer needs some too, and not every gap fits a large row.
    pub(crate) fn book_room(&self, in_use: u64, free_bytes: u64) {
        let rows: usize =
            self.tables().map(|(_, changes)| changes.rows.size() + changes.deleted.size()).sum();
        let written = self.bytes + in_use.min(rows as u64 * PAGE_BYTES);
        self.common.charge.book_room(written.saturating_sub(free_bytes / 2));
    }

    /// A read has passed over many of its deletions. They cost nothing once they are folded.
    pub(crate) fn note_slow_read(&self) {
        self.common.slows_reads.store(true, Ordering::Relaxed);
    }

    pub(crate) fn slows_reads(&self) -> bool {
        self.common.slows_reads.load(Ordering::Relaxed)
    }
}

/// What a row adds to the size of the data.
pub(crate) fn data_bytes(name: Name<'_>, key: &[u8], value: Option<&[u8]>) -> u64 {
    value.filter(|_| name.is_data()).map_or(0, |value| (key.len() + value.len()) as u64)
}

impl Changes {
    /// `None` if the layers below decide.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        match self.rows.get(key) {
            Some(value) => Some(value.as_deref()),
            None => self.deleted_from(key).filter(|(_, end)| end.is_after(key)).map(|_| None),
        }
    }

    /// The last deleted range that begins at `key` or before.
    fn deleted_from(&self, key: &[u8]) -> Option<(&Vec<u8>, &End)> {
        if self.deleted.is_empty() {
            return None;
        }
        self.deleted.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    fn add_deleted(&mut self, mut span: Span) {
        let reaches = |end: &End, key: &[u8]| !matches!(end, End::Before(end) if &end[..] < key);
        if let Some((from, _)) = self.deleted_from(&span.from).filter(|(_, end)| reaches(end, &span.from)) {
            span.from.clone_from(from);
        }
        for (from, end) in self.deleted.clone().range::<[u8], _>((Included(&span.from[..]), Unbounded)) {
            if !reaches(&span.end, from) {
                break;
            }
            span.end = span.end.max(end.clone());
            self.deleted.remove_mut(from);
        }
        self.deleted.insert_mut(span.from, span.end);
    }

    pub(crate) fn deleted_ranges(&self) -> impl Iterator<Item = Span> {
        self.deleted.iter().map(|(from, end)| Span { from: from.clone(), end: end.clone() })
    }

    /// The parts of `span` that are in no deleted range. Some may be empty.
    pub(crate) fn gaps(&self, span: Span, direction: Direction) -> impl Iterator<Item = Span> {
        let mut rest = Some(span);
        std::iter::from_fn(move || {
            let span = rest.take().filter(|span| !span.is_empty())?;
            let Some((from, end)) = self.first_deleted(&span, direction) else { return Some(span) };
            let below = Some(Span { from: span.from, end: End::Before(from.clone()) });
            let above = match end {
                End::Before(end) => Some(Span { from: end.clone(), end: span.end }),
                End::Never => None,
            };
            let gap;
            (gap, rest) = if direction == Direction::Up { (below, above) } else { (above, below) };
            Some(gap.unwrap_or(Span { from: Vec::new(), end: End::Before(Vec::new()) }))
        })
    }

    /// Of the deleted ranges that overlap `span`, the first in `direction`.
    fn first_deleted(&self, span: &Span, direction: Direction) -> Option<(&Vec<u8>, &End)> {
        let at_start = || self.deleted_from(&span.from).filter(|(_, end)| end.is_after(&span.from));
        let within = || {
            direction.next(&mut self.deleted.range::<[u8], _>((Excluded(&span.from[..]), span.bounds().1)))
        };
        match direction {
            _ if self.deleted.is_empty() => None,
            Direction::Up => at_start().or_else(within),
            Direction::Down => within().or_else(at_start),
        }
    }
}
