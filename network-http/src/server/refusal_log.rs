//! `RefusalLog`: logs why peers are refused, without repeating itself.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The last reason for refusing each peer, so that a peer that keeps retrying does not flood the log.
#[derive(Default)]
pub(super) struct RefusalLog(Mutex<BTreeMap<String, String>>);

/// For how many peers the reason is remembered.
const REMEMBERED_REFUSALS: usize = 256;

impl RefusalLog {
    /// Logs that `asker` was refused: as a warning if the reason is new, and for debugging if it is the same
    /// as before.
    pub(super) fn log(&self, asker: &str, reason: &str) {
        let mut refused = self.0.lock();
        if refused.get(asker).is_some_and(|before| before == reason) {
            tracing::debug!(asker, reason, "refused a peer again");
            return;
        }
        if refused.len() >= REMEMBERED_REFUSALS {
            refused.clear();
        }
        refused.insert(asker.to_owned(), reason.to_owned());
        tracing::warn!(asker, reason, "refused a peer");
    }
}
