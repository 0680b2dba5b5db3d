//! Starts or cancels the drain of a node, and reports its progress.
//!
//! The request only marks the node as draining. The plan then moves its replicas and its vote in group 0 to other nodes, and
//! the node finally marks itself as drained. A drain that could not finish is refused at the start.

use std::collections::BTreeSet;

use openraft_adapters::PlanEdit;
use openraft_client::WriteError;
use openraft_engine::StoreId;
use serde::{Deserialize, Serialize};

use super::attempts::attempts;
use super::{NO_PLAN_TO_MOVE_GROUPS, refused};
use crate::base::sets::named;
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::plan::local::Planning;
use crate::plan::stored::rows::{NODE, NodeRow, NodeState};
use crate::plan::stored::view::PlanView;
use crate::request::reachability::can_reach;

/// How often a request tries to write the node's row. A write fails if the row of any node has changed since it was read.
const WRITES_MAX: u32 = 5;

/// The progress of draining a node. Returned by [`RaftNode::drain`](crate::RaftNode::drain).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Drain {
    /// The id of the node.
    pub node: u64,
    /// The node may be switched off once this is [`NodeState::Drained`]. Only the node itself sets that
    /// state.
    pub state: NodeState,
    /// The planned groups in which the node still has a replica.
    pub groups: Vec<u64>,
    /// Whether the node is still a voter in group 0.
    pub votes: bool,
    /// Whether the node is reachable.
    pub answers: bool,
}

/// Why the drain of a node could not finish.
#[derive(Debug, thiserror::Error)]
enum DrainBlocker {
    #[error(
        "node {node} is in {}, outside the plan: the application must move unplanned groups off the node \
         first",
        named("group", .groups)
    )]
    UnplannedGroups { node: u64, groups: BTreeSet<u64> },
    #[error(
        "there is nowhere to move the replicas of node {node}: each group needs {replicas}, but only \
         {available} of the other nodes are reachable, accept replicas and have free space. Add a node \
         first"
    )]
    TooFewNodes { node: u64, replicas: usize, available: usize },
    #[error("no other node can replace node {node} as a voter: promote one first")]
    NoOtherVoter { node: u64 },
}

/// Implements [`RaftNode::drain`](crate::RaftNode::drain).
///
/// `drains` is `Some(true)` to start draining `node`, `Some(false)` to let it receive replicas again, and `None` to only
/// report the progress.
pub(crate) async fn set_draining(
    replica: &Replica,
    node: u64,
    drains: Option<bool>,
) -> Result<Drain, WriteError> {
    let planning = Planning::on(&replica.host).ok_or_else(|| refused(NO_PLAN_TO_MOVE_GROUPS))?;
    for attempt in attempts(WRITES_MAX) {
        let view = attempt.read_plan(replica, planning).await?.ok_or_else(|| no_plan(planning))?;
        let store = view.store_of(node).ok_or_else(|| refused(format!("node {node} is not a member")))?;
        let row = view.node(node).unwrap_or_else(|| row_of_unregistered(&view, node, store));

        let Some(state) = state_to_write(row.state, drains) else {
            let member = openraft_engine::Replica { node_id: node, store_id: store };
            let answers = can_reach(&*replica.raft, &replica.host, member).await;
            return Ok(Drain {
                node,
                state: row.state,
                groups: view.groups_on(node).collect(),
                votes: view.members.membership.is_voter(&node),
                answers,
            });
        };
        if state == NodeState::Draining {
            let inventory = inventory::take(replica, None, INVENTORY_TIMEOUT).await;
            check_can_finish(&view, &inventory, node).map_err(refused)?;
        }
        let edit = write_node_row(&view, node, &NodeRow { state, ..row });
        attempt.submit(replica, vec![edit]).await?;
    }
    Err(WriteError::OutcomeUnknown {
        reason: "the plan's node records kept changing during the request: try again".to_owned(),
    })
}

fn no_plan(planning: &Planning) -> WriteError {
    if planning.settings.configured_plan.is_some() {
        refused("the group plan has not started yet: the leader's status shows why")
    } else {
        refused(NO_PLAN_TO_MOVE_GROUPS)
    }
}

/// The row to assume for a member that has not written its own yet.
fn row_of_unregistered(view: &PlanView, node: u64, store: StoreId) -> NodeRow {
    let address = view.address_of(node).unwrap_or_default().to_owned();
    NodeRow { store, address, zone: None, may_vote: false, state: NodeState::Up }
}

/// The state that a request must write. `None` if it has nothing to change.
fn state_to_write(current: NodeState, drains: Option<bool>) -> Option<NodeState> {
    let should_drain = drains?;
    match current {
        NodeState::Up if should_drain => Some(NodeState::Draining),
        NodeState::Draining | NodeState::Drained if !should_drain => Some(NodeState::Up),
        _ => None,
    }
}

/// The edit fails if the row of any member has changed. Otherwise two concurrent drains could each count on the other's node
/// to take their replicas.
fn write_node_row(view: &PlanView, node: u64, row: &NodeRow) -> PlanEdit {
    let mut edit = view.set_node(node, row);
    for member in view.node_ids() {
        edit = edit.relying_on(&view.table, (NODE, member));
    }
    edit
}

/// Checks that other nodes can take over everything that `node` has.
fn check_can_finish(view: &PlanView, inventory: &Inventory, node: u64) -> Result<(), DrainBlocker> {
    let groups = unplanned_groups_on(view, inventory, node);
    if !groups.is_empty() {
        return Err(DrainBlocker::UnplannedGroups { node, groups });
    }

    let successors: Vec<u64> =
        view.node_ids().filter(|&other| other != node && accepts_replicas(view, inventory, other)).collect();
    let replicas = usize::from(view.layout.replicas);
    if successors.len() < replicas {
        return Err(DrainBlocker::TooFewNodes { node, replicas, available: successors.len() });
    }
    if !successors.iter().any(|&successor| may_vote(view, successor)) {
        return Err(DrainBlocker::NoOtherVoter { node });
    }
    Ok(())
}

/// The live groups outside the plan of which `node` is a member or has data. The plan does not move them.
fn unplanned_groups_on(view: &PlanView, inventory: &Inventory, node: u64) -> BTreeSet<u64> {
    let mut unplanned = BTreeSet::new();
    for group in inventory.groups() {
        if view.layout.groups().contains(&group.number) || inventory.has_ended(&group) {
            continue;
        }
        if group.has_member(node) || group.replicas.get(&node).is_some_and(|replica| replica.has_data()) {
            unplanned.insert(group.number);
        }
    }
    unplanned
}

/// Whether `node` is reachable, has free disk space, and is not being drained.
fn accepts_replicas(view: &PlanView, inventory: &Inventory, node: u64) -> bool {
    let Some(answer) = inventory.answers.get(&node) else { return false };
    let has_free_space = answer.shortages.disk_bytes.is_none() && answer.shortages.waiting.is_empty();
    inventory.answers_with(node, view.store_of(node))
        && has_free_space
        && view.state_of(node) == Some(NodeState::Up)
}

/// Whether `node` is a voter of group 0, or may be promoted to one.
fn may_vote(view: &PlanView, node: u64) -> bool {
    view.members.membership.is_voter(&node) || view.node(node).is_some_and(|row| row.may_vote)
}

#[cfg(test)]
mod tests {
    use super::NodeState::{Drained, Draining, Up};
    use super::*;

    #[test]
    fn a_request_writes_only_if_it_starts_or_cancels_a_drain() {
        let table = [
            (Some(true), [Some(Draining), None, None]),
            (Some(false), [None, Some(Up), Some(Up)]),
            (None, [None, None, None]),
        ];
        for (drains, expected) in table {
            let written = [Up, Draining, Drained].map(|current| state_to_write(current, drains));
            assert_eq!(written, expected, "{drains:?}");
        }
    }
}
