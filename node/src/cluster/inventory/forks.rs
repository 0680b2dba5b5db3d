//! Finds groups that serve from two histories with no voter in common.
//!
//! That happens if a node is rolled back to when it was a group's only voter, after it has handed the group over. Neither
//! side ever contacts the other, so only a look at all nodes can tell.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{FoundGroup, Inventory, take};
use crate::base::sets::is_quorum;
use crate::cluster::node_inventory::HeldReplica;
use crate::host::replica::Replica;
use crate::host::role::ReplicaRole;

/// A group and its two leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fork {
    group: u64,
    leaders: [u64; 2],
}

impl Fork {
    pub(super) fn advice(&self) -> String {
        let Self { group, leaders: [first_id, second_id] } = self;
        format!(
            "nodes {first_id} and {second_id} both lead group {group}, with different data, because one of them was rolled back to \
             an older copy of its directory: stop that one, and keep its directory for the writes that it has accepted since"
        )
    }
}

impl FoundGroup<'_> {
    /// Whether a quorum is still in the membership of `leader`. After an ordinary change, no quorum of the old voters is.
    fn is_backed(&self, leader: &HeldReplica) -> bool {
        let agrees = |held: &&HeldReplica| held.is_active_member() && held.membership == leader.membership;
        leader.membership.is_some()
            && is_quorum(&leader.voter_sets, |id| self.replicas.get(&id).is_some_and(agrees))
    }

    fn fork(&self) -> Option<Fork> {
        let leads = |held: &HeldReplica| {
            held.role() == ReplicaRole::Leader && held.group_id.is_some() && self.is_backed(held)
        };
        let mut leaders = self.replicas.iter().filter(|(_, held)| leads(held));
        let ((first_id, first), (second_id, second)) = (leaders.next()?, leaders.next()?);
        let voters = |held: &HeldReplica| held.voter_sets.iter().flatten().copied().collect::<BTreeSet<_>>();
        voters(first)
            .is_disjoint(&voters(second))
            .then_some(Fork { group: self.number, leaders: [*first_id, *second_id] })
    }
}

/// The nodes answer at different moments, so a group that is just moving can look forked once. It cannot twice.
pub(super) async fn find(node: &Replica, inventory: &Inventory, within: Duration) -> Vec<Fork> {
    let forks_in =
        |inventory: &Inventory| inventory.groups().iter().filter_map(FoundGroup::fork).collect::<Vec<_>>();
    let mut forks = forks_in(inventory);
    if !forks.is_empty() {
        let again = forks_in(&take(node, None, within).await);
        forks.retain(|fork| again.contains(fork));
    }
    forks
}
