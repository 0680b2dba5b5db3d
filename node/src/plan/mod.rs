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

// `docs/internals/plan.md` has the rules of the plan and the reasons for them. Each layer imports only from earlier ones:
//
// 1. `stored`: the rows and messages.
// 2. `decide`: pure decisions.
// 3. `local`: what every node does to read the plan, guard its replicas and answer calls.
// 4. `driver` changes the plan on group 0's leader. `keeper` makes each node's replicas follow it.
// 5. `orders`: the calls for operators.

pub(crate) mod decide;
pub(crate) mod driver;
mod keeper;
pub(crate) mod local;
pub(crate) mod orders;
pub(crate) mod stored;
#[cfg(test)]
pub(crate) mod tests;

use futures::FutureExt;

pub use self::local::settings::GroupPlan;
pub use self::orders::drain::Drain;
pub use self::orders::pins::GroupMove;
pub use self::orders::resize::Resize;
pub use self::orders::status::{PlanStatus, PlannedGroup, PlannedNode};
pub use self::stored::moves::SlotMove;
pub use self::stored::rows::NodeState;

use self::local::{Planning, own_groups, replaced};
use crate::host::replica::Replica;

/// Starts the tasks, which end when the node begins to close. Driver and keeper cost nothing without a plan.
pub(crate) fn start_planning(replica: &Replica) {
    let Some(planning) = Planning::on(&replica.host).cloned() else { return };
    let recording = planning.clone();
    replica.run_until_closing("own-groups", |node| async move { own_groups::run(&node, &recording).await });
    #[cfg(feature = "sled")]
    if planning.keyed.is_some() {
        let planning = planning.clone();
        replica.run_until_closing("departures", |node| async move {
            futures::join!(local::departures::run(&node, &planning), local::removed::run(&node, &planning));
        });
    }
    replica.run_until_closing("plan", |node| async move {
        if planning.settings.wish.is_none() {
            planning.until_begun().await;
        }
        let (driver, keeper) = (driver::run(&node, &planning), keeper::run(&node, &planning));
        futures::join!(driver.boxed(), keeper.boxed(), replaced::watch(&node, &planning).boxed());
    });
}
