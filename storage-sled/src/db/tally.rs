//! The tally: a value in sled with the number of batches that have changed the database, and a digest of its
//! expected content.
//!
//! sled treats a corrupt record as the end of its log, and a segment with a corrupt header as free. It silently
//! opens without them. In the first case the tally is behind the high-water mark. In the second, the digest
//! does not match the values.

use serde::{Deserialize, Serialize};

use super::format;
use super::queue::Write;
use super::tree::Tree;

/// Every batch that changes a counted value also writes the tally, so a crash cannot separate them. The logs and
/// snapshots of earlier formats are not counted.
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

/// The checksum of each counted value. Callers stop at the first read error.
fn checksums(db: &Tree) -> impl Iterator<Item = Result<u64, sled::Error>> {
    db.range(..format::TALLY).map(|item| item.map(|(key, value)| checksum(&key, &value)))
}

impl Tally {
    /// The tally stored in `db`. If it is missing or unreadable, returns the tally of an empty database.
    pub(crate) fn stored(db: &Tree) -> Self {
        let value = db.get(format::TALLY).ok().flatten();
        value.and_then(|value| format::unseal_value(format::TALLY, &value).ok()).unwrap_or_default()
    }

    /// Computes a tally that matches the current content of `db`.
    pub(crate) fn recomputed(db: &Tree) -> Self {
        let digest = checksums(db).map_while(Result::ok).fold(0, u64::wrapping_add);
        Self { batches: Self::stored(db).batches + 1, digest }
    }

    /// Describes what `db` has lost, if anything, given a high-water mark of `batches`.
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

    /// Accounts for a batch that is about to be applied to `db`. Returns whether it changes a counted value. No
    /// key may occur twice in the batch.
    pub(crate) fn count(&mut self, db: &Tree, batch: &[Write]) -> Result<bool, sled::Error> {
        let mut is_counted = false;
        for (key, value) in batch.iter().filter(|(key, _)| key.as_slice() < format::TALLY) {
            let old = db.get(key)?.map_or(0, |old| checksum(key, &old));
            let new = value.as_ref().map_or(0, |new| checksum(key, new));
            self.digest = self.digest.wrapping_sub(old).wrapping_add(new);
            is_counted = true;
        }
        if is_counted {
            self.batches += 1;
        }
        Ok(is_counted)
    }

    /// The value to store under [`format::TALLY`].
    pub(crate) fn sealed(&self) -> Vec<u8> {
        format::seal_value(format::TALLY, self)
    }
}
