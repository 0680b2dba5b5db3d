//! What the plan forbids to replicas, to the program and to operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft_engine::{ClusterId, ClusterVersion, Replica as Store};
use openraft_multi::GroupError;

use super::Planning;
use super::own_groups::may_have_own_groups;
use crate::arrival::waiting::Waiting;
use crate::base::sets::named;
use crate::cluster::inventory::{Inventory, Planned};
use crate::cluster::placement::Placement;
use crate::erased::groups::AnyGroupReplica;
use crate::erased::metrics::Metrics;
use crate::host::Host;
use crate::host::replica::{Replica, WhichGroup};
use crate::plan::stored::holdings::{Gate, HOLDINGS};
use crate::plan::stored::rows::{self, GROUP, GroupRow, NodeState, OPEN, Stage, is_marked};
use crate::plan::stored::view::View;

impl Planning {
    /// Whether this node's replica of `group` has applied that the group may take data.
    pub(crate) fn is_open(&self, group: u64) -> bool {
        self.tables.table(group).get(OPEN).is_some()
    }

    /// Whether the application may use this node's replica of `group`, which has this id. A planned group may be
    /// given up until it is complete, unless the plan has adopted it. Another group with its number is a duplicate.
    pub(crate) fn lets_serve(&self, group: u64, group_id: Option<ClusterId>) -> bool {
        let fits = |row: GroupRow| group_id.is_some_and(|id| row.stage == Stage::Complete(id));
        self.is_open(group)
            || (!group_id.is_some_and(is_marked)
                && rows::read(&self.tables.table(0), (GROUP, group)).is_none_or(fits))
    }

    /// Waits until it may.
    pub(crate) async fn until_it_serves(&self, group: u64, group_id: Option<ClusterId>) {
        if !self.lets_serve(group, group_id) {
            self.tables.until_row(group, OPEN).await;
        }
        if self.lacks_holdings(group) {
            self.tables.until_row(group, HOLDINGS).await;
        }
    }

    /// Whether `group` may admit the replica `new`. `own` are the metrics of this node in the group 0.
    pub(crate) fn admits(
        &self,
        own: &Metrics,
        group: u64,
        group_id: ClusterId,
        new: Store<u64>,
    ) -> Result<(), String> {
        let (me, node) = (own.id, new.node_id);
        let view = View::of(self.tables.table(0), own.membership.clone());
        let row = view.as_ref().and_then(|view| view.group(group)).filter(|row| row.id() == Some(group_id));
        if row.is_some() || is_marked(group_id) || self.is_open(group) {
            return match view.zip(row).and_then(|(view, row)| view.claimed(&row, node)) == Some(new.store_id)
            {
                true => Ok(()),
                false => Err(format!("the plan on node {me} does not list this replica of node {node}")),
            };
        }
        // A node that has lost its cluster knows only old members. Its groups must still be able to move away.
        let knows_cluster =
            !own.removed && own.misfit.is_none() && own.fatal.is_none() && own.current_leader.is_some();
        match knows_cluster && !own.membership.membership.nodes().contains_key(&node) {
            true => Err(format!("node {node} is not a member of the cluster, as far as node {me} knows")),
            false => Ok(()),
        }
    }
}

fn present_plan(node: &Replica) -> Option<View> {
    Planning::on(&node.host)?.present_view(node)
}

pub(crate) fn has_plan(node: &Replica) -> bool {
    present_plan(node).is_some()
}

/// Refuses a call of the program that would create, join, leave or destroy a group of the plan.
pub(crate) fn check_not_planned(node: &Replica, group: u64) -> Result<(), GroupError> {
    let Some(planning) = Planning::on(&node.host) else { return Ok(()) };
    let wished = planning.settings.size().map(|size| size.groups);
    let last = |view: View| view.former_groups().last().unwrap_or(*view.layout.groups().end());
    match present_plan(node).map(last).or(wished.map(u64::from)) {
        Some(last) if (1..=last).contains(&group) => Err(GroupError::Refused {
            group,
            reason: format!(
                "groups 1 to {last} are managed by the plan: use higher numbers for your own groups"
            ),
        }),
        _ => Ok(()),
    }
}

/// Refuses a call of the program that would create a replica of `group` here.
pub(crate) fn check_may_create(node: &Replica, group: u64) -> Result<(), GroupError> {
    check_not_planned(node, group)?;
    let state = present_plan(node).and_then(|view| view.state_of(node.raft.replica().node_id));
    match state.is_none_or(|state| state == NodeState::Up) {
        true => Ok(()),
        false => Err(GroupError::Refused { group, reason: "this node is being drained".to_owned() }),
    }
}

/// The replica of `group` on `host`, if one runs and the application may use it.
pub(crate) fn serving_replica(host: &Arc<Host>, group: u64) -> Option<Replica> {
    replica_if(host, group, |planning, id| {
        planning.lets_serve(group, id) && planning.knows_its_slots(group, id)
    })
}

/// The same, but it need not know its slots.
pub(crate) fn open_replica(host: &Arc<Host>, group: u64) -> Option<Replica> {
    replica_if(host, group, |planning, id| planning.lets_serve(group, id))
}

fn replica_if(
    host: &Arc<Host>,
    group: u64,
    allows: impl Fn(&Planning, Option<ClusterId>) -> bool,
) -> Option<Replica> {
    let AnyGroupReplica { raft, standing, waiting, named_group, .. } = host.groups()?.replica(group)?;
    if Planning::on(host).is_some_and(|planning| !allows(planning, named_group)) {
        return None;
    }
    let (arrival, of) = (Waiting::Joining(waiting), WhichGroup::Other(group));
    Some(Replica { host: host.clone(), raft, standing, arrival, of })
}

impl Placement for Planning {
    fn is_open(&self, group: u64) -> bool {
        Planning::is_open(self, group)
    }

    fn size_known_by(&self, group: u64) -> Option<u16> {
        rows::read(&self.tables.table(group), OPEN)
    }

    fn is_awaited(&self, own: &Replica) -> bool {
        self.settings.wish.is_some() && self.present_view(own).is_none()
    }

    fn planned_groups(&self, own: &Replica) -> BTreeMap<u64, Planned> {
        let Some(view) = self.present_view(own) else { return BTreeMap::new() };
        let replicas = view.node_ids().count().min(view.layout.replicas.into());
        let (owners, cluster) =
            (view.layout.moves.as_ref().map(|_| view.layout.slots.owners()), own.cluster_id());
        let has_slots = |group| {
            owners.as_ref().is_none_or(|owners| owners.get(&group).is_some_and(|slots| !slots.is_empty()))
        };
        let planned = |group| {
            let row =
                view.group(group).filter(|row| row.is_complete() && view.layout.groups().contains(&group))?;
            Some(Planned {
                id: row.id(),
                holders: view.holders(&row),
                replicas,
                is_settled: view.is_settled(&row),
                is_spare: false,
                obsolete: row.obsolete_ids(),
                awaits_slots: view.awaits_slots(group, cluster) && has_slots(group),
            })
        };
        let unfinished = |group| Planned {
            is_spare: !has_slots(group),
            obsolete: view.group(group).unwrap_or_default().obsolete_ids(),
            ..Planned::default()
        };
        let groups = view.layout.groups().chain(view.former_groups());
        groups.map(|group| (group, planned(group).unwrap_or_else(|| unfinished(group)))).collect()
    }

    fn awaits_slots(&self, group: u64) -> bool {
        Gate::of(&self.tables.table(group), || self.tables.cuts(group))
            .is_some_and(|gate| !gate.is_reconciled)
    }

    fn may_have_own_groups(&self, own: &Replica) -> bool {
        // An older cluster keeps no record of them.
        own.raft.metrics().membership.membership.version() < ClusterVersion::PLAN || may_have_own_groups(own)
    }

    fn has_keys(&self) -> bool {
        self.keyed.is_some()
    }

    fn check_drained(
        &self,
        own: &Replica,
        inventory: &Inventory,
        leaving: &BTreeSet<u64>,
    ) -> Result<(), String> {
        let Some(view) = self.present_view(own) else { return Ok(()) };
        let is_in_use = |node: &u64| {
            let runs = inventory.answers_with(*node, view.store_of(*node));
            runs && view.state_of(*node).is_some_and(|state| state != NodeState::Drained)
        };
        let in_use: BTreeSet<u64> = leaving.iter().copied().filter(is_in_use).collect();
        match in_use.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "the plan still uses {}: run `raftctl drain` first. To remove it anyway, use --despite-groups \
                 (?despite_groups=true)",
                named("node", &in_use)
            )),
        }
    }
}
