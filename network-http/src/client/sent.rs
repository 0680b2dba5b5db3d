//! How much of a snapshot was sent, with its checksum, so that a transfer can continue from any byte.

use std::collections::VecDeque;

use bytes::Bytes;
use openraft_adapters::{SnapshotSource, UNKNOWN_LENGTH};

use crate::options::MAX_SNAPSHOT_CHUNK_BYTES;

/// About how many bytes may be sent but not yet received: those in buffers and in the peer's default window.
pub(super) const WINDOW_BYTES: u64 = 8 << 20;
/// For how many recent chunks the running checksum is remembered. Usually fewer chunks than this are in
/// flight.
const MARKS_MAX: usize = 256;
/// The size of each read when a checksum must be recomputed.
const READ_BYTES: usize = 1 << 20;

/// A snapshot, and how much of it was sent.
pub(super) struct SentPart<'a> {
    source: &'a dyn SnapshotSource,
    offset: u64,
    hasher: crc32fast::Hasher,
    /// Offsets where chunks began, with the checksum of everything before them.
    marks: VecDeque<(u64, crc32fast::Hasher)>,
    /// How many bytes the receiver has reported. `None` before its first report.
    arrived: Option<u64>,
    stalls: u32,
}

impl<'a> SentPart<'a> {
    pub(super) fn new(source: &'a dyn SnapshotSource) -> Self {
        Self {
            source,
            offset: 0,
            hasher: crc32fast::Hasher::new(),
            marks: VecDeque::new(),
            arrived: None,
            stalls: 0,
        }
    }

    pub(super) fn length(&self) -> u64 {
        self.source.len()
    }

    /// The offset of the next chunk.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// How many times in a row the transfer resumed without any progress at the receiver.
    pub(super) fn stalls(&self) -> u32 {
        self.stalls
    }

    /// The checksum of everything before [`offset`](Self::offset).
    pub(super) fn crc32(&self) -> u32 {
        self.hasher.clone().finalize()
    }

    /// Records that the receiver got everything that was sent. If it reports zero bytes when the transfer
    /// resumes, nothing is sent again.
    pub(super) fn record_fully_received(&mut self) {
        self.arrived = Some(self.offset);
    }

    /// Notifies the source that the receiver has stored more.
    pub(super) fn note_progress(&self) {
        self.source.note_progress();
    }

    /// Reads the next chunk, of at most `max_bytes`. `None` at the end.
    ///
    /// # Errors
    /// Why the snapshot cannot be read.
    pub(super) async fn read(&mut self, max_bytes: usize) -> Result<Option<Bytes>, String> {
        let offset = self.offset;
        let length = self.source.len();
        if offset >= length {
            return Ok(None);
        }
        let chunk = self.source.read_at(offset, max_bytes).await;
        let chunk = chunk.map_err(|error| format!("this node's snapshot cannot be read: {error}"))?;
        if chunk.is_empty() && length == UNKNOWN_LENGTH {
            return Ok(None);
        }
        if chunk.is_empty() || chunk.len() > max_bytes {
            let size = chunk.len();
            return Err(format!("this node's snapshot returned {size} bytes at offset {offset} of {length}"));
        }
        if self.marks.len() == MARKS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back((offset, self.hasher.clone()));
        self.hasher.update(&chunk);
        self.offset += chunk.len() as u64;
        Ok(Some(chunk))
    }

    /// Continues after the first `bytes`, which the receiver has. Returns their checksum.
    ///
    /// # Errors
    /// Why the transfer cannot continue.
    pub(super) async fn resume(&mut self, bytes: u64) -> Result<u32, String> {
        // If more was sent than can be in flight, the receiver must have got some of it.
        let had_some =
            self.arrived > Some(0) || self.offset > WINDOW_BYTES + u64::from(MAX_SNAPSHOT_CHUNK_BYTES);
        if bytes == 0 && had_some {
            // The caller finds out which, and chooses the newest snapshot if one is still needed.
            return Err(
                "it has either installed the snapshot or lost the part that it had received".to_owned()
            );
        }
        self.stalls = match self.arrived.replace(bytes) {
            Some(before) if bytes <= before => self.stalls + 1,
            _ => 0,
        };
        if bytes != self.offset {
            let mark = self.marks.iter().find(|(offset, _)| *offset == bytes);
            // Without a mark, the checksum is recomputed from the start.
            (self.offset, self.hasher) = mark.cloned().unwrap_or_else(|| (0, crc32fast::Hasher::new()));
            self.marks.clear();
        }
        while self.offset < bytes {
            let missing = usize::try_from(bytes - self.offset).unwrap_or(usize::MAX);
            if self.read(missing.min(READ_BYTES)).await?.is_none() {
                return Err(format!(
                    "it reports {bytes} bytes received, but the snapshot has only {}",
                    self.offset
                ));
            }
        }
        Ok(self.crc32())
    }
}
