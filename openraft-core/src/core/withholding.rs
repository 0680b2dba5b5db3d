//! Lets a leader withhold entries from followers that have no disk space for them.
//!
//! The node chooses those followers. The core overrules that choice whenever the group cannot commit without them: while the
//! other voters that respond are not a quorum, or do not acknowledge entries. Withholding only delays messages, so no rule
//! of the protocol depends on it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft_adapters::RaftTypeConfig;
use openraft_engine::{LogIdOptionExt, Timestamp, quorum};
use parking_lot::Mutex;

use super::RaftCore;

/// How long the other voters may take to acknowledge an entry, as a multiple of the longest election timeout.
const PATIENCE_TIMEOUTS: u32 = 3;

/// The members that get no entries. It is kept on followers too, so that it applies as soon as one is elected.
pub(crate) struct Withheld<NID> {
    members: Mutex<BTreeSet<NID>>,
    /// Whether `members` has any. Writes and reads check this without the lock.
    has_members: AtomicBool,
    /// Whether the core currently sends them entries anyway.
    is_overruled: AtomicBool,
}

impl<NID> Default for Withheld<NID> {
    fn default() -> Self {
        Self {
            members: Mutex::default(),
            has_members: AtomicBool::new(false),
            is_overruled: AtomicBool::new(false),
        }
    }
}

impl<NID: Clone> Withheld<NID> {
    pub(crate) fn set(&self, members: BTreeSet<NID>) {
        let mut current = self.members.lock();
        self.has_members.store(!members.is_empty(), Ordering::Release);
        *current = members;
    }

    pub(crate) fn members(&self) -> BTreeSet<NID> {
        if self.has_members() { self.members.lock().clone() } else { BTreeSet::new() }
    }

    fn has_members(&self) -> bool {
        self.has_members.load(Ordering::Acquire)
    }

    pub(crate) fn is_overruled(&self) -> bool {
        self.has_members() && self.is_overruled.load(Ordering::Relaxed)
    }
}

/// The core's own part of the state.
#[derive(Default)]
pub(super) struct Withholding {
    /// Whether the replication tasks were last told about a withheld member.
    is_in_force: bool,
    watch: QuorumWatch,
}

impl Withholding {
    /// Call this when the leadership or the members change.
    pub(super) fn restart_watch(&mut self) {
        self.watch = QuorumWatch::default();
    }
}

/// Notices when the voters that get entries stop acknowledging them.
#[derive(Default)]
struct QuorumWatch {
    /// The end of the log that they have to reach, and since when.
    awaited: Option<(u64, Timestamp)>,
}

impl QuorumWatch {
    /// Whether a quorum has taken longer than `patience` to reach an earlier end of the log. That stays so until it has.
    fn is_stalled(&mut self, now: Timestamp, quorum_end: u64, log_end: u64, patience: Duration) -> bool {
        if self.awaited.is_some_and(|(end, _)| quorum_end >= end) {
            self.awaited = None;
        }
        if quorum_end >= log_end {
            return false;
        }
        let (_, since) = self.awaited.get_or_insert((log_end, now));
        now.since(*since) >= patience
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Tells the replication tasks which of them must not send entries. Call this before notifying them.
    #[inline]
    pub(super) fn update_withholding(&mut self, now: Timestamp) {
        if self.withheld.has_members() || self.awake.withholding.is_in_force {
            self.apply_withheld_members(now);
        }
    }

    #[cold]
    fn apply_withheld_members(&mut self, now: Timestamp) {
        let members = self.withheld.members();
        let is_overruled = !members.is_empty() && self.needs_any_of(&members, now);
        self.withheld.is_overruled.store(is_overruled, Ordering::Relaxed);
        for (id, replication) in self.awake.replications.iter() {
            replication.handle.withhold(members.contains(id) && !is_overruled);
        }
        if members.is_empty() {
            self.awake.withholding = Withholding::default();
        } else {
            self.awake.withholding.is_in_force = true;
        }
    }

    /// Whether the group makes no progress unless one of `members` gets entries.
    fn needs_any_of(&mut self, members: &BTreeSet<C::NodeId>, now: Timestamp) -> bool {
        // Skipping a failed command needs the word of every voter.
        if self.engine.is_apply_held() {
            return true;
        }
        let log_end = self.engine.last_log_id().next_index();
        let voter_sets = self.engine.membership().membership.voters();
        let quorum_end = quorum::committed(voter_sets, log_end, |id| self.end_unless_withheld(*id, members));
        let Some(quorum_end) = quorum_end else {
            // A voter that restarts while the group is idle costs them nothing.
            return self.engine.committed() < self.engine.last_log_id();
        };
        let patience = self.config.election_timeout_max() * PATIENCE_TIMEOUTS;
        self.awake.withholding.watch.is_stalled(now, quorum_end, log_end, patience)
    }

    /// The end of the log on voter `id`. `None` if it is one of `members`, or does not respond.
    fn end_unless_withheld(&self, id: C::NodeId, members: &BTreeSet<C::NodeId>) -> Option<u64> {
        if id == self.me.node_id {
            return Some(self.engine.last_log_id().next_index());
        }
        let (_, matched, is_reachable) = self.engine.followers().find(|(follower, ..)| *follower == id)?;
        if is_reachable && !members.contains(&id) { Some(matched.next_index()) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_counts_as_stalled_until_it_has_the_entries_that_it_was_late_for() {
        let mut watch = QuorumWatch::default();
        // Each row: the second, the end on the quorum, the end of the log, and the result.
        let table = [
            (0, 5, 5, false),
            (10, 5, 8, false),
            (12, 8, 20, false),
            (14, 9, 30, false),
            (15, 10, 40, true),
            (16, 19, 50, true),
            (17, 20, 60, false),
        ];
        for (second, quorum_end, log_end, expected) in table {
            let now = Timestamp::ZERO + Duration::from_secs(second);
            assert_eq!(
                watch.is_stalled(now, quorum_end, log_end, Duration::from_secs(3)),
                expected,
                "{second}"
            );
        }
    }
}
