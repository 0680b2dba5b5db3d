//! The tally: one value in sled that says how many batches have changed the database, and what it must hold
//! after them.
//!
//! sled takes a damaged (corrupt) record for the end of its log, and a segment with a damaged head for a free one. It
//! opens without them, and says nothing. In the first case the tally is behind the `high_water_mark`; in the second,
//! it does not match the values.

use serde::{Deserialize, Serialize};

use super::format;
use super::queue::Write;
use super::tree::Tree;

/// Each batch that changes a value which counts writes the tally too, so no crash separates them. Logs and
/// snapshots of earlier formats do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) batches: u64,
    /// The sum of the checksums of all keys with their values.
    digest: u64,
}

fn checksum(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize().into()
}

/// The checksum of each value that counts, up to the first one that cannot be read.
fn checksums(db: &Tree) -> impl Iterator<Item = Result<u64, sled::Error>> {
    db.range(..format::TALLY).map(|item| item.map(|(key, value)| checksum(&key, &value)))
}

impl Tally {
    /// The tally in `db`; that of an empty database if it is missing or cannot be read.
    pub(crate) fn stored(db: &Tree) -> Self {
        let value = db.get(format::TALLY).ok().flatten();
        value.and_then(|value| format::unseal_value(format::TALLY, &value).ok()).unwrap_or_default()
    }

    /// A tally that accepts `db` as it is now.
    pub(crate) fn recomputed(db: &Tree) -> Self {
        let digest = checksums(db).map_while(Result::ok).fold(0, u64::wrapping_add);
        Self { batches: Self::stored(db).batches + 1, digest }
    }

    /// What `db` has lost, in words, if the evidence says that `batches` were durable.
    pub(crate) fn loss(db: &Tree, batches: u64) -> Option<String> {
        let tally = Self::stored(db);
        if tally.batches < batches {
            return Some(format!("the file db contains only {} of its {batches} writes", tally.batches));
        }
        match checksums(db).try_fold(0, |sum: u64, next| next.map(|next| sum.wrapping_add(next))) {
            Ok(digest) if digest == tally.digest => None,
            Ok(_) => Some("the file db does not contain the values that were written to it".to_owned()),
            Err(error) => Some(format!("part of the file db cannot be read: {error}")),
        }
    }

    /// Counts a batch that is about to change `db`. Returns whether it changes a value that counts. Each key
    /// must occur once.
    pub(crate) fn count(&mut self, db: &Tree, batch: &[Write]) -> Result<bool, sled::Error> {
        let mut counts = false;
        for (key, value) in batch.iter().filter(|(key, _)| key.as_slice() < format::TALLY) {
            let old = db.get(key)?.map_or(0, |old| checksum(key, &old));
            let new = value.as_ref().map_or(0, |new| checksum(key, new));
            self.digest = self.digest.wrapping_sub(old).wrapping_add(new);
            counts = true;
        }
        self.batches += u64::from(counts);
        Ok(counts)
    }

    /// The value to store under [`format::TALLY`].
    pub(crate) fn sealed(&self) -> Vec<u8> {
        format::seal_value(format::TALLY, self)
    }
}
