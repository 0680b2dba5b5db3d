//! The group plan: which groups (shards) exist, and which nodes hold their replicas. It is stored in group 0.
//!
//! Pass the same [`GroupPlan`] to [`NodeBuilder::plan`](crate::NodeBuilder::plan) on every node. The library
//! then creates the groups, spreads their replicas over nodes and zones, rebalances when a node joins, and
//! rebuilds the replicas of a dead node. Each key belongs to a [slot](crate::slot_of), and each slot to a
//! group.
//!
//! [`Node::plan`](crate::Node::plan) returns the current plan, and [`Node::drain`](crate::Node::drain)
//! empties a node before you remove it. With [keys](crate::Protocol::keys) and slotted tables,
//! [`Node::resize`](crate::Node::resize) splits and merges groups while they keep serving. See
//! `docs/groups.md` in the repository for a guide.

// `docs/internals/plan.md` explains the rules of the plan. Each layer imports only from earlier ones:
//
// 1. `stored`: the rows and messages.
// 2. `decide`: pure decisions.
// 3. `local`: what every node does to read the plan, guard its replicas and answer calls.
// 4. `driver` edits the plan on group 0's leader. `reconciler` makes each node's replicas follow it.
// 5. `admin`: admin requests.

pub(crate) mod admin;
pub(crate) mod decide;
pub(crate) mod driver;
pub(crate) mod local;
mod reconciler;
pub(crate) mod stored;
#[cfg(test)]
pub(crate) mod tests;

use futures::FutureExt;

pub use self::admin::drain::Drain;
pub use self::admin::pins::GroupMove;
pub use self::admin::resize::Resize;
pub use self::admin::status::{PlanStatus, PlannedGroup, PlannedNode};
pub use self::local::settings::GroupPlan;
pub use self::stored::moves::SlotMove;
pub use self::stored::rows::NodeState;

use self::local::{Planning, own_groups, replaced};
use crate::host::replica::Replica;

/// Spawns the plan's background tasks. They end when the node starts to close.
pub(crate) fn start_planning(replica: &Replica) {
    let Some(planning) = Planning::on(&replica.host).cloned() else { return };
    {
        let planning = planning.clone();
        replica
            .run_until_closing("own-groups", |node| async move { own_groups::run(&node, &planning).await });
    }
    #[cfg(feature = "sled")]
    if planning.keyed.is_some() {
        let planning = planning.clone();
        replica.run_until_closing("departures", |node| async move {
            futures::join!(
                local::departures::run(&node, &planning).boxed(),
                local::retained::run(&node, &planning).boxed(),
                local::removed::run(&node, &planning).boxed()
            );
        });
    }
    replica.run_until_closing("plan", |node| async move { run_plan(&node, &planning).await });
}

/// Runs the driver, the reconciler, and the watch for replaced replicas.
async fn run_plan(node: &Replica, planning: &Planning) {
    // A node that does not ask for a plan still follows one that another node starts. Until then, this task costs nothing.
    if planning.settings.configured_plan.is_none() {
        planning.until_begun().await;
    }
    futures::join!(
        driver::run(node, planning).boxed(),
        reconciler::run(node, planning).boxed(),
        replaced::watch(node, planning).boxed()
    );
}
