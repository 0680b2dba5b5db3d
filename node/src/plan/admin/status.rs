//! The plan as applications and operators see it.
//!
//! These reports come from what this node has applied. They need no quorum, and may be stale.

use openraft_client::SlotMap;
use serde::{Deserialize, Serialize};

use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::stored::rows::NodeState;
use crate::plan::stored::view::PlanView;

/// The group plan, as far as one node has applied it. Returned by [`RaftNode::plan`](crate::RaftNode::plan).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanStatus {
    /// The group that owns each slot.
    pub slots: SlotMap,
    /// The number of replicas that each group should have.
    pub replicas: u8,
    /// The cluster members that have registered themselves in the plan.
    pub nodes: Vec<PlannedNode>,
    /// All groups, in ascending order.
    pub groups: Vec<PlannedGroup>,
}

/// A node in a [`PlanStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedNode {
    /// The node's id.
    pub id: u64,
    /// The node's [zone](crate::NodeBuilder::zone).
    pub zone: Option<String>,
    /// Whether the node accepts replicas.
    pub state: NodeState,
}

/// A group in a [`PlanStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedGroup {
    /// The group's number.
    pub group: u64,
    /// Whether the group has ever been running on all of its assigned nodes. It accepts no data until then.
    pub is_complete: bool,
    /// The nodes that should have a replica.
    pub wanted: Vec<u64>,
    /// The cluster members that are voters in the group, as last reported by its leader.
    pub voters: Vec<u64>,
    /// Whether the group's members are exactly the wanted nodes, and all of them are voters.
    pub is_settled: bool,
    /// Whether an operator has [moved the group](crate::Node::move_group). If so, the plan moves it only for
    /// a repair or a drain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pinned: bool,
}

/// Implements [`RaftNode::plan`](crate::RaftNode::plan).
pub(crate) fn plan_status(node: &Replica) -> Option<PlanStatus> {
    let view = Planning::on(&node.host)?.applied_view(node)?;
    Some(PlanStatus {
        slots: view.layout.slots.clone(),
        replicas: view.layout.replicas,
        nodes: view.node_ids().filter_map(|id| planned_node(&view, id)).collect(),
        groups: view.layout.groups().map(|group| planned_group(&view, group)).collect(),
    })
}

fn planned_node(view: &PlanView, id: u64) -> Option<PlannedNode> {
    let row = view.node(id)?;
    Some(PlannedNode { id, zone: row.zone, state: row.state })
}

fn planned_group(view: &PlanView, group: u64) -> PlannedGroup {
    let row = view.group(group).unwrap_or_default();
    let members = row.seats.iter().map(|seat| seat.node);
    PlannedGroup {
        group,
        is_complete: row.is_complete(),
        voters: members.filter(|node| view.is_in_place(&row, *node)).collect(),
        is_settled: view.is_settled(&row),
        is_pinned: view.pin(group).is_by_operator,
        wanted: row.wanted,
    }
}

/// Why the cluster does not have the plan that this application asks for. The text completes the sentence "the node is
/// waiting ..." in the status of group 0.
pub(crate) fn waits_for_plan(node: &Replica) -> Option<String> {
    let planning = Planning::on(&node.host)?;
    if node.group().is_some() {
        return None;
    }
    let Some(PlanView { layout, .. }) = planning.applied_view(node) else {
        return planning.obstacle.lock().as_ref().map(|reason| format!("to start the group plan: {reason}"));
    };
    let requested = planning.settings.size()?;
    // An application keeps asking for the original number of groups after a resize.
    let groups = layout.first_groups();
    let replicas = layout.replicas;
    if groups == requested.groups && replicas == requested.replicas {
        return None;
    }
    Some(format!(
        "for an application that asks for the cluster's existing plan, which stays in effect: {groups} \
         groups of {replicas} replicas, not {} of {}",
        requested.groups, requested.replicas
    ))
}
