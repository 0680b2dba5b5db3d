//! Sector stamps, which let recovery tell a torn write, which never fully reached the device, from corruption.
//!
//! A device writes sectors of 512 bytes or more atomically, but after a power failure any subset of the sectors
//! of an unsynced write may be there. So the last eight bytes of each sector are a *stamp*: the ordinal of the
//! round that last wrote the sector, and a checksum over that ordinal, the sector's number and the tag of the
//! file's current use. Stamps that are left over from an earlier use have a different tag, so they are invalid.
//!
//! The other 504 bytes of each sector are the *payload*. The rest of this crate counts positions in the payload
//! alone, as if the stamps were not there.

use std::io;

use crate::disk::SegmentFile;
use crate::system::is_unreadable;

pub(crate) const SECTOR: usize = 512;
const STAMP: usize = 8;
/// The payload of a sector.
pub(crate) const PAYLOAD: usize = SECTOR - STAMP;
/// Writes begin and end at multiples of this, so that the system need not read a page before it changes it.
pub(crate) const BLOCK: usize = 4096;

/// The file offset of the payload byte `at`.
fn file_offset(at: u64) -> u64 {
    at / PAYLOAD as u64 * SECTOR as u64 + at % PAYLOAD as u64
}

/// How much payload a file of `bytes` holds. Its last block is kept free for a copy of the file's header.
pub(crate) fn capacity(bytes: u64) -> u64 {
    (bytes / BLOCK as u64).saturating_sub(1) * (BLOCK / SECTOR * PAYLOAD) as u64
}

/// How much payload the whole sectors in the first `bytes` of a file hold.
pub(crate) fn payload_within(bytes: u64) -> u64 {
    bytes / SECTOR as u64 * PAYLOAD as u64
}

/// The length of a file that holds `payload` bytes.
pub(crate) fn file_bytes(payload: u64) -> u64 {
    (payload.div_ceil((BLOCK / SECTOR * PAYLOAD) as u64) + 1) * BLOCK as u64
}

fn stamp(tag: u32, sector: u64, ordinal: u32) -> [u8; STAMP] {
    let mut input = [0; 16];
    input[..4].copy_from_slice(&tag.to_le_bytes());
    input[4..12].copy_from_slice(&sector.to_le_bytes());
    input[12..].copy_from_slice(&ordinal.to_le_bytes());
    let mut stamp = [0; STAMP];
    stamp[..4].copy_from_slice(&ordinal.to_le_bytes());
    stamp[4..].copy_from_slice(&crc32fast::hash(&input).to_le_bytes());
    stamp
}

/// Which round last wrote a sector, according to its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamp {
    Round(u32),
    /// It was not written in this use of the file.
    Unwritten,
    /// It cannot be read, so any round may have written it.
    Unknown,
}

fn stamp_of(tag: u32, sector: u64, bytes: &[u8]) -> Stamp {
    let found = &bytes[PAYLOAD..SECTOR];
    let ordinal = u32::from_le_bytes([found[0], found[1], found[2], found[3]]);
    if ordinal > 0 && *found == stamp(tag, sector, ordinal) {
        Stamp::Round(ordinal)
    } else {
        Stamp::Unwritten
    }
}

/// Fills `bytes` from offset `at`, with zeros for the blocks that cannot be read. Returns the numbers of those
/// blocks.
///
/// # Errors
/// If a read fails for any reason other than corruption.
pub(crate) fn read_around(file: &dyn SegmentFile, bytes: &mut [u8], mut at: u64) -> io::Result<Vec<u64>> {
    match file.read(bytes, at) {
        Err(error) if is_unreadable(&error) => {}
        read => return read.map(|()| Vec::new()),
    }
    file.stop_reading_ahead();
    let mut unreadable = Vec::new();
    let (first, rest) = bytes.split_at_mut(bytes.len().min(BLOCK - (at % BLOCK as u64) as usize));
    for part in [first].into_iter().chain(rest.chunks_mut(BLOCK)) {
        match file.read(part, at) {
            Err(error) if is_unreadable(&error) => {
                part.fill(0);
                unreadable.push(at / BLOCK as u64);
            }
            read => read?,
        }
        at += part.len() as u64;
    }
    Ok(unreadable)
}

/// Reads `len` bytes of payload from `at` on. `read` fills a buffer from a file offset.
pub(crate) fn payload(
    at: u64,
    len: usize,
    read: impl FnOnce(&mut [u8], u64) -> io::Result<Vec<u64>>,
) -> io::Result<Vec<u8>> {
    if len == 0 {
        return Ok(Vec::new());
    }
    let from = file_offset(at);
    let to = file_offset(at + len as u64 - 1) + 1;
    let mut bytes = vec![0; (to - from) as usize];
    read(&mut bytes, from)?;
    // Moves the payload of each sector to the end of the one before it.
    let mut end = (PAYLOAD - (at % PAYLOAD as u64) as usize).min(len);
    let mut next = end + STAMP;
    while end < len {
        let part = PAYLOAD.min(len - end);
        bytes.copy_within(next..next + part, end);
        end += part;
        next += SECTOR;
    }
    bytes.truncate(len);
    Ok(bytes)
}

/// The stamps of the sectors from the payload byte `from` on to `to`, in order. `read` does what
/// [`read_around`] does.
pub(crate) fn stamps(
    tag: u32,
    from: u64,
    to: u64,
    read: impl Fn(&mut [u8], u64) -> io::Result<Vec<u64>>,
    mut each: impl FnMut(Stamp),
) -> io::Result<()> {
    const SECTORS_PER_READ: u64 = 2048;
    let mut sector = from / PAYLOAD as u64;
    let end = to.div_ceil(PAYLOAD as u64);
    let mut bytes = Vec::new();
    while sector < end {
        let count = SECTORS_PER_READ.min(end - sector);
        bytes.resize(count as usize * SECTOR, 0);
        let unreadable = read(&mut bytes, sector * SECTOR as u64)?;
        let (sectors, _) = bytes.as_chunks::<SECTOR>();
        for (bytes, sector) in sectors.iter().zip(sector..) {
            let is_unreadable = unreadable.contains(&(sector / (BLOCK / SECTOR) as u64));
            each(if is_unreadable { Stamp::Unknown } else { stamp_of(tag, sector, bytes) });
        }
        sector += count;
    }
    Ok(())
}

/// Data that is about to be written to a file, starting at a block boundary.
pub(crate) struct Buffer {
    tag: u32,
    /// The bytes for the file, stamps included.
    bytes: Vec<u8>,
    /// Where `bytes` begins in the file: at a multiple of a block.
    base: u64,
    /// The end of the payload.
    at: u64,
    /// The end of the payload that was written.
    written: u64,
}

impl Buffer {
    /// Continues a file whose payload ends at `at`. Reads its last block, because the next write rewrites it.
    pub(crate) fn resume(file: &dyn SegmentFile, tag: u32, at: u64) -> io::Result<Self> {
        let end = file_offset(at);
        let base = end / BLOCK as u64 * BLOCK as u64;
        let mut bytes = vec![0; (end - base) as usize];
        file.read(&mut bytes, base)?;
        Ok(Self { tag, bytes, base, at, written: at })
    }

    /// For a file that is used from its beginning.
    pub(crate) fn new(tag: u32) -> Self {
        Self { tag, bytes: Vec::new(), base: 0, at: 0, written: 0 }
    }

    /// The position of the next payload byte.
    pub(crate) fn at(&self) -> u64 {
        self.at
    }

    /// Adds payload.
    pub(crate) fn put(&mut self, mut payload: &[u8]) {
        while !payload.is_empty() {
            let free_space = PAYLOAD - (self.at % PAYLOAD as u64) as usize;
            let (chunk, remainder) = payload.split_at(free_space.min(payload.len()));
            self.bytes.extend_from_slice(chunk);
            self.at += chunk.len() as u64;
            if chunk.len() == free_space {
                self.bytes.extend_from_slice(&[0; STAMP]);
            }
            payload = remainder;
        }
    }

    /// Replaces payload that was put and not written yet.
    pub(crate) fn replace(&mut self, at: u64, payload: &[u8]) {
        for (byte, at) in payload.iter().zip(at..) {
            self.bytes[(file_offset(at) - self.base) as usize] = *byte;
        }
    }

    /// Writes the buffered payload as round `ordinal`. It is durable once the file is synced. The call can be
    /// retried after an error.
    pub(crate) fn write(&mut self, file: &dyn SegmentFile, ordinal: u32) -> io::Result<()> {
        let len = self.bytes.len();
        self.bytes.resize(len.next_multiple_of(BLOCK), 0);
        for sector in self.written / PAYLOAD as u64..self.at.div_ceil(PAYLOAD as u64) {
            let end = ((sector + 1) * SECTOR as u64 - self.base) as usize;
            self.bytes[end - STAMP..end].copy_from_slice(&stamp(self.tag, sector, ordinal));
        }
        file.write(&self.bytes, self.base).inspect_err(|_| self.bytes.truncate(len))?;
        // If the last block is not full, the next round rewrites it.
        let whole = len / BLOCK * BLOCK;
        self.bytes.copy_within(whole..len, 0);
        self.bytes.truncate(len - whole);
        self.base += whole as u64;
        self.written = self.at;
        if self.bytes.capacity() > 4 << 20 {
            self.bytes.shrink_to(1 << 20);
        }
        Ok(())
    }
}

/// The file offset of the payload byte `at`, for messages.
pub(crate) fn byte_in_file(at: u64) -> u64 {
    // A corrupt record may contain any position.
    file_offset(at.min(u64::MAX / 2))
}
