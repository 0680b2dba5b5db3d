//! The least that a durable log must do: one write over blocks that exist, and one sync.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;

const FILE_BYTES: u64 = 64 << 20;
const BLOCK: usize = 4096;

/// A file that is written from its beginning to its end, and then again. It has no records and no checksums.
pub struct RawFile {
    file: File,
    /// The bytes in the last block, which the next append writes again.
    last_block: Vec<u8>,
    /// Where the last block begins.
    at: u64,
}

impl RawFile {
    /// Creates the file and fills it with zeros.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn create(path: &Path) -> io::Result<Self> {
        let mut file = File::create(path)?;
        for _ in 0..FILE_BYTES >> 20 {
            file.write_all(&[0; 1 << 20])?;
        }
        // The log store does this too, because small writes into large cached pages are slow.
        openraft_log_store::system::forget_cached(&file, path)?;
        Ok(Self { file, last_block: Vec::new(), at: 0 })
    }

    /// Appends `bytes` and makes them durable.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let blocks = &mut self.last_block;
        blocks.extend_from_slice(bytes);
        let len = blocks.len();
        // Whole blocks, so that the system need not read them first.
        blocks.resize(len.next_multiple_of(BLOCK), 0);
        if self.at + blocks.len() as u64 > FILE_BYTES {
            self.at = 0;
        }
        self.file.seek(SeekFrom::Start(self.at))?;
        self.file.write_all(blocks)?;
        let full = len / BLOCK * BLOCK;
        blocks.truncate(len);
        blocks.drain(..full);
        self.at += full as u64;
        self.file.sync_data()
    }
}
