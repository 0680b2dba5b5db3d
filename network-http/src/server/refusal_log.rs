//! Keeps a peer or client that is refused again and again from flooding the log.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_adapters::AUDIT_TARGET;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How often the same warning about the same party is logged.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How many warnings are told apart within that interval. Any others count as one.
const MAX_TRACKED: usize = 256;

/// Limits warnings by whom they concern and by the kind of their reason.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct RepeatedWarnings(Mutex<BTreeMap<Topic, Repeats>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Tracked { party: String, kind: String },
    Others,
}

#[derive(Debug)]
struct Repeats {
    logged_at: Instant,
    suppressed_count: u64,
}

impl RepeatedWarnings {
    /// Returns `None` if this warning should be suppressed. Otherwise it returns how many like it were suppressed since the
    /// last one. Reasons are of the same kind if they differ only in numbers, such as that of a group.
    pub fn admit(&self, party: &str, reason: &str) -> Option<u64> {
        let now = Instant::now();
        let kind = reason.replace(|letter: char| letter.is_ascii_digit(), "");
        let mut topic = Topic::Tracked { party: party.to_owned(), kind };
        let mut topics = self.0.lock();
        if topics.len() >= MAX_TRACKED && !topics.contains_key(&topic) {
            topics.retain(|topic, repeats| *topic == Topic::Others || !repeats.is_due(now));
            if topics.len() >= MAX_TRACKED {
                topic = Topic::Others;
            }
        }
        if let Some(repeats) = topics.get_mut(&topic)
            && !repeats.is_due(now)
        {
            repeats.suppressed_count += 1;
            return None;
        }
        let previous = topics.insert(topic, Repeats { logged_at: now, suppressed_count: 0 });
        Some(previous.map_or(0, |repeats| repeats.suppressed_count))
    }
}

impl Repeats {
    fn is_due(&self, now: Instant) -> bool {
        now.duration_since(self.logged_at) >= REPEAT_INTERVAL
    }
}

/// Logs why peers are refused.
#[derive(Default)]
pub(super) struct RefusalLog(RepeatedWarnings);

impl RefusalLog {
    /// Logs that `asker` was refused. Repeats are logged only for debugging.
    pub(super) fn log(&self, asker: &str, reason: &str) {
        match self.0.admit(asker, reason) {
            Some(0) => tracing::warn!(asker, reason, "refused a peer"),
            Some(suppressed) => tracing::warn!(asker, reason, suppressed, "refused a peer"),
            None => tracing::debug!(asker, reason, "refused a peer again"),
        }
    }

    /// Like [`log`](Self::log), in the audit log, because `asker` lacks the credentials.
    pub(super) fn log_denial(&self, asker: &str, reason: &str) {
        let Some(suppressed_count) = self.0.admit(asker, reason) else {
            return tracing::debug!(asker, reason, "refused a peer again");
        };
        let suppressed = (suppressed_count > 0).then_some(suppressed_count);
        tracing::warn!(target: AUDIT_TARGET, asker, reason, suppressed, "refused a peer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_kind_of_reason_is_logged_once_per_peer_and_then_with_a_count() {
        let warnings = RepeatedWarnings::default();
        assert_eq!(warnings.admit("1", "it has no replica of group 1"), Some(0));
        assert_eq!(warnings.admit("1", "it has no token"), Some(0));
        assert_eq!(warnings.admit("2", "it has no replica of group 1"), Some(0));
        for group in 2..=200 {
            assert_eq!(warnings.admit("1", &format!("it has no replica of group {group}")), None);
        }
        assert_eq!(warnings.admit("1", "it has no token"), None);

        tokio::time::advance(REPEAT_INTERVAL).await;
        assert_eq!(warnings.admit("1", "it has no replica of group 7"), Some(199));
    }

    #[tokio::test(start_paused = true)]
    async fn many_parties_neither_flood_the_log_nor_silence_it_for_good() {
        let warnings = RepeatedWarnings::default();
        let logged = (0..10_000).filter_map(|party| warnings.admit(&party.to_string(), "it has no token"));
        assert_eq!(logged.count(), MAX_TRACKED + 1);

        tokio::time::advance(REPEAT_INTERVAL).await;
        assert_eq!(warnings.admit("new", "it has no token"), Some(0));
        assert_eq!(warnings.admit("another", "it has no token"), Some(0));
    }
}
