//! Where removed nodes are that groups still have as members. A recovery is refused while one of them answers, or cannot
//! be asked.

use std::collections::{BTreeMap, BTreeSet};

use openraft_engine::StoreId;

use crate::cluster::inventory::Inventory;
use crate::cluster::node_inventory::{HeldReplica, NodeInventory};
use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::View;

/// Where the removed `node` may be. If another node has joined under its id, the plan has the address of that
/// one, and only the replicas in `inventory` know earlier ones.
pub(crate) fn addresses_of(view: &View, inventory: &Inventory, node: u64) -> Vec<String> {
    let known = replicas(inventory).filter_map(|held| held.elsewhere.get(&node)).cloned();
    let last = view.last_row_of(node).filter(|row| Some(row.store) != view.store_of(node));
    known.chain(last.map(|row| row.address)).collect::<BTreeSet<_>>().into_iter().collect()
}

fn replicas(inventory: &Inventory) -> impl Iterator<Item = &HeldReplica> {
    inventory.answers.values().flat_map(|node_inventory| &node_inventory.groups)
}

/// All such nodes, with each of their addresses.
pub(crate) fn addresses(view: &View, inventory: &Inventory) -> BTreeSet<(u64, String)> {
    let void = |row: GroupRow| {
        Vec::from_iter(row.seats.iter().filter(|seat| view.is_void(&row, seat)).map(|seat| seat.node))
    };
    let removed: BTreeSet<u64> = view.groups().flat_map(|(_, row)| void(row)).collect();
    let with_addresses =
        |node| addresses_of(view, inventory, node).into_iter().map(move |address| (node, address));
    removed.into_iter().flat_map(with_addresses).collect()
}

/// Whether the plan has the address of the machine that had `node_store` in the group 0. If that store is not known, the
/// address counts unless the cluster has the id again.
pub(crate) fn is_in_the_plan(view: &View, node: u64, node_store: Option<StoreId>) -> bool {
    view.last_row_of(node).is_some_and(|row| {
        node_store.map_or(Some(row.store) != view.store_of(node), |store| store == row.store)
    })
}

/// Whether a replica knows the address of the member with this `store`. Either it has told that, or a member of the cluster
/// has it now. Release 0.3.0 tells neither addresses nor the entry of its membership.
pub(crate) fn is_in_a_membership(held: &HeldReplica, node: u64, store: StoreId) -> bool {
    held.membership.is_some() && held.stores.get(&node) == Some(&store)
}

/// Puts together what answers at the addresses of each node. `None` stands for a process that does not say what
/// it has, and counts before any other answer.
pub(crate) fn merged(
    answers: Vec<Option<(u64, Option<NodeInventory>)>>,
) -> BTreeMap<u64, Option<NodeInventory>> {
    let mut merged: BTreeMap<u64, Option<NodeInventory>> = BTreeMap::new();
    for (node, found) in answers.into_iter().flatten() {
        if found.as_ref().is_some_and(|found| found.id != node) {
            continue;
        }
        match (merged.get_mut(&node), found) {
            (Some(Some(before)), Some(found)) => before.groups.extend(found.groups),
            (Some(None), _) => {}
            (_, found) => _ = merged.insert(node, found),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use openraft_engine::LogId;

    use super::*;

    #[test]
    fn a_replica_knows_an_address_only_if_it_reports_a_membership_with_that_store() {
        let stores = BTreeMap::from([(4, StoreId(40))]);
        let of_0_3_0 = HeldReplica { stores, ..HeldReplica::default() };
        assert!(!is_in_a_membership(&of_0_3_0, 4, StoreId(40)));

        let held = HeldReplica { membership: Some(LogId::new(1, 1, 5)), ..of_0_3_0 };
        assert!(is_in_a_membership(&held, 4, StoreId(40)));
        assert!(!is_in_a_membership(&held, 4, StoreId(41)));
        assert!(!is_in_a_membership(&held, 5, StoreId(40)));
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
