//! The reconciler's snapshot of this node's replicas, which it takes at the start of each round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_core::Fatal;
use openraft_engine::Timestamp;

use crate::erased::groups::{AnyGroupReplica, AnyGroupStatus, AnyGroups};
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::plan::decide::recovery::steps::Halted;
use crate::plan::decide::steps::Held;
use crate::plan::local::Planning;
use crate::plan::stored::view::PlanView;

/// A joining replica that has heard from no leader within this time no longer delays other joins.
const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// A joining replica that is not admitted within this time is dropped. Its successor contacts the nodes that the plan names
/// by then.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of this node's replica of one group.
pub(super) enum LocalReplica {
    Running(Held, Arc<dyn AnyRaft>),
    /// It has failed or is quarantined, or its group was destroyed. It needs an operator's attention.
    Unusable,
    /// It has stopped permanently for a recovery.
    Halted(Halted),
    /// It is being started, stopped or removed, and may have data.
    Changing,
    /// Its group has committed its removal, so it is about to be deleted.
    Removed,
}

/// This node's replicas, by group. Group 0 is not included.
pub(super) struct LocalReplicas(BTreeMap<u64, LocalReplica>);

impl LocalReplicas {
    /// Reads the state of all replicas, and updates `non_voters` to match.
    pub(super) fn read(
        planning: &Planning,
        groups: &dyn AnyGroups,
        non_voters: &mut NonVoters,
        now: Timestamp,
    ) -> Self {
        let previous_non_voters = std::mem::take(non_voters);
        let mut reader = Reader { planning, previous_non_voters, non_voters, now };
        let mut replicas = BTreeMap::new();
        for (group, status) in groups.groups() {
            let replica = match status {
                AnyGroupStatus::Running(replica) => reader.read_running(group, replica),
                AnyGroupStatus::Changing => LocalReplica::Changing,
                AnyGroupStatus::Halted { replica, .. } => LocalReplica::Halted(replica.into()),
                AnyGroupStatus::Failed { .. } | AnyGroupStatus::Destroyed => LocalReplica::Unusable,
            };
            replicas.insert(group, replica);
        }
        Self(replicas)
    }

    pub(super) fn get(&self, group: u64) -> Option<&LocalReplica> {
        self.0.get(&group)
    }

    /// The running replicas, in ascending order of their groups.
    pub(super) fn running(&self) -> impl Iterator<Item = (u64, &Held)> {
        self.0.iter().filter_map(|(group, replica)| match replica {
            LocalReplica::Running(held, _) => Some((*group, held)),
            _ => None,
        })
    }

    /// Whether any replica is running, or is being started, stopped or removed.
    pub(super) fn has_active(&self) -> bool {
        self.0.values().any(|replica| matches!(replica, LocalReplica::Running(..) | LocalReplica::Changing))
    }

    fn knows_leader(&self, group: u64) -> bool {
        matches!(self.get(group), Some(LocalReplica::Running(held, _)) if held.leader.is_some())
    }
}

/// The groups whose local replica is running but not a voter, each with the time when a round first saw that.
#[derive(Default)]
pub(super) struct NonVoters(BTreeMap<u64, Timestamp>);

/// How many local replicas are on their way to becoming voters.
#[derive(Clone, Copy, Default)]
pub(super) struct Joins {
    /// Those that are receiving a complete group's data, or are expected to soon.
    pub(super) with_data: usize,
    /// Those of incomplete groups, which have no data.
    pub(super) of_new_groups: usize,
}

impl NonVoters {
    pub(super) fn count_joins(&self, view: &PlanView, replicas: &LocalReplicas, now: Timestamp) -> Joins {
        let mut joins = Joins::default();
        for (&group, &since) in &self.0 {
            let waited = now.since(since);
            let is_joining = replicas.knows_leader(group) || waited < LEADER_CONTACT_TIMEOUT;
            match view.group(group) {
                Some(row) if is_joining && row.is_complete() => joins.with_data += 1,
                // One that takes longer probably waits for a dead node, and must not keep other groups from being created.
                Some(_) if is_joining && waited < ADMISSION_TIMEOUT => joins.of_new_groups += 1,
                _ => {}
            }
        }
        joins
    }
}

/// Reads the running replicas for one snapshot.
struct Reader<'a> {
    planning: &'a Planning,
    previous_non_voters: NonVoters,
    non_voters: &'a mut NonVoters,
    now: Timestamp,
}

impl Reader<'_> {
    fn read_running(&mut self, group: u64, replica: AnyGroupReplica) -> LocalReplica {
        let metrics = replica.raft.metrics();
        if metrics.fatal == Some(Fatal::Stopped) {
            return LocalReplica::Changing;
        }
        if metrics.is_broken() {
            return LocalReplica::Unusable;
        }
        if has_committed_own_removal(&*replica.raft, &metrics) {
            return LocalReplica::Removed;
        }

        let waiting_since = self.previous_non_voters.0.get(&group).copied().unwrap_or(self.now);
        let members = &metrics.membership;
        if !members.membership.is_voter(&metrics.id) {
            self.non_voters.0.insert(group, waiting_since);
        }
        let held = Held {
            group_id: replica.named_group,
            store: replica.raft.replica().store_id,
            are_final: members.log_id <= metrics.committed && !members.membership.is_joint(),
            leader: metrics.current_leader,
            unreachable: unreachable_followers(&metrics),
            is_open: self.planning.is_open(group),
            // A group that does not check keys has no record of its slots, so assume that it has some.
            has_slots: self.planning.copies(group).is_none_or(|copies| !copies.slots().is_empty()),
            is_overdue: self.now.since(waiting_since) >= ADMISSION_TIMEOUT,
            members: metrics.membership,
        };
        LocalReplica::Running(held, replica.raft)
    }
}

/// Whether the replica's own log has a committed membership without it.
///
/// `metrics.removed` alone is not enough. A replica that was only notified of its removal waits for a leader to confirm
/// it, which never happens if a recovery has replaced the group. Such a replica must still count as running.
fn has_committed_own_removal(raft: &dyn AnyRaft, metrics: &Metrics) -> bool {
    let members = &metrics.membership;
    metrics.removed && members.log_id <= metrics.committed && !members.membership.knows(&raft.replica())
}

fn unreachable_followers(metrics: &Metrics) -> Vec<u64> {
    metrics.followers.iter().filter(|(_, follower)| !follower.reachable).map(|(node, _)| *node).collect()
}
