//! `Metrics`: the part of a replica's metrics that this crate reads.

use std::sync::Arc;

use litemap::LiteMap;
use openraft_adapters::{IdsOf, LogIdOf, RaftTypeConfig, StoredMembershipOf, VoteOf};
use openraft_core::{Fatal, FollowerMetrics, RaftMetrics};
use openraft_engine::Misfit;

/// A copy of some fields of [`RaftMetrics`], which documents them.
pub(crate) struct Metrics<C: RaftTypeConfig> {
    pub(crate) id: C::NodeId,
    pub(crate) vote: VoteOf<C>,
    pub(crate) current_leader: Option<C::NodeId>,
    pub(crate) last_log: Option<LogIdOf<C>>,
    pub(crate) committed: Option<LogIdOf<C>>,
    pub(crate) applied: Option<LogIdOf<C>>,
    pub(crate) snapshot: Option<LogIdOf<C>>,
    pub(crate) membership: Arc<StoredMembershipOf<C>>,
    pub(crate) removed: bool,
    pub(crate) misfit: Option<Misfit>,
    pub(crate) followers: LiteMap<C::NodeId, FollowerMetrics<C>>,
    pub(crate) fatal: Option<Fatal>,
}

pub(super) fn copy_of<C: RaftTypeConfig>(metrics: &RaftMetrics<C>) -> Metrics<IdsOf<C>> {
    let mut followers = LiteMap::with_capacity(metrics.followers.len());
    for (id, &FollowerMetrics { matched, reachable, known_version }) in &metrics.followers {
        followers.insert(*id, FollowerMetrics { matched, reachable, known_version });
    }
    Metrics {
        id: metrics.id,
        vote: metrics.vote,
        current_leader: metrics.current_leader,
        last_log: metrics.last_log,
        committed: metrics.committed,
        applied: metrics.applied,
        snapshot: metrics.snapshot,
        membership: metrics.membership.clone(),
        removed: metrics.removed,
        misfit: metrics.misfit,
        followers,
        fatal: metrics.fatal.clone(),
    }
}

impl<C: RaftTypeConfig> Metrics<C> {
    /// See [`RaftMetrics::unreachable`].
    pub(crate) fn unreachable(&self) -> impl Iterator<Item = C::NodeId> {
        self.followers.iter().filter(|(_, follower)| !follower.reachable).map(|(id, _)| *id)
    }
}
