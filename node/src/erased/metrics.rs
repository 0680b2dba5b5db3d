//! `Metrics`: what the core of a replica has published.

use std::sync::Arc;

use litemap::LiteMap;
use openraft_core::{Fatal, Misfit, RaftMetrics, ServerState, StepDown};
use openraft_engine::{BasicNode, ClusterVersion, LogId, StoredMembership, Vote};

use crate::base::requirements::NodeTypeConfig;

/// Reads a replica's current metrics. Unlike a Raft handle, it does not keep the replica running.
pub(crate) type MetricsReader = Box<dyn Fn() -> Metrics + Send + Sync>;

/// A type-erased copy of [`RaftMetrics`], which documents the fields.
pub(crate) struct Metrics {
    pub(crate) id: u64,
    pub(crate) state: ServerState,
    pub(crate) vote: Vote<u64>,
    pub(crate) stepped_down: Option<StepDown>,
    pub(crate) current_leader: Option<u64>,
    pub(crate) last_log: Option<LogId<u64>>,
    pub(crate) flushed: Option<LogId<u64>>,
    pub(crate) committed: Option<LogId<u64>>,
    pub(crate) applied: Option<LogId<u64>>,
    pub(crate) snapshot: Option<LogId<u64>>,
    pub(crate) purged: Option<LogId<u64>>,
    pub(crate) corrupt_index: Option<u64>,
    pub(crate) repaired_entries: u64,
    pub(crate) removed: bool,
    pub(crate) quarantine: Option<Misfit>,
    pub(crate) held_bytes: u64,
    pub(crate) held_bytes_limit: u64,
    pub(crate) uncommitted_bytes: u64,
    pub(crate) unapplied_bytes: u64,
    pub(crate) membership: Arc<StoredMembership<u64, BasicNode>>,
    pub(crate) followers: LiteMap<u64, Follower>,
    /// The first index at which the state's hash differed from the leader's.
    pub(crate) differed_from_leader_at: Option<u64>,
    pub(crate) fatal: Option<Fatal>,
}

/// What a leader knows about another member.
pub(crate) struct Follower {
    pub(crate) matched: Option<LogId<u64>>,
    pub(crate) reachable: bool,
    pub(crate) known_version: Option<ClusterVersion>,
}

impl Metrics {
    pub(super) fn of<C: NodeTypeConfig>(metrics: &RaftMetrics<C>) -> Self {
        let mut followers = LiteMap::with_capacity(metrics.followers.len());
        for (id, follower) in &metrics.followers {
            let follower = Follower {
                matched: follower.matched,
                reachable: follower.reachable,
                known_version: follower.known_version,
            };
            followers.insert(*id, follower);
        }
        Self {
            id: metrics.id,
            state: metrics.state,
            vote: metrics.vote,
            stepped_down: metrics.stepped_down,
            current_leader: metrics.current_leader,
            last_log: metrics.last_log,
            flushed: metrics.flushed,
            committed: metrics.committed,
            applied: metrics.applied,
            snapshot: metrics.snapshot,
            purged: metrics.purged,
            corrupt_index: metrics.damaged,
            repaired_entries: metrics.repaired_entries,
            removed: metrics.removed,
            quarantine: metrics.misfit,
            held_bytes: metrics.held_bytes,
            held_bytes_limit: metrics.held_bytes_limit,
            uncommitted_bytes: metrics.uncommitted_bytes,
            unapplied_bytes: metrics.unapplied_bytes,
            membership: metrics.membership.clone(),
            followers,
            differed_from_leader_at: metrics.state_hash_mismatch.map(|mismatch| mismatch.index),
            fatal: metrics.fatal.clone(),
        }
    }

    /// Whether this replica is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.current_leader == Some(self.id)
    }

    /// Whether the replica has failed, or its store has lost data. [`Misfit::OtherStore`] does not count, because a
    /// single message from the leader of a duplicate cluster causes it.
    pub(crate) fn is_broken(&self) -> bool {
        self.fatal.is_some() || self.quarantine.is_some_and(|kind| kind != Misfit::OtherStore)
    }

    /// Whether another node is known to lead.
    pub(crate) fn follows(&self) -> bool {
        self.current_leader.is_some() && !self.leads()
    }

    /// The address of the leader, if one is known and is a member.
    pub(crate) fn leader_address(&self) -> Option<&str> {
        Some(&self.membership.membership.nodes().get(&self.current_leader?)?.node.addr)
    }

    /// Whether this replica is the only voter.
    pub(crate) fn votes_alone(&self) -> bool {
        self.membership.membership.voter_ids().into_iter().eq([self.id])
    }

    /// The id and address of every other member.
    pub(crate) fn other_members(&self) -> Vec<(u64, String)> {
        let others = self.membership.membership.nodes().iter().filter(|(id, _)| **id != self.id);
        others.map(|(id, member)| (*id, member.node.addr.clone())).collect()
    }
}
