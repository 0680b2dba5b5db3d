//! How a node behaves while its stored copy of an entry is corrupt, until the driver has refetched it.
//!
//! A corrupt entry is not a missing one (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018). The node has acknowledged it, and a quorum may depend on that. So the node votes as if
//! its log were intact. But until the entry is repaired, it does not campaign, and acknowledges nothing from
//! that entry on. If the entry is already applied, its effect is in the state, and none of this applies.
//!
//! The driver can fetch the entry from any node, because entries with the same log id are equal. If the others
//! have purged it, the driver can fetch a snapshot from any node, because a snapshot covers only committed
//! entries.
//!
//! A state machine that has lost its state also needs a snapshot, which must cover at least what it had applied.
//! Its log is intact, so meanwhile the node votes and acknowledges entries. It does not campaign, and it does
//! not help to commit a member's removal: that member may hold the last copy of the state, and would delete it.
//! A node whose state is fenced may wait a long time for an operator, but it knows who else has the state.

use super::Engine;
use crate::{LogId, LogIdOptionExt, Membership, Node, NodeId, Stall, StepDown, Timestamp};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Reports the first entry of the log whose stored copy is corrupt ("damaged"), or `None` if there is no
    /// known corruption any more. Call this whenever it changes.
    ///
    /// If the durable snapshot covers the entry, the log is purged up to it, and the driver need not repair
    /// it.
    #[doc(alias("corrupt", "corruption"))]
    pub fn handle_damage(&mut self, now: Timestamp, first: Option<u64>) {
        self.enter("handle_damage");
        let there = self.state.log.purged().next_index()..self.state.log.last().next_index();
        self.state.first_corrupt = first.filter(|index| there.contains(index));
        self.purge_corrupt_entry();
        self.advance_leader_commit(now);
    }

    /// Reports whether the state machine has lost its state. Installing a snapshot restores the state.
    pub fn handle_state_lost(&mut self, lost: bool) {
        self.enter("handle_state_lost");
        self.state.state_lost = lost;
        self.state.state_holders = Box::default();
    }

    /// Reports the members that are known to have the state that this node has lost. This node then acknowledges
    /// another member's removal as long as one of them stays. The list is valid until the next
    /// [`handle_state_lost`](Self::handle_state_lost).
    pub fn handle_state_holders(&mut self, holders: &[NID]) {
        self.enter("handle_state_holders");
        self.state.state_holders = holders.into();
    }

    /// Whether the state machine has lost its state.
    pub fn has_lost_state(&self) -> bool {
        self.state.state_lost
    }

    /// Steps down if this node has lost its state. A leader cannot install a snapshot, so call this if no other
    /// voter has taken over.
    pub fn resign_without_state(&mut self, now: Timestamp) {
        self.enter("resign_without_state");
        if self.state.state_lost && self.is_leader() {
            self.step_down(now, StepDown::Stalled(Stall::Apply));
        }
    }

    /// Whether this node could not apply what it would commit as leader.
    pub(super) fn cannot_apply(&self) -> bool {
        self.state.state_lost || self.lacking().is_some()
    }

    /// Whether a snapshot up to `last` would replace a corrupt entry or a lost state, even if `last` is already
    /// committed here.
    pub(super) fn is_repaired_by(&self, last: &LogId<NID>) -> bool {
        self.lacking().is_some_and(|first| first <= last.index)
            || (self.state.state_lost && self.state.applied.next_index() <= last.index + 1)
    }

    /// Purges the log up to the first corrupt entry, if the durable snapshot covers it.
    pub(super) fn purge_corrupt_entry(&mut self) {
        let covered = self.state.snapshot.min(self.state.applied).next_index();
        if let Some(index) = self.state.first_corrupt.filter(|index| *index < covered)
            && self.state.installing.is_none()
            && let Some(corrupt) = self.state.log.get(index)
        {
            self.purge(corrupt);
        }
    }

    /// The first entry whose stored copy is known to be corrupt.
    pub fn damaged(&self) -> Option<u64> {
        self.state.first_corrupt
    }

    /// Forgets corruption outside of `begin..end`, after a purge or a truncation has removed those entries.
    pub(super) fn forget_corruption_outside(&mut self, begin: u64, end: u64) {
        self.state.first_corrupt = self.state.first_corrupt.filter(|index| (begin..end).contains(index));
    }

    /// The first corrupt entry, unless it is already applied.
    pub(super) fn lacking(&self) -> Option<u64> {
        self.state.first_corrupt.filter(|index| *index >= self.state.applied.next_index())
    }

    /// The first entry that this node does not acknowledge, although it is in its log.
    pub(super) fn first_withheld(&self) -> Option<u64> {
        if !self.state.state_lost {
            return self.lacking();
        }
        self.lacking().into_iter().chain(self.first_unsafe_removal()).min()
    }

    /// The index of the first membership that removes another member, and keeps none that is known to have the
    /// state.
    fn first_unsafe_removal(&self) -> Option<u64> {
        for [before, after] in self.state.memberships.array_windows() {
            let Some(log_id) = after.log_id else { continue };
            let before = &before.membership;
            let after = &after.membership;
            let removes_other = before.nodes().keys().any(|id| *id != self.id() && !stays(id, before, after));
            if removes_other && !self.state.state_holders.iter().any(|id| stays(id, before, after)) {
                return Some(log_id.index);
            }
        }
        None
    }

    /// The index before which all entries are durable here, and either intact or applied.
    pub(super) fn held(&self) -> u64 {
        self.state.lane.durable().min(self.lacking().unwrap_or(u64::MAX))
    }
}

/// Whether `id` survives the change from `before` to `after`. A voter does so only if it remains a voter.
fn stays<NID: NodeId, N: Node>(id: &NID, before: &Membership<NID, N>, after: &Membership<NID, N>) -> bool {
    if before.is_voter(id) {
        after.voters().last().is_some_and(|voters| voters.contains(id))
    } else {
        after.nodes().contains_key(id)
    }
}
