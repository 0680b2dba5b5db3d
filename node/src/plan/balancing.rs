//! Spreads the bytes of the groups, and the requests to their leaders, over the nodes. `placing` evens out only the counts.
//!
//! Two replicas change places, so the counts stay. Each change narrows the gap between two nodes by a margin, and must be right at
//! two looks in a row. So the plan does not swing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::PlanEdit;
use openraft_engine::ClusterVersion;

use super::Planning;
use super::pins::Pin;
use super::rows::{self, GroupRow, NODE, NodeState, PIN};
use super::view::{View, submit};
use crate::cluster::inventory::{self, INVENTORY_WITHIN};
use crate::host::group_info::GroupLoad;
use crate::host::replica::Replica;

const LOOKS_EVERY: Duration = Duration::from_secs(60);
/// A change must relieve the fullest or busiest node of this part of its load, and of the least amounts below.
const MARGIN_ONE_IN: u64 = 10;
const LEAST_BYTES: u64 = 64 << 20;
const LEAST_REQUESTS: u64 = 100;
/// So many of the smallest groups of a node are tried in exchange.
const CANDIDATES: usize = 32;

pub(super) type Loads = BTreeMap<u64, GroupLoad>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The replica of `large` on `full` and that of `small` on `free` change places.
    Swap {
        large: u64,
        full: u64,
        small: u64,
        free: u64,
    },
    Lead {
        group: u64,
        node: u64,
    },
}

/// Runs while this node leads the group 0, and never returns.
pub(super) async fn run(node: &Replica, planning: &Planning) {
    let mut before = None;
    loop {
        node.host.env.sleep(LOOKS_EVERY).await;
        let found = look(node, planning).await;
        let change = found.as_ref().map(|(_, change)| *change);
        if let Some((view, change)) = found.filter(|_| before == change) {
            tracing::info!(?change, "the plan evens out the load of the nodes");
            // If this fails, a later look finds the same.
            let _ = submit(node, change.edits(&view)).await;
        }
        before = change;
    }
}

async fn look(node: &Replica, planning: &Planning) -> Option<(View, Change)> {
    let is_calm = |view: &View| {
        view.members.membership.version() >= ClusterVersion::SLOTS
            && view.groups().all(|(_, row)| view.is_settled(&row))
    };
    planning.present_view(node).filter(is_calm)?;
    let inventory =
        Some(inventory::take(node, None, INVENTORY_WITHIN).await).filter(|it| it.unheard().is_empty())?;
    let view = planning.confirmed_view(node).await.ok()?.filter(is_calm)?;
    let full = inventory
        .answers
        .iter()
        .filter(|(_, it)| it.shortages.disk_bytes.is_some())
        .map(|(id, _)| *id)
        .collect();
    decide(&view, &inventory.loads(), &full).map(|change| (view, change))
}

/// `full` are the nodes that take no replica.
pub(super) fn decide(view: &View, loads: &Loads, full: &BTreeSet<u64>) -> Option<Change> {
    let rows: BTreeMap<u64, GroupRow> = view.groups().collect();
    swap(view, &rows, loads, full).or_else(|| lead(view, &rows, loads))
}

/// By how much the greater of two loads falls if `amount` goes from the first to the second. `None` if that is too little.
fn relief(from: u64, to: u64, amount: u64, least: u64) -> Option<u64> {
    Some(amount.min(from.checked_sub(to + amount)?))
        .filter(|relief| *relief >= least.max(from / MARGIN_ONE_IN))
}

fn per_node(view: &View, amounts: impl Iterator<Item = (u64, u64)>) -> BTreeMap<u64, u64> {
    let mut sums: BTreeMap<u64, u64> = view
        .node_ids()
        .filter(|node| view.state_of(*node) == Some(NodeState::Up))
        .map(|node| (node, 0))
        .collect();
    amounts.for_each(|(node, amount)| _ = sums.entry(node).and_modify(|sum| *sum += amount));
    sums
}

fn swap(
    view: &View,
    rows: &BTreeMap<u64, GroupRow>,
    loads: &Loads,
    no_room: &BTreeSet<u64>,
) -> Option<Change> {
    let bytes = |group: u64| loads.get(&group).and_then(|load| load.bytes).unwrap_or(0);
    let sums = per_node(
        view,
        rows.iter().flat_map(|(group, row)| row.wanted.iter().map(|node| (*node, bytes(*group)))),
    );
    let (&full, &most) = sums.iter().max_by_key(|(_, sum)| **sum).filter(|(_, most)| **most > LEAST_BYTES)?;
    let zones: BTreeMap<u64, String> =
        sums.keys().filter_map(|node| Some((*node, view.node(*node)?.zone?))).collect();
    let movable = |from: u64, to: u64| {
        let crowding = |row: &GroupRow, node: u64| {
            row.wanted
                .iter()
                .filter(|other| {
                    **other != from && zones.contains_key(&node) && zones.get(other) == zones.get(&node)
                })
                .count()
        };
        let may_go = |(group, row): &(&u64, &GroupRow)| {
            let fits = row.wanted.contains(&from) && !row.wanted.contains(&to) && !row.declined.contains(&to);
            fits && crowding(row, to) <= crowding(row, from) && !view.pin(**group).is_by_operator
        };
        let mut groups: Vec<u64> = rows.iter().filter(may_go).map(|(group, _)| *group).collect();
        groups.sort_by_key(|group| bytes(*group));
        groups
    };
    let mut best = None;
    for (&free, &has) in sums.iter().filter(|(node, _)| !no_room.contains(node) && !no_room.contains(&full)) {
        let larger = movable(full, free);
        for small in movable(free, full).into_iter().take(CANDIDATES) {
            let gain = |large: &u64| {
                Some((
                    relief(most, has, bytes(*large).checked_sub(bytes(small))?, LEAST_BYTES)?,
                    *large,
                    small,
                    free,
                ))
            };
            best = best.max(larger.iter().filter_map(gain).max());
        }
    }
    best.map(|(_, large, small, free)| Change::Swap { large, full, small, free })
}

/// It counts the leaders that the groups should have, because a handover takes minutes.
fn lead(view: &View, rows: &BTreeMap<u64, GroupRow>, loads: &Loads) -> Option<Change> {
    let requests = |group: u64| loads.get(&group).map_or(0, |load| load.writes_per_s + load.reads_per_s);
    let leaders: BTreeMap<u64, u64> =
        rows.iter().filter_map(|(group, row)| Some((*group, view.leader_of(*group, row)?))).collect();
    let sums = per_node(view, leaders.iter().map(|(group, node)| (*node, requests(*group))));
    let (&busy, &most) = sums.iter().max_by_key(|(_, sum)| **sum)?;
    let movable = leaders.iter().filter(|(group, node)| **node == busy && !view.pin(**group).is_by_operator);
    let choices = movable.flat_map(|(group, _)| rows[group].wanted.iter().map(|node| (*group, *node)));
    let gain = |(group, node): (u64, u64)| {
        Some((relief(most, *sums.get(&node)?, requests(group), LEAST_REQUESTS)?, group, node))
    };
    choices.filter_map(gain).max().map(|(_, group, node)| Change::Lead { group, node })
}

impl Change {
    pub(super) fn edits(self, view: &View) -> Vec<PlanEdit> {
        let moved = |group: u64, from: u64, to: u64| {
            let edit = view.set_group(group, &view.group(group)?.with_replica_moved(from, to));
            Some(edit.relying_on(&view.table, (NODE, to)).relying_on(&view.table, (PIN, group)))
        };
        match self {
            Self::Swap { large, full, small, free } => {
                moved(large, full, free).into_iter().chain(moved(small, free, full)).collect()
            }
            Self::Lead { group, node } => vec![rows::write(
                &view.table,
                (PIN, group),
                &Pin { leader: Some(node), is_by_operator: false },
            )],
        }
    }
}
