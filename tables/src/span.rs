//! Ranges of keys.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::{Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use crate::table::Table;

/// A range of keys: `..`, `from..`, `from..to` and the like, a pair of [`Bound`]s, or a [`Prefix`]. One that
/// ends before it begins is empty.
pub trait KeyRange {
    /// The inclusive start and the exclusive end of the range.
    #[doc(hidden)]
    fn ends(&self) -> (Vec<u8>, Option<Vec<u8>>);
}

/// All keys that begin with these bytes.
#[derive(Clone, Copy, Debug)]
pub struct Prefix<K>(pub K);

impl<K: AsRef<[u8]>> KeyRange for Prefix<K> {
    fn ends(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (self.0.as_ref().to_vec(), prefix_end(self.0.as_ref()))
    }
}

impl KeyRange for RangeFull {
    fn ends(&self) -> (Vec<u8>, Option<Vec<u8>>) {
        (Vec::new(), None)
    }
}

macro_rules! key_ranges {
    ($($range:ty),*) => {$(
        impl<K: AsRef<[u8]>> KeyRange for $range {
            fn ends(&self) -> (Vec<u8>, Option<Vec<u8>>) {
                ends_of(self.start_bound().map(K::as_ref), self.end_bound().map(K::as_ref))
            }
        }
    )*};
}

key_ranges!(Range<K>, RangeFrom<K>, RangeInclusive<K>, RangeTo<K>, RangeToInclusive<K>, (Bound<K>, Bound<K>));

fn ends_of(start: Bound<&[u8]>, end: Bound<&[u8]>) -> (Vec<u8>, Option<Vec<u8>>) {
    let from = match start {
        Included(key) => key.to_vec(),
        Excluded(key) => after(key),
        Unbounded => Vec::new(),
    };
    let to = match end {
        Included(key) => Some(after(key)),
        Excluded(key) => Some(key.to_vec()),
        Unbounded => None,
    };
    (from, to)
}

/// The key that directly follows `key`.
pub(crate) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The first key after all keys that begin with `prefix`, if there is one.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

fn with_prefix(prefix: &[u8], key: Vec<u8>) -> Vec<u8> {
    if prefix.is_empty() { key } else { [prefix, &key].concat() }
}

/// Where a span ends. The derived `Ord` relies on the order of the variants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End {
    Before(Vec<u8>),
    Never,
}

impl End {
    pub(crate) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Never => true,
        }
    }

    /// Whether a span with this end overlaps or touches a later span that starts at `key`.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key <= &end[..],
            Self::Never => true,
        }
    }
}

/// A range of stored keys, which includes `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: Vec<u8>,
    pub(crate) end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Up,
    Down,
}

impl Span {
    pub(crate) const ALL: Self = Self { from: Vec::new(), end: End::Never };

    /// The stored keys of a range of `table`.
    pub(crate) fn of(table: Table<'_>, (from, to): (Vec<u8>, Option<Vec<u8>>)) -> Self {
        let prefix = table.prefix();
        let end = to.map(|key| with_prefix(&prefix, key)).or_else(|| prefix_end(&prefix));
        Self { from: with_prefix(&prefix, from), end: end.map_or(End::Never, End::Before) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.end.is_after(&self.from)
    }

    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (self.start_bound(), self.end_bound())
    }
}

impl RangeBounds<[u8]> for Span {
    fn start_bound(&self) -> Bound<&[u8]> {
        Included(&self.from)
    }

    fn end_bound(&self) -> Bound<&[u8]> {
        match &self.end {
            End::Before(end) => Excluded(end),
            End::Never => Unbounded,
        }
    }
}

impl Direction {
    /// `Less` if a scan meets `left` first.
    pub(crate) fn compare(self, left: &[u8], right: &[u8]) -> std::cmp::Ordering {
        match self {
            Self::Up => left.cmp(right),
            Self::Down => right.cmp(left),
        }
    }

    pub(crate) fn next<I: DoubleEndedIterator>(self, items: &mut I) -> Option<I::Item> {
        match self {
            Self::Up => items.next(),
            Self::Down => items.next_back(),
        }
    }
}
