//! The leader's lease: the time for which the followers' promises exclude another leader. With a lease, reads
//! need no round of messages (thesis 6.4.1).
//!
//! A follower's promise starts when it receives the leader's message. The leader measures it from the earlier
//! moment at which it drew that message's position, and subtracts the allowed clock drift. While a quorum's
//! promises last, no other node can be elected, so only this leader can commit anything. The leader needs no
//! promise from itself: it grants no votes while it relies on the lease, and steps down before it votes for
//! another node.
//!
//! After the leader has told a node to campaign, it has no lease until the end of the term. That node may
//! release the others from their promises, immediately or much later.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::promise::Promise;
use crate::{Node, NodeId, Promised, Timestamp, quorum};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether this node leads, and its followers' promises exclude another leader at `now`. Always false
    /// unless [`lease_reads`](crate::EngineConfig::lease_reads) is set.
    pub fn has_lease(&self, now: Timestamp) -> bool {
        let Role::Leader(leader) = &self.state.role else { return false };
        self.config.lease_reads && !leader.released && self.has_promises(now)
    }

    /// Whether this leader knows of promises from a quorum that are still valid at `now`.
    pub(super) fn has_promises(&self, now: Timestamp) -> bool {
        let me = self.id();
        let forever = Timestamp::from_nanos(u64::MAX);
        let until = quorum::committed(self.membership().membership.voters(), forever, |id| {
            if *id == me { Some(forever) } else { self.timing.leader.promised_until.get(id).copied() }
        });
        until.is_some_and(|until| now < until)
    }

    /// As [`read_index`](Self::read_index), but with a lease the reads wait for no round of messages. They
    /// wait only until this node has applied what is committed now, and at least the first entry of this
    /// leadership. Without a lease, this is [`read_index`](Self::read_index).
    pub fn read_lease(&mut self, now: Timestamp, tokens: Vec<u64>) {
        self.enter("read_lease");
        let Role::Leader(leader) = &self.state.role else { return self.read_index(now, tokens) };
        let first_own = leader.first_own;
        if !self.has_lease(now) {
            return self.read_index(now, tokens);
        }
        self.await_applied(
            tokens,
            self.state.committed.map_or(first_own, |committed| committed.max(first_own)),
        );
    }

    /// Records when a follower's promise expires. A later promise never shortens an earlier one.
    pub(super) fn record_promise(&mut self, from: NID, promised: Promised) {
        // Cap the promise at what this leader asks for, and ignore a position that it has not drawn.
        let within = Promise::decode(promised.within).time().min(self.promise_asked());
        if promised.position > self.state.position {
            return;
        }
        let Some(drawn) = self.timing.leader.drawn.of(promised.position) else { return };
        let until = drawn + less_drift(within, self.config.clock_drift_ppm);
        let known = self.timing.leader.promised_until.entry(from).or_insert(until);
        *known = until.max(*known);
    }
}

/// The time on this node's clock during which certainly no more than `within` passes on another node's clock.
fn less_drift(within: Duration, ppm: u32) -> Duration {
    let nanos = within.as_nanos() * u128::from(1_000_000_u32.saturating_sub(ppm)) / 1_000_000;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_counts_less_by_what_clocks_may_differ() {
        let second = Duration::from_secs(1);
        assert_eq!(less_drift(second, 0), second);
        assert_eq!(less_drift(second, 50_000), Duration::from_millis(950));
        assert_eq!(less_drift(second, 1_000_000), Duration::ZERO);
    }
}
