//! `View`: the plan, with the members of the cluster, which decide what in it still counts.

use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::{PlanEdit, PlanTable};
use openraft_client::{Consistency, WriteError};
use openraft_engine::{ClusterId, LogId, LogIdOptionExt, StoreId};

use super::Planning;
use super::rows::{self, GROUP, GroupRow, Layout, Members, NODE, NodeRow, NodeState, Seat};
use crate::base::message::LeaderRequest;
use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::request::submit;

/// The size of the edits in one entry. An order of this size is read by every node.
const ENTRY_BYTES: u64 = 32 << 10;

#[derive(Clone)]
pub(super) struct View {
    pub(super) table: PlanTable,
    pub(super) layout: Layout,
    pub(super) members: Arc<Members>,
}

impl View {
    /// `None` if there is no plan.
    pub(super) fn of(table: PlanTable, members: Arc<Members>) -> Option<Self> {
        Some(Self { layout: Layout::of(&table)?, table, members })
    }

    /// Whether neither the rows nor the members have changed. This compares no rows.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.table.is_same_as(&other.table) && self.members.log_id == other.members.log_id
    }

    /// The numbers beyond the layout that have a row: of groups that were removed, or are about to be added.
    pub(super) fn former_groups(&self) -> impl Iterator<Item = u64> {
        let (rows, last) = (self.table.rows(), *self.layout.groups().end());
        let beyond = rows[rows.partition_point(|row| row.key <= (GROUP, last))..].iter();
        beyond.take_while(|row| row.key.0 == GROUP && self.layout.moves.is_some()).map(|row| row.key.1)
    }

    /// `None` until the driver has placed it.
    pub(super) fn group(&self, group: u64) -> Option<GroupRow> {
        rows::read(&self.table, (GROUP, group))
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (u64, GroupRow)> {
        self.layout.groups().filter_map(|group| Some((group, self.group(group)?)))
    }

    pub(super) fn node_ids(&self) -> impl Iterator<Item = u64> {
        self.members.membership.nodes().keys().copied()
    }

    /// The store of a member of the cluster, in the group 0.
    pub(super) fn store_of(&self, node: u64) -> Option<StoreId> {
        Some(self.members.membership.nodes().get(&node)?.store_id)
    }

    pub(super) fn address_of(&self, node: u64) -> Option<&str> {
        Some(&self.members.membership.nodes().get(&node)?.node.addr)
    }

    /// `None` unless the node is a member and has written its row.
    pub(super) fn node(&self, node: u64) -> Option<NodeRow> {
        rows::read(&self.table, (NODE, node)).filter(|row: &NodeRow| Some(row.store) == self.store_of(node))
    }

    pub(super) fn state_of(&self, node: u64) -> Option<NodeState> {
        self.node(node).map(|row| row.state)
    }

    /// The store that `node` has claimed in a group, unless that claim is void.
    pub(super) fn claimed(&self, row: &GroupRow, node: u64) -> Option<StoreId> {
        let claim = row.claims.iter().find(|claim| claim.node == node)?;
        (Some(claim.node_store) == self.store_of(node)).then_some(claim.store)
    }

    /// Whether no member of the cluster stands for this member of a group.
    pub(super) fn is_void(&self, row: &GroupRow, seat: &Seat) -> bool {
        self.claimed(row, seat.node) != Some(seat.store)
    }

    /// Whether `node` votes in the group with the store that it has claimed.
    pub(super) fn is_in_place(&self, row: &GroupRow, node: u64) -> bool {
        row.seat(node).is_some_and(|seat| seat.votes && !self.is_void(row, seat))
    }

    /// The members of the cluster that are members of the group.
    pub(super) fn holders(&self, row: &GroupRow) -> Vec<u64> {
        row.seats.iter().filter(|seat| !self.is_void(row, seat)).map(|seat| seat.node).collect()
    }

    /// The members of the cluster that vote in `group`.
    pub(super) fn voters(&self, group: u64) -> Vec<u64> {
        let row = self.group(group).unwrap_or_default();
        self.holders(&row).into_iter().filter(|node| self.is_in_place(&row, *node)).collect()
    }

    /// The holders in the order in which they are asked: voters first, and among them the one that should lead.
    pub(super) fn holders_in_order(&self, group: u64, row: &GroupRow) -> Vec<u64> {
        let (mut holders, first) = (self.holders(row), self.leader_of(group, row));
        holders.sort_by_key(|node| (!self.is_in_place(row, *node), Some(*node) != first));
        holders
    }

    /// Whether `cluster` may create the group while it is not complete.
    pub(super) fn may_create(&self, row: &GroupRow, cluster: ClusterId) -> bool {
        self.layout.begun_by == Some(cluster) || row.emptied_by == Some(cluster)
    }

    /// The members of the cluster that may have a replica, each with its store.
    pub(super) fn claimants(&self, row: &GroupRow) -> Vec<(u64, StoreId)> {
        row.claims.iter().filter_map(|claim| Some((claim.node, self.claimed(row, claim.node)?))).collect()
    }

    /// The last row of a node, also if the cluster has removed it and a group still names it.
    pub(super) fn last_row_of(&self, node: u64) -> Option<NodeRow> {
        rows::read(&self.table, (NODE, node))
    }

    /// Whether the group has the wanted nodes as voters, and no other members.
    pub(super) fn is_settled(&self, row: &GroupRow) -> bool {
        row.is_complete()
            && row.seats.len() == row.wanted.len()
            && row.wanted.iter().all(|node| self.is_in_place(row, *node))
    }

    /// The groups in which a replica of `node` is a member, or may become one.
    pub(super) fn groups_on(&self, node: u64) -> impl Iterator<Item = u64> {
        self.groups().filter(move |(_, row)| self.claimed(row, node).is_some()).map(|(group, _)| group)
    }

    pub(super) fn set_layout(&self, layout: &Layout) -> PlanEdit {
        layout.edit(&self.table)
    }

    pub(super) fn set_group(&self, group: u64, row: &GroupRow) -> PlanEdit {
        rows::write(&self.table, (GROUP, group), row)
    }

    pub(super) fn set_node(&self, node: u64, row: &NodeRow) -> PlanEdit {
        rows::write(&self.table, (NODE, node), row)
    }
}

impl Planning {
    /// What `node` has applied. It may be old, and its members may not fit it: use it only as a hint.
    pub(super) fn present_view(&self, node: &Replica) -> Option<View> {
        View::of(self.tables.table(0), node.raft.metrics().membership)
    }

    /// A plan with all that was committed before the call. Its members are committed, and not older than its rows.
    /// So a claim that is void in it was made by a node that the cluster has removed since.
    pub(super) async fn confirmed_view(&self, node: &Replica) -> Result<Option<View>, String> {
        let read = node.confirmed(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
        let table = self.tables.table(0);
        let end = table.rows().iter().map(|row| row.generation + 1).fold(read.next_index(), u64::max);
        let is_new = |m: &Metrics| m.applied.next_index() >= end && m.membership.log_id <= m.committed;
        let within = Duration::from_millis(node.host.config.read_timeout_ms);
        match node.host.env.timeout(within, node.raft.wait_for(is_new)).await {
            Ok(Some(metrics)) => Ok(View::of(table, metrics.membership)),
            _ => Err("a cluster membership change is in progress".to_owned()),
        }
    }
}

/// Has the leader write `edits`. A later [confirmed view](Planning::confirmed_view) shows which have taken effect.
pub(super) async fn submit(node: &Replica, edits: Vec<PlanEdit>) -> Result<(), WriteError> {
    let limit = ENTRY_BYTES.min(node.host.config.max_proposal_bytes / 2);
    let mut edits = edits.into_iter().peekable();
    while let Some(first) = edits.next() {
        let (mut bytes, mut some) = (first.encoded_size(), vec![first]);
        while let Some(next) = edits.next_if(|next| bytes + next.encoded_size() <= limit) {
            bytes += next.encoded_size();
            some.push(next);
        }
        let _: LogId<u64> = submit::request(node, LeaderRequest::ChangePlan(some)).await?;
    }
    Ok(())
}
