//! A segment: one use of a file. Its records can be read one after the other.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::disk::SegmentFile;
use crate::error::{Damage, OpenError, ReadFailure};
use crate::high_water_mark::RoundId;
use crate::record::{HEAD, Head, Kind, Seed};
use crate::sectors::{self, BLOCK, SECTOR, Stamp};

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
    /// The file's original length, if it has been truncated.
    truncated_from: Option<u64>,
    has_unreadable_blocks: AtomicBool,
}

/// What a file holds, according to its headers.
pub(crate) enum FileUse {
    /// It was never used, or not from its beginning.
    None,
    /// Its creation was interrupted, so it holds nothing.
    Unfinished,
    /// No header was found, and a block that might hold one is unreadable.
    Unknown,
    Segment(Segment),
}

/// Whether this is a valid length for a segment file.
fn is_whole(bytes: u64) -> bool {
    bytes >= 2 * BLOCK as u64 && bytes.is_multiple_of(BLOCK as u64)
}

impl Segment {
    /// A segment in the current format.
    pub(crate) fn new(seed: Seed, file: Arc<dyn SegmentFile>, name: String) -> Self {
        Self { seed, format: FORMAT, file, name, truncated_from: None, has_unreadable_blocks: false.into() }
    }

    /// Determines what `file` currently holds.
    ///
    /// # Errors
    /// If a read fails for any reason other than corruption, or a newer version wrote the file.
    pub(crate) fn identify(file: &Arc<dyn SegmentFile>, name: &str) -> Result<FileUse, OpenError> {
        let whole = is_whole(file.len());
        let mut newest = None::<Head>;
        let mut unreadable = false;
        let header_offsets: &[u64] = if whole { &[0, Self::copy_at(file.len())] } else { &[0] };
        for &at in header_offsets {
            let mut bytes = [0; HEAD];
            if at + HEAD as u64 > file.len() {
                continue;
            }
            let read = sectors::read_around(&**file, &mut bytes, at);
            unreadable |= !read.map_err(|e| OpenError::io(format!("reading {name}"), e))?.is_empty();
            let found = Head::open(Seed::default(), at, &bytes).filter(|head| head.kind == Kind::Segment);
            // If the write of one header was lost, a header from an earlier use of the file may still be there.
            newest = newest.into_iter().chain(found).max_by_key(|head| head.group);
        }
        let head = match newest {
            Some(head) => head,
            None if unreadable => return Ok(FileUse::Unknown),
            None if whole => return Ok(FileUse::None),
            None => return Ok(FileUse::Unfinished),
        };
        if head.count > FORMAT {
            return Err(OpenError::Newer { file: name.to_owned(), found: head.count, known: FORMAT });
        }
        let bytes = (head.first >> 32) * BLOCK as u64;
        Ok(FileUse::Segment(Self {
            format: head.count,
            // A file that is longer has lost nothing. Builds before 0.2.0 could write the last round past its
            // end.
            truncated_from: (bytes > file.len()).then_some(bytes),
            has_unreadable_blocks: unreadable.into(),
            ..Self::new(Seed { number: head.group, tag: head.first as u32 }, file.clone(), name.to_owned())
        }))
    }

    /// Describes the corruption, if the file has been truncated.
    pub(crate) fn truncation(&self) -> Option<Damage> {
        let what = format!("the file is truncated there, and used to have {} bytes", self.truncated_from?);
        Some(Damage { file: self.name.clone(), at: self.file.len(), what })
    }

    /// Whether the file may be written to: it has its length, and no read has failed.
    pub(crate) fn is_intact(&self) -> bool {
        self.truncated_from.is_none()
            && is_whole(self.file.len())
            && !self.has_unreadable_blocks.load(Relaxed)
    }

    /// Like [`sectors::read_around`]. Records in unreadable blocks then fail their checksums, like any other
    /// corrupt record.
    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<Vec<u64>> {
        let unreadable = sectors::read_around(&*self.file, bytes, at)?;
        if let Some(block) = unreadable.first()
            && !self.has_unreadable_blocks.swap(true, Relaxed)
        {
            let at = block * BLOCK as u64;
            tracing::error!(
                file = self.name,
                at,
                "a log block is unreadable: treating its contents as corrupt"
            );
        }
        Ok(unreadable)
    }

    /// Passes the stamps of all sectors from the payload byte `from` on to `each`. If the file was truncated, a
    /// single unknown stamp stands for all the missing sectors.
    pub(crate) fn stamps(&self, from: u64, mut each: impl FnMut(Stamp)) -> Result<(), ReadFailure> {
        sectors::stamps(self.seed.tag, from, self.capacity(), |bytes, at| self.read(bytes, at), &mut each)
            .map_err(|e| self.failed(e))?;
        if self.truncated_from.is_some_and(|bytes| sectors::capacity(bytes) > self.capacity()) {
            each(Stamp::Unknown);
        }
        Ok(())
    }

    /// Whether the round `ordinal`, or a later one, has written all the sectors that hold these payload bytes.
    pub(crate) fn is_written_since(&self, ordinal: u32, bytes: Range<u64>) -> Result<bool, ReadFailure> {
        let mut is_written = true;
        let check = |stamp| is_written &= matches!(stamp, Stamp::Round(writer) if writer >= ordinal);
        sectors::stamps(self.seed.tag, bytes.start, bytes.end, |bytes, at| self.read(bytes, at), check)
            .map_err(|error| self.failed(error))?;
        Ok(is_written)
    }

    /// The offset of the header copy in a file of `bytes`, which is the last sector.
    fn copy_at(bytes: u64) -> u64 {
        bytes - SECTOR as u64
    }

    /// The segment's first record, or its copy, for the position `at`.
    pub(crate) fn header(&self, at: u64) -> [u8; HEAD] {
        let first = u64::from(self.seed.tag) | (self.file.len() / BLOCK as u64) << 32;
        let head = Head { len: 0, kind: Kind::Segment, count: self.format, first, group: self.seed.number };
        head.seal(Seed::default(), at, [])
    }

    /// Writes the last block, which no round reaches. Its first sector records the round `synced`, which must be
    /// durable, as the high-water mark. Its last sector has the copy of the header, which identifies the segment
    /// if the file's first sector is corrupt.
    pub(crate) fn write_last_block(&self, synced: Option<u32>) -> io::Result<()> {
        let mut block = [0; BLOCK];
        if let Some(round) = synced {
            block[..HEAD].copy_from_slice(&RoundId { segment: self.seed.number, round }.seal(self.seed));
        }
        block[BLOCK - SECTOR..][..HEAD].copy_from_slice(&self.header(Self::copy_at(self.file.len())));
        self.file.write(&block, self.file.len() - BLOCK as u64)
    }

    /// The high-water mark in the last block. `None` if there is none yet, or the block is corrupt or missing.
    pub(crate) fn read_high_water_mark(&self) -> Result<Option<RoundId>, ReadFailure> {
        if self.truncated_from.is_some() || !is_whole(self.file.len()) {
            return Ok(None);
        }
        let mut record = [0; HEAD];
        self.read(&mut record, self.file.len() - BLOCK as u64).map_err(|e| self.failed(e))?;
        Ok(RoundId::open(self.seed, &record))
    }

    /// How much payload the file holds.
    pub(crate) fn capacity(&self) -> u64 {
        let len = self.file.len();
        sectors::capacity(self.truncated_from.unwrap_or(len)).min(sectors::payload_within(len))
    }

    pub(crate) fn corruption_at(&self, at: u64, what: impl Into<String>) -> Damage {
        Damage { file: self.name.clone(), at: sectors::byte_in_file(at), what: what.into() }
    }

    fn failed(&self, source: io::Error) -> ReadFailure {
        ReadFailure::Io { file: self.name.clone(), source }
    }

    /// Reads the record at `at`, which must be there.
    pub(crate) fn record(&self, at: u64) -> Result<(Head, Vec<u8>), ReadFailure> {
        let mut window = Window::new(self, HEAD);
        let (head, body) =
            window.record(at)?.ok_or_else(|| self.corruption_at(at, "a record has a bad checksum"))?;
        Ok((head, body.to_vec()))
    }
}

/// The part of a segment that was read last.
pub(crate) struct Window<'a> {
    pub(crate) segment: &'a Segment,
    start: u64,
    bytes: Vec<u8>,
    /// The size of the next read. It doubles with every read.
    read_ahead: usize,
}

/// The maximum size of a read, unless a single record is larger.
const READ_AHEAD_MAX: usize = 1 << 20;

impl<'a> Window<'a> {
    /// The first read takes `read_ahead` bytes.
    pub(crate) fn new(segment: &'a Segment, read_ahead: usize) -> Self {
        Self { segment, start: 0, bytes: Vec::new(), read_ahead }
    }

    /// `len` bytes from `at` on, or `None` if the segment is not that long.
    pub(crate) fn bytes(&mut self, at: u64, len: usize) -> Result<Option<&[u8]>, ReadFailure> {
        let left = self.segment.capacity().saturating_sub(at);
        if len as u64 > left {
            return Ok(None);
        }
        let held = self.start..self.start + self.bytes.len() as u64;
        if at < held.start || at + len as u64 > held.end {
            let wanted = (len.max(self.read_ahead) as u64).min(left) as usize;
            let read = sectors::payload(at, wanted, |bytes, at| self.segment.read(bytes, at));
            self.bytes = read.map_err(|e| self.segment.failed(e))?;
            self.start = at;
            self.read_ahead = (self.read_ahead * 2).clamp(SECTOR, READ_AHEAD_MAX);
        }
        let from = (at - self.start) as usize;
        Ok(Some(&self.bytes[from..from + len]))
    }

    /// Searches from `at` on for the first intact record of one of these `kinds` whose raw head is `wanted`.
    /// Returns its position.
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

    /// The record at `at` and its body, or `None` if there is no intact one.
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
