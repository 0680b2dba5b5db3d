//! Checks that the nodes have enough open files and disk space for more groups, before any is created.
//!
//! Only the nodes that will receive something are checked. A source needs no space apart from its journal, so a split onto
//! new machines relieves full ones.
//!
//! This is an estimate: the plan may still place a group elsewhere, and all slots are assumed to have the same size unless a
//! split has measured them. A node that does not answer, or runs release 0.4.0, is assumed to have enough.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use futures::future::join_all;
use openraft_client::SLOTS;

use super::catch_up::max_frozen_bytes;
use crate::budget::disk::Purpose;
use crate::budget::files::too_many_replicas;
use crate::cluster::inventory::{INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::peers::report::Report;
use crate::plan::decide::placing;
use crate::plan::local::Planning;
use crate::plan::local::reports::report_from;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::moves::Goal;
use crate::plan::stored::view::PlanView;

/// Moved rows need this many times their size. They leave their new pages partly empty.
const GROWTH_FACTOR: u64 = 2;
/// The rows also pass through the log, which is purged meanwhile. It is assumed to hold this many times the size of a move.
const LOG_FACTOR: u64 = 8;
const MIB: u64 = 1 << 20;

/// The disk space that a node needs to receive `row_bytes`. Accepting a resize and running it both use this.
pub(super) fn disk_bytes(row_bytes: u64, settings: &GroupPlan) -> u64 {
    let log_bytes = row_bytes.min(settings.move_bytes.saturating_mul(LOG_FACTOR));
    row_bytes.saturating_mul(GROWTH_FACTOR).saturating_add(log_bytes)
}

/// What one node gets on the way to a goal.
#[derive(Default)]
struct Arrivals {
    new_replicas: u64,
    row_bytes: u64,
    /// An early copy is cancelled as soon as there is no space for one more part, so that much must be left at its end.
    headroom_bytes: u64,
}

/// Fails, with the figures, if `goal` spreads the slots over more groups than fit. A merge always passes.
pub(crate) async fn check_fit(
    node: &Replica,
    view: &PlanView,
    inventory: &Inventory,
    goal: Goal,
) -> Result<(), String> {
    // Growing into the empty groups that a merge has left needs no more files, but it does need space. So only groups with slots
    // count here.
    let is_merge = matches!(goal, Goal::Groups(groups) if groups <= view.layout.groups_with_slots());
    let Some(planning) = Planning::on(&node.host) else { return Ok(()) };
    if is_merge {
        return Ok(());
    }
    let settings = planning.settings.plan();
    let reports = collect_reports(node, view, inventory).await;
    let answering = inventory.answers.keys().copied().collect();
    let full = reports.iter().filter(|(_, report)| report.is_full()).map(|(id, _)| *id).collect();
    let new_groups = placing::preview(view, &answering, full, goal.groups());

    for (id, arrivals) in arrivals_by_node(view, inventory, goal, &new_groups, &settings) {
        let Some(report) = reports.get(&id) else { continue };
        let replicas = inventory.replicas_on(id) + arrivals.new_replicas;
        if let Some(limit) = report.replica_limit
            && arrivals.new_replicas > 0
            && replicas > limit
        {
            return Err(too_many_replicas(id, replicas, limit));
        }
        let Some(space) = &report.space else { continue };
        let needed_bytes = disk_bytes(arrivals.row_bytes + arrivals.headroom_bytes, &settings);
        let available_bytes = space.allowance(Purpose::Move, None);
        if needed_bytes > available_bytes {
            return Err(format!(
                "moving the data needs about {} MiB on node {id}, which has {} MiB to spare: free some disk space, add \
                 nodes, or add fewer groups",
                needed_bytes.div_ceil(MIB),
                available_bytes / MIB
            ));
        }
    }
    Ok(())
}

async fn collect_reports(node: &Replica, view: &PlanView, inventory: &Inventory) -> BTreeMap<u64, Report> {
    let ids: BTreeSet<u64> = view.node_ids().filter(|id| inventory.answers.contains_key(id)).collect();
    let queries: Vec<_> =
        ids.iter().map(|id| report_from(node, view, *id, INVENTORY_TIMEOUT).boxed()).collect();
    let reports = join_all(queries).await;
    ids.into_iter().zip(reports).filter_map(|(id, report)| Some((id, report?))).collect()
}

/// `new_groups` has the nodes of each group that does not exist yet.
fn arrivals_by_node(
    view: &PlanView,
    inventory: &Inventory,
    goal: Goal,
    new_groups: &BTreeMap<u64, Vec<u64>>,
    settings: &GroupPlan,
) -> BTreeMap<u64, Arrivals> {
    let mut by_node = BTreeMap::<u64, Arrivals>::new();
    for id in new_groups.values().flatten() {
        by_node.entry(*id).or_default().new_replicas += 1;
    }
    for (group, bytes) in bytes_by_target(view, inventory, goal) {
        let nodes =
            new_groups.get(&group).cloned().unwrap_or_else(|| view.group(group).unwrap_or_default().wanted);
        for id in nodes {
            let arrivals = by_node.entry(id).or_default();
            arrivals.row_bytes += bytes;
            if bytes > max_frozen_bytes(settings) {
                arrivals.headroom_bytes = settings.move_bytes;
            }
        }
    }
    by_node
}

/// About how many bytes each group receives.
fn bytes_by_target(view: &PlanView, inventory: &Inventory, goal: Goal) -> BTreeMap<u64, u64> {
    let loads = inventory.loads();
    let size_of = |group| loads.get(&group).and_then(|load| load.bytes).unwrap_or(0);
    match goal {
        Goal::Groups(groups) => {
            let slot_bytes = view.layout.groups().map(size_of).sum::<u64>() / u64::from(SLOTS);
            let mut by_target = BTreeMap::new();
            for group in 1..=u64::from(groups) {
                let missing_slots = goal.missing_slots(group, &view.layout.slots_of(group));
                by_target.insert(group, slot_bytes * u64::from(missing_slots));
            }
            by_target
        }
        Goal::Split { from, to, .. } => BTreeMap::from([(u64::from(to), size_of(from) / 2)]),
        Goal::Divide { to, bytes, .. } => BTreeMap::from([(u64::from(to), bytes)]),
    }
}
