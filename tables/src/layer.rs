//! `Layer`: the changes of many batches, in memory (a memtable).
//!
//! Its maps are persistent: a clone shares their nodes, and a change copies only the path to its row. So a
//! view needs no lock, and a batch that fails leaves no trace.

use std::iter;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rpds::RedBlackTreeMapSync;

use crate::budget::{Budget, Charge, Stage};
use crate::file::PAGE_BYTES;
use crate::run::Run;
use crate::span::{Direction, End, Span};
use crate::table::{Name, OwnedName};

/// The memory overhead of a row: a node, an entry, and four allocations.
const ROW_BYTES: u64 = 160;

#[derive(Clone)]
pub(crate) struct Layer {
    /// Sorted by name.
    tables: Arc<Vec<(OwnedName, Changes)>>,
    /// The size of all changes, including overwritten ones, because a view may still hold them.
    pub(crate) bytes: u64,
    /// The size of the current keys and values, excluding local tables.
    pub(crate) data_bytes: u64,
    common: Arc<Common>,
}

/// What all clones of a layer share.
struct Common {
    charge: Charge,
    slows_reads: AtomicBool,
}

/// A key, and its new value or `None` for a deletion.
pub(crate) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// The changes of one table. The rows are newer than the run, and both are newer than the deleted ranges.
#[derive(Clone, Default)]
pub(crate) struct Changes {
    /// `None` is a deletion.
    pub(crate) rows: RedBlackTreeMapSync<Box<[u8]>, Option<Box<[u8]>>>,
    /// The rows that a load has appended. It can grow only while no other view shares it.
    run: Option<Arc<Run>>,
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
        self.find(name).ok().map(|index| &self.tables[index].1)
    }

    fn find(&self, name: Name<'_>) -> Result<usize, usize> {
        self.tables.binary_search_by(|(other, _)| other.get().cmp(&name))
    }

    fn table_mut(&mut self, name: Name<'_>) -> &mut Changes {
        let found = self.find(name);
        let tables = Arc::make_mut(&mut self.tables);
        let index = found.unwrap_or_else(|index| {
            tables.insert(index, (name.owned(), Changes::default()));
            index
        });
        &mut tables[index].1
    }

    pub(crate) fn set(&mut self, name: Name<'_>, key: &[u8], value: Option<&[u8]>) {
        let changes = self.table_mut(name);
        let replaced = data_bytes(name, key, changes.written(key).flatten());
        changes.rows.insert_mut(key.into(), value.map(Box::from));
        self.bytes += ROW_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64;
        self.data_bytes = self.data_bytes - replaced + data_bytes(name, key, value);
    }

    /// Like [`set`](Self::set), but much cheaper. Returns `false`, and changes no row, unless `key` comes
    /// after all keys that were appended to this table.
    pub(crate) fn append(&mut self, name: Name<'_>, key: &[u8], value: &[u8]) -> bool {
        let Changes { rows, run, .. } = self.table_mut(name);
        let run = Arc::get_mut(run.get_or_insert_default());
        let Some(run) = run.filter(|run| run.can_append(key) && !rows.contains_key(key)) else {
            return false;
        };
        run.append(key, value);
        self.bytes += Run::ROW_BYTES + (key.len() + value.len()) as u64;
        self.data_bytes += data_bytes(name, key, Some(value));
        true
    }

    /// `span` must not be empty.
    pub(crate) fn delete_range(&mut self, name: Name<'_>, span: Span) {
        self.bytes += ROW_BYTES + 2 * span.from.len() as u64;
        let changes = self.table_mut(name);
        let mut removed = 0;
        let unpacked = changes.unpack_run();
        for (key, value) in changes.rows.clone().range::<[u8], _>(span.bounds()) {
            removed += data_bytes(name, key, value.as_deref());
            changes.rows.remove_mut(key);
        }
        changes.add_deleted(span);
        self.data_bytes -= removed;
        self.bytes += unpacked * ROW_BYTES;
    }

    pub(crate) fn account(&self, stage: Stage) {
        self.common.charge.account(stage, self.bytes);
    }

    /// Reserves the disk space for flushing this layer into a file with `in_use` bytes.
    ///
    /// A flush writes its rows, and a copy of each page that it changes, before it frees any page. Only half
    /// of `free_bytes` counts: the frozen layer needs some too, and a large row does not fit every gap.
    pub(crate) fn reserve_disk(&self, in_use: u64, free_bytes: u64) {
        let rows: usize =
            self.tables().map(|(_, changes)| changes.rows.size() + changes.deleted.size()).sum();
        // Appended rows copy few pages, but may leave theirs half empty.
        let runs = self.tables().filter_map(|(_, changes)| changes.run.as_ref());
        let slack: u64 = runs.map(|run| run.data_bytes()).sum();
        let written = self.bytes + in_use.min(rows as u64 * PAGE_BYTES) + slack;
        self.common.charge.reserve_disk(written.saturating_sub(free_bytes / 2));
    }

    /// Records that a read had to skip many of this layer's deletions. Flushing the layer removes that cost.
    pub(crate) fn record_slow_read(&self) {
        self.common.slows_reads.store(true, Ordering::Relaxed);
    }

    pub(crate) fn slows_reads(&self) -> bool {
        self.common.slows_reads.load(Ordering::Relaxed)
    }
}

/// What a row adds to the size of the data.
pub(crate) fn data_bytes(name: Name<'_>, key: &[u8], value: Option<&[u8]>) -> u64 {
    match value {
        Some(value) if name.is_data() => (key.len() + value.len()) as u64,
        _ => 0,
    }
}

impl Changes {
    /// Returns `Some(None)` if the key was deleted, and `None` if the layers below must be consulted.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.written(key)
            .or_else(|| self.deleted_from(key).filter(|(_, end)| end.is_after(key)).map(|_| None))
    }

    /// Like [`get`](Self::get), but ignores the deleted ranges.
    pub(crate) fn written(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(key).map(Option::as_deref).or_else(|| self.run.as_ref()?.get(key).map(Some))
    }

    /// The puts and single deletions in `span`, which must not be empty.
    pub(crate) fn range(&self, span: Span, direction: Direction) -> impl Iterator<Item = Change<'_>> {
        let mut run = self.run.as_ref().map(|run| run.range(&span));
        let mut older = iter::from_fn(move || direction.next(run.as_mut()?)).peekable();
        let mut rows = self.rows.range::<[u8], _>(span);
        let mut newer = iter::from_fn(move || direction.next(&mut rows)).peekable();
        iter::from_fn(move || {
            let next_newer = newer.peek().map(|(key, _)| &key[..]);
            match older
                .next_if(|(key, _)| next_newer.is_none_or(|newer| direction.compare(key, newer).is_le()))
            {
                Some((key, value)) if Some(key) != next_newer => Some((key, Some(value))),
                _ => newer.next().map(|(key, value)| (&**key, value.as_deref())),
            }
        })
    }

    /// Moves the run into the rows, from which ranges can be removed. Returns how many rows that adds.
    fn unpack_run(&mut self) -> u64 {
        let run = self.run.take();
        let before = self.rows.size();
        for (key, value) in run.iter().flat_map(|run| run.range(&Span::ALL)) {
            if !self.rows.contains_key(key) {
                self.rows.insert_mut(key.into(), Some(value.into()));
            }
        }
        (self.rows.size() - before) as u64
    }

    /// The last deleted range that begins at `key` or before.
    fn deleted_from(&self, key: &[u8]) -> Option<(&Vec<u8>, &End)> {
        if self.deleted.is_empty() {
            return None;
        }
        self.deleted.range::<[u8], _>((Unbounded, Included(key))).next_back()
    }

    fn add_deleted(&mut self, mut span: Span) {
        if let Some((from, end)) = self.deleted_from(&span.from)
            && end.reaches(&span.from)
        {
            span.from.clone_from(from);
        }
        for (from, end) in self.deleted.clone().range::<[u8], _>((Included(&span.from[..]), Unbounded)) {
            if !span.end.reaches(from) {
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
        iter::from_fn(move || {
            let span = rest.take().filter(|span| !span.is_empty())?;
            let Some((from, end)) = self.first_deleted(&span, direction) else { return Some(span) };
            let below = Some(Span { from: span.from, end: End::Before(from.clone()) });
            let above = match end {
                End::Before(end) => Some(Span { from: end.clone(), end: span.end }),
                End::Never => None,
            };
            let gap = if direction == Direction::Up {
                rest = above;
                below
            } else {
                rest = below;
                above
            };
            Some(gap.unwrap_or(Span { from: Vec::new(), end: End::Before(Vec::new()) }))
        })
    }

    /// Of the deleted ranges that overlap `span`, the first in `direction`.
    fn first_deleted(&self, span: &Span, direction: Direction) -> Option<(&Vec<u8>, &End)> {
        if self.deleted.is_empty() {
            return None;
        }
        match direction {
            Direction::Up => self.deleted_at_start(span).or_else(|| self.deleted_within(span, direction)),
            Direction::Down => self.deleted_within(span, direction).or_else(|| self.deleted_at_start(span)),
        }
    }

    /// The deleted range that contains the first key of `span`.
    fn deleted_at_start(&self, span: &Span) -> Option<(&Vec<u8>, &End)> {
        self.deleted_from(&span.from).filter(|(_, end)| end.is_after(&span.from))
    }

    /// Of the deleted ranges that begin inside `span`, after its first key, the first in `direction`.
    fn deleted_within(&self, span: &Span, direction: Direction) -> Option<(&Vec<u8>, &End)> {
        let starts = (Excluded(&span.from[..]), span.bounds().1);
        direction.next(&mut self.deleted.range::<[u8], _>(starts))
    }
}
