//! Drains a node: the plan moves its replicas and its vote to other nodes.

use std::collections::BTreeSet;

use openraft_client::WriteError;
use serde::{Deserialize, Serialize};

use crate::base::sets::named;
use crate::cluster::inventory::{self, INVENTORY_WITHIN, Inventory};
use crate::host::replica::Replica;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::rows::{NODE, NodeRow, NodeState};
use crate::plan::stored::view::View;
use crate::request::hears::hears;

/// How often the row is written. An attempt fails if the row of any node has changed meanwhile.
const ATTEMPTS: u32 = 5;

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

fn refused(reason: String) -> WriteError {
    WriteError::Refused { reason }
}

/// See [`RaftNode::drain`](crate::RaftNode::drain). With `false`, the node gets its share again. With `None`, this
/// only looks.
pub(crate) async fn set_draining(
    replica: &Replica,
    node: u64,
    drains: Option<bool>,
) -> Result<Drain, WriteError> {
    let no_plan = || match Planning::on(&replica.host).and_then(|planning| planning.settings.wish) {
        Some(_) => refused("the group plan has not started yet: the leader's status shows why".to_owned()),
        None => {
            refused("the cluster has no group plan, so the application must move groups itself".to_owned())
        }
    };
    let planning = Planning::on(&replica.host).ok_or_else(no_plan)?;
    for attempt in 0..=ATTEMPTS {
        let unconfirmed = |reason| match attempt {
            0 => WriteError::NotWritten { reason },
            _ => WriteError::OutcomeUnknown { reason },
        };
        let view = planning.confirmed_view(replica).await.map_err(unconfirmed)?.ok_or_else(no_plan)?;
        let store = view.store_of(node).ok_or_else(|| refused(format!("node {node} is not a member")))?;
        let row = view.node(node).unwrap_or(NodeRow {
            store,
            address: view.address_of(node).unwrap_or_default().to_owned(),
            zone: None,
            may_vote: false,
            state: NodeState::Up,
        });
        let Some(drains) = drains.filter(|drains| *drains != (row.state != NodeState::Up)) else {
            let answers = hears(
                &*replica.raft,
                &replica.host,
                openraft_engine::Replica { node_id: node, store_id: store },
            );
            return Ok(progress(&view, node, row.state, answers.await));
        };
        if drains {
            check(&view, &inventory::take(replica, None, INVENTORY_WITHIN).await, node).map_err(refused)?;
        }
        let state = if drains { NodeState::Draining } else { NodeState::Up };
        // Two drains must not each count on the other's node.
        let edit = view.set_node(node, &NodeRow { state, ..row });
        let edit = view.node_ids().fold(edit, |edit, other| edit.relying_on(&view.table, (NODE, other)));
        if attempt < ATTEMPTS {
            submit(replica, vec![edit]).await?;
        }
    }
    Err(WriteError::OutcomeUnknown {
        reason: "the plan's node records kept changing during the request: try again".to_owned(),
    })
}

fn progress(view: &View, node: u64, state: NodeState, answers: bool) -> Drain {
    let groups = view.groups_on(node).collect();
    Drain { node, state, groups, votes: view.members.membership.is_voter(&node), answers }
}

/// Fails with the reason if the drain of `node` could not end.
fn check(view: &View, inventory: &Inventory, node: u64) -> Result<(), String> {
    let own = inventory.groups().into_iter().filter(|group| !view.layout.groups().contains(&group.number));
    let own = own.filter(|group| !inventory.has_ended(group));
    let own = own
        .filter(|group| group.has_member(node) || group.replicas.get(&node).is_some_and(|it| it.has_data()));
    let own: BTreeSet<u64> = own.map(|group| group.number).collect();
    if !own.is_empty() {
        return Err(format!(
            "node {node} is in {}, outside the plan: the application must move unplanned groups off the node \
             first",
            named("group", &own)
        ));
    }
    let takes_replicas = |other: &u64| {
        let runs = inventory.answers_with(*other, view.store_of(*other));
        let shortages = inventory.answers.get(other).map(|node_inventory| &node_inventory.shortages);
        let has_room = shortages.is_some_and(|it| it.disk_bytes.is_none() && it.waiting.is_empty());
        *other != node && runs && has_room && view.state_of(*other) == Some(NodeState::Up)
    };
    let (places, replicas) = (view.node_ids().filter(takes_replicas).count(), view.layout.replicas.into());
    if places < replicas {
        return Err(format!(
            "there is nowhere to move the replicas of node {node}: each group needs {replicas}, but only \
             {places} of the other nodes are reachable, accept replicas and have free space. Add a node \
             first"
        ));
    }
    let may_vote = |other: u64| {
        view.members.membership.is_voter(&other) || view.node(other).is_some_and(|row| row.may_vote)
    };
    match view.node_ids().filter(takes_replicas).any(may_vote) {
        true => Ok(()),
        false => Err(format!("no other node can replace node {node} as a voter: promote one first")),
    }
}
