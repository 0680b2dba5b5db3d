//! Locates the nodes that the cluster has removed, but that are still members of a group.
//!
//! If such a node is still running, the old group could continue there alongside the recovered one. So `blockers` refuses a
//! recovery while one of them answers, or cannot be asked because its address is unknown.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::StoreId;

use crate::cluster::inventory::Inventory;
use crate::cluster::node_inventory::{HeldReplica, NodeInventory};
use crate::plan::stored::rows::NodeRow;
use crate::plan::stored::view::PlanView;

/// Every removed node that is still a member of a group, paired with each address at which it may be running.
pub(crate) fn addresses(view: &PlanView, inventory: &Inventory) -> BTreeSet<(u64, String)> {
    let mut removed_nodes = BTreeSet::new();
    for (_, row) in view.groups() {
        let void_seats = row.seats.iter().filter(|seat| view.is_void(&row, seat));
        removed_nodes.extend(void_seats.map(|seat| seat.node));
    }

    let mut addresses = BTreeSet::new();
    for node in removed_nodes {
        for address in addresses_of(view, inventory, node) {
            addresses.insert((node, address));
        }
    }
    addresses
}

/// The addresses at which the removed `node` may be running, sorted and without duplicates.
///
/// If another machine has joined under the same id, the plan has that machine's address. Earlier addresses then remain only
/// in the memberships of the replicas in `inventory`.
pub(super) fn addresses_of(view: &PlanView, inventory: &Inventory, node: u64) -> Vec<String> {
    let replicas = inventory.answers.values().flat_map(|answer| &answer.groups);
    let mut addresses: BTreeSet<String> =
        replicas.filter_map(|held| held.elsewhere.get(&node)).cloned().collect();
    if let Some(node_row) = view.last_row_of(node)
        && describes_removed_machine(view, node, &node_row)
    {
        addresses.insert(node_row.address);
    }
    addresses.into_iter().collect()
}

fn describes_removed_machine(view: &PlanView, node: u64, node_row: &NodeRow) -> bool {
    view.store_of(node) != Some(node_row.store)
}

/// Whether the plan has the address of the machine that ran `node` with `node_store` in group 0.
///
/// If that store is unknown, the plan's address counts unless it belongs to a current member that has reused the id.
pub(super) fn plan_knows_address(view: &PlanView, node: u64, node_store: Option<StoreId>) -> bool {
    let Some(node_row) = view.last_row_of(node) else {
        return false;
    };
    match node_store {
        Some(store) => node_row.store == store,
        None => describes_removed_machine(view, node, &node_row),
    }
}

/// Whether the replica `held` knows the address of its group's member `node` with this `store`.
///
/// If so, it has either reported the address, or a current member of the cluster has that address. Release 0.3.0 reports no
/// addresses, and is recognized by not reporting the log id of its membership either.
pub(super) fn replica_knows_address(held: &HeldReplica, node: u64, store: StoreId) -> bool {
    held.membership.is_some() && held.stores.get(&node) == Some(&store)
}

/// Merges the answers from all addresses of each removed node.
///
/// An outer `None` in `answers` means that no node is at the address. An inner `None` is a process that does not report its
/// replicas. It could be running any of them, so it overrides the node's other answers.
pub(crate) fn merged(
    answers: Vec<Option<(u64, Option<NodeInventory>)>>,
) -> BTreeMap<u64, Option<NodeInventory>> {
    let mut by_node: BTreeMap<u64, Option<NodeInventory>> = BTreeMap::new();
    for (node, answer) in answers.into_iter().flatten() {
        let Some(answer) = answer else {
            by_node.insert(node, None);
            continue;
        };
        if answer.id != node {
            // A different node has taken over the address.
            continue;
        }
        match by_node.get_mut(&node) {
            Some(Some(earlier)) => earlier.groups.extend(answer.groups),
            Some(None) => {}
            None => {
                by_node.insert(node, Some(answer));
            }
        }
    }
    by_node
}

#[cfg(test)]
mod tests {
    use openraft_engine::LogId;

    use super::*;

    #[test]
    fn a_replica_knows_an_address_only_if_it_reports_a_membership_with_that_store() {
        let stores = BTreeMap::from([(4, StoreId(40))]);
        let of_0_3_0 = HeldReplica { stores, ..HeldReplica::default() };
        assert!(!replica_knows_address(&of_0_3_0, 4, StoreId(40)));

        let held = HeldReplica { membership: Some(LogId::new(1, 1, 5)), ..of_0_3_0 };
        assert!(replica_knows_address(&held, 4, StoreId(40)));
        assert!(!replica_knows_address(&held, 4, StoreId(41)));
        assert!(!replica_knows_address(&held, 5, StoreId(40)));
    }

    /// Node `id` answers at an address of node `asked`, and has one replica.
    fn answer(asked: u64, id: u64) -> Option<(u64, Option<NodeInventory>)> {
        let inventory =
            NodeInventory { id, groups: vec![HeldReplica::default()], ..NodeInventory::default() };
        Some((asked, Some(inventory)))
    }

    #[test]
    fn the_answers_of_a_node_are_merged_unless_an_unknown_process_is_among_them() {
        let unknown_process = Some((5, None));
        let answers =
            vec![answer(4, 4), None, answer(4, 4), answer(5, 5), unknown_process, answer(5, 5), answer(6, 7)];

        let merged = merged(answers);

        assert_eq!(Vec::from_iter(merged.keys().copied()), [4, 5]);
        assert_eq!(merged[&4].as_ref().map(|inventory| inventory.groups.len()), Some(2));
        assert!(merged[&5].is_none());
    }
}
