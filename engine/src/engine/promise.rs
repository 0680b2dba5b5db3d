//! A follower's promise to its leader not to vote for some time, and what releases it.
//!
//! Every heartbeat and every append asks for a promise that lasts the leader's shortest election timeout. A
//! follower that acknowledges the message gives that promise, limited to its saved cap. From receiving the
//! message until the promise expires, the follower grants no vote or pre-vote, and does not campaign. So no
//! other node can be elected while a quorum's promises last. The leader measures each promise from when it sent
//! the message, and so knows how long it is certain to remain the leader. In the thesis (6.4.1), the leader
//! relies on the followers' timeouts. Here, followers make their promises explicit and keep them across restarts.
//!
//! The cap is saved in the same record as the vote under which the promise is given, and the follower replies
//! only once that record is durable. A restarted node does not remember its promises, so it grants no votes for
//! the duration of the saved cap. A node whose saved vote is for itself need not wait: it campaigned only when
//! no promise bound it, and has given none under that vote.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::{Node, NodeId, Timestamp, Vote};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether this node grants no votes at `now`, because of a promise to a leader or because it has just
    /// started.
    pub fn is_promised(&self, now: Timestamp) -> bool {
        self.state.promised && self.timing.promise_end.is_some_and(|end| now < end)
    }

    /// The promise that this node asks for in its messages when it leads.
    pub fn promise_asked(&self) -> Duration {
        self.config.election_timeout_min
    }

    /// Gives the leader that was just accepted the promise that it asks for, limited to the cap. The promise
    /// starts at `now`, not when the reply is sent. If the reply is never sent, the only cost is a needless wait.
    pub(super) fn give_promise(&mut self, now: Timestamp, asked: Duration) -> Duration {
        let within = asked.min(self.state.promise_cap);
        if !within.is_zero() {
            self.state.promised = true;
            self.timing.promise_end = self.timing.promise_end.max(Some(now + within));
        }
        within
    }

    /// The promise for a reply that is sent without waiting for the disk. It is zero unless the vote, and the
    /// cap that is saved with it, are already durable.
    pub(super) fn immediate_promise(&self, promised: Duration) -> Duration {
        if self.state.lane.flushed() >= self.state.vote_io { promised } else { Duration::ZERO }
    }

    /// As [`is_promised`](Self::is_promised), but also removes a promise that has ended.
    pub(super) fn promise_stands(&mut self, now: Timestamp) -> bool {
        if !self.is_promised(now) {
            self.waive_promise();
        }
        self.state.promised
    }

    /// Ends the promise, if there is one.
    pub(super) fn waive_promise(&mut self) {
        self.state.promised = false;
        self.timing.promise_end = None;
    }

    /// Called at startup. A promise from before the restart may still be valid, so this node grants no votes for
    /// the duration of the longest promise that it may have given.
    pub(super) fn begin_quiet_period(&mut self, now: Timestamp) {
        let cap = self.state.promise_cap;
        if !cap.is_zero() && self.state.vote.node_id != self.id() {
            self.state.promised = true;
            self.timing.promise_end = Some(now + cap);
        }
    }

    /// Whether this node must refuse all vote requests, because it has promised so to a leader, or is itself
    /// the leader and has heard from a quorum recently. The exception is a campaign that this leader requested,
    /// whose requests carry the leader's vote in `deposes`.
    pub(super) fn is_bound(&mut self, now: Timestamp, deposes: Option<Vote<NID>>) -> bool {
        let ordered = self.state.vote.committed && deposes == Some(self.state.vote);
        match &self.state.role {
            Role::Leader(leader) => {
                let released = ordered && leader.released;
                !released && now.since(self.last_quorum_contact(now)) < self.config.election_timeout_min
            }
            _ => self.promise_stands(now) && !ordered,
        }
    }
}
