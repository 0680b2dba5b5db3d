//! `Content`: the bytes of a file, in the page cache and on the device.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use crate::simulation::clock::virtual_now;

/// The unit of the page cache, and the least that a disk fails to read.
pub const BLOCK_BYTES: u64 = 4096;
const BLOCK: usize = BLOCK_BYTES as usize;
/// The least that a device writes whole.
const SECTOR: usize = 512;
const ZEROS: Block = [0; BLOCK];
/// So many syncs of a file can be taken back.
const MAX_UNDOABLE_SYNCS: usize = 8;

type Block = [u8; BLOCK];

/// Bytes that are cheap to clone. Blocks of zeros are left out, and all bytes behind the end are zeros.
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
    /// What is read.
    pub(super) cached: Blocks,
    pub(super) durable: Blocks,
    unsynced: Vec<Unsynced>,
    /// The blocks that were ever written, even with zeros. The others are holes.
    allocated: BTreeSet<u64>,
    /// A read of these blocks fails until they are written.
    pub(super) unreadable: BTreeSet<u64>,
    /// The block that has last got more than zeros, and when.
    pub(super) last_write: Option<(Instant, u64)>,
    /// Where in that block the write has ended.
    pub(super) last_end: usize,
    /// Like `last_write`, among the blocks before the file's last one.
    pub(super) last_inner_write: Option<(Instant, u64)>,
    /// For the last syncs, the oldest first.
    replaced: VecDeque<Replaced>,
}

/// The blocks that a sync has replaced on the device, in that order.
type Replaced = Vec<(u64, Option<Arc<Block>>)>;

/// The parts of the range of `len` bytes from `offset` on: the number of a block, the place in it, and the part of
/// the range.
fn parts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (number, within) = ((offset + done as u64) / BLOCK_BYTES, (offset as usize + done) % BLOCK);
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

    /// How much a write of `len` bytes at `offset` would add to that.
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
            let write = |block: &mut Block| block[within..end].copy_from_slice(&bytes[part]);
            let block = self.cached.change(number, write);
            if block.is_some() {
                (self.last_write, self.last_end) = (Some((virtual_now(), number)), end);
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

    /// Changes a bit in one of the last `bytes` of a block that come before `end`, and before the zeros there.
    pub(super) fn flip_bit(&mut self, block: u64, end: usize, bytes: u64, pick: u64) {
        let Some(last) = self.cached.block(block)[..end].iter().rposition(|byte| *byte != 0) else { return };
        let among = bytes.clamp(1, last as u64 + 1);
        let (offset, bit) = (last + 1 - (among - pick / 8 % among) as usize, 1 << (pick % 8));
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

    /// Puts back what the last sync has replaced before the file's last block. A sync of that block alone does not count.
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

    /// The device makes any part of the unsynced changes. The cache keeps all of them, and takes them for
    /// written, as Linux does after a sync has failed. Returns whether there were any.
    pub(super) fn tear(&mut self, rng: &mut SmallRng) -> bool {
        if self.unsynced.is_empty() {
            return false;
        }
        let (unit, kept) =
            (if rng.random() { SECTOR } else { BLOCK }, f64::from(rng.random_range(0..=4)) / 4.0);
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Unsynced::Block(number, new) => {
                    let new = new.as_deref().unwrap_or(&ZEROS);
                    self.durable.change(number, |block| {
                        let units = block.chunks_mut(unit).zip(new.chunks(unit));
                        units
                            .filter(|_| rng.random_bool(kept))
                            .for_each(|(old, new)| old.copy_from_slice(new));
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

    /// The next reads see the device, except where changes wait for it.
    pub(super) fn drop_cached(&mut self) {
        if self.unsynced.is_empty() {
            self.cached.clone_from(&self.durable);
            self.free_beyond_end();
        }
    }

    /// Changes the file on the device and in the cache, and tells nobody.
    pub(super) fn corrupt(&mut self, corrupt: impl Fn(&mut Blocks)) {
        corrupt(&mut self.cached);
        corrupt(&mut self.durable);
    }
}
