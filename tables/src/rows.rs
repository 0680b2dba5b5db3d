//! `Rows`: merges the layers and the file, for a range.

use std::cmp::Ordering;
use std::fmt;
use std::iter::{self, FusedIterator, Peekable};

use crate::error::Error;
use crate::file::StoredRow;
use crate::layer::Layer;
use crate::span::{Direction, Span};
use crate::table::{Name, Table};
use crate::view::Layers;

/// A read that skips this many consecutive deletions in a layer requests a flush of that layer.
const MANY_DELETIONS: u32 = 512;

/// The rows of a [range](crate::View::range), each a key and a value. It ends after its first error.
pub struct Rows<'a> {
    layers: &'a Layers,
    name: Name<'a>,
    /// The length of the prefix that stored keys have before the caller's key.
    prefix_bytes: usize,
    /// `None` after the end.
    span: Option<Span>,
    /// Why the caller may not read the table.
    refusal: Option<Error>,
    /// For each [`Direction`] that has been used: its scan, and the last row that the scan returned.
    ends: [Option<(Scan<'a>, Option<Row<'a>>)>; 2],
}

type KeyAndValue<'a> = (&'a [u8], &'a [u8]);

pub(crate) enum Row<'a> {
    InMemory(&'a [u8], &'a [u8]),
    Stored(StoredRow<'a>),
}

/// Rows in one direction.
pub(crate) type Scan<'a> = Box<dyn Iterator<Item = Result<Row<'a>, Error>> + 'a>;

impl Row<'_> {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::InMemory(key, _) => key,
            Self::Stored(row) => row.key(),
        }
    }

    pub(crate) fn value(&self) -> &[u8] {
        match self {
            Self::InMemory(_, value) => value,
            Self::Stored(row) => row.value(),
        }
    }
}

impl Layers {
    pub(crate) fn scan<'a>(&'a self, name: Name<'a>, span: Span, direction: Direction) -> Scan<'a> {
        self.scan_below(0, name, span, direction)
    }

    /// Scans everything below the newest `depth` layers.
    fn scan_below<'a>(&'a self, depth: usize, name: Name<'a>, span: Span, direction: Direction) -> Scan<'a> {
        if span.is_empty() {
            return Box::new(iter::empty());
        }
        let Some(layer) = self.in_memory().nth(depth) else {
            return Box::new(self.base.scan(name, &span, direction).map(|row| row.map(Row::Stored)));
        };
        let below = move |span| self.scan_below(depth + 1, name, span, direction);
        let Some(changes) = layer.table(name) else { return below(span) };
        // Scan only the gaps, so that the rows of a deleted range are never read.
        let older = changes.gaps(span.clone(), direction).flat_map(below).peekable();
        let newer = changes.range(span, direction).peekable();
        Box::new(Merge { layer, direction, newer, older, deletions: 0 })
    }
}

/// The changes of one layer, over the rows below it.
struct Merge<'a, N: Iterator, O: Iterator> {
    layer: &'a Layer,
    direction: Direction,
    newer: Peekable<N>,
    older: Peekable<O>,
    /// How many deletions it has skipped since the last row.
    deletions: u32,
}

impl<'a, N, O> Iterator for Merge<'a, N, O>
where
    N: Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    O: Iterator<Item = Result<Row<'a>, Error>>,
{
    type Item = Result<Row<'a>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let order = match (self.newer.peek(), self.older.peek()) {
                // Report an error first, because it could hide any key.
                (None, _) | (_, Some(Err(_))) => Ordering::Greater,
                (Some(_), None) => Ordering::Less,
                (Some((key, _)), Some(Ok(row))) => self.direction.compare(key, row.key()),
            };
            let older = if order.is_ge() { self.older.next() } else { None };
            let newer = if order.is_le() { self.newer.next() } else { None };
            let row = match newer {
                None => older,
                Some((key, Some(value))) => Some(Ok(Row::InMemory(key, value))),
                Some((_, None)) => {
                    self.deletions += 1;
                    if self.deletions == MANY_DELETIONS {
                        self.layer.record_slow_read();
                    }
                    continue;
                }
            };
            self.deletions = 0;
            return row;
        }
    }
}

impl<'a> Rows<'a> {
    pub(crate) fn new(layers: &'a Layers, table: Table<'a>, span: Span, refusal: Option<Error>) -> Self {
        Self {
            layers,
            name: table.name,
            prefix_bytes: table.prefix().len(),
            span: Some(span),
            refusal,
            ends: [None, None],
        }
    }

    /// Like [`next`](Iterator::next), but lends the key and the value instead of copying them.
    ///
    /// # Errors
    /// Fails if a read fails.
    pub fn next_borrowed(&mut self) -> Result<Option<KeyAndValue<'_>>, Error> {
        self.step(Direction::Up)
    }

    fn step(&mut self, direction: Direction) -> Result<Option<KeyAndValue<'_>>, Error> {
        let has_row = self.advance(direction);
        if !matches!(has_row, Ok(true)) {
            self.span = None;
            return has_row.map(|_| None);
        }
        let [up, down] = &self.ends;
        let this_end = if direction == Direction::Up { up } else { down };
        let row = this_end.as_ref().and_then(|(_, last)| last.as_ref()).expect("it has just been found");
        Ok(Some((&row.key()[self.prefix_bytes..], row.value())))
    }

    fn copy_next(&mut self, direction: Direction) -> Option<<Self as Iterator>::Item> {
        let row = self.step(direction).transpose()?;
        Some(row.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }

    /// Moves one end to its next row, and returns whether there is one.
    fn advance(&mut self, direction: Direction) -> Result<bool, Error> {
        let Some(span) = &self.span else { return Ok(false) };
        if let Some(refusal) = self.refusal.take() {
            return Err(refusal);
        }
        self.layers.base.check()?;
        let [up, down] = &mut self.ends;
        let (this_end, other_end) = if direction == Direction::Up { (up, down) } else { (down, up) };
        let (scan, last) =
            this_end.get_or_insert_with(|| (self.layers.scan(self.name, span.clone(), direction), None));
        // The iteration is over when the two ends meet.
        let other_key = other_end.as_ref().and_then(|(_, last)| last.as_ref()).map(Row::key);
        *last = scan.next().transpose()?.filter(|row| Some(row.key()) != other_key);
        Ok(last.is_some())
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Vec<u8>, Vec<u8>), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.copy_next(Direction::Up)
    }
}

impl DoubleEndedIterator for Rows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.copy_next(Direction::Down)
    }
}

impl FusedIterator for Rows<'_> {}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rows({})", self.name)
    }
}
