//! A leader gets itself re-elected in a later term if a follower cannot follow it in the current one.
//!
//! A node that lost elections while another was the leader has a greater vote than that leader, and will not
//! follow it. So this leadership has to end. Only the leader knows about the greater vote. Any other candidate
//! would choose a term that does not exceed it, and its leadership would have to end for the same reason.
//!
//! So the leader campaigns itself, provided that a quorum has promised not to vote for others, which means that
//! nobody else can be elected yet. Its requests carry the vote under which it led, and that releases the
//! followers from their promises.

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp, Vote};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// A follower has answered this leader with a vote that is greater than the leader's.
    pub(super) fn on_greater_vote(&mut self, now: Timestamp, greater: Vote<NID>) {
        self.state.seen_term = self.state.seen_term.max(greater.term);
        if greater.committed {
            // Another node leads.
            return self.become_follower(now);
        }
        if let Role::Leader(leader) = &mut self.state.role {
            leader.outvoted = true;
        }
        self.renew_leadership(now);
    }

    /// Ends the leadership if a follower has a greater vote. Then campaigns in a later term than that vote's,
    /// if the followers' promises exclude another leader and no transfer of leadership is under way.
    ///
    /// A leader that was just elected has no promises yet. It waits until its first entry is committed.
    pub(super) fn renew_leadership(&mut self, now: Timestamp) {
        let Role::Leader(leader) = &self.state.role else { return };
        let is_vote_durable = self.state.lane.flushed() >= self.state.vote_io;
        if !leader.outvoted || self.state.committed < Some(leader.first_own) || !is_vote_durable {
            return;
        }
        let campaigns = leader.transfer.is_none() && self.has_promises(now);
        let ended = self.state.vote;
        self.become_follower(now);
        if campaigns {
            self.campaign(now, Some(ended));
        }
    }
}
