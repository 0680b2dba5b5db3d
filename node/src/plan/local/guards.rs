//! What the plan forbids: which replicas may serve, which may join a group, and what the application and operators
//! may not do to planned groups.
//!
//! - A group that the plan created serves only once its own log says that it is open. Until then the plan may abandon
//!   it, and any acknowledged write would be lost.
//! - A planned group admits only a store that its node has claimed in the plan, so that removing the node voids it.
//!
//! Every check reads what this node has applied, and none waits for group 0's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_client::SlotSet;
use openraft_engine::{ClusterId, ClusterVersion, Replica as Store};
use openraft_multi::GroupError;

use super::Planning;
use super::own_groups::may_have_own_groups;
use crate::base::sets::named;
use crate::cluster::inventory::{Inventory, Planned};
use crate::cluster::placement::Placement;
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::plan::stored::owned_slots::{Gate, OWNED_SLOTS};
use crate::plan::stored::rows::{self, NodeState, OPEN, Stage, is_marked};
use crate::plan::stored::view::PlanView;

impl Planning {
    /// Whether this node's replica of `group` has applied the entry that lets the group accept data.
    pub(crate) fn is_open(&self, group: u64) -> bool {
        self.tables.table(group).get(OPEN).is_some()
    }

    /// Whether the application may use this node's replica of `group`, which has the id `group_id`.
    pub(crate) fn may_serve(&self, group: u64, group_id: Option<ClusterId>) -> bool {
        if self.is_open(group) {
            return true;
        }
        // The plan created this group, and may abandon it until it is complete.
        if group_id.is_some_and(is_marked) {
            return false;
        }
        match self.group_row(group) {
            // The group is outside the plan.
            None => true,
            // An adopted group keeps serving. Any other group with its number is a duplicate.
            Some(row) => group_id.is_some_and(|id| row.stage == Stage::Complete(id)),
        }
    }

    /// Waits until this node's replica of `group` [may serve](Self::may_serve), and has its owned slots if it needs them.
    pub(crate) async fn until_serving(&self, group: u64, group_id: Option<ClusterId>) {
        if !self.may_serve(group, group_id) {
            self.tables.until_row(group, OPEN).await;
        }
        if self.lacks_owned_slots(group) {
            self.tables.until_row(group, OWNED_SLOTS).await;
        }
    }

    /// Checks whether `group` may admit the replica `joining`. `cluster` has this node's metrics in group 0.
    pub(crate) fn admits(
        &self,
        cluster: &Metrics,
        group: u64,
        group_id: ClusterId,
        joining: Store<u64>,
    ) -> Result<(), String> {
        let view = PlanView::of(self.tables.table(0), cluster.membership.clone());
        let row = view.as_ref().and_then(|view| view.group(group)).filter(|row| row.id() == Some(group_id));

        // This node's plan may lag, so the group's id and its own log count as evidence too.
        let is_planned = row.is_some() || is_marked(group_id) || self.is_open(group);
        if !is_planned {
            return check_is_cluster_member(cluster, joining.node_id);
        }

        if let Some(view) = view
            && let Some(row) = row
            && view.claimed(&row, joining.node_id) == Some(joining.store_id)
        {
            return Ok(());
        }
        Err(format!("the plan on node {} does not list this replica of node {}", cluster.id, joining.node_id))
    }
}

/// A group outside the plan admits only members of the cluster.
fn check_is_cluster_member(cluster: &Metrics, node_id: u64) -> Result<(), String> {
    // A node that is cut off from its cluster has a stale membership. Its groups must still be able to move away.
    let is_cut_off = cluster.removed
        || cluster.quarantine.is_some()
        || cluster.fatal.is_some()
        || cluster.current_leader.is_none();
    if is_cut_off || cluster.membership.membership.nodes().contains_key(&node_id) {
        return Ok(());
    }
    Err(format!("node {node_id} is not a member of the cluster, as far as node {} knows", cluster.id))
}

/// The plan as far as `node` has applied it.
fn applied_plan(node: &Replica) -> Option<PlanView> {
    Planning::on(&node.host)?.applied_view(node)
}

pub(crate) fn has_plan(node: &Replica) -> bool {
    applied_plan(node).is_some()
}

/// Refuses to let the application create, join, leave or destroy a planned group.
pub(crate) fn check_not_planned(node: &Replica, group: u64) -> Result<(), GroupError> {
    if let Some(last) = last_reserved_group(node)
        && (1..=last).contains(&group)
    {
        let reason =
            format!("groups 1 to {last} are managed by the plan: use higher numbers for your own groups");
        return Err(GroupError::Refused { group, reason });
    }
    Ok(())
}

/// The highest group number that the plan uses or has used. Before the plan starts, the highest that it will use.
fn last_reserved_group(node: &Replica) -> Option<u64> {
    let planning = Planning::on(&node.host)?;
    match planning.applied_view(node) {
        Some(view) => Some(view.former_groups().last().unwrap_or(*view.layout.groups().end())),
        None => planning.settings.size().map(|size| u64::from(size.groups)),
    }
}

/// Refuses to let the application create a replica of a planned group, or any replica on a draining or drained node.
pub(crate) fn check_may_create(node: &Replica, group: u64) -> Result<(), GroupError> {
    check_not_planned(node, group)?;
    let state = applied_plan(node).and_then(|view| view.state_of(node.raft.replica().node_id));
    match state {
        None | Some(NodeState::Up) => Ok(()),
        Some(NodeState::Draining | NodeState::Drained) => {
            Err(GroupError::Refused { group, reason: "this node is being drained".to_owned() })
        }
    }
}

/// The replica of `group` on `host`, if one is running and the application may use it.
pub(crate) fn serving_replica(host: &Arc<Host>, group: u64) -> Option<Replica> {
    replica_if(host, group, |planning, group_id| {
        planning.may_serve(group, group_id) && planning.knows_its_slots(group, group_id)
    })
}

/// Like [`serving_replica`], but the replica need not know its slots yet.
pub(crate) fn open_replica(host: &Arc<Host>, group: u64) -> Option<Replica> {
    replica_if(host, group, |planning, group_id| planning.may_serve(group, group_id))
}

/// The running replica of `group`, unless `is_allowed` rejects its id. A node that cannot follow a plan allows all.
fn replica_if(
    host: &Arc<Host>,
    group: u64,
    is_allowed: impl Fn(&Planning, Option<ClusterId>) -> bool,
) -> Option<Replica> {
    let replica = host.groups()?.replica(group)?;
    if let Some(planning) = Planning::on(host)
        && !is_allowed(planning, replica.named_group)
    {
        return None;
    }
    Some(Replica::of_group(host, group, replica))
}

impl Placement for Planning {
    fn is_open(&self, group: u64) -> bool {
        Planning::is_open(self, group)
    }

    fn size_known_by(&self, group: u64) -> Option<u16> {
        rows::read(&self.tables.table(group), OPEN)
    }

    fn is_awaited(&self, node: &Replica) -> bool {
        self.settings.configured_plan.is_some() && self.applied_view(node).is_none()
    }

    fn planned_groups(&self, node: &Replica) -> BTreeMap<u64, Planned> {
        let Some(view) = self.applied_view(node) else { return BTreeMap::new() };
        let summary = PlanSummary::new(&view, node.cluster_id());
        let groups = view.layout.groups().chain(view.former_groups());
        groups.map(|group| (group, summary.of_group(group))).collect()
    }

    fn awaits_slots(&self, group: u64) -> bool {
        let gate = Gate::of(&self.tables.table(group), || self.tables.cuts(group));
        gate.is_some_and(|gate| !gate.is_reconciled)
    }

    fn may_have_own_groups(&self, node: &Replica) -> bool {
        // An older cluster does not record which nodes have such groups.
        let version = node.raft.metrics().membership.membership.version();
        version < ClusterVersion::PLAN || may_have_own_groups(node)
    }

    fn has_keys(&self) -> bool {
        self.keyed.is_some()
    }

    fn check_drained(
        &self,
        node: &Replica,
        inventory: &Inventory,
        leaving: &BTreeSet<u64>,
    ) -> Result<(), String> {
        let Some(view) = self.applied_view(node) else { return Ok(()) };
        let mut in_use = BTreeSet::new();
        for &node_id in leaving {
            let is_running = inventory.answers_with(node_id, view.store_of(node_id));
            if is_running && view.state_of(node_id).is_some_and(|state| state != NodeState::Drained) {
                in_use.insert(node_id);
            }
        }
        if in_use.is_empty() {
            return Ok(());
        }
        let commands: Vec<_> = in_use.iter().map(|id| format!("`raftctl drain {id}`")).collect();
        Err(format!(
            "the plan still uses {}: run {} first. To remove it anyway, use --despite-groups \
             (?despite_groups=true)",
            named("node", &in_use),
            commands.join(" and ")
        ))
    }
}

/// Describes the plan's groups for an inventory. It computes what they have in common only once.
struct PlanSummary<'a> {
    view: &'a PlanView,
    cluster: Option<ClusterId>,
    /// How many voters each group should have in a cluster of this size.
    replicas: usize,
    /// The slots of each group. `None` if slots cannot move, in which case every group has some.
    owners: Option<BTreeMap<u64, SlotSet>>,
}

impl<'a> PlanSummary<'a> {
    fn new(view: &'a PlanView, cluster: Option<ClusterId>) -> Self {
        let replicas = view.node_ids().count().min(view.layout.replicas.into());
        let owners = if view.layout.moves.is_some() { Some(view.layout.slots.owners()) } else { None };
        Self { view, cluster, replicas, owners }
    }

    fn has_slots(&self, group: u64) -> bool {
        match &self.owners {
            None => true,
            Some(owners) => owners.get(&group).is_some_and(|slots| !slots.is_empty()),
        }
    }

    fn of_group(&self, group: u64) -> Planned {
        let view = self.view;
        let row = view.group(group).unwrap_or_default();
        let obsolete = row.obsolete_ids();
        if !row.is_complete() || !view.layout.groups().contains(&group) {
            // The group is being created, or has been removed.
            return Planned { is_spare: !self.has_slots(group), obsolete, ..Planned::default() };
        }
        Planned {
            id: row.id(),
            holders: view.holders(&row),
            replicas: self.replicas,
            is_settled: view.is_settled(&row),
            is_spare: false,
            obsolete,
            awaits_slots: view.awaits_slots(group, self.cluster) && self.has_slots(group),
        }
    }
}
