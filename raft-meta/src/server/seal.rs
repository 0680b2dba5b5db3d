//! The end of a file of `etcdctl snapshot save`: zeros up to a multiple of 512 bytes, and the SHA-256 of all before it.

use std::fs::File;
use std::io::{self, Read, Seek};

use sha2::{Digest, Sha256};

/// The content and its zeros are a multiple of this.
pub const BLOCK_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;

/// Makes that end for a content that comes in pieces.
#[derive(Default)]
pub(super) struct Seal {
    hasher: Sha256,
    bytes: u64,
}

impl Seal {
    pub(super) fn update(&mut self, piece: &[u8]) {
        self.hasher.update(piece);
        self.bytes += piece.len() as u64;
    }

    pub(super) fn end(self) -> Vec<u8> {
        let zeros = vec![0; (self.bytes.next_multiple_of(BLOCK_BYTES) - self.bytes) as usize];
        [&zeros[..], &self.hasher.chain_update(&zeros).finalize()].concat()
    }
}

/// The length of `file` without its hash. `None` if it ends with none, or with that of another content.
///
/// # Errors
/// If it cannot be read.
pub fn sealed_bytes(mut file: &File) -> io::Result<Option<u64>> {
    let length = file.metadata()?.len();
    if length % BLOCK_BYTES != HASH_BYTES {
        return Ok(None);
    }
    let (mut hasher, mut stated) = (Sha256::new(), [0; HASH_BYTES as usize]);
    file.rewind()?;
    io::copy(&mut io::BufReader::with_capacity(1 << 20, file.take(length - HASH_BYTES)), &mut hasher)?;
    file.read_exact(&mut stated)?;
    Ok((hasher.finalize()[..] == stated).then_some(length - HASH_BYTES))
}
