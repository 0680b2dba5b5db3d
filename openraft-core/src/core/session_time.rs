//! `SessionTime`: the leader's measure of elapsed time, by which client sessions expire.

use std::time::Duration;

use openraft_adapters::ClientSession;
use openraft_engine::Timestamp;

/// How often a leader reports the elapsed time to the state machines while clients write in sessions. This is
/// the precision of session expiry.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Each leader starts counting at its first write in a session. The state machines therefore never count more
/// time than has really passed, whatever the nodes' clocks say.
#[derive(Default)]
pub(super) struct SessionTime {
    /// The term in which this node last counted. Initially 0, a term that has no leader.
    term: u64,
    since: Timestamp,
}

impl SessionTime {
    /// Called before each write in a session. Returns the marker that reports the elapsed time to the state
    /// machines, if one is due.
    pub(super) fn take_due(&mut self, term: u64, now: Timestamp) -> Option<ClientSession> {
        let passed = (term == self.term).then(|| now.since(self.since));
        if passed.is_some_and(|passed| passed < REPORT_INTERVAL) {
            return None;
        }
        *self = Self { term, since: now };
        let passed_ms = u64::try_from(passed?.as_millis()).unwrap_or(u64::MAX);
        Some(ClientSession { client_id: ClientSession::TIME, sequence: passed_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_tells_only_the_time_since_its_own_first_write_and_at_most_once_a_minute() {
        let mut time = SessionTime::default();
        let told = [(1, 100), (1, 159), (1, 170), (1, 229), (3, 500), (3, 560)].map(|(term, secs)| {
            time.take_due(term, Timestamp::ZERO + Duration::from_secs(secs)).map(|told| told.sequence)
        });
        assert_eq!(told, [None, None, Some(70_000), None, None, Some(60_000)]);
    }
}
