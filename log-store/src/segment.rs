//! A segment: one use of a file. Its records can be read one after the other.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::disk::SegmentFile;
use crate::error::{Damage, OpenError, ReadFailure};
use crate::high_water_mark::Reach;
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
    /// The length that the file had, if it is shorter now.
    truncated_from: Option<u64>,
    has_unreadable_blocks: AtomicBool,
}

/// What a file holds, by its headers.
pub(crate) enum FileUse {
    /// It was never used, or not from its beginning.
    None,
    /// Its creation was interrupted, so it holds nothing.
    Unfinished,
    /// No header is found, and a place of one cannot be read.
    Unknown,
    Segment(Segment),
}

/// Whether a file of this length may have been made for a segment.
fn is_whole(bytes: u64) -> bool {
    bytes >= 2 * BLOCK as u64 && bytes.is_multiple_of(BLOCK as u64)
}

impl Segment {
    /// A segment of the present format.
    pub(crate) fn new(seed: Seed, file: Arc<dyn SegmentFile>, name: String) -> Self {
        Self { seed, format: FORMAT, file, name, truncated_from: None, has_unreadable_blocks: false.into() }
    }

    /// What `file` is used for at present.
    ///
    /// # Errors
    /// If a read fails for another reason than damage, or a newer version wrote it.
    pub(crate) fn identify(file: &Arc<dyn SegmentFile>, name: &str) -> Result<FileUse, OpenError> {
        let whole = is_whole(file.len());
        let (mut newest, mut unreadable) = (None::<Head>, false);
        for at in [0].into_iter().chain(whole.then(|| Self::copy_at(file.len()))) {
            let mut bytes = [0; HEAD];
            if at + HEAD as u64 > file.len() {
                continue;
            }
            let read = sectors::read_around(&**file, &mut bytes, at);
            unreadable |= !read.map_err(|e| OpenError::io(format!("reading {name}"), e))?.is_empty();
            let found = Head::open(Seed::default(), at, &bytes).filter(|head| head.kind == Kind::Segment);
            // If one of the two was lost, an earlier use of the file may still have its own there.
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

    /// The damage, if the file has lost its end.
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

    /// As [`sectors::read_around`]. Records in blocks that cannot be read then have wrong checksums, as other
    /// damaged ones.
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

    /// The stamps of all sectors from the payload byte `from` on. One that is unknown stands for all that
    /// were cut off.
    pub(crate) fn stamps(&self, from: u64, mut each: impl FnMut(Stamp)) -> Result<(), ReadFailure> {
        let read = |bytes: &mut [u8], at| self.read(bytes, at);
        sectors::stamps(self.seed.tag, from, self.capacity(), read, &mut each).map_err(|e| self.failed(e))?;
        if self.truncated_from.is_some_and(|bytes| sectors::capacity(bytes) > self.capacity()) {
            each(Stamp::Unknown);
        }
        Ok(())
    }

    /// Where the copy of the header lies in a file of `bytes`: in the last sector.
    fn copy_at(bytes: u64) -> u64 {
        bytes - SECTOR as u64
    }

    /// The segment's first record, or its copy, for the position `at`.
    pub(crate) fn header(&self, at: u64) -> [u8; HEAD] {
        let first = u64::from(self.seed.tag) | (self.file.len() / BLOCK as u64) << 32;
        let head = Head { len: 0, kind: Kind::Segment, count: self.format, first, group: self.seed.number };
        head.seal(Seed::default(), at, [])
    }

    /// Writes the block that no round reaches. Its first sector names the round `synced`, which must be
    /// durable. Its last one has the copy of the header, by which a start knows the segment if the file's first
    /// sector is damaged.
    pub(crate) fn write_last_block(&self, synced: Option<u32>) -> io::Result<()> {
        let mut block = [0; BLOCK];
        if let Some(round) = synced {
            block[..HEAD].copy_from_slice(&Reach { segment: self.seed.number, round }.seal(self.seed));
        }
        block[BLOCK - SECTOR..][..HEAD].copy_from_slice(&self.header(Self::copy_at(self.file.len())));
        self.file.write(&block, self.file.len() - BLOCK as u64)
    }

    /// The round that the last block names. `None` if it names none yet, or is damaged or cut off.
    pub(crate) fn read_high_water_mark(&self) -> Result<Option<Reach>, ReadFailure> {
        if self.truncated_from.is_some() || !is_whole(self.file.len()) {
            return Ok(None);
        }
        let mut record = [0; HEAD];
        self.read(&mut record, self.file.len() - BLOCK as u64).map_err(|e| self.failed(e))?;
        Ok(Reach::open(self.seed, &record))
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
        let missing = || self.corruption_at(at, "a record has a bad checksum");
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
    read_ahead: usize,
}

/// The most that is read at once, if no single record is larger.
const READ_AHEAD_MAX: usize = 1 << 20;

impl<'a> Window<'a> {
    /// Begins with reading `read_ahead` bytes.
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

    /// Searches for the first whole record from `at` on whose head, as it stands there, is `wanted`. Returns
    /// its position.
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
