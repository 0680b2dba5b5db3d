//! `Content`: the bytes of a file, in the page cache and on the device.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::simulation::clock::virtual_now;

/// The unit of the page cache, and the smallest unit that can become unreadable.
pub const BLOCK_BYTES: u64 = 4096;
const BLOCK: usize = BLOCK_BYTES as usize;
/// The unit that a device writes atomically.
const SECTOR: usize = 512;
const ZEROS: Block = [0; BLOCK];
/// How many of a file's latest syncs can be undone.
const MAX_UNDOABLE_SYNCS: usize = 8;

type Block = [u8; BLOCK];

/// Bytes that are cheap to clone. Blocks of zeros are left out, and all bytes beyond the end are zeros.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Blocks {
    pub(super) len: u64,
    pub(super) blocks: BTreeMap<u64, Arc<Block>>,
}

impl Blocks {
    pub(super) fn block(&self, number: u64) -> &Block {
        self.blocks.get(&number).map_or(&ZEROS, |block| block)
    }

    /// Changes one block, and returns it.
    pub(super) fn change(&mut self, number: u64, change: impl FnOnce(&mut Block)) -> Option<Arc<Block>> {
        let mut block = *self.block(number);
        change(&mut block);
        let block = (block != ZEROS).then(|| Arc::new(block));
        self.put(number, block.clone());
        block
    }

    fn put(&mut self, number: u64, block: Option<Arc<Block>>) {
        match block {
            Some(block) => self.blocks.insert(number, block),
            None => self.blocks.remove(&number),
        };
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.len = len;
        self.blocks.split_off(&len.div_ceil(BLOCK_BYTES));
        self.change(len / BLOCK_BYTES, |block| block[(len % BLOCK_BYTES) as usize..].fill(0));
    }
}

/// A change that the device may or may not have made.
#[derive(Debug)]
enum Unsynced {
    /// The whole block as it was after a write.
    Block(u64, Option<Arc<Block>>),
    Grown(u64),
    Cut(u64),
}

#[derive(Debug, Default)]
pub(super) struct Content {
    /// What reads see: the page cache.
    pub(super) cached: Blocks,
    pub(super) durable: Blocks,
    unsynced: Vec<Unsynced>,
    /// The blocks that were ever written, even with zeros. The others are holes.
    allocated: BTreeSet<u64>,
    /// A read of these blocks fails until they are written.
    pub(super) unreadable: BTreeSet<u64>,
    /// The time and the block of the last write that left a block with more than zeros.
    pub(super) last_write: Option<(Instant, u64)>,
    /// The offset in that block at which the write ended.
    pub(super) last_end: usize,
    /// Like `last_write`, among the blocks before the file's last one.
    pub(super) last_inner_write: Option<(Instant, u64)>,
    /// What the latest syncs have overwritten, oldest first.
    replaced: VecDeque<Replaced>,
}

/// The blocks that a sync has replaced on the device, in that order.
type Replaced = Vec<(u64, Option<Arc<Block>>)>;

/// Splits `len` bytes at `offset` along block boundaries. Yields the block number, the offset in that block, and
/// the part's range within the `len` bytes.
fn parts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let number = (offset + done as u64) / BLOCK_BYTES;
        let within = (offset as usize + done) % BLOCK;
        let part = done..len.min(done + BLOCK - within);
        done = part.end;
        (!part.is_empty()).then_some((number, within, part))
    })
}

impl Content {
    /// A file that has these bytes on the device.
    pub(super) fn of(blocks: Blocks) -> Self {
        let allocated = (0..blocks.len.div_ceil(BLOCK_BYTES)).collect();
        Self { cached: blocks.clone(), durable: blocks, allocated, ..Self::default() }
    }

    pub(super) fn allocated_bytes(&self) -> u64 {
        BLOCK_BYTES * self.allocated.len() as u64
    }

    /// How many bytes a write of `len` bytes at `offset` would newly allocate.
    pub(super) fn bytes_to_allocate(&self, offset: u64, len: usize) -> u64 {
        BLOCK_BYTES
            * parts(offset, len).filter(|(number, ..)| !self.allocated.contains(number)).count() as u64
    }

    fn free_beyond_end(&mut self) {
        self.allocated.split_off(&self.cached.len.div_ceil(BLOCK_BYTES));
    }

    /// Returns the number of bytes that were read, or `None` if a block is unreadable.
    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> Option<usize> {
        let len = self.cached.len.saturating_sub(offset).min(bytes.len() as u64) as usize;
        for (number, within, part) in parts(offset, len) {
            if self.unreadable.contains(&number) {
                return None;
            }
            bytes[part.clone()].copy_from_slice(&self.cached.block(number)[within..within + part.len()]);
        }
        Some(len)
    }

    fn last_block(&self) -> u64 {
        self.cached.len.saturating_sub(1) / BLOCK_BYTES
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        for (number, within, part) in parts(offset, bytes.len()) {
            let end = within + part.len();
            let block = self.cached.change(number, |block| block[within..end].copy_from_slice(&bytes[part]));
            if block.is_some() {
                self.last_write = Some((virtual_now(), number));
                self.last_end = end;
                if number < self.last_block() {
                    self.last_inner_write = self.last_write;
                }
            }
            self.unsynced.push(Unsynced::Block(number, block));
            self.unreadable.remove(&number);
            self.allocated.insert(number);
        }
        if offset + bytes.len() as u64 > self.cached.len {
            self.set_len(offset + bytes.len() as u64);
        }
    }

    /// Flips a bit in a block, in one of the last `bytes` bytes before `end`, not counting trailing zeros.
    pub(super) fn flip_bit(&mut self, block: u64, end: usize, bytes: u64, pick: u64) {
        let Some(last) = self.cached.block(block)[..end].iter().rposition(|byte| *byte != 0) else { return };
        let among = bytes.clamp(1, last as u64 + 1);
        let offset = last + 1 - (among - pick / 8 % among) as usize;
        let bit = 1 << (pick % 8);
        self.corrupt(|blocks| drop(blocks.change(block, |bytes| bytes[offset] ^= bit)));
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.unsynced.push(if len < self.cached.len { Unsynced::Cut(len) } else { Unsynced::Grown(len) });
        self.cached.set_len(len);
        self.free_beyond_end();
    }

    pub(super) fn sync(&mut self) {
        let mut replaced = Replaced::new();
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Unsynced::Block(number, block) => {
                    replaced.push((number, self.durable.blocks.get(&number).cloned()));
                    self.durable.put(number, block);
                }
                Unsynced::Grown(_) => {}
                Unsynced::Cut(len) => self.durable.set_len(len),
            }
        }
        self.durable.len = self.cached.len;
        if !replaced.is_empty() {
            self.replaced.push_back(replaced);
            self.replaced.drain(..self.replaced.len().saturating_sub(MAX_UNDOABLE_SYNCS));
        }
    }

    /// Restores what the last sync overwrote, except in the file's last block. Syncs of only that block are
    /// skipped.
    pub(super) fn undo_sync(&mut self) {
        let last = self.last_block();
        while let Some(mut replaced) = self.replaced.pop_back() {
            replaced.retain(|(number, _)| *number < last);
            for (number, block) in replaced.iter().rev() {
                self.corrupt(|blocks| blocks.put(*number, block.clone()));
            }
            if !replaced.is_empty() {
                return;
            }
        }
    }

    /// Applies a random subset of the unsynced changes to the device. The cache keeps all of them and treats
    /// them as written, as Linux does after a failed sync. Returns whether there were any.
    pub(super) fn tear(&mut self, rng: &mut SmallRng) -> bool {
        if self.unsynced.is_empty() {
            return false;
        }
        let unit = if rng.random() { SECTOR } else { BLOCK };
        let keep_probability = f64::from(rng.random_range(0..=4)) / 4.0;
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Unsynced::Block(number, new) => {
                    let new = new.as_deref().unwrap_or(&ZEROS);
                    self.durable.change(number, |block| {
                        for (old, new) in block.chunks_mut(unit).zip(new.chunks(unit)) {
                            if rng.random_bool(keep_probability) {
                                old.copy_from_slice(new);
                            }
                        }
                    });
                }
                Unsynced::Grown(len) if rng.random() => self.durable.len = len.max(self.durable.len),
                Unsynced::Cut(len) if rng.random() => self.durable.set_len(len),
                Unsynced::Grown(_) | Unsynced::Cut(_) => {}
            }
        }
        self.durable.set_len(self.durable.len);
        true
    }

    /// Makes the next reads see the device's content, unless the file has unsynced changes.
    pub(super) fn drop_cached(&mut self) {
        if self.unsynced.is_empty() {
            self.cached.clone_from(&self.durable);
            self.free_beyond_end();
        }
    }

    /// Silently changes the file, both on the device and in the cache.
    pub(super) fn corrupt(&mut self, corrupt: impl Fn(&mut Blocks)) {
        corrupt(&mut self.cached);
        corrupt(&mut self.durable);
    }
}
