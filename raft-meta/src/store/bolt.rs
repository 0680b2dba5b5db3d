//! Reads etcd's database file, which is in the bbolt format.
//!
//! The file consists of pages. Each has a 16-byte header with its id, its kind, its number of elements and its
//! number of overflow pages. The first two pages are meta pages. Each names a root, and the newer one is used.
//!
//! A *bucket* is a B+ tree. Each value in the root bucket either names the root page of another bucket, or
//! holds that bucket's only page inline. Numbers are little-endian.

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
/// Even a binary tree of this depth would have more leaves than any file has pages.
const MAX_DEPTH: usize = 64;

pub(super) struct Bolt<R> {
    file: R,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

/// Iterates over the elements of a bucket in key order.
pub(super) struct Elements<'a, R> {
    bolt: &'a mut Bolt<R>,
    /// The pages from the root down, each with the index of its next element.
    path: Vec<(Bytes, usize)>,
    /// A tree contains each page once, so this bounds the work on a corrupt file whose pages are not a tree.
    pages_left: u64,
    last_key: Option<Bytes>,
}

fn corrupt(what: &str) -> StateError {
    StateError::new(format!("its database is corrupt: {what}"))
}

fn field<const BYTES: usize>(bytes: &[u8], offset: usize) -> Result<[u8; BYTES], StateError> {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or_else(|| corrupt("a page is truncated"))
}

fn missing_page() -> StateError {
    corrupt("it refers to a page that does not exist")
}

fn length_at(bytes: &[u8], offset: usize) -> Result<usize, StateError> {
    field(bytes, offset).map(|length| u32::from_le_bytes(length) as usize)
}

fn u64_at(bytes: &[u8], offset: usize) -> Result<u64, StateError> {
    field(bytes, offset).map(u64::from_le_bytes)
}

/// Whether a file that starts with these bytes is a bbolt database.
pub(super) fn is_bolt(first: &[u8]) -> bool {
    field(first, HEAD_BYTES).is_ok_and(|magic| magic == MAGIC.to_le_bytes())
}

/// FNV-1a.
pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

/// The content of a meta page.
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    /// Returns `None` if the magic number, the version or the checksum is wrong.
    fn read(file: &mut (impl Read + Seek), offset: u64) -> Result<Option<Self>, StateError> {
        let mut page = [0; HEAD_BYTES + 64];
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut page)?;
        let meta = &page[HEAD_BYTES..];
        if !is_bolt(&page)
            || field(meta, 4)? != VERSION.to_le_bytes()
            || u64_at(meta, 56)? != fnv(&meta[..56])
        {
            return Ok(None);
        }
        let page_bytes = length_at(meta, 8)? as u64;
        Ok(Some(Self {
            page_bytes,
            root: u64_at(meta, 16)?,
            pages: u64_at(meta, 40)?,
            transaction: u64_at(meta, 48)?,
        }))
    }
}

impl<R: Read + Seek> Bolt<R> {
    /// Opens the database in the first `bytes` of `file`. It is a copy, which no crash can have torn, so both
    /// meta pages must be valid.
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

    /// Reads page `id` with its overflow pages. Also returns how many pages that is in total.
    fn page(&mut self, id: u64) -> Result<(Bytes, u64), StateError> {
        let pages_to_end = self.pages.checked_sub(id).filter(|pages| *pages > 0).ok_or_else(missing_page)?;
        let mut page = vec![0; HEAD_BYTES];
        self.file.seek(SeekFrom::Start(id * self.page_bytes))?;
        self.file.read_exact(&mut page)?;
        let pages = 1 + length_at(&page, 12)? as u64;
        if pages > pages_to_end || field(&page, 0)? != id.to_le_bytes() {
            return Err(missing_page());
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
        // The value starts with the id of the root page and a sequence number. Id 0 means an inline page.
        let root = match (u64::from_le_bytes(field(&value, 0)?), field::<8>(&value, 8)?) {
            (0, _) => value.slice(16..),
            (id, _) => self.page(id)?.0,
        };
        Ok(Some(self.elements(root)))
    }
}

impl<R: Read + Seek> Elements<'_, R> {
    fn advance(&mut self) -> Result<Option<(Bytes, Bytes)>, StateError> {
        while let Some((page, index)) = self.path.pop() {
            let kind = u16::from_le_bytes(field(&page, 8)?);
            let count = u16::from_le_bytes(field(&page, 10)?);
            if kind != BRANCH && kind != LEAF || self.path.len() > MAX_DEPTH {
                return Err(corrupt("a page is not a valid tree node"));
            }
            if index == usize::from(count) {
                continue;
            }
            self.path.push((page.clone(), index + 1));
            let offset = HEAD_BYTES + index * ELEMENT_BYTES;
            if kind == BRANCH {
                let (child, pages) = self.bolt.page(u64_at(&page, offset + 8)?)?;
                self.pages_left = self
                    .pages_left
                    .checked_sub(pages)
                    .ok_or_else(|| corrupt("its pages do not form a tree"))?;
                self.path.push((child, 0));
                continue;
            }
            // A leaf element holds flags, the distance to its key, and the lengths of the key and the value.
            let key_start = offset + length_at(&page, offset + 4)?;
            let value_start = key_start + length_at(&page, offset + 8)?;
            let end = value_start + length_at(&page, offset + 12)?;
            if end > page.len() {
                return Err(corrupt("a value extends past the end of its page"));
            }
            let key = page.slice(key_start..value_start);
            let value = page.slice(value_start..end);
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
