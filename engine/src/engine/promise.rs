//! A follower's promise to its leader not to vote for some time, and what releases it.
//!
//! Every heartbeat and every append asks for a promise as long as the leader's shortest election timeout. A
//! follower that acknowledges the message gives it, or a shorter one if the cap that it has saved is less.
//! From the receipt of the message until the promise ends, the follower grants no vote and no pre-vote, and
//! does not campaign. So no other node is elected while the promises of a quorum last. The leader counts each
//! promise from the time when it sent the message, and so knows until when it leads. In the thesis (6.4.1),
//! the leader relies on the followers' timeouts. Here, the followers state their promises, and keep them
//! after a restart.
//!
//! The cap is saved in one record with the vote under which the promise is given. The follower answers only
//! when this record is durable. After a restart, a node does not remember its promises, so it grants no votes
//! for as long as the saved cap. A node whose saved vote is for itself need not wait: it campaigned only when
//! no promise bound it, and has given none under this vote.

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

    /// Gives the leader that was just accepted the promise that it asks for, but no longer one than the cap.
    /// The promise begins now, and not when the answer is sent. If the answer is never sent, this node has
    /// only waited for nothing.
    pub(super) fn give_promise(&mut self, now: Timestamp, asked: Duration) -> Duration {
        let within = asked.min(self.state.promise_cap);
        if !within.is_zero() {
            self.state.promised = true;
            self.timing.promise_end = self.timing.promise_end.max(Some(now + within));
        }
        within
    }

    /// The promise that may be stated in an answer which does not wait for the vote to be durable: none if
    /// the vote, and the cap saved with it, are not durable yet.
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

    /// Called at a start. A promise given before may not have ended yet, so this node grants no votes for as
    /// long as the longest promise that it may have given.
    pub(super) fn begin_quiet_period(&mut self, now: Timestamp) {
        let (cap, vote) = (self.state.promise_cap, self.state.vote);
        if !cap.is_zero() && vote.node_id != self.id() {
            self.state.promised = true;
            self.timing.promise_end = Some(now + cap);
        }
    }

    /// Whether this node must refuse all vote requests now: it has promised this to a leader, or it leads
    /// itself and a quorum has answered recently. The exception is a campaign that this leader wants: its
    /// requests name the leader's vote in `deposes`.
    pub(super) fn is_bound(&mut self, now: Timestamp, deposes: Option<Vote<NID>>) -> bool {
        let ordered = self.state.vote.committed && deposes == Some(self.state.vote);
        match &self.state.role {
            Role::Leader(leader) => {
                let released = ordered && leader.released;
                !released && now.since(self.quorum_heard_at(now)) < self.config.election_timeout_min
            }
            _ => self.promise_stands(now) && !ordered,
        }
    }
}
