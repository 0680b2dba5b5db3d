//! A segment: one use of a file. Its records can be read one after the other.

use std::io;
use std::sync::Arc;

use crate::disk::SegmentFile;
use crate::error::{Damage, OpenError, ReadFailure};
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK, SECTOR};

/// The version of the format that this release writes, and the newest one that it reads.
pub(crate) const FORMAT: u32 = 2;
/// Since this version, each round ends with its outline.
pub(crate) const OUTLINES: u32 = 2;

pub(crate) struct Segment {
    pub(crate) seed: Seed,
    /// The version of the format in which it was written.
    pub(crate) format: u32,
    pub(crate) file: Arc<dyn SegmentFile>,
    /// The file's name, for messages.
    pub(crate) name: String,
}

/// The first record of a segment in a file of `bytes`, at the position `at`.
pub(crate) fn header(seed: Seed, bytes: u64, at: u64) -> [u8; HEAD] {
    let first = u64::from(seed.tag) | (bytes / BLOCK as u64) << 32;
    let head = Head { len: 0, kind: Kind::Segment, count: FORMAT, first, group: seed.number };
    head.seal(Seed::default(), at, [])
}

/// What a file holds, by its headers.
pub(crate) enum Use {
    /// It was never used, or not from its beginning.
    None,
    /// Its creation was interrupted, so it holds nothing.
    Unfinished,
    Segment(Segment),
}

impl Segment {
    /// What `file` is used for at present.
    ///
    /// # Errors
    /// If it cannot be read, was written by a newer version, or has lost a part.
    pub(crate) fn identify(file: &Arc<dyn SegmentFile>, name: &str) -> Result<Use, OpenError> {
        let whole = file.len() >= 2 * BLOCK as u64 && file.len().is_multiple_of(BLOCK as u64);
        let mut newest: Option<Head> = None;
        for at in [0].into_iter().chain(whole.then(|| Self::copy_at(file.len()))) {
            let mut bytes = [0; HEAD];
            if at + HEAD as u64 > file.len() {
                continue;
            }
            file.read(&mut bytes, at).map_err(|e| OpenError::io(format!("reading {name}"), e))?;
            let found = Head::open(Seed::default(), at, &bytes).filter(|head| head.kind == Kind::Segment);
            // If one of the two was lost, an earlier use of the file may still have its own there.
            newest = newest.into_iter().chain(found).max_by_key(|head| head.group);
        }
        let Some(head) = newest else { return Ok(if whole { Use::None } else { Use::Unfinished }) };
        if head.count > FORMAT {
            return Err(OpenError::Newer { file: name.to_owned(), found: head.count, known: FORMAT });
        }
        let bytes = (head.first >> 32) * BLOCK as u64;
        // A file that is longer has lost nothing. Builds before 0.2.0 could write the last round past its end.
        if bytes > file.len() || !whole {
            let what = format!("the file ends there, and had {bytes} bytes");
            return Err(Damage { file: name.to_owned(), at: file.len(), what }.into());
        }
        let seed = Seed { number: head.group, tag: head.first as u32 };
        Ok(Use::Segment(Self { seed, format: head.count, file: file.clone(), name: name.to_owned() }))
    }

    /// Where the copy of the header lies in a file of `bytes`: in the last sector.
    fn copy_at(bytes: u64) -> u64 {
        bytes - SECTOR as u64
    }

    /// Writes the copy of the header, by which a start knows the segment if its first sector is damaged.
    pub(crate) fn write_copy(&self) -> io::Result<()> {
        let at = Self::copy_at(self.file.len());
        let mut block = [0; BLOCK];
        block[BLOCK - SECTOR..][..HEAD].copy_from_slice(&header(self.seed, self.file.len(), at));
        self.file.write(&block, self.file.len() - BLOCK as u64)
    }

    pub(crate) fn capacity(&self) -> u64 {
        sectors::capacity(self.file.len())
    }

    pub(crate) fn damaged(&self, at: u64, what: impl Into<String>) -> Damage {
        Damage { file: self.name.clone(), at: sectors::byte_in_file(at), what: what.into() }
    }

    pub(crate) fn failed(&self, source: io::Error) -> ReadFailure {
        ReadFailure::Io { file: self.name.clone(), source }
    }

    /// Reads the record at `at`, which must be there.
    pub(crate) fn record(&self, at: u64) -> Result<(Head, Vec<u8>), ReadFailure> {
        let mut window = Window::new(self, HEAD);
        let missing = || self.damaged(at, "the checksum of a record is wrong");
        let (head, body) = window.record(at)?.ok_or_else(missing)?;
        Ok((head, body.to_vec()))
    }
}

/// The part of a segment that was read last.
pub(crate) struct Window<'a> {
    pub(crate) segment: &'a Segment,
    start: u64,
    bytes: Vec<u8>,
    /// How much is read at once. Grows while the reading goes on.
    at_once: usize,
}

/// The most that is read at once, if no single record is larger.
const AT_ONCE_MAX: usize = 1 << 20;

impl<'a> Window<'a> {
    /// Begins with reading `at_once` bytes.
    pub(crate) fn new(segment: &'a Segment, at_once: usize) -> Self {
        Self { segment, start: 0, bytes: Vec::new(), at_once }
    }

    /// `len` bytes from `at` on, or `None` if the segment is not that long.
    pub(crate) fn bytes(&mut self, at: u64, len: usize) -> Result<Option<&[u8]>, ReadFailure> {
        let left = self.segment.capacity().saturating_sub(at);
        if len as u64 > left {
            return Ok(None);
        }
        let held = self.start..self.start + self.bytes.len() as u64;
        if at < held.start || at + len as u64 > held.end {
            let wanted = (len.max(self.at_once) as u64).min(left) as usize;
            self.bytes =
                sectors::read(&*self.segment.file, at, wanted).map_err(|e| self.segment.failed(e))?;
            self.start = at;
            self.at_once = (self.at_once * 2).clamp(SECTOR, AT_ONCE_MAX);
        }
        let from = (at - self.start) as usize;
        Ok(Some(&self.bytes[from..from + len]))
    }

    /// Searches for the first whole record from `at` on whose head, as it stands there, is `wanted`. Returns its position.
    pub(crate) fn find(
        &mut self,
        mut at: u64,
        kinds: &[Kind],
        wanted: impl Fn(&[u8; HEAD]) -> bool,
    ) -> Result<Option<u64>, ReadFailure> {
        let kinds: Vec<[u8; 4]> = kinds.iter().map(|kind| (*kind as u32).to_le_bytes()).collect();
        while let Some(head) = self.bytes(at, HEAD)?.and_then(|bytes| bytes.first_chunk::<HEAD>()) {
            let candidate = kinds.iter().any(|kind| head[8..12] == *kind) && wanted(head);
            if candidate && self.record(at)?.is_some() {
                return Ok(Some(at));
            }
            at += 1;
        }
        Ok(None)
    }

    /// The record at `at` and its body, or `None` if there is no whole one.
    pub(crate) fn record(&mut self, at: u64) -> Result<Option<(Head, &[u8])>, ReadFailure> {
        let seed = self.segment.seed;
        let Some(head) = self.bytes(at, HEAD)?.and_then(|bytes| bytes.first_chunk::<HEAD>()) else {
            return Ok(None);
        };
        let len = HEAD + Head::stated_len(head);
        let Some(record) = self.bytes(at, len)? else { return Ok(None) };
        Ok(Head::open(seed, at, record).map(|head| (head, &record[HEAD..])))
    }
}
