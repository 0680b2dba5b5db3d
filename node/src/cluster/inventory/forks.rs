//! Finds groups that serve from two histories with no voter in common.
//!
//! That happens if a node is rolled back to when it was a group's only voter, after it has handed the group over. Neither
//! side ever contacts the other, so only an inventory of all nodes can detect it.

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
    /// Whether a quorum still has the same membership as `leader`. After an ordinary change, no quorum of the old
    /// voters does.
    fn is_backed(&self, leader: &HeldReplica) -> bool {
        leader.membership.is_some()
            && is_quorum(&leader.voter_sets, |id| {
                self.replicas
                    .get(&id)
                    .is_some_and(|held| held.is_active_member() && held.membership == leader.membership)
            })
    }

    fn fork(&self) -> Option<Fork> {
        let mut leaders = self.replicas.iter().filter(|(_, held)| {
            held.role() == ReplicaRole::Leader && held.group_id.is_some() && self.is_backed(held)
        });
        let (first_id, first) = leaders.next()?;
        let (second_id, second) = leaders.next()?;
        if !all_voters(first).is_disjoint(&all_voters(second)) {
            return None;
        }
        Some(Fork { group: self.number, leaders: [*first_id, *second_id] })
    }
}

fn all_voters(held: &HeldReplica) -> BTreeSet<u64> {
    held.voter_sets.iter().flatten().copied().collect()
}

fn forks_in(inventory: &Inventory) -> Vec<Fork> {
    inventory.groups().iter().filter_map(FoundGroup::fork).collect()
}

/// Returns the forks that a second inventory confirms. The nodes respond at different times, so a group that is
/// moving can look forked once, but not twice.
pub(super) async fn find(node: &Replica, inventory: &Inventory, within: Duration) -> Vec<Fork> {
    let mut forks = forks_in(inventory);
    if !forks.is_empty() {
        let again = forks_in(&take(node, None, within).await);
        forks.retain(|fork| again.contains(fork));
    }
    forks
}
