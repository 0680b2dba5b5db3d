//! Connects the blocking streams of `App::snapshot` and `App::restore` with asynchronous tasks. Only a few
//! chunks are in memory at a time.

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes, BytesMut};
use openraft_adapters::system::thread::block_on;
use tokio::sync::mpsc;

/// The approximate size of a chunk.
pub(crate) const CHUNK_BYTES: usize = 256 * 1024;

/// How many chunks may wait between the two ends.
const WAITING_CHUNKS: usize = 4;

/// Receives the written chunks. The channel also closes if the writing thread fails.
pub(crate) type Chunks = mpsc::Receiver<Bytes>;

/// Returns a writer for a blocking thread, and the receiver of its chunks.
pub(crate) fn writer() -> (ChunkWriter, Chunks) {
    let (chunks, out) = mpsc::channel(WAITING_CHUNKS);
    (ChunkWriter { buffer: BytesMut::new(), chunks }, out)
}

/// Collects the written bytes into chunks and sends them.
pub(crate) struct ChunkWriter {
    buffer: BytesMut,
    chunks: mpsc::Sender<Bytes>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = self.buffer.split().freeze();
        block_on(self.chunks.send(chunk))
            .map_err(|_| io::Error::other("the receiver of the snapshot has gone away"))
    }
}

/// Returns a reader for a blocking thread, and the sender of its chunks. If an error is sent, the reader
/// returns it.
pub(crate) fn reader() -> (mpsc::Sender<io::Result<Bytes>>, ChunkReader) {
    let (chunks, mut input) = mpsc::channel(WAITING_CHUNKS);
    (chunks, ChunkReader::new(move || block_on(input.recv()).transpose()))
}

/// Reads the received chunks as a stream of bytes.
pub(crate) struct ChunkReader {
    buffer: Bytes,
    next: Box<dyn FnMut() -> io::Result<Option<Bytes>> + Send>,
}

impl ChunkReader {
    /// `next` blocks until there is a chunk. At the end it returns `None`, and must keep doing so.
    pub(crate) fn new(next: impl FnMut() -> io::Result<Option<Bytes>> + Send + 'static) -> Self {
        Self { buffer: Bytes::new(), next: Box::new(next) }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.buffer.is_empty() {
            match (self.next)()? {
                Some(chunk) => self.buffer = chunk,
                None => return Ok(0),
            }
        }
        let count = self.buffer.len().min(out.len());
        self.buffer.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}
