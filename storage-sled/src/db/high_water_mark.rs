//! The high-water mark of sled's log: a separate file that holds the number of durable batches.
//!
//! The writer updates it after a round's barrier, and syncs it before completing the round's writes. So
//! whenever the power fails, the mark is never ahead of an intact database, and never behind an acknowledged
//! write.
//!
//! The file has two blocks that are written alternately, so a torn write leaves the previous number readable.
//! Each block starts with the number (8 bytes, little-endian), sealed like a value in sled.

use std::io::{self, ErrorKind};
use std::path::Path;

use openraft_adapters::system::fs::File;

use super::format::{self, SEAL_BYTES};
use crate::directory::disk::{Disk, DiskFile};
use crate::directory::names::HIGH_WATER_MARK_FILE;

const BLOCK: u64 = 4096;

pub(crate) struct HighWaterMark {
    file: Box<dyn DiskFile>,
    latest: Latest,
}

/// The highest number in the file, and the block that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Latest {
    pub(crate) batches: u64,
    block: u64,
}

fn encode(batches: u64) -> Vec<u8> {
    let mut block = format::seal(HIGH_WATER_MARK_FILE.as_bytes(), &[&batches.to_le_bytes()]);
    block.resize(BLOCK as usize, 0);
    block
}

/// Reads the mark in `dir`. Returns `None` if the file is missing, or neither block is readable.
pub(crate) fn read(dir: &Path) -> io::Result<Option<Latest>> {
    let file = match File::open_uncached(dir.join(HIGH_WATER_MARK_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    Ok(read_block(&file, 0).max(read_block(&file, 1)))
}

fn read_block(file: &File, block: u64) -> Option<Latest> {
    let mut sealed = [0; SEAL_BYTES + 8];
    file.read_at(&mut sealed, block * BLOCK).ok()?;
    let number = format::unseal(HIGH_WATER_MARK_FILE.as_bytes(), &sealed).ok()?;
    Some(Latest { batches: u64::from_le_bytes(number.try_into().ok()?), block })
}

impl HighWaterMark {
    /// Replaces the file. This is durable when it returns, but not atomic: nothing may depend on the old
    /// file.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, batches: u64) -> io::Result<Self> {
        let mut file = disk.create(&dir.join(HIGH_WATER_MARK_FILE), None)?;
        file.write_at(&encode(batches).repeat(2), 0)?;
        file.sync_all()?;
        disk.sync_dir(dir)?;
        Ok(Self { file, latest: Latest { batches, block: 1 } })
    }

    /// Opens the existing file, in which [`read`] found `latest`.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, latest: Latest) -> io::Result<Self> {
        Ok(Self { file: disk.open(&dir.join(HIGH_WATER_MARK_FILE))?, latest })
    }

    /// Raises the mark to `batches`. The mark is durable when this returns.
    pub(crate) fn record(&mut self, batches: u64) -> io::Result<()> {
        if batches > self.latest.batches {
            let block = 1 - self.latest.block;
            self.file.write_at(&encode(batches), block * BLOCK)?;
            self.file.sync_data()?;
            self.latest = Latest { batches, block };
        }
        Ok(())
    }
}

/// Removes the file. The removal is durable when this returns.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.remove(&dir.join(HIGH_WATER_MARK_FILE))?;
    disk.sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::disk::System;

    #[test]
    fn a_changed_bit_costs_one_number_at_most_and_never_gives_a_greater_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut high_water_mark = HighWaterMark::create(&System, dir.path(), 1).unwrap();
        (2..=6).for_each(|batches| high_water_mark.record(batches).unwrap());
        let whole = std::fs::read(dir.path().join(HIGH_WATER_MARK_FILE)).unwrap();
        let found = |bytes: &[u8]| {
            std::fs::write(dir.path().join(HIGH_WATER_MARK_FILE), bytes).unwrap();
            read(dir.path()).unwrap().map(|latest| latest.batches)
        };
        for (at, left) in [(0, 5), (BLOCK as usize, 6)] {
            for bit in 0..(SEAL_BYTES + 8) * 8 {
                let mut bytes = whole.clone();
                bytes[at + bit / 8] ^= 1 << (bit % 8);
                assert_eq!(found(&bytes), Some(left), "bit {bit} of the block at {at}");
            }
        }
        assert_eq!([found(&whole), found(&whole[..5]), found(&[0; 8192])], [Some(6), None, None]);
    }
}
