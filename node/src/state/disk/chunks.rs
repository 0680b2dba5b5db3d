//! Serves reads at arbitrary offsets from an application that can only write its data sequentially.
//!
//! The application writes into a [`ChunkServer`], which keeps one chunk in memory. When that chunk is full, the
//! write blocks and answers reads until one asks for a later chunk. If a read asks for an earlier one, the write
//! fails, and the application is called again to start over.
//!
//! Every pass must produce the same bytes. Checksums verify that, so a reader never gets a mix of two passes that
//! differ.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use openraft_adapters::StorageError;
use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::block_on;
use tokio::sync::{mpsc, oneshot};

use super::error::StateError;

const CHUNK_BYTES: u64 = 1 << 20;

pub(super) struct ReadRequest {
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
    pub(super) reply_tx: oneshot::Sender<Result<Bytes, StorageError>>,
}

/// Writes the whole stream from its beginning.
pub(super) type Produce<'a> = &'a mut dyn FnMut(&mut dyn Write) -> Result<(), StateError>;

/// The writing end of a stream. Its methods block.
pub(super) struct ChunkServer {
    request_rx: mpsc::Receiver<ReadRequest>,
    /// Set while the thread is waiting for a request.
    is_idle: Arc<AtomicBool>,
    /// A request that has been received, but must wait for another chunk.
    deferred: Option<ReadRequest>,
    /// The chunk that is being filled.
    chunk: Vec<u8>,
    chunk_bytes: usize,
    /// The position of `chunk` in the stream, counted in chunks.
    chunk_index: usize,
    /// The checksum of each chunk from the pass that first wrote it.
    checksums: Vec<u32>,
    /// Once this is set, all writes of the current pass fail.
    stop: Option<Stop>,
}

/// Why a pass was stopped.
#[derive(Clone, Copy)]
enum Stop {
    NoReader,
    /// A read has asked for an earlier chunk.
    Rewind,
    /// A chunk differs from the one that an earlier pass wrote.
    Mismatch,
}

/// Where an offset lies relative to a chunk.
#[derive(Debug, PartialEq, Eq)]
enum Location {
    Before,
    /// At this index in the chunk.
    Within(usize),
    After,
}

/// Where a finished chunk lies in the stream.
#[derive(Clone, Copy)]
struct Extent {
    start: u64,
    length: u64,
    is_last: bool,
}

impl Extent {
    /// The last chunk also answers reads beyond the end of the stream, which get no bytes.
    fn locate(self, offset: u64) -> Location {
        match offset.checked_sub(self.start) {
            None => Location::Before,
            Some(index) if index < self.length => Location::Within(index as usize),
            Some(_) if self.is_last => Location::Within(self.length as usize),
            Some(_) => Location::After,
        }
    }
}

impl ChunkServer {
    pub(super) fn new(request_rx: mpsc::Receiver<ReadRequest>, is_idle: Arc<AtomicBool>) -> Self {
        Self {
            request_rx,
            is_idle,
            deferred: None,
            chunk: Vec::new(),
            chunk_bytes: scaled(CHUNK_BYTES).max(1) as usize,
            chunk_index: 0,
            checksums: Vec::new(),
            stop: None,
        }
    }

    /// Whether the reader has gone, or the stream has been ended for another reason.
    pub(super) fn is_closed(&self) -> bool {
        self.request_rx.is_closed()
    }

    /// Answers reads with what `produce` writes, until the stream is closed. Nothing is produced before the first
    /// read.
    pub(super) fn serve(&mut self, produce: Produce<'_>) -> Result<(), StateError> {
        self.deferred = self.next_request();
        while self.deferred.is_some() {
            self.chunk.clear();
            self.chunk_index = 0;
            self.stop = None;

            let produced = produce(self);
            if produced.is_ok() && self.stop.is_none() {
                let last = Extent { is_last: true, ..self.extent() };
                self.stop = self.serve_chunk(last).err();
            }
            // If we have stopped the pass, any error from `produce` is only a consequence of that.
            match self.stop {
                None => return produced,
                Some(Stop::NoReader) => break,
                Some(Stop::Rewind) => {}
                Some(Stop::Mismatch) => {
                    return Err(StateError::new("DiskApp::snapshot wrote different bytes for the same view"));
                }
            }
        }
        Ok(())
    }

    /// Counts the bytes that `produce` writes, in a separate pass.
    pub(super) fn measure(&self, produce: Produce<'_>) -> Result<u64, StateError> {
        let mut counter = ByteCounter { server: self, bytes: 0 };
        produce(&mut counter)?;
        Ok(counter.bytes)
    }

    /// Answers the next read with `error`.
    pub(super) fn fail(mut self, error: StorageError) {
        if let Some(request) = self.next_request() {
            // The reader may have given up.
            let _ = request.reply_tx.send(Err(error));
        }
    }

    fn next_request(&mut self) -> Option<ReadRequest> {
        if let Some(request) = self.deferred.take() {
            return Some(request);
        }
        self.is_idle.store(true, Ordering::Relaxed);
        let request = block_on(self.request_rx.recv());
        self.is_idle.store(false, Ordering::Relaxed);
        request
    }

    /// The extent of the current chunk, which is not the last one.
    fn extent(&self) -> Extent {
        let start = self.chunk_index as u64 * self.chunk_bytes as u64;
        Extent { start, length: self.chunk.len() as u64, is_last: false }
    }

    /// Answers reads of the current chunk. Returns `Ok` when a read asks for a later one.
    fn serve_chunk(&mut self, extent: Extent) -> Result<(), Stop> {
        self.verify_checksum()?;
        let chunk = Bytes::from(std::mem::take(&mut self.chunk));
        self.chunk_index += 1;

        while let Some(request) = self.next_request() {
            let outcome = match extent.locate(request.offset) {
                Location::Within(start) => {
                    let length = request.max_bytes.min(chunk.len() - start);
                    // The reader may have given up.
                    let _ = request.reply_tx.send(Ok(chunk.slice(start..start + length)));
                    continue;
                }
                Location::Before => Err(Stop::Rewind),
                Location::After => Ok(()),
            };
            self.deferred = Some(request);
            return if self.is_closed() { Err(Stop::NoReader) } else { outcome };
        }
        Err(Stop::NoReader)
    }

    /// Compares the current chunk with the same one from an earlier pass, or remembers its checksum.
    fn verify_checksum(&mut self) -> Result<(), Stop> {
        debug_assert!(
            self.chunk_index <= self.checksums.len(),
            "chunk {} follows only {} checksums",
            self.chunk_index,
            self.checksums.len()
        );
        let checksum = crc32fast::hash(&self.chunk);
        match self.checksums.get(self.chunk_index) {
            None => self.checksums.push(checksum),
            Some(earlier) if *earlier == checksum => {}
            Some(_) => return Err(Stop::Mismatch),
        }
        Ok(())
    }
}

impl Write for ChunkServer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_none() && self.chunk.len() == self.chunk_bytes {
            self.stop = self.serve_chunk(self.extent()).err();
        }
        if self.stop.is_some() {
            return Err(stopped());
        }
        let free_bytes = self.chunk_bytes - self.chunk.len();
        // The first chunk grows gradually, because a small state never fills it.
        if self.chunk_index > 0 {
            self.chunk.reserve_exact(free_bytes);
        }
        let taken = bytes.len().min(free_bytes);
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Discards what is written, and fails once the stream is closed.
struct ByteCounter<'a> {
    server: &'a ChunkServer,
    bytes: u64,
}

impl Write for ByteCounter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.server.is_closed() { Err(stopped()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn stopped() -> io::Error {
    io::Error::other("the reader stopped reading")
}

#[cfg(test)]
mod tests {
    use super::Location::*;
    use super::*;

    #[test]
    fn only_the_last_chunk_answers_reads_beyond_its_end() {
        let table = [
            (9, Before, Before),
            (10, Within(0), Within(0)),
            (14, Within(4), Within(4)),
            (15, After, Within(5)),
            (u64::MAX, After, Within(5)),
        ];
        let middle = Extent { start: 10, length: 5, is_last: false };
        let last = Extent { is_last: true, ..middle };
        for (offset, in_middle, in_last) in table {
            assert_eq!(middle.locate(offset), in_middle, "{offset}");
            assert_eq!(last.locate(offset), in_last, "{offset}");
        }
    }
}
