//! `Run`: rows in ascending order, packed into one buffer. Appending costs a copy, and no search or
//! allocation.

use std::ops::Range;

use crate::span::Span;

#[derive(Clone, Default)]
pub(crate) struct Run {
    bytes: Vec<u8>,
    /// Where each row's key and value begin. A value ends where the next key begins.
    starts: Vec<(usize, usize)>,
}

impl Run {
    /// The memory overhead of a row.
    pub(crate) const ROW_BYTES: u64 = size_of::<(usize, usize)>() as u64;

    /// Whether `key` comes after all keys so far.
    pub(crate) fn can_append(&self, key: &[u8]) -> bool {
        self.starts.last().is_none_or(|&(start, end)| self.bytes[start..end] < *key)
    }

    pub(crate) fn append(&mut self, key: &[u8], value: &[u8]) {
        debug_assert!(self.can_append(key));
        self.starts.push((self.bytes.len(), self.bytes.len() + key.len()));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// The size of all keys and values.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        if self.can_append(key) {
            return None;
        }
        let found = self.starts.binary_search_by(|&(start, end)| self.bytes[start..end].cmp(key));
        found.ok().map(|number| self.row(number).1)
    }

    pub(crate) fn range(&self, span: &Span) -> impl DoubleEndedIterator<Item = (&[u8], &[u8])> + use<'_> {
        self.numbers_in(span).map(|number| self.row(number))
    }

    fn numbers_in(&self, span: &Span) -> Range<usize> {
        let first = self.starts.partition_point(|&(start, end)| self.bytes[start..end] < *span.from);
        let after_last =
            self.starts.partition_point(|&(start, end)| span.end.is_after(&self.bytes[start..end]));
        first..after_last
    }

    fn row(&self, number: usize) -> (&[u8], &[u8]) {
        let (key, value) = self.starts[number];
        let end = self.starts.get(number + 1).map_or(self.bytes.len(), |(next, _)| *next);
        (&self.bytes[key..value], &self.bytes[value..end])
    }
}
