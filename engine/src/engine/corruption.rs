//! Entries whose stored copies are damaged, until the driver has got them from other nodes.
//!
//! A damaged entry is not a missing one (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018). The node has acknowledged it, and a quorum may count on this. So the node votes as
//! if its log were whole. But until the entry is repaired, it does not campaign, and acknowledges nothing
//! from that entry on.
//!
//! If the entry is applied, its effect is in the state, so the damage does not restrict the node.
//!
//! The driver can take the entry from any node: two entries with the same log id are equal. If the others
//! have purged it, the driver can take a snapshot from any node, because a snapshot has only committed
//! entries.
//!
//! A state machine that has lost its state needs a snapshot too, of at least what it had applied. Its log is
//! whole, so meanwhile the node votes and acknowledges entries. It does not campaign, and does not help to
//! commit the removal of a member: that one may have the last state, and would delete it. A node whose state is fenced
//! knows who else has one, and may wait long for an operator.

use super::Engine;
use crate::{LogId, LogIdOptionExt, Node, NodeId, Stall, StepDown, Timestamp};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// The driver reports the first entry of the log whose stored copy is corrupt ("damaged"); `None`: no
    /// entry is known to be damaged any more. Call this whenever it changes.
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

    /// The driver reports whether the state machine has lost its state. It has it again when a snapshot is
    /// installed.
    pub fn handle_state_lost(&mut self, lost: bool) {
        self.enter("handle_state_lost");
        self.state.state_lost = lost;
        self.state.state_holders = Box::default();
    }

    /// The driver reports members that are known to have the state that this node has lost. Then it acknowledges the
    /// removal of another member, if one of these stays. This counts until the next
    /// [`handle_state_lost`](Self::handle_state_lost).
    pub fn handle_state_holders(&mut self, holders: &[NID]) {
        self.enter("handle_state_holders");
        self.state.state_holders = holders.into();
    }

    /// Whether the state machine has lost its state.
    pub fn has_lost_state(&self) -> bool {
        self.state.state_lost
    }

    /// Ends the leadership of a node that has lost its state. A leader takes no snapshot, so
    /// call this if no other voter has taken over.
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

    /// Whether a snapshot up to `last` has something that this node lacks, although it may be committed here.
    pub(super) fn is_repaired_by(&self, last: &LogId<NID>) -> bool {
        self.lacking().is_some_and(|first| first <= last.index)
            || (self.state.state_lost && self.state.applied.next_index() <= last.index + 1)
    }

    /// Purges the log up to the first damaged entry, if the durable snapshot covers it.
    pub(super) fn purge_corrupt_entry(&mut self) {
        let covered = self.state.snapshot.min(self.state.applied).next_index();
        if let Some(index) = self.state.first_corrupt.filter(|index| *index < covered)
            && self.state.installing.is_none()
            && let Some(damaged) = self.state.log.get(index)
        {
            self.purge(damaged);
        }
    }

    /// The first entry whose stored copy is known to be damaged.
    pub fn damaged(&self) -> Option<u64> {
        self.state.first_corrupt
    }

    /// The log ends before `end` or begins with `begin` now: damage elsewhere does not matter any more.
    pub(super) fn forget_corruption_outside(&mut self, begin: u64, end: u64) {
        self.state.first_corrupt = self.state.first_corrupt.filter(|index| (begin..end).contains(index));
    }

    /// The first damaged entry that is not applied.
    pub(super) fn lacking(&self) -> Option<u64> {
        self.state.first_corrupt.filter(|index| *index >= self.state.applied.next_index())
    }

    /// The first entry that this node does not acknowledge, although it is in its log.
    pub(super) fn first_withheld(&self) -> Option<u64> {
        if !self.state.state_lost {
            return self.lacking();
        }
        let removal = self.state.memberships.array_windows().find_map(|[before, after]| {
            let (before, stated, after) = (&before.membership, after.log_id?, &after.membership);
            let stays = |id: &NID| match before.is_voter(id) {
                true => after.voters().last().is_some_and(|voters| voters.contains(id)),
                false => after.nodes().contains_key(id),
            };
            let removes = before.nodes().keys().any(|id| *id != self.id() && !stays(id));
            (removes && !self.state.state_holders.iter().any(stays)).then_some(stated.index)
        });
        self.lacking().into_iter().chain(removal).min()
    }

    /// Before this index, this node holds all entries durably.
    pub(super) fn held(&self) -> u64 {
        self.state.lane.durable().min(self.lacking().unwrap_or(u64::MAX))
    }
}
