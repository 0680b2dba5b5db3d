//! Checks that the nodes have enough open files and disk space for more groups, before any is created.
//!
//! This is an estimate. New replicas are assumed to spread evenly. A node that does not answer, or runs release 0.4.0, is
//! assumed to have enough.

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::{SLOTS, SlotSet};

use crate::budget::disk::Purpose;
use crate::budget::files::too_many_replicas;
use crate::cluster::inventory::{INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::plan::local::reports::report_from;
use crate::plan::stored::moves::Goal;
use crate::plan::stored::rows::NodeState;
use crate::plan::stored::view::PlanView;

/// Moved rows need this many times their size. They leave their new pages partly empty, and stay in the source's file until
/// that is rewritten.
const GROWTH_FACTOR: u64 = 2;
const MIB: u64 = 1 << 20;

/// Fails, with the figures, if `goal` spreads the slots over more groups than fit. A merge always passes.
pub(crate) async fn check_fit(
    node: &Replica,
    view: &PlanView,
    inventory: &Inventory,
    goal: Goal,
) -> Result<(), String> {
    let mut nodes: Vec<u64> =
        view.node_ids().filter(|id| view.state_of(*id) == Some(NodeState::Up)).collect();
    // Growing into the empty groups that a merge has left needs no more files, but it does need space. So only groups with slots
    // count here.
    let is_merge = matches!(goal, Goal::Groups(groups) if groups <= view.layout.groups_with_slots());
    if is_merge || nodes.is_empty() {
        return Ok(());
    }
    let added_groups = u64::from(goal.groups().saturating_sub(view.layout.slots.groups));
    let added_replicas = share_per_node(view, nodes.len(), added_groups);
    let needed_bytes =
        share_per_node(view, nodes.len(), GROWTH_FACTOR * bytes_to_move(view, inventory, goal));

    nodes.retain(|id| inventory.answers.contains_key(id));
    let queries: Vec<_> =
        nodes.iter().map(|id| report_from(node, view, *id, INVENTORY_TIMEOUT).boxed()).collect();
    let reports = join_all(queries).await;
    for (id, report) in nodes.into_iter().zip(reports) {
        let Some(report) = report else { continue };
        let replicas = inventory.replicas_on(id) + added_replicas;
        if let Some(limit) = report.replica_limit
            && added_groups > 0
            && replicas > limit
        {
            return Err(too_many_replicas(id, replicas, limit));
        }
        let Some(space) = report.space else { continue };
        let available_bytes = space.allowance(Purpose::Move, None);
        if needed_bytes > available_bytes {
            return Err(format!(
                "moving the data needs about {} MiB on each node, but node {id} has {} MiB to spare: free some disk space, or \
                 add fewer groups",
                needed_bytes.div_ceil(MIB),
                available_bytes / MIB
            ));
        }
    }
    Ok(())
}

/// What each of `node_count` nodes gets, rounded up, if `amount` is replicated and spread evenly.
fn share_per_node(view: &PlanView, node_count: usize, amount: u64) -> u64 {
    let node_count = node_count as u64;
    let replicas = u64::from(view.layout.replicas).min(node_count);
    amount.saturating_mul(replicas).div_ceil(node_count)
}

/// About how many bytes `goal` moves. Unless a split was measured, all slots are assumed to have the same size.
fn bytes_to_move(view: &PlanView, inventory: &Inventory, goal: Goal) -> u64 {
    let loads = inventory.loads();
    match goal {
        Goal::Groups(_) => {
            let stored_bytes: u64 = view.layout.groups().filter_map(|group| loads.get(&group)?.bytes).sum();
            let moving_slots = goal.slots_left(&view.layout.slots, &SlotSet::default());
            stored_bytes / u64::from(SLOTS) * u64::from(moving_slots)
        }
        Goal::Split { from, .. } => loads.get(&from).and_then(|load| load.bytes).unwrap_or(0) / 2,
        Goal::Divide { bytes, .. } => bytes,
    }
}
