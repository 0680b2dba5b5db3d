//! What an upgrade has left in sled: the logs and snapshots that are in files now.

use super::format;
use super::queue::Write;
use super::shared::Limits;
use super::tree::Tree;

/// Some keys of logs and snapshots, as many as may be removed at once. Empty if there are none in sled.
pub(crate) fn removable(db: &Tree, limits: &Limits) -> Result<Vec<Write>, sled::Error> {
    let (mut found, mut bytes) = (Vec::new(), 0);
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
