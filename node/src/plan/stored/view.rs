//! [`PlanView`]: the plan's rows together with the cluster's members.
//!
//! The rows cannot be interpreted without the members. A node's row and its claims name its store in group 0, and are
//! *void* while that store is not a member. So removing a node from the cluster invalidates all of them in one entry.
//!
//! A view may be stale. The edits that it builds are compare-and-set, and fail if their row has changed since.

use std::sync::Arc;

use openraft_adapters::{PlanEdit, PlanTable};
use openraft_engine::{ClusterId, ClusterVersion, StoreId};

use super::copying::{COPY, EarlyCopy, PROGRESS, Progress};
use super::layout::Layout;
use super::moves::Moves;
use super::rows::{
    self, GROUP, GroupRow, Members, NODE, NodeRow, NodeState, PIN, Pin, RECONCILED, SETTLING, Seat, Settling,
};

/// One node's snapshot of the plan.
#[derive(Clone)]
pub(crate) struct PlanView {
    /// Group 0's table.
    pub(crate) table: PlanTable,
    /// The decoded layout row of `table`.
    pub(crate) layout: Layout,
    /// Group 0's membership.
    pub(crate) members: Arc<Members>,
}

impl PlanView {
    /// Returns `None` if there is no plan.
    pub(crate) fn of(table: PlanTable, members: Arc<Members>) -> Option<Self> {
        let layout = Layout::of(&table)?;
        Some(Self { table, layout, members })
    }

    /// Whether neither the rows nor the members have changed. This is cheap, because it does not compare the rows' contents.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.table.is_same_as(&other.table) && self.members.log_id == other.members.log_id
    }
}

// Nodes.
impl PlanView {
    /// The members of the cluster, in ascending order.
    pub(crate) fn node_ids(&self) -> impl Iterator<Item = u64> {
        self.members.membership.nodes().keys().copied()
    }

    /// The store of `node` in group 0. `None` if it is not a member.
    pub(crate) fn store_of(&self, node: u64) -> Option<StoreId> {
        let member = self.members.membership.nodes().get(&node)?;
        Some(member.store_id)
    }

    /// The address of `node`. `None` if it is not a member.
    pub(crate) fn address_of(&self, node: u64) -> Option<&str> {
        let member = self.members.membership.nodes().get(&node)?;
        Some(&member.node.addr)
    }

    /// The row of `node`. `None` unless it is a member, and the row was written for its current store.
    pub(crate) fn node(&self, node: u64) -> Option<NodeRow> {
        self.last_row_of(node).filter(|row| Some(row.store) == self.store_of(node))
    }

    /// The row of `node`, even if it is void. A group may still name a node that the cluster has removed.
    pub(crate) fn last_row_of(&self, node: u64) -> Option<NodeRow> {
        rows::read(&self.table, (NODE, node))
    }

    pub(crate) fn state_of(&self, node: u64) -> Option<NodeState> {
        self.node(node).map(|row| row.state)
    }
}

// Groups and their replicas.
impl PlanView {
    /// The row of `group`. `None` until the driver has placed the group.
    pub(crate) fn group(&self, group: u64) -> Option<GroupRow> {
        rows::read(&self.table, (GROUP, group))
    }

    /// The layout's groups that have a row, in ascending order.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (u64, GroupRow)> {
        self.layout.groups().filter_map(|group| Some((group, self.group(group)?)))
    }

    /// The groups beyond the layout that have a row. They were removed, or are about to be added.
    pub(crate) fn former_groups(&self) -> impl Iterator<Item = u64> {
        let candidates = if self.layout.moves.is_some() {
            let rows = self.table.rows();
            let last_group = *self.layout.groups().end();
            let first_beyond = rows.partition_point(|row| row.key <= (GROUP, last_group));
            &rows[first_beyond..]
        } else {
            // The number of groups changes only in a plan whose slots can move.
            &[]
        };
        candidates.iter().map(|row| row.key).take_while(|(kind, _)| *kind == GROUP).map(|(_, group)| group)
    }

    /// The store that `node` has claimed in a group, unless that claim is void.
    pub(crate) fn claimed(&self, row: &GroupRow, node: u64) -> Option<StoreId> {
        let claim = row.claims.iter().find(|claim| claim.node == node)?;
        if self.store_of(node) == Some(claim.node_store) { Some(claim.store) } else { None }
    }

    /// The nodes with a valid claim, each with the claimed store. These are the cluster members that may have a replica.
    pub(crate) fn claimants(&self, row: &GroupRow) -> Vec<(u64, StoreId)> {
        let mut claimants = Vec::new();
        for claim in &row.claims {
            if let Some(store) = self.claimed(row, claim.node) {
                claimants.push((claim.node, store));
            }
        }
        claimants
    }

    /// The groups in which `node` has a valid claim, so that its replica is a member or may become one.
    pub(crate) fn groups_on(&self, node: u64) -> impl Iterator<Item = u64> {
        self.groups().filter(move |(_, row)| self.claimed(row, node).is_some()).map(|(group, _)| group)
    }

    /// Whether this member of a group is void: no valid claim names its store.
    pub(crate) fn is_void(&self, row: &GroupRow, seat: &Seat) -> bool {
        self.claimed(row, seat.node) != Some(seat.store)
    }

    /// Whether `node` is a voter of the group, with the store that it has claimed.
    pub(crate) fn is_in_place(&self, row: &GroupRow, node: u64) -> bool {
        row.seat(node).is_some_and(|seat| seat.votes && !self.is_void(row, seat))
    }

    /// The group's voters and learners, except void ones.
    pub(crate) fn holders(&self, row: &GroupRow) -> Vec<u64> {
        row.seats.iter().filter(|seat| !self.is_void(row, seat)).map(|seat| seat.node).collect()
    }

    /// The voters of `group`, except void ones.
    pub(crate) fn voters(&self, group: u64) -> Vec<u64> {
        let row = self.group(group).unwrap_or_default();
        self.holders(&row).into_iter().filter(|node| self.is_in_place(&row, *node)).collect()
    }

    /// The [holders](Self::holders) in the order in which requests try them: voters before learners, and within each kind
    /// the preferred leader first.
    pub(crate) fn holders_by_preference(&self, group: u64, row: &GroupRow) -> Vec<u64> {
        let preferred_leader = self.leader_of(group, row);
        let mut holders = self.holders(row);
        holders.sort_by_key(|&node| {
            let is_voter = self.is_in_place(row, node);
            let is_preferred = Some(node) == preferred_leader;
            // `false` sorts first.
            (!is_voter, !is_preferred)
        });
        holders
    }

    /// Whether `cluster` may create the group, as long as it is incomplete.
    pub(crate) fn may_create(&self, row: &GroupRow, cluster: ClusterId) -> bool {
        self.layout.begun_by == Some(cluster) || row.emptied_by == Some(cluster)
    }

    /// Whether the group is complete, has all wanted nodes as voters, and has no other members.
    pub(crate) fn is_settled(&self, row: &GroupRow) -> bool {
        row.is_complete()
            && row.seats.len() == row.wanted.len()
            && row.wanted.iter().all(|node| self.is_in_place(row, *node))
    }

    pub(crate) fn pin(&self, group: u64) -> Pin {
        rows::read(&self.table, (PIN, group)).unwrap_or_default()
    }

    /// The node that should lead the group: the pinned one if it is a member, and otherwise the default choice.
    pub(crate) fn leader_of(&self, group: u64, row: &GroupRow) -> Option<u64> {
        if let Some(pinned) = self.pin(group).leader
            && row.seat(pinned).is_some()
        {
            return Some(pinned);
        }
        let members = row.seats.iter().map(|seat| seat.node).collect();
        openraft_multi::preferred_leader(group, &members)
    }
}

// Slots.
impl PlanView {
    pub(crate) fn settling(&self, group: u64) -> Option<Settling> {
        rows::read(&self.table, (SETTLING, group))
    }

    /// The state of slot moves, if the plan's slot assignment is valid in `cluster`.
    pub(crate) fn agreed_moves(&self, cluster: Option<ClusterId>) -> Option<&Moves> {
        let cluster = cluster?;
        self.layout.moves.as_ref().filter(|moves| moves.agreed_in == Some(cluster))
    }

    /// Whether `group` has learned its slots under its current id.
    pub(crate) fn is_reconciled(&self, group: u64) -> bool {
        let Some(reconciled_id) = rows::read::<ClusterId>(&self.table, (RECONCILED, group)) else {
            return false;
        };
        self.group(group).is_some_and(|row| row.id() == Some(reconciled_id))
    }

    /// Whether `group` refuses requests for its slots until the driver has reconciled it.
    pub(crate) fn awaits_slots(&self, group: u64, cluster: Option<ClusterId>) -> bool {
        let Some(moves) = &self.layout.moves else { return false };
        let was_agreed_in_another_cluster = moves.agreed_in.is_some() && moves.agreed_in != cluster;
        if was_agreed_in_another_cluster {
            return true;
        }
        // Until the first move, a group that was never reconciled keeps serving the slots that it started with.
        let must_be_reconciled = moves.epoch > 0 || self.table.get((RECONCILED, group)).is_some();
        must_be_reconciled && !self.is_reconciled(group)
    }

    /// Whether the cluster version supports early copies, which let slots of any size move.
    pub(crate) fn copies_early(&self) -> bool {
        self.members.membership.version() >= ClusterVersion::LARGE_SLOTS
    }

    /// Whether the cluster has reached the version at which rows are deleted in slices. Its groups may not have yet.
    pub(crate) fn deletes_in_slices(&self) -> bool {
        self.members.membership.version() >= ClusterVersion::SLICED_DELETION
    }

    pub(crate) fn early_copy(&self) -> Option<EarlyCopy> {
        rows::read(&self.table, COPY)
    }

    /// The progress towards the current goal. `None` if the stored progress belongs to an earlier goal or request.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let moves = self.layout.moves.as_ref()?;
        let goal = moves.goal?;
        let progress: Progress = rows::read(&self.table, PROGRESS)?;
        if progress.of == (moves.orders, goal) { Some(progress) } else { None }
    }
}

// Edits. Each has no effect if its row has changed since this view.
impl PlanView {
    pub(crate) fn set_layout(&self, layout: &Layout) -> PlanEdit {
        layout.edit(&self.table)
    }

    pub(crate) fn set_group(&self, group: u64, row: &GroupRow) -> PlanEdit {
        rows::write(&self.table, (GROUP, group), row)
    }

    pub(crate) fn set_node(&self, node: u64, row: &NodeRow) -> PlanEdit {
        rows::write(&self.table, (NODE, node), row)
    }
}
