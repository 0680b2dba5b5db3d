//! `Records`: replaces sled in simulations, because sled uses its own threads and files.
//!
//! The file `db` is a sequence of batches, each with a length and a checksum. Like sled, this silently treats a
//! corrupt batch as the end of the file, and overwrites all later ones.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft_adapters::system::fs::{self, File, Open};
use openraft_adapters::system::thread::SlowMutex;
use parking_lot::Mutex;
use sled::IVec;

use super::format;
use super::queue::Write;
use super::tree::{Bounds, Items};
use crate::directory::names::{CONF, DB};

pub(crate) struct Records {
    file: File,
    /// Where the next batch begins.
    end: SlowMutex<u64>,
    values: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Records {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        File::private(&dir.join(CONF), Open::Any)?;
        let file = File::private(&dir.join(DB), Open::Any)?;
        let records = Self { file, end: SlowMutex::new(0), values: Mutex::default() };
        let bytes = fs::read(&dir.join(DB))?;
        let mut end = 0;
        while let Some((writes, len)) = decode_batch(&bytes[end..], end as u64) {
            records.apply(writes);
            end += len;
        }
        records.file.set_len(end as u64)?;
        *records.end.lock() = end as u64;
        Ok(records)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<IVec> {
        self.values.lock().get(key).map(|value| value.as_slice().into())
    }

    /// The keys within `bounds` that begin with `prefix`.
    pub(super) fn items(&self, bounds: Bounds<'_>, prefix: &[u8]) -> Items {
        let values = self.values.lock();
        let found = values.range::<[u8], _>(bounds).filter(|(key, _)| key.starts_with(prefix));
        let found: Vec<_> =
            found.map(|(key, value)| Ok((key.as_slice().into(), value.as_slice().into()))).collect();
        Box::new(found.into_iter())
    }

    pub(super) fn append(&self, writes: Vec<Write>) -> io::Result<()> {
        let mut end = self.end.lock();
        let sealed = format::seal_value(&end.to_le_bytes(), &writes);
        let bytes = [&(sealed.len() as u32).to_le_bytes()[..], &sealed].concat();
        self.file.write_at(&bytes, *end)?;
        *end += bytes.len() as u64;
        self.apply(writes);
        Ok(())
    }

    pub(super) fn end(&self) -> u64 {
        *self.end.lock()
    }

    fn apply(&self, writes: Vec<Write>) {
        let mut values = self.values.lock();
        for (key, value) in writes {
            match value {
                Some(value) => values.insert(key, value),
                None => values.remove(&key),
            };
        }
    }
}

/// Decodes the first batch in `bytes`, and returns it with its length. Returns `None` unless the batch is intact
/// and was written at `offset`.
fn decode_batch(bytes: &[u8], offset: u64) -> Option<(Vec<Write>, usize)> {
    let (len, rest) = bytes.split_first_chunk()?;
    let sealed = rest.get(..u32::from_le_bytes(*len) as usize)?;
    Some((format::unseal_value(&offset.to_le_bytes(), sealed).ok()?, len.len() + sealed.len()))
}
