//! Spare followers: a busy leader sends each batch at once to as many followers as a quorum needs. The others
//! get several batches in one append, a little later. This saves messages, wake-ups and syncs, and is known
//! as thrifty replication.
//!
//! **It only delays messages,** as any network may. So no rule of the protocol depends on it, and its state
//! belongs to the timing.
//!
//! The *needed* followers are those whose answers made the last commit. Whenever a batch goes to all
//! followers, a faster one can take their place. If a needed follower stalls, a write waits for at most
//! [`LONGEST_WAIT`] before the spare ones get it too.

use std::time::Duration;

use smallvec::SmallVec;

use super::Engine;
use super::state::Role;
use crate::{Command, Node, NodeId, Timestamp, quorum};

/// How long entries that are not committed may be kept from the spare followers.
const LONGEST_WAIT: Duration = Duration::from_millis(5);
/// Entries of this size are worth an append of their own.
const FULL_APPEND_BYTES: u64 = 128 << 10;

/// What a leader remembers of its spare followers.
#[derive(Clone, Debug)]
pub(crate) struct SpareFollowers<NID> {
    /// The followers that are a quorum together with the leader. While this is empty, no follower is spare.
    needed: SmallVec<[NID; 2]>,
    /// When all followers were last told the end of the log. `None` if they must be told at the next
    /// opportunity.
    broadcast_at: Option<Timestamp>,
    /// The size of the proposals since then.
    bytes: u64,
    /// If the spare followers lack entries: when they get them at the latest.
    due: Option<Timestamp>,
    /// The same, as long as some of these entries are not committed.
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

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Decides who gets the entries of a [`Command::ReplicateInputEntries`] now. Returns true if all
    /// followers do, and false if the [spare](Self::is_spare) ones do not. A driver that never calls this
    /// sends all entries to all followers at once.
    ///
    /// A batch goes to all followers if half of `lag` has passed since the last one that did. So a leader
    /// with few writes leaves nobody out. If followers were left out and no such batch comes, the engine
    /// orders `ReplicateInputEntries` again when the whole `lag` has passed. If their missing entries are not
    /// committed after 5 ms, it does so then. Pass zero if all followers get a message anyway.
    pub fn replicates_to_all(&mut self, now: Timestamp, lag: Duration) -> bool {
        self.enter("replicates_to_all");
        let spare = &mut self.timing.leader.spare_followers;
        let may_wait = !spare.needed.is_empty() && spare.bytes < FULL_APPEND_BYTES;
        let Some(broadcast_at) =
            spare.broadcast_at.filter(|broadcast_at| may_wait && now.since(*broadcast_at) < lag / 2)
        else {
            (spare.broadcast_at, spare.bytes) = (Some(now), 0);
            (spare.due, spare.due_uncommitted) = (None, None);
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
        let (me, state, spare) = (self.id(), &self.state, &mut self.timing.leader.spare_followers);
        let Role::Leader(leader) = &state.role else { return };
        if state.committed == state.log.last() {
            spare.due_uncommitted = None;
        }
        let keeps_up = |id: &NID| {
            let follower = leader.followers.get(id);
            follower.is_some_and(|follower| follower.reachable && follower.matched >= state.committed)
        };
        if !spare.needed.is_empty() && spare.needed.iter().all(keeps_up) {
            return;
        }
        spare.needed.clear();
        // During a change of voters, every follower gets all entries at once.
        let [voters] = state.membership().membership.voters() else { return };
        let wanted = quorum::majority(voters.len()) - usize::from(voters.contains(&me));
        spare.needed.extend(voters.iter().copied().filter(keeps_up).take(wanted));
        if spare.needed.len() < wanted {
            spare.needed.clear();
        }
    }

    /// Called when `follower` has ceased to answer.
    pub(super) fn replace_if_needed(&mut self, now: Timestamp, follower: NID) {
        if !self.is_spare(&follower) {
            self.timing.leader.spare_followers.include_now(now);
        }
    }

    /// Orders the entries that the spare followers lack, if they are due.
    pub(super) fn replicate_to_spare_if_due(&mut self, now: Timestamp) {
        let spare = &mut self.timing.leader.spare_followers;
        let is_due = spare.deadline().is_some_and(|deadline| deadline <= now);
        if let Some(last) = self.state.log.last().filter(|_| is_due) {
            (spare.broadcast_at, spare.due, spare.due_uncommitted) = (None, None, None);
            self.push(Command::ReplicateInputEntries { last });
        }
    }
}
