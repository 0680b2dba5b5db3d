//! Makes this node have the partitions that the plan gives it, and their groups the members that it names.

use std::time::Duration;

use futures::StreamExt;
use openraft_node::multi::place;
use openraft_node::{Consistency, Group, GroupError, Node};

use crate::plan::{Place, PlanChange, Stage};
use crate::state::{Command, State};

/// How often the node compares what it has with the plan.
const INTERVAL: Duration = Duration::from_millis(500);
/// How many partitions are changed at the same time.
const AT_ONCE: usize = 32;
/// After this time, a replica continues to join by itself, and the others get their turn.
const JOIN_WITHIN: Duration = Duration::from_secs(5);

/// How many partitions a new database has, and how many replicas each of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DatabaseSize {
    pub(crate) partitions: u64,
    pub(crate) replicas: usize,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node<State>, size: DatabaseSize) {
    // The state of the plan, the groups and the connections when they were last compared without an error.
    let mut compared = None;
    loop {
        tokio::select! {
            _ = node.stopped() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        if let Err(error) = begin(&node, size).await {
            tracing::warn!(error, "the partitions are not planned yet");
        }
        let applied = node.raft().metrics().borrow().applied;
        let present = (applied, node.groups().revision(), node.raft_node().undialled_nodes());
        if compared.as_ref() == Some(&present) {
            continue;
        }
        // A node with a new directory applies the plan from its beginning, and must not create what was
        // planned long ago.
        let creates =
            node.peek(|state| state.plan.partitions.values().any(|place| place.stage == Stage::Planned));
        if creates && node.raft_node().confirm_read(Consistency::Linearizable).await.is_err() {
            continue;
        }
        let places = node.peek(|state| state.plan.partitions.clone());
        let node = &node;
        let tending = |(number, place): (u64, Place)| async move {
            let tended = reconcile_partition(node, number, &place).await;
            tended.map_err(|error| {
                tracing::warn!(partition = number, error, "the partition is not as planned yet")
            })
        };
        let results: Vec<_> =
            futures::stream::iter(places).map(tending).buffer_unordered(AT_ONCE).collect().await;
        compared = results.iter().all(Result::is_ok).then_some(present);
    }
}

/// The leader of the nodes makes the first plan.
async fn begin(
    node: &Node<State>,
    DatabaseSize { partitions, replicas }: DatabaseSize,
) -> Result<(), String> {
    let nodes = {
        let metrics = node.raft().metrics();
        let metrics = metrics.borrow();
        let leads = metrics.current_leader == Some(metrics.id);
        if !leads || !node.peek(|state| state.plan.partitions.is_empty()) {
            return Ok(());
        }
        metrics.membership.membership.voter_ids()
    };
    let none = (1..=partitions).map(|number| (number, Vec::new())).collect();
    let placement = place(&none, &nodes, replicas);
    let change = PlanChange::Begin { replicas, placement };
    node.write(Command::Plan(change)).await.map_err(|error| error.to_string())
}

async fn reconcile_partition(node: &Node<State>, number: u64, place: &Place) -> Result<(), String> {
    let me = node.raft().replica().node_id;
    let (first, mine) = (place.nodes.first() == Some(&me), place.nodes.contains(&me));
    let planned = place.stage == Stage::Planned;
    match node.groups().get(number) {
        _ if planned && !first => Ok(()),
        None if planned => match node.groups().lead(number).await {
            // If it exists, this node joins it in the next round.
            Ok(_) | Err(GroupError::Exists { .. }) => reached(node, number, Stage::Created).await,
            Err(error) => Err(error.to_string()),
        },
        // The node has ended between the two steps.
        Some(_) if planned => reached(node, number, Stage::Created).await,
        // The group refuses this as long as it has an earlier replica of this node. Each round asks again.
        None if mine => {
            let groups = node.groups();
            let joining = groups.join(number, Vec::<String>::new());
            match tokio::time::timeout(JOIN_WITHIN, joining).await {
                Ok(joined) => joined.map(drop).map_err(|error| error.to_string()),
                Err(_) => Ok(()),
            }
        }
        None => Ok(()),
        Some(group) => lead_as_planned(node, &group, me, place).await,
    }
}

async fn reached(node: &Node<State>, partition: u64, stage: Stage) -> Result<(), String> {
    let change = PlanChange::Reached { partition, stage };
    node.write(Command::Plan(change)).await.map_err(|error| error.to_string())
}

/// If this node leads the partition: removes members that are not planned, and hands over to the planned
/// leader.
async fn lead_as_planned(
    node: &Node<State>,
    group: &Group<State>,
    me: u64,
    place: &Place,
) -> Result<(), String> {
    let (voters, members, answers) = {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow();
        if metrics.current_leader != Some(me) {
            return Ok(());
        }
        let membership = &metrics.membership.membership;
        let planned = place.nodes.first();
        let answers = planned.and_then(|id| metrics.followers.get(id)).is_some_and(|found| found.reachable);
        (membership.voter_ids(), membership.nodes().keys().copied().collect::<Vec<_>>(), answers)
    };
    if !place.nodes.iter().all(|id| voters.contains(id)) {
        return Ok(());
    }
    if place.stage < Stage::Complete {
        reached(node, group.id(), Stage::Complete).await?;
    }
    let planned = place.nodes.first().copied();
    let is_undialled = planned.is_some_and(|id| node.raft_node().undialled_nodes().contains(&id));
    if planned != Some(me) && answers && !is_undialled {
        return group.transfer_leader(planned).await.map(drop).map_err(|error| error.to_string());
    }
    // Their nodes notice it and remove the data.
    for gone in members.into_iter().filter(|id| !place.nodes.contains(id) && *id != me) {
        group.remove_member(gone).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
