//! Spare followers: a busy leader sends each batch immediately to only as many followers as a quorum needs. The
//! others get several batches in one append, slightly later. This saves messages, wake-ups and syncs, and is
//! known as thrifty replication.
//!
//! **It only delays messages,** as any network may. So no rule of the protocol depends on it, and its state is
//! part of `Timing`.
//!
//! The *needed* followers are those whose answers made the last commit. Whenever a batch goes to all
//! followers, a faster one can take their place. If a needed follower stalls, a write waits for at most
//! [`LONGEST_WAIT`] before the spare ones get it too.

use std::time::Duration;

use smallvec::SmallVec;

use super::Engine;
use super::state::{Leader, Role};
use crate::{Command, LogId, Node, NodeId, Timestamp, quorum};

/// How long entries that are not committed may be kept from the spare followers.
const LONGEST_WAIT: Duration = Duration::from_millis(5);
/// Entries of this size are worth an append of their own.
const FULL_APPEND_BYTES: u64 = 128 << 10;

/// What a leader remembers of its spare followers.
#[derive(Clone, Debug)]
pub(crate) struct SpareFollowers<NID> {
    /// The followers that are a quorum together with the leader. While this is empty, no follower is spare.
    needed: SmallVec<NID, 2>,
    /// When a batch last went to all followers. `None` if the next one must.
    broadcast_at: Option<Timestamp>,
    /// The size of the proposals since then.
    bytes: u64,
    /// The deadline for sending the spare followers what they lack, if they lack anything.
    due: Option<Timestamp>,
    /// A second deadline, which applies while some of those entries are uncommitted.
    due_uncommitted: Option<Timestamp>,
}

impl<NID> Default for SpareFollowers<NID> {
    fn default() -> Self {
        Self { needed: SmallVec::new(), broadcast_at: None, bytes: 0, due: None, due_uncommitted: None }
    }
}

impl<NID> SpareFollowers<NID> {
    /// When the spare followers get what they lack, unless they get it with an earlier batch.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        Timestamp::earliest([self.due, self.due_uncommitted])
    }

    pub(super) fn record_proposal(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// The next entries go to all followers.
    pub(super) fn include_next_time(&mut self) {
        self.broadcast_at = None;
    }

    /// No follower is spare until the next commit, and what they lack is due now.
    pub(super) fn include_now(&mut self, now: Timestamp) {
        self.needed.clear();
        self.due = self.due.map(|_| now);
    }
}

impl<NID: NodeId, N: Node> Leader<NID, N> {
    /// Whether the follower `id` is reachable and has all entries up to `committed`.
    fn keeps_up(&self, id: &NID, committed: Option<LogId<NID>>) -> bool {
        self.followers.get(id).is_some_and(|follower| follower.reachable && follower.matched >= committed)
    }
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Decides who gets the entries of a [`Command::ReplicateInputEntries`] right away. Returns true for all
    /// followers, and false for all but the [spare](Self::is_spare) ones. A driver that never calls this sends
    /// all entries to all followers immediately.
    ///
    /// A batch goes to all followers if half of `lag` has passed since the last one that did, so a leader with
    /// few writes skips nobody. If followers were skipped and no such batch follows, the engine emits
    /// `ReplicateInputEntries` again after the whole `lag`, or after 5 ms if the entries that they lack are
    /// still uncommitted. Pass zero if all followers get a message anyway.
    pub fn replicates_to_all(&mut self, now: Timestamp, lag: Duration) -> bool {
        self.enter("replicates_to_all");
        let spare = &mut self.timing.leader.spare_followers;
        let may_wait = !spare.needed.is_empty() && spare.bytes < FULL_APPEND_BYTES;
        let recent_broadcast = spare.broadcast_at.filter(|at| may_wait && now.since(*at) < lag / 2);
        let Some(broadcast_at) = recent_broadcast else {
            spare.broadcast_at = Some(now);
            spare.bytes = 0;
            spare.due = None;
            spare.due_uncommitted = None;
            return true;
        };
        spare.due.get_or_insert(broadcast_at + lag);
        spare.due_uncommitted.get_or_insert(now + LONGEST_WAIT);
        false
    }

    /// Whether this leader can commit without `follower`, as far as the last commit has shown: see
    /// [`replicates_to_all`](Self::replicates_to_all).
    pub fn is_spare(&self, follower: &NID) -> bool {
        let needed = &self.timing.leader.spare_followers.needed;
        !needed.is_empty() && !needed.contains(follower)
    }

    /// Called after each commit. The needed followers stay the same if they all have the committed entries.
    /// Otherwise the leader chooses among those that do.
    pub(super) fn choose_needed_followers(&mut self) {
        let me = self.id();
        let state = &self.state;
        let spare = &mut self.timing.leader.spare_followers;
        let Role::Leader(leader) = &state.role else { return };
        if state.committed == state.log.last() {
            spare.due_uncommitted = None;
        }
        if !spare.needed.is_empty() && spare.needed.iter().all(|id| leader.keeps_up(id, state.committed)) {
            return;
        }
        spare.needed.clear();
        // During a change of voters, every follower gets all entries immediately.
        let [voters] = state.membership().membership.voters() else { return };
        let majority = quorum::majority(voters.len());
        let wanted = if voters.contains(&me) { majority - 1 } else { majority };
        let candidates = voters.iter().copied().filter(|id| leader.keeps_up(id, state.committed));
        spare.needed.extend(candidates.take(wanted));
        if spare.needed.len() < wanted {
            spare.needed.clear();
        }
    }

    /// Called when `follower` has stopped responding.
    pub(super) fn replace_if_needed(&mut self, now: Timestamp, follower: NID) {
        if !self.is_spare(&follower) {
            self.timing.leader.spare_followers.include_now(now);
        }
    }

    /// Sends the spare followers the entries that they lack, if those are due.
    pub(super) fn replicate_to_spare_if_due(&mut self, now: Timestamp) {
        let spare = &mut self.timing.leader.spare_followers;
        let is_due = spare.deadline().is_some_and(|deadline| deadline <= now);
        if is_due && let Some(last) = self.state.log.last() {
            spare.broadcast_at = None;
            spare.due = None;
            spare.due_uncommitted = None;
            self.push(Command::ReplicateInputEntries { last });
        }
    }
}
