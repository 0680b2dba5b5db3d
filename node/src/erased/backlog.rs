//! `Backlog`: what several replicas have yet to apply, and to replicate as leaders.

use std::collections::BTreeMap;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_core::RaftMetrics;

use crate::base::requirements::NodeTypeConfig;

#[derive(Default)]
pub(crate) struct Backlog {
    /// Entries that are committed and not yet applied.
    pub(crate) unapplied_entries: u64,
    /// By node id.
    pub(crate) followers: BTreeMap<u64, FollowerBacklog>,
}

/// One peer, summed over the groups that it follows this node in.
#[derive(Clone, Copy, Default)]
pub(crate) struct FollowerBacklog {
    /// Only counts the groups in which it votes. A new replica starts as a learner that lacks the whole log, so every
    /// rebalancing would otherwise look like a slow node.
    pub(crate) lag_entries: u64,
    /// The number of groups in which it does not respond.
    pub(crate) silent_groups: u64,
}

impl Backlog {
    pub(super) fn add<C: NodeTypeConfig>(&mut self, metrics: &RaftMetrics<C>) {
        self.unapplied_entries += metrics.committed.next_index().saturating_sub(metrics.applied.next_index());
        let log_end = metrics.last_log.next_index();
        for (id, follower) in &metrics.followers {
            let sum = self.followers.entry(*id).or_default();
            if metrics.membership.membership.is_voter(id) {
                sum.lag_entries += log_end.saturating_sub(follower.matched.next_index());
            }
            if !follower.reachable {
                sum.silent_groups += 1;
            }
        }
    }
}
