//! The trailer of a file from `etcdctl snapshot save`: zero padding to a multiple of 512 bytes, followed by the
//! SHA-256 of everything before it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use openraft_node::Checksum;
use ring::digest::{Context, SHA256};

/// The content is padded to a multiple of this.
pub const BLOCK_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;
const READ_BYTES: usize = 256 << 10;

/// Computes the trailer for content that arrives in pieces.
#[derive(Default)]
pub(super) struct Seal {
    checksum: Checksum,
    bytes: u64,
}

impl Seal {
    pub(super) async fn add(&mut self, piece: Bytes) {
        self.bytes += piece.len() as u64;
        self.checksum.add(piece).await;
    }

    pub(super) async fn end(mut self) -> Vec<u8> {
        let zeros = vec![0; (self.bytes.next_multiple_of(BLOCK_BYTES) - self.bytes) as usize];
        self.add(zeros.clone().into()).await;
        [&zeros[..], &self.checksum.finish().await].concat()
    }
}

/// The length of `file` without its hash, if its length allows for one.
pub(crate) fn content_bytes(file: &File) -> io::Result<Option<u64>> {
    let length = file.metadata()?.len();
    Ok((length % BLOCK_BYTES == HASH_BYTES).then(|| length - HASH_BYTES))
}

/// The length of `file` without its hash. `None` if it has no hash, or the hash does not match.
///
/// # Errors
/// If it cannot be read.
pub fn sealed_bytes(file: &File) -> io::Result<Option<u64>> {
    let Some(bytes) = content_bytes(file)? else { return Ok(None) };
    let mut hasher = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    let mut stated = [0; HASH_BYTES as usize];
    // These reads leave the file's position alone, so another thread can read it meanwhile.
    for offset in (0..bytes).step_by(READ_BYTES) {
        let piece = &mut buffer[..(bytes - offset).min(READ_BYTES as u64) as usize];
        file.read_exact_at(piece, offset)?;
        hasher.update(piece);
    }
    file.read_exact_at(&mut stated, bytes)?;
    Ok((hasher.finish().as_ref() == stated).then_some(bytes))
}
