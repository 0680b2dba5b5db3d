//! What an upgrade leaves behind in sled: logs and snapshots that have been copied into files.

use super::format;
use super::queue::Write;
use super::shared::Limits;
use super::tree::Tree;

/// Returns one batch of removals for such keys, or an empty batch if none are left.
pub(crate) fn removable(db: &Tree, limits: &Limits) -> Result<Vec<Write>, sled::Error> {
    let mut found = Vec::new();
    let mut bytes = 0;
    for kind in format::LEGACY_KINDS {
        for item in db.scan_prefix([kind]) {
            let (key, value) = item?;
            bytes += key.len() + value.len();
            found.push((key.to_vec(), None));
            if bytes >= limits.batch_bytes / 2 || found.len() >= limits.batch_keys {
                return Ok(found);
            }
        }
    }
    Ok(found)
}
