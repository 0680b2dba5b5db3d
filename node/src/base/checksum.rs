//! `Checksum`: the SHA-256 of a backup. Hashing is the slowest step of a backup or restore, so long content gets a thread for it.

use std::mem;

use bytes::Bytes;
use openraft_adapters::system::scaled;
use openraft_adapters::system::thread::{Thread, block_on};
use ring::digest::{Context, SHA256};
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::unconstrained;

use super::pipe::CHUNK_BYTES;

/// Shorter content is not worth a thread.
const INLINE_BYTES: u64 = 1 << 20;
/// How many pieces may wait for the thread.
const WAITING_PIECES: usize = 8;

/// Computes the SHA-256 of content that arrives in pieces.
pub struct Checksum {
    stage: Stage,
    /// Collects small pieces before they are sent to the thread.
    buffer: Vec<u8>,
}

enum Stage {
    /// With the number of bytes so far.
    Inline(Box<Context>, u64),
    Threaded(mpsc::Sender<Bytes>, oneshot::Receiver<Context>),
}

impl Default for Checksum {
    fn default() -> Self {
        Self { stage: Stage::Inline(Context::new(&SHA256).into(), 0), buffer: Vec::new() }
    }
}

impl Checksum {
    /// Starts with a short `prefix`.
    pub(crate) fn of(prefix: &[u8]) -> Self {
        let mut checksum = Self::default();
        checksum.hash_inline(prefix);
        checksum
    }

    /// Adds a piece. Waits while the thread is behind.
    pub async fn add(&mut self, piece: Bytes) {
        if !self.hash_inline(&piece) {
            self.send_to_thread(piece).await;
        }
    }

    /// Like [`add`](Self::add), but blocks.
    pub fn add_blocking(&mut self, piece: &[u8]) {
        if !self.hash_inline(piece) {
            self.buffer.extend_from_slice(piece);
            if self.buffer.len() >= CHUNK_BYTES / 2 {
                // A task that blocks here would never get a new budget from its runtime.
                block_on(unconstrained(self.send_to_thread(Bytes::new())));
            }
        }
    }

    /// Returns the hash of all pieces.
    pub async fn finish(mut self) -> [u8; 32] {
        self.send_to_thread(Bytes::new()).await;
        let context = match self.stage {
            Stage::Inline(context, _) => *context,
            Stage::Threaded(pieces, hashed) => {
                drop(pieces);
                hashed.await.expect("hashing does not panic")
            }
        };
        context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Like [`finish`](Self::finish), but blocks.
    pub fn finish_blocking(self) -> [u8; 32] {
        block_on(unconstrained(self.finish()))
    }

    /// Returns `false` if the thread must hash `piece` instead.
    fn hash_inline(&mut self, piece: &[u8]) -> bool {
        let Stage::Inline(context, bytes) = &mut self.stage else { return false };
        context.update(piece);
        *bytes += piece.len() as u64;
        if *bytes > scaled(INLINE_BYTES) {
            *bytes = 0;
            // Without a thread, hashing continues inline.
            if let Ok(stage) = start_thread(Context::clone(context)) {
                self.stage = stage;
            }
        }
        true
    }

    /// Sends the buffered bytes, and then `piece`.
    async fn send_to_thread(&mut self, piece: Bytes) {
        let Stage::Threaded(pieces, _) = &self.stage else { return };
        for piece in [mem::take(&mut self.buffer).into(), piece] {
            if !piece.is_empty() {
                // The thread runs until this channel is closed.
                let _ = pieces.send(piece).await;
            }
        }
    }
}

fn start_thread(mut context: Context) -> std::io::Result<Stage> {
    let (piece_tx, mut piece_rx) = mpsc::channel::<Bytes>(WAITING_PIECES);
    let (context_tx, context_rx) = oneshot::channel();
    let hash_pieces = Box::new(move || {
        while let Some(piece) = block_on(piece_rx.recv()) {
            context.update(&piece);
        }
        // The backup may have been abandoned.
        let _ = context_tx.send(context);
    });
    Thread::start("raft-checksum", hash_pieces)?;
    Ok(Stage::Threaded(piece_tx, context_rx))
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[tokio::test]
    async fn short_and_long_content_in_any_pieces_has_the_same_hash_as_in_one() {
        let content: Vec<u8> = (0..3_u32 << 20).map(|at| (at % 251) as u8).collect();
        for (length, step) in [(0, 1), (100, 7), (content.len(), 5_001), (content.len(), 700_000)] {
            let mut checksum = Checksum::of(b"prefix");
            for (number, piece) in content[..length].chunks(step).enumerate() {
                match number % 3 {
                    0 => checksum.add(Bytes::copy_from_slice(piece)).await,
                    _ => checksum.add_blocking(piece),
                }
            }
            let expected = Sha256::new_with_prefix("prefix").chain_update(&content[..length]).finalize();
            assert_eq!(checksum.finish_blocking(), expected[..], "{length} in steps of {step}");
        }
    }
}
