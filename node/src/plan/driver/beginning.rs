//! Starts the plan, either with new groups or by adopting those that the application has created.
//!
//! The plan starts with the edit that writes its layout. The rows of adopted groups come first, and move nothing until then.
//! Every edit requires that no layout has been written meanwhile.
//!
//! Every member must report its replicas first. The plan may create groups only if none of them can have existed before.

use std::collections::BTreeSet;

use openraft_adapters::{PlanEdit, PlanTable};
use openraft_client::{Consistency, SlotMap, WriteError};
use openraft_engine::{ClusterId, ClusterVersion};

use crate::base::sets::named;
use crate::budget::files::too_many_replicas;
use crate::cluster::inventory::{self, FoundGroup, INVENTORY_TIMEOUT, Inventory, duplicate_number};
use crate::cluster::node_inventory::HeldReplica;
use crate::host::replica::Replica;
use crate::plan::local::settings::Size;
use crate::plan::local::{Planning, submit};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::rows::{self, Claim, GROUP, GroupRow, LAYOUT, Seat, Stage};
use crate::safeguards::space::shortages::report_of;

/// What to do about groups that the application has created with numbers that the plan needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    /// They prevent the plan from starting.
    Refused,
    /// They become the plan's groups, and the plan creates none.
    Adopted,
}

/// Why the plan cannot start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(
        "a plan needs cluster version {}: upgrade all nodes, then run `raftctl raise-version`",
        ClusterVersion::PLAN
    )]
    ClusterTooOld,
    #[error("{} must respond first", named("node", .nodes))]
    Unreachable { nodes: BTreeSet<u64> },
    #[error("the node has stopped")]
    NodeStopped,
    #[error("{}", too_many_replicas(*.node, *.replicas, *.limit))]
    TooManyReplicas { node: u64, replicas: u64, limit: u64 },
    #[error(
        "the existing groups belong to a plan of {existing} groups, but this application asks for {requested}: \
         start it with {existing}"
    )]
    DifferentSize { existing: u16, requested: u16 },
    #[error("group {group} belonged to a larger plan: run the application version that asked for that plan")]
    LargerPlan { group: u64 },
    #[error(
        "the application created {} itself: use `adopt_groups` to bring existing groups into the plan",
        named("group", .groups)
    )]
    NumbersInUse { groups: BTreeSet<u64> },
    #[error("there are two groups with the number {group}: discard one of them first")]
    DuplicateGroup { group: u64 },
    #[error(
        "the replica of group {group} on node {node} has failed: `raftctl groups` shows why, and what to do"
    )]
    FailedReplica { group: u64, node: u64 },
    #[error("group {group} has not been created yet")]
    NotCreated { group: u64 },
}

/// See [`RaftNode::begin_plan`](crate::RaftNode::begin_plan).
pub(crate) async fn begin_plan(node: &Replica, size: Size, existing: Existing) -> Result<(), WriteError> {
    let Some(planning) =
        Planning::on(&node.host).filter(|planning| planning.settings.configured_plan.is_some())
    else {
        return Err(WriteError::Refused { reason: "the node was built without a plan".to_owned() });
    };
    size.check().map_err(|reason| WriteError::Refused { reason })?;

    let result = start_unless_started(node, planning, size, existing).await;
    // The node's status shows why the last attempt failed.
    *planning.obstacle.lock() = result.clone().err().map(WriteError::into_reason);
    result
}

async fn start_unless_started(
    node: &Replica,
    planning: &Planning,
    size: Size,
    existing: Existing,
) -> Result<(), WriteError> {
    if let Err(error) = node.confirmed(Consistency::Linearizable).await {
        return Err(WriteError::NotWritten { reason: error.to_string() });
    }
    // The edits rely on the layout's generation in this table, so the same table must show that there is no layout.
    let table = planning.tables.table(0);
    if Layout::of(&table).is_none() {
        let edits = first_edits(node, &table, size, existing)
            .await
            .map_err(|error| WriteError::Refused { reason: error.to_string() })?;
        submit(node, edits).await?;
        tracing::info!(size.groups, size.replicas, "the group plan has started");
    }

    // The edits are committed, but may have failed their compare-and-set.
    match planning.confirmed_view(node).await {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(WriteError::NotWritten {
            reason: "another node tried to start the plan at the same time".to_owned(),
        }),
        Err(reason) => Err(WriteError::OutcomeUnknown { reason }),
    }
}

/// The edits that start the plan. The last one writes the layout.
async fn first_edits(
    node: &Replica,
    table: &PlanTable,
    size: Size,
    existing: Existing,
) -> Result<Vec<PlanEdit>, StartError> {
    if node.raft.metrics().membership.membership.version() < ClusterVersion::PLAN {
        return Err(StartError::ClusterTooOld);
    }
    let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
    let unreachable = inventory.unavailable();
    if !unreachable.is_empty() {
        return Err(StartError::Unreachable { nodes: unreachable });
    }
    let cluster = node.cluster_id().ok_or(StartError::NodeStopped)?;

    let mut layout = Layout {
        slots: SlotMap::even(size.groups),
        replicas: size.replicas,
        begun_by: None,
        is_adopted: existing == Existing::Adopted,
        moves: None,
    };
    let mut edits = Vec::new();
    match existing {
        Existing::Adopted => {
            for group in groups_to_adopt(&inventory, &layout)? {
                let row = adopted_row(&inventory, &group, layout.replicas.into())?;
                edits.push(rows::write(table, (GROUP, group.number), &row).relying_on(table, LAYOUT));
            }
        }
        Existing::Refused => {
            let replicas: Vec<&HeldReplica> =
                inventory.answers.values().flat_map(|answer| &answer.groups).collect();
            check_size_of_earlier_plan(&replicas, &layout)?;
            if origin_of_groups(&replicas, &layout, cluster)? == Origin::New {
                check_open_files(node, &inventory, size).await?;
                layout.begun_by = Some(cluster);
            }
        }
    }
    edits.push(rows::write(table, LAYOUT, &layout));
    Ok(edits)
}

/// A recovery may have kept planned groups, but lost the plan's entries. The new plan must then have the same number of
/// groups, or keys would be routed to groups that do not have them.
fn check_size_of_earlier_plan(replicas: &[&HeldReplica], layout: &Layout) -> Result<(), StartError> {
    let requested = layout.slots.groups;
    let mut recorded_sizes = replicas.iter().filter_map(|replica| replica.plan_size);
    if let Some(existing) = recorded_sizes.find(|size| *size != requested) {
        return Err(StartError::DifferentSize { existing, requested });
    }

    // A group that records the right size may have a higher number, because a resize added it. For the other planned
    // groups, the number is the only evidence.
    let without_size = replicas.iter().filter(|replica| replica.is_planned && replica.plan_size.is_none());
    if let Some(group) = without_size.map(|replica| replica.info.group).max()
        && !layout.groups().contains(&group)
    {
        return Err(StartError::LargerPlan { group });
    }
    Ok(())
}

/// Where the groups come from, in a plan that adopts none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// No planned group exists, so this cluster creates them all.
    New,
    /// A recovery has kept groups of an earlier plan. A missing group may have had data, so none is created.
    Recovered,
}

/// Fails if a group that the application created has one of the plan's numbers.
fn origin_of_groups(
    replicas: &[&HeldReplica],
    layout: &Layout,
    cluster: ClusterId,
) -> Result<Origin, StartError> {
    let origin =
        if replicas.iter().any(|replica| replica.is_planned) { Origin::Recovered } else { Origin::New };

    let mut numbers_in_use = BTreeSet::new();
    for replica in replicas {
        // A recovery gives every group that it keeps the id of the new cluster.
        let is_from_earlier_plan = origin == Origin::Recovered && replica.group_id == Some(cluster);
        if !is_from_earlier_plan && layout.groups().contains(&replica.info.group) {
            numbers_in_use.insert(replica.info.group);
        }
    }
    if !numbers_in_use.is_empty() {
        return Err(StartError::NumbersInUse { groups: numbers_in_use });
    }
    Ok(origin)
}

/// Fails if a member's limit on open files is too low for its share of the new replicas.
async fn check_open_files(node: &Replica, inventory: &Inventory, size: Size) -> Result<(), StartError> {
    let node_count = inventory.members.len() as u64;
    let new_replicas = u64::from(size.groups) * u64::from(size.replicas).min(node_count);
    for (&id, (_store, address)) in &inventory.members {
        let replicas = inventory.replicas_on(id) + new_replicas.div_ceil(node_count);
        if let Some(limit) = replica_limit_of(node, id, address).await
            && replicas > limit
        {
            return Err(StartError::TooManyReplicas { node: id, replicas, limit });
        }
    }
    Ok(())
}

/// `None` if node `id` has no limit, or does not report one.
async fn replica_limit_of(node: &Replica, id: u64, address: &str) -> Option<u64> {
    if id == node.raft.replica().node_id {
        return node.host.budget.files.replica_limit();
    }
    report_of(&node.host, id, address, INVENTORY_TIMEOUT).await?.replica_limit
}

/// The existing groups with the plan's numbers. A group of which no member has a replica gets no row, and stays down.
fn groups_to_adopt<'a>(inventory: &'a Inventory, layout: &Layout) -> Result<Vec<FoundGroup<'a>>, StartError> {
    let mut groups = inventory.live_groups();
    groups.retain(|group| layout.groups().contains(&group.number));
    match duplicate_number(&groups) {
        Some(group) => Err(StartError::DuplicateGroup { group }),
        None => Ok(groups),
    }
}

/// The row that describes `group` as it is. It is complete from the start, because the group may have data.
fn adopted_row(
    inventory: &Inventory,
    group: &FoundGroup<'_>,
    max_replicas: usize,
) -> Result<GroupRow, StartError> {
    for (&node, replica) in &group.replicas {
        if replica.has_data() && replica.store_id.is_none() {
            return Err(StartError::FailedReplica { group: group.number, node });
        }
    }
    let Some((id, newest)) = group.id.zip(group.newest(|_, _| true)) else {
        return Err(StartError::NotCreated { group: group.number });
    };

    let voters = &newest.info.voters;
    let seats: Vec<Seat> = newest
        .stores
        .iter()
        .map(|(&node, &store)| Seat { node, store, votes: voters.contains(&node) })
        .collect();
    let claims: Vec<Claim> = seats.iter().filter_map(|seat| claim_for(inventory, group, seat)).collect();

    // If the group has more replicas than the plan wants, prefer its voters.
    let mut wanted: Vec<u64> = claims.iter().map(|claim| claim.node).collect();
    wanted.sort_by_key(|node| !voters.contains(node));
    wanted.truncate(max_replicas);
    Ok(GroupRow { stage: Stage::Complete(id), wanted, claims, seats, ..GroupRow::default() })
}

/// The claim for a member of an adopted group. `None` unless its node is in the cluster and has exactly that store.
fn claim_for(inventory: &Inventory, group: &FoundGroup<'_>, seat: &Seat) -> Option<Claim> {
    let (node_store, _address) = inventory.members.get(&seat.node)?;
    let replica = group.replicas.get(&seat.node)?;
    if replica.store_id != Some(seat.store) {
        return None;
    }
    Some(Claim { node: seat.node, node_store: *node_store, store: seat.store })
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(1);
    const OTHER_ID: ClusterId = ClusterId(2);

    fn layout_of_four_groups() -> Layout {
        Layout { slots: SlotMap::even(4), replicas: 3, begun_by: None, is_adopted: false, moves: None }
    }

    fn unplanned(group: u64, id: ClusterId) -> HeldReplica {
        let mut replica = HeldReplica { group_id: Some(id), ..HeldReplica::default() };
        replica.info.group = group;
        replica
    }

    fn recovered(group: u64, plan_size: Option<u16>) -> HeldReplica {
        HeldReplica { is_planned: true, plan_size, ..unplanned(group, CLUSTER) }
    }

    #[test]
    fn a_plan_creates_groups_only_if_none_can_have_existed() {
        let in_use = "the application created group 2 itself: use `adopt_groups` to bring existing groups into the plan";
        let table = [
            (vec![], Ok(Origin::New)),
            (vec![unplanned(5, OTHER_ID)], Ok(Origin::New)),
            (vec![unplanned(2, OTHER_ID)], Err(in_use)),
            (vec![unplanned(2, CLUSTER)], Err(in_use)),
            (vec![recovered(1, Some(4))], Ok(Origin::Recovered)),
            (vec![recovered(1, Some(4)), unplanned(2, CLUSTER)], Ok(Origin::Recovered)),
            (vec![recovered(1, Some(4)), unplanned(2, OTHER_ID)], Err(in_use)),
        ];
        for (replicas, expected) in table {
            let origin = origin_of_groups(&Vec::from_iter(&replicas), &layout_of_four_groups(), CLUSTER);
            assert_eq!(
                origin.map_err(|error| error.to_string()),
                expected.map_err(str::to_owned),
                "{replicas:?}"
            );
        }
    }

    #[test]
    fn recovered_groups_require_the_size_of_their_earlier_plan() {
        let table = [
            (recovered(1, Some(4)), true),
            (recovered(5, Some(4)), true),
            (recovered(1, Some(3)), false),
            (recovered(4, None), true),
            (recovered(5, None), false),
            (unplanned(5, OTHER_ID), true),
        ];
        for (replica, is_accepted) in table {
            let result = check_size_of_earlier_plan(&[&replica], &layout_of_four_groups());
            assert_eq!(result.is_ok(), is_accepted, "{replica:?}");
        }
    }
}
