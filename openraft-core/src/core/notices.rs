//! `Notices`: decides which followers are notified of what, and when.
//!
//! At the end of a turn, a leader gives at most one [`Notice`] to the tasks of its followers. It carries the
//! end of the log and the commit index, whatever its reason.
//!
//! | event | who | when | when, on a [busy](Load::Busy) node |
//! |---|---|---|---|
//! | new entries | the followers that the quorum needs | in this turn | the same |
//! | new entries | spare followers | within their [lag](crate::StartOptions::spare_follower_lag_ms) | within a heartbeat interval |
//! | a heartbeat that the engine requests | all | in this turn | the same |
//! | a commit | all | with the next entries or heartbeat, else after 1 ms | the same, else after a heartbeat interval |
//! | a commit, when a follower asks for a read index | all | in this turn | the same |
//!
//! The engine [knows which followers are spare](openraft_engine::Engine::replicates_to_all). It skips none if
//! there are few writes, and includes them after 5 ms if a needed follower stalls. After the notice, a
//! message is delayed only by the follower's [`Sender`](openraft_engine::Sender): by its window, its backoff
//! after failures, and its gap of 1 ms between heartbeats.

use std::time::Duration;

use openraft_adapters::Tuning;
use openraft_engine::Timestamp;

use crate::host::heartbeat_limit::Load;

/// How long after a commit the followers get a notice of it, unless an append carries it earlier.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);

/// Why the followers are notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// There are entries or a snapshot to send.
    Entries,
    /// No other message has carried a new commit index in time.
    Commit,
    Heartbeat,
}

/// What the followers are sent at the end of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub(super) reason: Reason,
    /// The position that they are asked to confirm; 0 if there is no new one.
    pub(super) position: u64,
    /// How long spare followers may be left out. Zero: all followers get this notice.
    pub(super) spare_lag: Duration,
}

/// What the followers have not been notified of yet.
#[derive(Debug)]
pub(super) struct Notices {
    heartbeat_interval: Duration,
    /// Zero: no follower is ever left out.
    spare_lag: Duration,
    /// Set if a notice is sent at the end of this turn.
    reason: Option<Reason>,
    position: u64,
    commit: Commit,
}

/// Whether the followers know of the last commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Commit {
    Announced,
    /// It happened in this turn.
    New,
    /// They are notified at this time, unless another notice is sent earlier.
    Due(Timestamp),
}

impl Notices {
    pub(super) fn new(heartbeat_interval: Duration, spare_lag: Duration) -> Self {
        Self { heartbeat_interval, spare_lag, reason: None, position: 0, commit: Commit::Announced }
    }

    /// There are entries or a snapshot to send.
    #[inline]
    pub(super) fn entries(&mut self) {
        self.reason.get_or_insert(Reason::Entries);
    }

    /// The leader has proposed entries, whose acknowledgements confirm `position`.
    #[inline]
    pub(super) fn proposed(&mut self, position: u64) {
        self.entries();
        self.position = position;
    }

    /// The engine requests a heartbeat.
    #[inline]
    pub(super) fn heartbeat(&mut self, position: u64) {
        self.reason = Some(Reason::Heartbeat);
        self.position = position;
    }

    /// The leader has committed entries.
    #[inline]
    pub(super) fn committed(&mut self) {
        if self.commit == Commit::Announced {
            self.commit = Commit::New;
        }
    }

    /// A follower has asked for a read index. It serves its read only when it knows of the commit.
    pub(super) fn follower_reads(&mut self, now: Timestamp) {
        if self.commit != Commit::Announced {
            self.commit = Commit::Due(now);
        }
    }

    /// Whether the followers get a heartbeat at the end of this turn.
    #[inline]
    pub(super) fn has_heartbeat(&self) -> bool {
        self.reason == Some(Reason::Heartbeat)
    }

    /// When the notice of a commit is due.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        match self.commit {
            Commit::Due(at) => Some(at),
            Commit::Announced | Commit::New => None,
        }
    }

    /// Whether the followers have been notified of everything.
    pub(super) fn is_empty(&self) -> bool {
        self.reason.is_none() && self.commit == Commit::Announced
    }

    /// The notice to send at the end of this turn, if any.
    #[inline]
    pub(super) fn take(&mut self, now: Timestamp, load: Load) -> Option<Notice> {
        if self.commit == Commit::New {
            self.commit = Commit::Due(now + self.commit_delay(load));
        }
        let is_commit_due = self.deadline().is_some_and(|deadline| deadline <= now);
        let reason = match self.reason.take() {
            Some(reason) => reason,
            None if is_commit_due => Reason::Commit,
            None => return None,
        };
        self.commit = Commit::Announced;
        let spare_lag = match reason {
            Reason::Entries => self.spare_lag(load),
            Reason::Commit | Reason::Heartbeat => Duration::ZERO,
        };
        Some(Notice { reason, position: std::mem::take(&mut self.position), spare_lag })
    }

    /// If writes are spread over many groups, each write is its own batch, and its commit notice costs nearly
    /// as much as its append. A busy node therefore waits for the regular heartbeat. Only stale reads notice.
    fn commit_delay(&self, load: Load) -> Duration {
        match load {
            Load::Normal => COMMIT_NOTICE_DELAY,
            Load::Busy => self.heartbeat_interval,
        }
    }

    /// On a busy node, spare followers wait for entries as long as for the notice of a commit.
    fn spare_lag(&self, load: Load) -> Duration {
        match load {
            _ if !Tuning::SpareFollowers.is_on() => Duration::ZERO,
            Load::Busy if !self.spare_lag.is_zero() => self.heartbeat_interval,
            Load::Normal | Load::Busy => self.spare_lag.min(self.heartbeat_interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn at(ms: u32) -> Timestamp {
        Timestamp::ZERO + ms * MS
    }

    fn notices() -> Notices {
        Notices::new(100 * MS, 10 * MS)
    }

    fn to_all(reason: Reason, position: u64) -> Option<Notice> {
        Some(Notice { reason, position, spare_lag: Duration::ZERO })
    }

    #[test]
    fn all_followers_hear_of_a_commit_after_a_millisecond_or_on_a_busy_node_after_a_heartbeat_interval() {
        for (load, due) in [(Load::Normal, 1), (Load::Busy, 100)] {
            let mut notices = notices();
            notices.committed();
            assert_eq!((notices.take(at(0), load), notices.deadline()), (None, Some(at(due))));
            notices.committed();
            assert_eq!(notices.take(at(due - 1), Load::Normal), None);
            assert!(!notices.is_empty());
            assert_eq!(
                notices.take(at(due), load),
                to_all(Reason::Commit, 0),
                "a later commit does not delay it"
            );
            assert!(notices.is_empty() && notices.deadline().is_none());
        }
    }

    #[test]
    fn entries_tell_of_a_commit_so_that_it_needs_no_notice_of_its_own() {
        let mut notices = notices();
        notices.committed();
        notices.take(at(0), Load::Normal);
        notices.proposed(7);
        let notice = Notice { reason: Reason::Entries, position: 7, spare_lag: 10 * MS };
        assert_eq!(notices.take(at(0), Load::Normal), Some(notice));
        assert_eq!(notices.take(at(1_000), Load::Normal), None);
    }

    #[test]
    fn a_heartbeat_goes_to_all_and_takes_the_entries_of_its_turn_along() {
        let mut notices = notices();
        notices.proposed(7);
        assert!(!notices.has_heartbeat());
        notices.heartbeat(8);
        notices.entries();
        assert!(notices.has_heartbeat());
        assert_eq!(notices.take(at(0), Load::Busy), to_all(Reason::Heartbeat, 8));
        notices.entries();
        assert_eq!(notices.take(at(0), Load::Busy).map(|notice| notice.position), Some(0));
    }

    #[test]
    fn a_read_on_a_follower_brings_the_notice_of_a_commit_forward_and_causes_no_other() {
        let mut notices = notices();
        notices.follower_reads(at(0));
        assert_eq!(notices.take(at(0), Load::Busy), None);
        notices.committed();
        notices.take(at(0), Load::Busy);
        notices.follower_reads(at(3));
        assert_eq!(notices.take(at(3), Load::Busy), to_all(Reason::Commit, 0));
    }

    #[test]
    fn spare_followers_wait_at_most_a_heartbeat_interval_and_not_at_all_without_a_lag() {
        let lags = |setting: u32| {
            [Load::Normal, Load::Busy].map(|load| {
                let mut notices = Notices::new(100 * MS, setting * MS);
                notices.entries();
                notices.take(at(0), load).expect("there are entries").spare_lag.as_millis()
            })
        };
        assert_eq!([0, 10, 500].map(lags), [[0, 0], [10, 100], [100, 100]]);
    }
}
