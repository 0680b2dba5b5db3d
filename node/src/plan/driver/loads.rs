//! Measures the nodes' loads, once a minute by default, and writes the change that the balancer picks.
//!
//! It measures only while every group is settled, so balancing does not add to a repair, a drain or its own last move.

use futures::FutureExt;
use futures::future::join_all;
use openraft_engine::ClusterVersion;

use crate::cluster::inventory::{self, INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::plan::decide::balancing::{Balancer, Measured};
use crate::plan::local::reports::report_from;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::view::PlanView;

/// Never returns. The caller drops it when this node stops leading group 0.
pub(super) async fn run(node: &Replica, planning: &Planning) {
    let env = &node.host.env;
    let settings = planning.settings.plan();
    let mut balancer = Balancer::new(settings.min_shift);
    loop {
        env.sleep(settings.balance_every).await;
        let Some((view, measured)) = measure(node, planning).await else {
            balancer.forget_candidate();
            continue;
        };
        if let Some(change) = balancer.decide(&view, &measured, env.now()) {
            tracing::info!(?change, "rebalancing the load across nodes");
            if submit(node, change.edits(&view)).await.is_err() {
                balancer.forget_last_change();
            }
        }
    }
}

/// Returns a confirmed plan and the loads. `None` if the plan cannot be confirmed, or does not allow balancing now.
async fn measure(node: &Replica, planning: &Planning) -> Option<(PlanView, Measured)> {
    // Check the local plan first, because an inventory asks every node.
    if !allows_balancing(&planning.applied_view(node)?) {
        return None;
    }
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    let Ok(Some(view)) = planning.confirmed_view(node).await else { return None };
    if !allows_balancing(&view) {
        return None;
    }

    let mut measured = Measured::of(&view, &inventory);
    add_free_space(node, &view, &inventory, &mut measured).await;
    Some((view, measured))
}

fn allows_balancing(view: &PlanView) -> bool {
    view.members.membership.version() >= ClusterVersion::SLOTS
        && view.groups().all(|(_, row)| view.is_settled(&row))
}

/// Asks every node how much space it has for new replicas, and whether it needs to get rid of some.
async fn add_free_space(node: &Replica, view: &PlanView, inventory: &Inventory, measured: &mut Measured) {
    let requests: Vec<_> =
        view.node_ids().map(|id| report_from(node, view, id, INVENTORY_TIMEOUT).boxed()).collect();
    let responses = join_all(requests).await;
    for (id, response) in view.node_ids().zip(responses) {
        let Some(report) = response else { continue };
        if report.replica_limit.is_some_and(|limit| inventory.replicas_on(id) >= limit) {
            measured.spare_bytes.insert(id, 0);
        }
        let Some(space) = report.space() else { continue };
        // A disk that the inventory lists as full stays full. It may have unused space inside the files of its states, but a
        // new replica cannot use that.
        measured.spare_bytes.entry(id).or_insert(space.for_rebalancing());
        if space.needs_relief() {
            measured.short_of_space.insert(id);
        }
    }
}
