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

use super::Engine;
use crate::{LogIdOptionExt, Node, NodeId, Timestamp};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// The driver reports the first entry of the log whose stored copy is damaged; `None`: no entry is known
    /// to be damaged any more. Call this whenever it changes.
    ///
    /// If the durable snapshot covers the entry, the log is purged up to it, and the driver need not repair
    /// it.
    pub fn handle_damage(&mut self, now: Timestamp, first: Option<u64>) {
        self.enter("handle_damage");
        let there = self.state.log.purged().next_index()..self.state.log.last().next_index();
        self.state.damaged = first.filter(|index| there.contains(index));
        self.purge_damage();
        self.advance_leader_commit(now);
    }

    /// Purges the log up to the first damaged entry, if the durable snapshot covers it.
    pub(super) fn purge_damage(&mut self) {
        let covered = self.state.snapshot.min(self.state.applied).next_index();
        if let Some(index) = self.state.damaged.filter(|index| *index < covered)
            && self.state.installing.is_none()
            && let Some(damaged) = self.state.log.get(index)
        {
            self.purge(damaged);
        }
    }

    /// The first entry whose stored copy is known to be damaged.
    pub fn damaged(&self) -> Option<u64> {
        self.state.damaged
    }

    /// The log ends before `end` or begins with `begin` now: damage elsewhere does not matter any more.
    pub(super) fn forget_damage_outside(&mut self, begin: u64, end: u64) {
        self.state.damaged = self.state.damaged.filter(|index| (begin..end).contains(index));
    }

    /// The first damaged entry that is not applied.
    pub(super) fn lacking(&self) -> Option<u64> {
        self.state.damaged.filter(|index| *index >= self.state.applied.next_index())
    }

    /// Before this index, this node holds all entries durably.
    pub(super) fn held(&self) -> u64 {
        self.state.lane.durable().min(self.lacking().unwrap_or(u64::MAX))
    }
}
