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

// `docs/internals/plan.md` has the rules of the plan and the reasons for them.
//
// - `rows`: what is stored. `view`: the rows together with the members of the cluster.
// - `beginning`: the first entries, which may adopt groups that the program has created.
// - `driver` runs on the leader of the group 0, and only changes the plan. It decides by `silence` which nodes
//   are dead, by `hindrances`, `headroom` and `placing` where replicas go, and by `voters` who votes in the group 0.
// - `keeper` runs on every node, and changes that node's replicas and the groups that it leads. `steps` decides
//   what it does, `retirement` which voters may go, and `pace` when it tries again. `tending` does it.
// - `recovery`: a group that has lost its majority gets a new id, at an operator's order.
//   `earlier_history`: which new groups must begin above the terms of a lost one.
// - `balancing` evens out bytes and requests, and `pins` keeps a group where an operator has put it.
// - `slots`: checks keys, and moves slots between groups.
// - `own_groups`: which nodes have groups outside the plan.
// - `guards`: what the plan forbids. `drain` and `status`: the calls for operators. `routes`: what routing needs.

mod balancing;
pub(crate) mod beginning;
pub(crate) mod drain;
mod driver;
mod earlier_history;
pub(crate) mod guards;
mod headroom;
mod hindrances;
mod keeper;
pub(crate) mod own_groups;
mod pace;
pub(crate) mod pins;
mod placing;
pub(crate) mod recovery;
mod retirement;
pub(crate) mod routes;
mod rows;
mod silence;
pub(crate) mod slots;
pub(crate) mod status;
mod steps;
mod tending;
#[cfg(test)]
mod tests;
mod view;
mod voters;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use openraft_adapters::{HistoryCut, PlanKey, PlanTable, SESSION_LIFETIME};
use openraft_client::SLOTS;

use parking_lot::Mutex;

pub use self::drain::Drain;
pub use self::pins::GroupMove;
pub use self::rows::NodeState;
#[cfg(feature = "sled")]
pub(crate) use self::rows::generation;
pub use self::slots::moves::SlotMove;
pub use self::slots::orders::Resize;
pub use self::status::{PlanStatus, PlannedGroup, PlannedNode};

use self::slots::keyed::Keyed;
use crate::host::Host;

use crate::host::replica::Replica;
use crate::routing::replicas::Failures;

/// The most replicas of one group. More would only make writes slower.
const MAX_REPLICAS: u8 = 9;
const MAX_ZONE_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) groups: u16,
    pub(crate) replicas: u8,
}

impl Size {
    fn check(self) -> Result<(), String> {
        let Self { groups, replicas } = self;
        match (1..=SLOTS).contains(&groups) && (1..=MAX_REPLICAS).contains(&replicas) {
            true => Ok(()),
            false => Err(format!(
                "a plan needs 1 to {SLOTS} groups with 1 to {MAX_REPLICAS} replicas each, not {groups} with \
                 {replicas}"
            )),
        }
    }
}

/// How many groups a cluster has, and how many replicas each group has. Pass it to
/// [`NodeBuilder::plan`](crate::NodeBuilder::plan).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "placement", alias = "rebalance", alias = "sharding")]
pub struct GroupPlan {
    /// `None` if the program begins the plan itself.
    size: Option<Size>,
    repair_after: Duration,
    split_above: Option<u64>,
    move_bytes: u64,
    move_rate: u64,
    keep_empty_for: Duration,
}

impl GroupPlan {
    /// Creates a plan for groups 1 to `groups` (at most 16,384). Each group has `replicas` replicas (at most
    /// 9), or one on every node if the cluster has fewer nodes.
    ///
    /// The replica count cannot be changed later, and the group count only with
    /// [`Node::resize`](crate::Node::resize). After a resize, keep passing the original group count here.
    pub fn new(groups: u16, replicas: u8) -> Self {
        Self { size: Some(Size { groups, replicas }), ..Self::deferred() }
    }

    /// Creates a plan whose group and replica counts the application supplies later, with
    /// [`RaftNode::begin_plan`](crate::RaftNode::begin_plan) or
    /// [`adopt_groups`](crate::RaftNode::adopt_groups).
    pub fn deferred() -> Self {
        Self {
            size: None,
            repair_after: Duration::from_secs(600),
            split_above: None,
            move_bytes: 2 << 20,
            move_rate: 16 << 20,
            keep_empty_for: SESSION_LIFETIME,
        }
    }

    /// Sets how long a node may be unreachable before its replicas are rebuilt on other nodes. Default: ten
    /// minutes.
    ///
    /// Make this longer than a machine takes to reboot. Otherwise every reboot copies all of the node's data
    /// twice.
    #[must_use]
    pub fn repair_after(self, repair_after: Duration) -> Self {
        Self { repair_after, ..self }
    }

    /// Splits a group whose state exceeds `bytes` by moving half of its slots to a new group. A group with a
    /// single slot is not split. This has the same requirements as [`Node::resize`](crate::Node::resize). By
    /// default, groups are never split automatically.
    #[must_use]
    pub fn split_above(self, bytes: u64) -> Self {
        Self { split_above: Some(bytes), ..self }
    }

    /// Sets the approximate size of each range of slots that is moved in one step (at least 1 KiB). Requests
    /// for keys in the range wait while it moves. A single slot can be moved if it is up to eight times this
    /// size; a larger one stays in its group. Default: 2 MiB.
    #[must_use]
    pub fn move_at_once(self, bytes: u64) -> Self {
        Self { move_bytes: bytes.max(1 << 10), ..self }
    }

    /// Limits the average rate of slot moves, in bytes per second (at least 1 KiB). Default: 16 MiB.
    #[must_use]
    pub fn move_rate(self, bytes: u64) -> Self {
        Self { move_rate: bytes.max(1 << 10), ..self }
    }

    /// Sets how long a group without slots is kept before it is removed. Only its client sessions know
    /// whether an in-doubt write took effect, so once it is gone, the outcome of a retry is unknown. Default:
    /// one hour, the lifetime of a session.
    #[must_use]
    pub fn keep_empty_for(self, time: Duration) -> Self {
        Self { keep_empty_for: time, ..self }
    }
}

/// What the program has said about the plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanSettings {
    pub(crate) wish: Option<GroupPlan>,
    pub(crate) zone: Option<String>,
}

impl PlanSettings {
    fn size(&self) -> Option<Size> {
        self.wish?.size
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.size().map_or(Ok(()), Size::check)?;
        match self.zone.as_ref().filter(|zone| zone.is_empty() || zone.len() > MAX_ZONE_BYTES) {
            Some(zone) => Err(format!("a zone name needs 1 to {MAX_ZONE_BYTES} bytes, not {}", zone.len())),
            None => Ok(()),
        }
    }
}

/// The tables that the state machines of a node have applied.
#[async_trait]
pub(crate) trait Tables: Send + Sync {
    /// That of a group. Empty if no replica runs.
    fn table(&self, group: u64) -> PlanTable;

    /// Waits until that of a group has this row.
    async fn until_row(&self, group: u64, key: PlanKey);

    fn cuts(&self, group: u64) -> Vec<HistoryCut>;

    fn size(&self, group: u64) -> Option<u64>;
}

/// A node's part in the plan. Every node with an application and a store for groups has one, so that it follows
/// the plan of its cluster whatever its own settings are.
pub(crate) struct Planning {
    tables: Box<dyn Tables>,
    /// `None` if the application has no keys.
    keyed: Option<Box<dyn Keyed>>,
    failures: Failures,
    groups_of_ids: routes::GroupsOfIds,
    settings: PlanSettings,
    /// Why this node has not begun the plan, as the leader or at the program's call.
    obstacle: Mutex<Option<String>>,
    replaced: Mutex<recovery::replaced::LastAnswer>,
    heard: recovery::replaced::Heard,
    checks: recovery::checks::Checks,
    own_groups: own_groups::Record,
    #[cfg(feature = "sled")]
    removed_replicas: slots::removed::RemovedReplicas,
}

impl Planning {
    /// `None` if the state machine is the program's own, or the node can have only its own group.
    pub(crate) fn on(host: &Host) -> Option<&Arc<Self>> {
        host.features.get::<Option<Arc<Self>>>().as_ref()
    }

    pub(crate) fn new(
        tables: impl Tables + 'static,
        keyed: Option<Box<dyn Keyed>>,
        settings: PlanSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            tables: Box::new(tables),
            keyed,
            failures: Default::default(),
            groups_of_ids: Default::default(),
            settings,
            obstacle: Mutex::default(),
            replaced: Mutex::default(),
            heard: Default::default(),
            checks: Default::default(),
            own_groups: Default::default(),
            #[cfg(feature = "sled")]
            removed_replicas: Default::default(),
        })
    }
}

/// Starts the tasks, which end when the node begins to close. Driver and keeper cost nothing without a plan.
pub(crate) fn start_planning(replica: &Replica) {
    let Some(planning) = Planning::on(&replica.host).cloned() else { return };
    let recording = planning.clone();
    replica.run_until_closing("own-groups", |node| async move { own_groups::run(&node, &recording).await });
    #[cfg(feature = "sled")]
    if planning.keyed.is_some() {
        let planning = planning.clone();
        replica.run_until_closing("departures", |node| async move {
            futures::join!(slots::departures::run(&node, &planning), slots::removed::run(&node, &planning));
        });
    }
    replica.run_until_closing("plan", |node| async move {
        if planning.settings.wish.is_none() {
            planning.until_begun().await;
        }
        let (driver, keeper) = (driver::run(&node, &planning), keeper::run(&node, &planning));
        futures::join!(driver.boxed(), keeper.boxed(), recovery::replaced::watch(&node, &planning).boxed());
    });
}
