//! Messages between core and replication task, and how a newer one is merged into one that was not taken yet.

use std::ops::{Deref, DerefMut};

use openraft_adapters::engine::{NodeId, Replica, ReplicationReport, StateHash};
use openraft_adapters::{LogIdOf, RaftTypeConfig};

use crate::Join;

/// Sent by the core to a follower's task: what to replicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderUpdate<C: RaftTypeConfig> {
    /// The task's session. A task ends if it receives another one.
    pub session: u64,
    /// The last entry that the leader has accepted. All entries up to it can be read from memory or from the
    /// log store.
    pub last: Option<LogIdOf<C>>,
    /// The last committed entry.
    pub committed: Option<LogIdOf<C>>,
    /// The position that the next messages carry. If no append is about to be sent, the task sends it in a
    /// heartbeat immediately.
    pub position: u64,
    /// Whether to send a heartbeat with `position` immediately, even if an append carries it too. The reply to a
    /// heartbeat waits neither for entries on the connection nor for the follower's disk.
    pub heartbeat: bool,
    /// The leader's latest state hash; heartbeats carry it.
    pub state_hash: Option<StateHash>,
    /// Whether the task must end.
    pub stop: bool,
}

impl<C: RaftTypeConfig> LeaderUpdate<C> {
    /// The update that ends the task of `session`.
    pub fn stop(session: u64) -> Self {
        Self {
            session,
            last: None,
            committed: None,
            position: 0,
            heartbeat: false,
            state_hash: None,
            stop: true,
        }
    }
}

impl<C: RaftTypeConfig> Join for LeaderUpdate<C> {
    /// Keeps the higher position, and requests for a heartbeat or to stop. Everything else comes from the
    /// newer update. An update of another session replaces this one.
    fn join(&mut self, newer: Self) {
        if newer.session != self.session {
            *self = newer;
        } else if newer.stop {
            self.stop = true;
        } else {
            self.last = newer.last;
            self.committed = newer.committed;
            self.state_hash = newer.state_hash;
            self.position = self.position.max(newer.position);
            self.heartbeat |= newer.heartbeat;
        }
    }
}

/// Sent by a follower's task to the core: its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationUpdate<NID> {
    /// The part for the engine. Its fields can be used directly on this type.
    pub report: ReplicationReport<NID>,
    /// The leader's own log store has repeatedly failed to return entries that this follower needs, so another
    /// voter should take over. This is reported once for each failure.
    pub unreadable: bool,
    /// More of a snapshot was sent since the last report.
    pub snapshot_moves: bool,
    /// The task has exited on its own, because it panicked or because the log has entries that it must not send
    /// under its vote. The latter happens after this node has lost its leadership. If it is still the leader, it
    /// starts another session.
    pub ended: bool,
}

impl<NID: NodeId> ReplicationUpdate<NID> {
    /// The report of a task that has done nothing yet.
    pub fn new(session: u64, target: Replica<NID>) -> Self {
        let report = ReplicationReport::empty(session, target);
        Self { report, unreadable: false, snapshot_moves: false, ended: false }
    }
}

impl<NID> Deref for ReplicationUpdate<NID> {
    type Target = ReplicationReport<NID>;

    fn deref(&self) -> &ReplicationReport<NID> {
        &self.report
    }
}

impl<NID> DerefMut for ReplicationUpdate<NID> {
    fn deref_mut(&mut self) -> &mut ReplicationReport<NID> {
        &mut self.report
    }
}

impl<NID: NodeId> Join for ReplicationUpdate<NID> {
    /// Merges the reports, and keeps the two flags if one of the updates has them. An update of another
    /// session replaces this one.
    fn join(&mut self, newer: Self) {
        if newer.session != self.session || newer.target != self.target {
            *self = newer;
            return;
        }
        self.report.join(newer.report);
        self.unreadable |= newer.unreadable;
        self.snapshot_moves |= newer.snapshot_moves;
        self.ended = newer.ended;
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::engine::LogId;

    use super::*;

    openraft_adapters::declare_raft_types!(Types);

    fn leader(position: u64, last: u64) -> LeaderUpdate<Types> {
        LeaderUpdate {
            session: 1,
            last: Some(LogId::new(1, 1, last)),
            committed: None,
            position,
            heartbeat: false,
            state_hash: None,
            stop: false,
        }
    }

    #[test]
    fn a_later_leader_update_keeps_the_greatest_position_and_the_requests_made_before() {
        let mut held = LeaderUpdate { heartbeat: true, ..leader(7, 3) };
        held.join(leader(6, 4));
        assert_eq!(held, LeaderUpdate { heartbeat: true, ..leader(7, 4) });
        held.join(LeaderUpdate::stop(1));
        held.join(leader(8, 5));
        assert_eq!(held, LeaderUpdate { heartbeat: true, stop: true, ..leader(8, 5) });
    }

    #[test]
    fn a_leader_update_of_another_session_replaces_all() {
        let mut held = LeaderUpdate { heartbeat: true, stop: true, ..leader(7, 3) };
        let other = LeaderUpdate { session: 2, ..leader(1, 1) };
        held.join(other);
        assert_eq!(held, other);
    }

    #[test]
    fn what_is_reported_once_stands_until_the_core_has_taken_it() {
        let first = ReplicationUpdate::new(1, Replica::<u64>::default());
        let mut held = ReplicationUpdate { unreadable: true, snapshot_moves: true, ..first };
        held.join(ReplicationUpdate { ended: true, ..first });
        assert_eq!(held, ReplicationUpdate { unreadable: true, snapshot_moves: true, ended: true, ..first });
        let other = ReplicationUpdate::new(2, Replica::default());
        held.join(other);
        assert_eq!(held, other);
    }
}
