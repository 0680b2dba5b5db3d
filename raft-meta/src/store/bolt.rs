//! `Bolt`: reads the database file of etcd, whose format is that of bbolt.
//!
//! The file is pages, each with a head of 16 bytes: its id, its kind, the count of its elements, and how many further pages
//! it takes. The first two pages each name a root; the newer one counts. A *bucket* is a B+ tree. The value of an element of
//! the root bucket names the root page of another bucket, or has its only page inside. Numbers are little-endian.

use std::io::{Read, Seek, SeekFrom};

use bytes::Bytes;
use openraft_node::StateError;

pub(super) const MAGIC: u32 = 0xED0C_DAED;
pub(super) const VERSION: u32 = 2;
pub(super) const HEAD_BYTES: usize = 16;
pub(super) const ELEMENT_BYTES: usize = 16;
/// The kinds of pages in a tree.
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
/// A tree of two children for each branch would have more leaves than any file has pages.
const MAX_DEPTH: usize = 64;

pub(super) struct Bolt<R> {
    file: R,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

/// The elements of a bucket, in the order of their keys.
pub(super) struct Elements<'a, R> {
    bolt: &'a mut Bolt<R>,
    /// The pages from the root down, each with the number of its next element.
    path: Vec<(Bytes, usize)>,
    /// A tree has each page once, so this bounds the work on a file whose pages form no tree.
    pages_left: u64,
    last_key: Option<Bytes>,
}

fn corrupt(what: &str) -> StateError {
    StateError::new(format!("its database is corrupt: {what}"))
}

fn field<const BYTES: usize>(bytes: &[u8], at: usize) -> Result<[u8; BYTES], StateError> {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().ok_or_else(|| corrupt("a page is truncated"))
}

fn length_at(bytes: &[u8], at: usize) -> Result<usize, StateError> {
    field(bytes, at).map(|length| u32::from_le_bytes(length) as usize)
}

/// Whether these first bytes of a file are those of a database.
pub(super) fn is_bolt(first: &[u8]) -> bool {
    field(first, HEAD_BYTES).is_ok_and(|magic| magic == MAGIC.to_le_bytes())
}

/// FNV-1a.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// What one of the first two pages says.
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// `None` if it does not match its checksum.
    fn read(file: &mut (impl Read + Seek), offset: u64) -> Result<Option<Self>, StateError> {
        let mut page = [0; HEAD_BYTES + 64];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut page)?;
        let meta = &page[HEAD_BYTES..];
        let number = |at| field(meta, at).map(u64::from_le_bytes);
        if !is_bolt(&page) || field(meta, 4)? != VERSION.to_le_bytes() || number(56)? != fnv(&meta[..56]) {
            return Ok(None);
        }
        let page_bytes = length_at(meta, 8)? as u64;
        Ok(Some(Self { page_bytes, root: number(16)?, pages: number(40)?, transaction: number(48)? }))
    }
}

impl<R: Read + Seek> Bolt<R> {
    /// The database is the first `bytes` of `file`. It is a copy that no crash has cut short, so both first pages must be whole.
    pub(super) fn open(mut file: R, bytes: u64) -> Result<Self, StateError> {
        let first = Meta::read(&mut file, 0)?.ok_or_else(|| corrupt("its first page is not valid"))?;
        let second =
            Meta::read(&mut file, first.page_bytes)?.filter(|second| second.page_bytes == first.page_bytes);
        let second = second.ok_or_else(|| corrupt("its second page is not valid"))?;
        let Meta { page_bytes, root, pages, .. } =
            if second.transaction > first.transaction { second } else { first };
        if page_bytes < 128 || pages.checked_mul(page_bytes).is_none_or(|needed| needed > bytes) {
            return Err(corrupt("it has fewer pages than its header states"));
        }
        Ok(Self { file, page_bytes, pages, root })
    }

    /// The page `id` with those that continue it, and how many they are together.
    fn page(&mut self, id: u64) -> Result<(Bytes, u64), StateError> {
        let outside = || corrupt("it refers to a page that does not exist");
        let (mut page, left) = (vec![0; HEAD_BYTES], self.pages.checked_sub(id).filter(|left| *left > 0));
        let left = left.ok_or_else(outside)?;
        self.file.seek(SeekFrom::Start(id * self.page_bytes))?;
        self.file.read_exact(&mut page)?;
        let pages = 1 + length_at(&page, 12)? as u64;
        if pages > left || field(&page, 0)? != id.to_le_bytes() {
            return Err(outside());
        }
        page.resize(usize::try_from(pages * self.page_bytes)?, 0);
        self.file.read_exact(&mut page[HEAD_BYTES..])?;
        Ok((page.into(), pages))
    }

    fn elements(&mut self, root: Bytes) -> Elements<'_, R> {
        Elements { pages_left: self.pages, bolt: self, path: vec![(root, 0)], last_key: None }
    }

    /// `None` if there is no such bucket.
    pub(super) fn bucket(&mut self, name: &str) -> Result<Option<Elements<'_, R>>, StateError> {
        let (root, _) = self.page(self.root)?;
        let found = self.elements(root).find(|element| !element.as_ref().is_ok_and(|(key, _)| key != name));
        let Some((_, value)) = found.transpose()? else { return Ok(None) };
        // After the id of its root comes a counter.
        let root = match (u64::from_le_bytes(field(&value, 0)?), field::<8>(&value, 8)?) {
            (0, _) => value.slice(16..),
            (id, _) => self.page(id)?.0,
        };
        Ok(Some(self.elements(root)))
    }
}

impl<R: Read + Seek> Elements<'_, R> {
    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, StateError> {
        while let Some((page, number)) = self.path.pop() {
            let (kind, count) = (u16::from_le_bytes(field(&page, 8)?), u16::from_le_bytes(field(&page, 10)?));
            if kind != BRANCH && kind != LEAF || self.path.len() > MAX_DEPTH {
                return Err(corrupt("a page is not a valid tree node"));
            }
            if number == usize::from(count) {
                continue;
            }
            self.path.push((page.clone(), number + 1));
            let at = HEAD_BYTES + number * ELEMENT_BYTES;
            if kind == BRANCH {
                let (child, pages) = self.bolt.page(u64::from_le_bytes(field(&page, at + 8)?))?;
                self.pages_left = self
                    .pages_left
                    .checked_sub(pages)
                    .ok_or_else(|| corrupt("its pages do not form a tree"))?;
                self.path.push((child, 0));
                continue;
            }
            // An element of a leaf has flags, the distance to its key, and the lengths of key and value.
            let key = at + length_at(&page, at + 4)?;
            let value = key + length_at(&page, at + 8)?;
            let end = value + length_at(&page, at + 12)?;
            if end > page.len() {
                return Err(corrupt("a value extends past the end of its page"));
            }
            let (key, value) = (page.slice(key..value), page.slice(value..end));
            if self.last_key.replace(key.clone()).is_some_and(|last| last >= key) {
                return Err(corrupt("its keys are out of order"));
            }
            return Ok(Some((key, value)));
        }
        Ok(None)
    }
}

impl<R: Read + Seek> Iterator for Elements<'_, R> {
    type Item = Result<(Bytes, Bytes), StateError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().inspect_err(|_| self.path.clear()).transpose()
    }
}
