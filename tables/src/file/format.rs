//! Parses version 3 of redb's file format, as described in its `docs/design.md`. No input causes a panic.
//!
//! The header points to the roots of two *catalogues*: one for the user's tables, and one for redb's own.
//! Each is a B+ tree whose rows point to the roots of further trees. Every pointer to a page also carries the
//! XXH3-128 checksum of the page's used bytes.

use twox_hash::XxHash3_128;

use crate::error::Error;

pub(crate) const PAGE_BYTES: u64 = 4096;
pub(super) const HEADER_BYTES: usize = 320;
pub(super) const VERSION: u8 = 3;
pub(super) const PAGES_IN_A_REGION: u64 = 1 << 20;
pub(super) const LEAF: u8 = 1;
pub(super) const BRANCH: u8 = 2;

/// Reads a little-endian number of `width` bytes.
pub(super) fn number(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    Some(bytes.get(at..)?.get(..width)?.iter().rev().fold(0, |high, byte| high << 8 | u64::from(*byte)))
}

pub(super) fn offset(bytes: &[u8], at: usize) -> Option<usize> {
    number(bytes, at, 4)?.try_into().ok()
}

/// The size of the page with this number, in units of [`PAGE_BYTES`].
pub(super) fn extent(page_number: u64) -> u64 {
    1 << (page_number >> 59)
}

/// The layout of a tree's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The width of all keys and that of all values, or [`Self::ANY`].
    pub(super) key: u8,
    pub(super) value: u8,
    pub(super) is_catalogue: bool,
}

impl Shape {
    pub(super) const ANY: u8 = u8::MAX;
    const CATALOGUE: Self = Self { key: Self::ANY, value: Self::ANY, is_catalogue: true };
}

/// A pointer to a page, with the checksum that the page must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) at: u64,
    pub(super) bytes: u64,
    /// The low 32 bits of the checksum.
    pub(super) sum: u32,
    pub(super) shape: Shape,
}

impl Link {
    fn read(bytes: &[u8], number_at: usize, sum_at: usize, shape: Shape) -> Option<Self> {
        let page_number = number(bytes, number_at, 8)?;
        let pages = extent(page_number);
        let region = (page_number >> 20) % (1 << 20);
        let index = page_number.checked_rem(PAGES_IN_A_REGION / pages)?;
        let at = PAGE_BYTES * (1 + region * PAGES_IN_A_REGION + index * pages);
        Some(Self { at, bytes: PAGE_BYTES * pages, sum: number(bytes, sum_at, 4)? as u32, shape })
    }
}

/// The catalogues of the current commit.
pub(super) struct Header {
    pub(super) data: Option<Link>,
    pub(super) system: Option<Link>,
}

impl Header {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let header = bytes.first_chunk::<HEADER_BYTES>().ok_or_else(corrupt_header)?;
        // No checksum covers the bit that selects the commit. If it flips, the file appears older, or corrupt.
        let (commit, sum) = header[64 + 128 * usize::from(header[9] & 1)..][..128].split_at(112);
        let geometry = [12, 16, 20].map(|at| number(header, at, 4));
        if XxHash3_128::oneshot(commit).to_le_bytes() != sum
            || geometry != [PAGE_BYTES, 0, PAGES_IN_A_REGION].map(Some)
        {
            return Err(corrupt_header());
        }
        if commit[0] != VERSION {
            return Err(super::base::newer_release_error());
        }
        Ok(Self { data: catalogue_root(commit, 1, 8)?, system: catalogue_root(commit, 2, 40)? })
    }
}

/// Reads the root of a catalogue from `commit`. The byte at `flag_at` says whether there is one.
fn catalogue_root(commit: &[u8], flag_at: usize, link_at: usize) -> Result<Option<Link>, Error> {
    if commit[flag_at] == 0 {
        return Ok(None);
    }
    Link::read(commit, link_at, link_at + 8, Shape::CATALOGUE).map(Some).ok_or_else(corrupt_header)
}

fn corrupt_header() -> Error {
    Error::corrupt("the header of the tables file does not match its checksum")
}

/// The keys or the values of a page, which are stored back to back.
#[derive(Clone, Copy)]
struct Column {
    start: usize,
    width: u8,
    /// The offset of the list of their ends. Unused if they have a fixed width.
    ends_at: usize,
}

impl Column {
    fn list_bytes(width: u8, count: usize) -> usize {
        if width == Shape::ANY { 4 * count } else { 0 }
    }

    /// Where the first `count` items end.
    fn end(self, page: &[u8], count: usize) -> Option<usize> {
        match self.width {
            Shape::ANY if count > 0 => offset(page, self.ends_at + 4 * (count - 1)),
            width => self.start.checked_add(usize::from(width) * count),
        }
    }

    fn item(self, page: &[u8], index: usize) -> Option<&[u8]> {
        page.get(self.end(page, index)?..self.end(page, index + 1)?)
    }
}

/// A page of a tree.
pub(super) struct Node<'a> {
    page: &'a [u8],
    shape: Shape,
    /// The number of keys. A branch has one more child than keys.
    pub(super) count: usize,
    keys: Column,
    /// `None` in a branch.
    values: Option<Column>,
}

impl<'a> Node<'a> {
    /// Returns `None` unless `page` matches the checksum `sum`.
    pub(super) fn verified(page: &'a [u8], shape: Shape, sum: u32) -> Option<Self> {
        Self::parse(page, shape).filter(|node| XxHash3_128::oneshot(node.used_bytes()) as u32 == sum)
    }

    /// Finds the parts of a page without verifying it.
    pub(super) fn parse(page: &'a [u8], shape: Shape) -> Option<Self> {
        let count = number(page, 2, 2)? as usize;
        let key_list = Column::list_bytes(shape.key, count);
        let value_list = Column::list_bytes(shape.value, count);
        let (keys, values) = match page[0] {
            BRANCH => {
                let ends_at = 8 + 24 * (count + 1);
                (Column { start: ends_at + key_list, width: shape.key, ends_at }, None)
            }
            LEAF => {
                let keys = Column { start: 4 + key_list + value_list, width: shape.key, ends_at: 4 };
                let values =
                    Column { start: keys.end(page, count)?, width: shape.value, ends_at: 4 + key_list };
                (keys, Some(values))
            }
            _ => return None,
        };
        let page = page.get(..values.unwrap_or(keys).end(page, count)?)?;
        Some(Self { page, shape, count, keys, values })
    }

    pub(super) fn used_bytes(&self) -> &'a [u8] {
        self.page
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.values.is_some()
    }

    /// In a branch, the keys of child `index` are at most this key, and those of the next child are greater.
    pub(super) fn key(&self, index: usize) -> Option<&'a [u8]> {
        self.keys.item(self.page, index)
    }

    pub(super) fn value(&self, index: usize) -> Option<&'a [u8]> {
        self.values?.item(self.page, index)
    }

    fn child(&self, index: usize) -> Option<Link> {
        let number_at = 8 + 16 * (self.count + 1) + 8 * index;
        let sum_at = 8 + 16 * index;
        Link::read(self.page, number_at, sum_at, self.shape)
    }

    /// The children of a branch, or the roots that a catalogue's leaf points to.
    pub(super) fn links(&self) -> Option<Vec<Link>> {
        match (self.is_leaf(), self.shape.is_catalogue) {
            (false, _) => (0..=self.count).map(|index| self.child(index)).collect(),
            (true, true) => {
                let roots: Option<Vec<_>> =
                    (0..self.count).map(|index| root_of(self.value(index)?)).collect();
                Some(roots?.into_iter().flatten().collect())
            }
            (true, false) => Some(Vec::new()),
        }
    }
}

/// The root of the table that a row of a catalogue defines. An empty table has none.
pub(super) fn root_of(definition: &[u8]) -> Option<Option<Link>> {
    let shape =
        Shape { key: width_at(definition, 42)?, value: width_at(definition, 47)?, is_catalogue: false };
    if definition[9] == 0 { Some(None) } else { Link::read(definition, 10, 18, shape).map(Some) }
}

/// Reads the optional fixed width of a table's keys or values from its definition.
fn width_at(definition: &[u8], at: usize) -> Option<u8> {
    match definition.get(at)? {
        0 => Some(Shape::ANY),
        _ => u8::try_from(number(definition, at + 1, 4)?).ok().filter(|width| *width != Shape::ANY),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn no_page_makes_the_reader_panic_even_if_its_sum_is_right() {
        let (mut rng, mut verified) = (SmallRng::seed_from_u64(1), 0);
        for _ in 0..3_000 {
            // Small numbers lead further than random ones.
            let mut page: Vec<u8> =
                (0..96).map(|_| [0, 0, 0, 0, 1, 2, 60, rng.random()][rng.random_range(0..8)]).collect();
            page[..4].copy_from_slice(&[rng.random_range(1..=2), 0, rng.random_range(0..3), 0]);
            let [key, value] = [(); 2].map(|()| [Shape::ANY, 0, 5, 60][rng.random_range(0..4)]);
            let shape = Shape { key, value, is_catalogue: rng.random() };
            let sums = (0..=page.len()).map(|used| XxHash3_128::oneshot(&page[..used]) as u32);
            for node in sums.filter_map(|sum| Node::verified(&page, shape, sum)) {
                verified += 1;
                let items = (0..node.count).flat_map(|index| [node.key(index), node.value(index)]);
                assert!(items.flatten().all(|item| item.len() <= page.len()));
                assert!(node.links().is_none_or(|links| links.len() <= node.count + 1));
            }
            assert!(Header::parse(&page.repeat(4)).is_err());
            assert!(root_of(&page).flatten().is_none_or(|link| link.at.is_multiple_of(PAGE_BYTES)));
        }
        assert!(verified > 300, "{verified}");
    }
}
