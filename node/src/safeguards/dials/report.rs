//! Builds the [`Report`] that this node gives its peers, and answers other modules' questions about the dials.

use std::collections::BTreeSet;

use openraft_core::formation;
use openraft_engine::BasicNode;

use super::knowledge::Dials;
use crate::bootstrap::alone::FirstStart;
use crate::budget::disk::Space;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::peers::report::{Place, Report};
use crate::safeguards::space::{Capacity, shortages};

/// See [`RaftNode::undialled_nodes`](crate::RaftNode::undialled_nodes).
pub(crate) fn undialled_nodes(node: &Replica) -> BTreeSet<u64> {
    Dials::on(&node.host).lock().undialled()
}

/// If this replica knows a leader but has no working connection to it, returns the reason.
pub(crate) fn why_cut_off(node: &Replica, metrics: &Metrics) -> Option<String> {
    let leader = metrics.current_leader?;
    Dials::on(&node.host).lock().why_cut_off(leader)
}

/// Whether this node keeps failing to dial the leader of this replica.
pub(crate) fn has_lost_leader(node: &Replica, metrics: &Metrics) -> bool {
    metrics
        .current_leader
        .is_some_and(|leader| Dials::on(&node.host).lock().lost_leaders().contains_key(&leader))
}

/// See [`RaftNode::state_limit_of`](crate::RaftNode::state_limit_of).
pub(crate) fn state_limit_of(node: &Replica, id: u64) -> Option<u64> {
    if id == node.raft.replica().node_id {
        return local_state_limit(node);
    }
    Dials::on(&node.host).lock().state_limits.get(&id).copied()
}

fn local_state_limit(node: &Replica) -> Option<u64> {
    Capacity::on(&node.host).states.as_ref()?.limit()
}

/// Returns where to try member `id` first, and a fallback if there is one. The membership lists it at `address`.
///
/// An address at which the member has not answered yet may be a typo. So this also returns the last address at which it did
/// answer, or else the one that this node was started with. That applies only to group 0, because nodes set their own
/// addresses in the other groups.
pub(crate) fn addresses_of(node: &Replica, id: u64, address: &str) -> (String, Option<String>) {
    let Some(group_0) = node.group_0_details() else { return (address.to_owned(), None) };
    let results = Dials::on(&node.host).lock();
    let configured = group_0.listed.get(&id).map(|listed| &listed.addr);
    let previous = results.last_working_addresses.get(&id).or(configured);
    let Some(previous) = previous.filter(|previous| *previous != address) else {
        return (address.to_owned(), None);
    };
    if results.has_failed(id) {
        (previous.clone(), Some(address.to_owned()))
    } else {
        (address.to_owned(), Some(previous.clone()))
    }
}

/// What this node currently reports about itself and its dials.
pub(crate) fn dial_report(node: &Replica) -> Report {
    let host = &node.host;
    let cluster_id = node.cluster_id();
    let replaces = host.replaced_clusters();
    let space = shortages::space(host);
    let is_disk_full = host.budget.is_full();
    let alone = place_if_alone(node);
    let left_behind = Capacity::on(host).left_behind.by_group();

    let results = Dials::on(host).lock();
    Report {
        id: node.raft.replica().node_id,
        cluster_id,
        cluster_name: Some(host.cluster_name.clone()),
        replaces,
        alone,
        is_vacant: false,
        dials: results.dials(host.env.now()),
        round: results.round_duration,
        is_disk_slow: results.local_disk.is_slow(host.env.now()),
        is_disk_full,
        spare_bytes: space.as_ref().map(Space::for_new_data),
        space,
        replica_limit: host.budget.files.replica_limit(),
        state_limit: local_state_limit(node),
        left_behind,
    }
}

/// Describes this node, if a leader's claim could stop it or keep it from bootstrapping a cluster.
pub(crate) fn place_if_alone(node: &Replica) -> Option<Place> {
    let host = &node.host;
    let first_start = host.rejoining.first_start_guard.first_start.borrow().clone();
    let is_alone = match first_start {
        FirstStart::Listens => true,
        FirstStart::Waits { is_confirmed, .. } => !is_confirmed,
        FirstStart::Done => is_sole_founder(node),
    };
    if !is_alone {
        return None;
    }
    let me = node.raft.replica();
    Some(Place {
        cluster_name: host.cluster_name.clone(),
        id: me.node_id,
        member_name: host.name_of(me.node_id),
        address: host.address.clone(),
        store_id: me.store_id,
    })
}

/// Whether this node bootstrapped its cluster alone, has not failed, and is still the only voter.
fn is_sole_founder(node: &Replica) -> bool {
    let metrics = node.raft.metrics();
    if metrics.fatal.is_some() || !metrics.votes_alone() {
        return false;
    }
    let Some(cluster_id) = node.cluster_id() else { return false };
    let founder = BasicNode::new(&node.host.address);
    formation::is_formed_alone(cluster_id, node.raft.replica(), &node.host.cluster_name, &founder)
}
