//! Spreads the groups' bytes, and the requests to their leaders, over the nodes. `placing` evens out only the replica counts.
//!
//! Bytes are balanced by swapping two replicas, so the counts stay as they are. Requests are balanced by choosing another leader.
//! Two rules keep the plan from oscillating:
//!
//! - After a change, the target's load is still a margin below what the source had before.
//! - A change is made only if it qualifies in two consecutive checks.
//!
//! Before either, replicas leave a node whose disk is about to be full. Such a node receives none, and no move makes its target
//! one, so that cannot oscillate either.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft_adapters::PlanEdit;
use openraft_engine::Timestamp;

use super::zones::Zones;
use crate::cluster::inventory::Inventory;
use crate::host::group_info::GroupLoad;
use crate::plan::stored::rows::{self, GroupRow, NODE, NodeState, PIN, Pin};
use crate::plan::stored::view::PlanView;

/// The margin is the source's load divided by this.
const MARGIN_DIVISOR: u64 = 10;
/// A new replica is assumed to need this multiple of its size: for the snapshot, the state, and the database's own pages.
pub(crate) const COST_FACTOR: u64 = 3;
/// A group is moved to make space only if it takes at least its node's bytes divided by this, or the minimum shift.
const WORTHWHILE_SHARE_DIVISOR: u64 = 100;
/// After a replica has failed to arrive, its group and its target are left out of swaps for this long. Either may be the cause.
const FAILED_MOVE_BACKOFF: Duration = Duration::from_secs(24 * 3_600);

/// The minimum load that a change must shift. It is also the minimum margin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MinShift {
    pub(crate) bytes: u64,
    /// Per second.
    pub(crate) requests: u64,
}

impl Default for MinShift {
    fn default() -> Self {
        Self { bytes: 64 << 20, requests: 100 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// The replica of group `large` on node `full` swaps places with the replica of group `small` on node `free`.
    Swap { large: u64, full: u64, small: u64, free: u64 },
    /// The replica of `group` leaves node `full`, which is short of space, for node `free`.
    MakeSpace { group: u64, full: u64, free: u64 },
    /// `node` becomes the preferred leader of `group`.
    Lead { group: u64, node: u64 },
}

impl Change {
    /// The edits that record this change in the plan.
    pub(crate) fn edits(self, view: &PlanView) -> Vec<PlanEdit> {
        match self {
            Self::Swap { large, full, small, free } => {
                let moves = [move_edit(view, large, full, free), move_edit(view, small, free, full)];
                moves.into_iter().flatten().collect()
            }
            Self::MakeSpace { group, full, free } => move_edit(view, group, full, free).into_iter().collect(),
            Self::Lead { group, node } => {
                let pin = Pin { leader: Some(node), is_by_operator: false };
                vec![rows::write(&view.table, (PIN, group), &pin)]
            }
        }
    }
}

/// The edit that moves one replica. It fails if the target has started draining, or the group has been pinned meanwhile.
fn move_edit(view: &PlanView, group: u64, from: u64, to: u64) -> Option<PlanEdit> {
    let row = view.group(group)?.with_replica_moved(from, to);
    Some(
        view.set_group(group, &row).relying_on(&view.table, (NODE, to)).relying_on(&view.table, (PIN, group)),
    )
}

/// What the nodes have reported in one check.
#[derive(Clone, Default)]
pub(crate) struct Measured {
    /// By group.
    pub(crate) loads: BTreeMap<u64, GroupLoad>,
    /// The groups with a desired node whose replica is not working. They could not finish a move.
    pub(crate) impaired: BTreeSet<u64>,
    /// The members that did not answer.
    pub(crate) unavailable: BTreeSet<u64>,
    /// The space for moves, on the nodes that have reported it. The others are assumed to have enough.
    pub(crate) spare_bytes: BTreeMap<u64, u64>,
    /// The nodes whose replicas should move to others. They have no spare bytes.
    pub(crate) short_of_space: BTreeSet<u64>,
}

impl Measured {
    /// An inventory shows only which disks are full. The caller can add the free space of the others.
    pub(crate) fn of(view: &PlanView, inventory: &Inventory) -> Self {
        let mut working_replicas = BTreeSet::new();
        let mut spare_bytes = BTreeMap::new();
        for (&node, answer) in &inventory.answers {
            for held in answer.groups.iter().filter(|held| held.is_active_member()) {
                working_replicas.insert((held.info.group, node));
            }
            if answer.shortages.disk_bytes.is_some() {
                spare_bytes.insert(node, 0);
            }
        }

        let mut impaired = BTreeSet::new();
        for (group, row) in view.groups() {
            if row.wanted.iter().any(|node| !working_replicas.contains(&(group, *node))) {
                impaired.insert(group);
            }
        }
        Self {
            loads: inventory.loads(),
            impaired,
            unavailable: inventory.unavailable(),
            spare_bytes,
            ..Self::default()
        }
    }

    fn bytes(&self, group: u64) -> u64 {
        self.loads.get(&group).and_then(|load| load.bytes).unwrap_or(0)
    }

    fn footprint(&self, group: u64) -> u64 {
        self.loads.get(&group).and_then(GroupLoad::footprint).unwrap_or(0)
    }

    fn requests(&self, group: u64) -> u64 {
        self.loads.get(&group).map_or(0, |load| load.writes_per_s + load.reads_per_s)
    }

    /// Whether `node` has space for a new replica of this many `bytes`.
    fn has_space(&self, node: u64, bytes: u64) -> bool {
        self.spare_bytes.get(&node).is_none_or(|spare| *spare > bytes.saturating_mul(COST_FACTOR))
    }
}

/// A replica of `group` that did not arrive on `target`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FailedMove {
    group: u64,
    target: u64,
}

/// What one driver remembers from one check to the next.
#[derive(Default)]
pub(crate) struct Balancer {
    min_shift: MinShift,
    /// The best change in the previous check. It is made if it still qualifies in the next one.
    candidate: Option<Change>,
    /// The change that the previous check made.
    last_change: Option<Change>,
    /// When each failure was noticed.
    failed_moves: BTreeMap<FailedMove, Timestamp>,
}

impl Balancer {
    pub(crate) fn new(min_shift: MinShift) -> Self {
        // A change that shifts nothing is never worth making.
        let min_shift = MinShift { bytes: min_shift.bytes.max(1), requests: min_shift.requests.max(1) };
        Self { min_shift, ..Self::default() }
    }

    /// Call this if a check was skipped, so that the next change needs two new ones.
    pub(crate) fn forget_candidate(&mut self) {
        self.candidate = None;
    }

    /// Call this if the last change could not be written, so that it does not count as a failed move.
    pub(crate) fn forget_last_change(&mut self) {
        self.last_change = None;
    }

    /// The change to make now. All groups in `view` must be settled.
    pub(crate) fn decide(&mut self, view: &PlanView, measured: &Measured, now: Timestamp) -> Option<Change> {
        self.failed_moves.retain(|_, noticed| now.since(*noticed) < FAILED_MOVE_BACKOFF);
        match self.last_change.take() {
            Some(Change::Swap { large, full, small, free }) => {
                self.check_arrival(view, large, free, now);
                self.check_arrival(view, small, full, now);
            }
            Some(Change::MakeSpace { group, full, free }) => {
                // If the replica has left, `placing` may merely have passed it on to even out the counts.
                if view.group(group).is_some_and(|row| row.wanted.contains(&full)) {
                    self.check_arrival(view, group, free, now);
                }
            }
            Some(Change::Lead { .. }) | None => {}
        }

        let candidate = self.candidate.take();
        if loads_are_in_flux(view, measured) {
            return None;
        }
        let loads = NodeLoads::new(view, measured, &self.failed_moves, self.min_shift);
        if let Some(change) = candidate
            && loads.relief(change).is_some()
        {
            self.last_change = Some(change);
            return Some(change);
        }
        self.candidate = loads
            .best_move_for_space()
            .or_else(|| loads.best_swap())
            .or_else(|| loads.best_leader_transfer());
        None
    }

    /// Records a failed move if `group` no longer wants `node`. `placing` picks another target for a move that is stuck.
    fn check_arrival(&mut self, view: &PlanView, group: u64, node: u64, now: Timestamp) {
        if view.group(group).is_some_and(|row| !row.wanted.contains(&node)) {
            tracing::warn!(
                group,
                node,
                "a replica move did not complete: the balancer will not swap replicas of this group, \
                 or onto this node, for a day"
            );
            self.failed_moves.insert(FailedMove { group, target: node }, now);
        }
    }
}

/// Whether the loads are about to change anyway, because a node with replicas is silent or slots are moving.
fn loads_are_in_flux(view: &PlanView, measured: &Measured) -> bool {
    let has_silent_node =
        view.groups().flat_map(|(_, row)| row.wanted).any(|node| measured.unavailable.contains(&node));
    has_silent_node || view.layout.moves.as_ref().is_some_and(|moves| moves.are_under_way())
}

/// A group and its size. Sorts by size first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SizedGroup {
    bytes: u64,
    group: u64,
}

/// The movable groups on each node, from the smallest to the largest.
type GroupsByNode = BTreeMap<u64, Vec<SizedGroup>>;

/// A swap that qualifies. Offers are compared field by field, so the greater one relieves more, or has the emptier target.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SwapOffer {
    /// See [`relief`]. It is at least the minimum shift, which is never 0.
    relief: u64,
    target_bytes: Reverse<u64>,
    change: Change,
    /// The size of both groups together.
    copied_bytes: u64,
}

/// A leader transfer that qualifies. The greater offer relieves more, or has the less busy target.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LeaderOffer {
    relief: u64,
    target_requests: Reverse<u64>,
    change: Change,
}

/// The loads of the nodes in one check, and the changes that they allow.
struct NodeLoads<'a> {
    measured: &'a Measured,
    failed_moves: &'a BTreeMap<FailedMove, Timestamp>,
    min_shift: MinShift,
    /// The groups that the balancer may change.
    movable: BTreeMap<u64, GroupRow>,
    /// Each group's preferred leader. The actual one would be misleading, because a transfer takes minutes.
    leaders: BTreeMap<u64, u64>,
    zones: Zones,
    /// The size of all replicas, on each node that is up and answers.
    bytes: BTreeMap<u64, u64>,
    /// For each of those nodes, the requests per second to the groups that it leads.
    requests: BTreeMap<u64, u64>,
}

impl<'a> NodeLoads<'a> {
    fn new(
        view: &PlanView,
        measured: &'a Measured,
        failed_moves: &'a BTreeMap<FailedMove, Timestamp>,
        min_shift: MinShift,
    ) -> Self {
        let available_nodes = view.node_ids().filter(|node| {
            view.state_of(*node) == Some(NodeState::Up) && !measured.unavailable.contains(node)
        });
        let mut bytes: BTreeMap<u64, u64> = available_nodes.map(|node| (node, 0)).collect();
        let mut requests = bytes.clone();
        let mut leaders = BTreeMap::new();
        let mut movable = BTreeMap::new();
        let owned_slots = view.layout.slots.owners();
        for (group, row) in view.groups() {
            for node in &row.wanted {
                bytes.entry(*node).and_modify(|sum| *sum += measured.bytes(group));
            }
            if let Some(leader) = view.leader_of(group, &row) {
                requests.entry(leader).and_modify(|sum| *sum += measured.requests(group));
                leaders.insert(group, leader);
            }
            // A group without slots is about to be removed.
            let has_slots = owned_slots.get(&group).is_some_and(|slots| !slots.is_empty());
            let is_healthy = row.recovery.is_none() && !measured.impaired.contains(&group);
            if has_slots && is_healthy && !view.pin(group).is_by_operator {
                movable.insert(group, row);
            }
        }
        Self { measured, failed_moves, min_shift, movable, leaders, zones: Zones::of(view), bytes, requests }
    }

    /// By how much `change` lowers the higher load of its two nodes. `None` if it is not allowed, or gains too little.
    fn relief(&self, change: Change) -> Option<u64> {
        match change {
            Change::Swap { large, full, small, free } => {
                if !self.may_move(large, full, free) || !self.may_move(small, free, full) {
                    return None;
                }
                let shifted_bytes = self.measured.bytes(large).checked_sub(self.measured.bytes(small))?;
                relief(*self.bytes.get(&full)?, *self.bytes.get(&free)?, shifted_bytes, self.min_shift.bytes)
            }
            Change::MakeSpace { group, full, free } => {
                let freed_bytes = self.measured.footprint(group);
                let min_bytes =
                    self.min_shift.bytes.min(self.bytes.get(&full)? / WORTHWHILE_SHARE_DIVISOR).max(1);
                // A node that has not reported its space may be no better off.
                let is_target_known =
                    self.bytes.contains_key(&free) && self.measured.spare_bytes.contains_key(&free);
                let is_needed = self.measured.short_of_space.contains(&full) && freed_bytes >= min_bytes;
                if is_needed && is_target_known && self.may_move(group, full, free) {
                    Some(freed_bytes)
                } else {
                    None
                }
            }
            Change::Lead { group, node } => {
                let row = self.movable.get(&group)?;
                if !row.wanted.contains(&node) || !self.measured.has_space(node, 0) {
                    return None;
                }
                let leader_requests = *self.requests.get(self.leaders.get(&group)?)?;
                let target_requests = *self.requests.get(&node)?;
                relief(
                    leader_requests,
                    target_requests,
                    self.measured.requests(group),
                    self.min_shift.requests,
                )
            }
        }
    }

    fn may_move(&self, group: u64, from: u64, to: u64) -> bool {
        let Some(row) = self.movable.get(&group) else {
            return false;
        };
        if !row.wanted.contains(&from) || row.wanted.contains(&to) || row.declined.contains(&to) {
            return false;
        }
        // A full node may be behind in this group, and no other replica can leave until it has caught up.
        let short = &self.measured.short_of_space;
        if !short.contains(&from) && row.wanted.iter().any(|node| short.contains(node)) {
            return false;
        }
        let has_failed_recently =
            self.failed_moves.keys().any(|failed| failed.group == group || failed.target == to);
        if has_failed_recently || !self.measured.has_space(to, self.measured.footprint(group)) {
            return false;
        }
        let others = row.wanted.iter().filter(|node| **node != from);
        self.zones.crowding(to, others.clone()) <= self.zones.crowding(from, others)
    }

    /// The move that frees the most on a node that is short of space. It goes to the node with the most to spare.
    fn best_move_for_space(&self) -> Option<Change> {
        let mut offers = Vec::new();
        for (&group, row) in &self.movable {
            for &full in row.wanted.iter().filter(|node| self.measured.short_of_space.contains(node)) {
                for (&free, &spare_bytes) in &self.measured.spare_bytes {
                    let change = Change::MakeSpace { group, full, free };
                    offers.extend(self.relief(change).map(|freed_bytes| (freed_bytes, spare_bytes, change)));
                }
            }
        }
        offers.into_iter().max().map(|(.., change)| change)
    }

    /// The best swap for the fullest node that has one.
    fn best_swap(&self) -> Option<Change> {
        let mut groups_by_node = GroupsByNode::new();
        for (&group, row) in &self.movable {
            for &node in &row.wanted {
                groups_by_node
                    .entry(node)
                    .or_default()
                    .push(SizedGroup { bytes: self.measured.bytes(group), group });
            }
        }
        for groups in groups_by_node.values_mut() {
            groups.sort_unstable();
        }
        highest_load_first(&self.bytes).find_map(|full| self.best_swap_from(full, &groups_by_node))
    }

    /// Among the offers with at least three quarters of the greatest relief, this prefers those that copy the fewest whole
    /// bytes per byte of relief, and takes the greatest of them.
    fn best_swap_from(&self, full: u64, groups_by_node: &GroupsByNode) -> Option<Change> {
        let offers: Vec<SwapOffer> =
            self.bytes.keys().flat_map(|free| self.offers_between(full, *free, groups_by_node)).collect();
        let max_relief = offers.iter().map(|offer| offer.relief).max()?;
        let good_offers = offers.into_iter().filter(|offer| offer.relief >= max_relief / 4 * 3);
        let best = good_offers.max_by_key(|offer| (Reverse(offer.copied_bytes / offer.relief), *offer))?;
        Some(best.change)
    }

    /// For each group on `free`, the swaps with the two groups on `full` that come closest to the ideal shift.
    fn offers_between(&self, full: u64, free: u64, groups_by_node: &GroupsByNode) -> Vec<SwapOffer> {
        let Some(on_full) = groups_by_node.get(&full) else { return Vec::new() };
        let Some(on_free) = groups_by_node.get(&free) else { return Vec::new() };
        let full_bytes = self.bytes[&full];
        let free_bytes = self.bytes[&free];
        let min_bytes = self.min_shift.bytes;
        // Most pairs of nodes end here, which keeps a check short even with thousands of groups.
        if relief(full_bytes, free_bytes, min_bytes, min_bytes).is_none()
            || !can_shift(on_full, on_free, min_bytes)
        {
            return Vec::new();
        }

        // Half of the difference would make both nodes equal, but the target has to stay a margin below the source.
        let difference = full_bytes - free_bytes;
        let ideal_shift = (difference / 2).min(difference - margin(full_bytes, min_bytes));
        let large_groups: Vec<&SizedGroup> =
            on_full.iter().filter(|large| self.may_move(large.group, full, free)).collect();
        let small_groups = on_free.iter().filter(|small| self.may_move(small.group, free, full));

        let mut offers = Vec::new();
        for small in small_groups {
            let first_above_ideal =
                large_groups.partition_point(|large| large.bytes <= small.bytes + ideal_shift);
            for large in large_groups.iter().skip(first_above_ideal.saturating_sub(1)).take(2) {
                let Some(shift) = large.bytes.checked_sub(small.bytes) else { continue };
                let Some(relief) = relief(full_bytes, free_bytes, shift, min_bytes) else { continue };
                offers.push(SwapOffer {
                    relief,
                    target_bytes: Reverse(free_bytes),
                    change: Change::Swap { large: large.group, full, small: small.group, free },
                    copied_bytes: large.bytes + small.bytes,
                });
            }
        }
        offers
    }

    /// The best leader transfer for the busiest node that has one.
    fn best_leader_transfer(&self) -> Option<Change> {
        highest_load_first(&self.requests).find_map(|busy| self.best_leader_transfer_from(busy))
    }

    fn best_leader_transfer_from(&self, busy: u64) -> Option<Change> {
        let mut offers = Vec::new();
        for (&group, row) in &self.movable {
            if self.leaders.get(&group) != Some(&busy) {
                continue;
            }
            for &node in &row.wanted {
                let change = Change::Lead { group, node };
                if let Some(relief) = self.relief(change) {
                    offers.push(LeaderOffer {
                        relief,
                        target_requests: Reverse(self.requests[&node]),
                        change,
                    });
                }
            }
        }
        offers.into_iter().max().map(|offer| offer.change)
    }
}

/// Whether any swap between two sorted lists of groups would shift at least `min_bytes`.
fn can_shift(on_source: &[SizedGroup], on_target: &[SizedGroup], min_bytes: u64) -> bool {
    let Some(largest) = on_source.last() else { return false };
    let Some(smallest) = on_target.first() else { return false };
    largest.bytes >= smallest.bytes + min_bytes
}

/// The nodes in `loads`. Among equal loads, the lowest id comes first.
fn highest_load_first(loads: &BTreeMap<u64, u64>) -> impl Iterator<Item = u64> {
    let mut nodes: Vec<u64> = loads.keys().copied().collect();
    nodes.sort_by_key(|node| Reverse(loads[node]));
    nodes.into_iter()
}

/// How far the target of a change has to stay below the load that the source had.
fn margin(source_load: u64, min_shift: u64) -> u64 {
    min_shift.max(source_load / MARGIN_DIVISOR)
}

/// By how much the higher of two loads falls if `shift` moves from the source to the target.
///
/// `None` if `shift` is below `min_shift`, or the target would come within the margin of what the source had. `min_shift` must
/// not be 0. Then neither is the result, so callers may divide by it.
fn relief(source_load: u64, target_load: u64, shift: u64, min_shift: u64) -> Option<u64> {
    debug_assert!(min_shift > 0);
    let remaining_gap = source_load.checked_sub(target_load + shift)?;
    if shift < min_shift || remaining_gap < margin(source_load, min_shift) {
        return None;
    }
    Some(shift.min(remaining_gap))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shift_relieves_only_if_it_is_large_enough_and_leaves_the_margin() {
        // Each case is (source load, target load, shift, relief), with a minimum shift of 20.
        let table = [
            (1_000, 0, 19, None),
            (1_000, 0, 20, Some(20)),
            (1_000, 0, 500, Some(500)),
            (1_000, 0, 900, Some(100)),
            (1_000, 0, 901, None),
            (1_000, 800, 300, None),
            // A tenth of this source is below the minimum margin.
            (100, 50, 30, Some(20)),
            (100, 50, 31, None),
        ];
        for (source, target, shift, expected) in table {
            assert_eq!(relief(source, target, shift, 20), expected, "{source}, {target}, {shift}");
        }
    }

    #[test]
    fn a_shift_that_changes_nothing_is_no_relief_even_without_a_minimum() {
        let MinShift { bytes, requests } = Balancer::new(MinShift { bytes: 0, requests: 0 }).min_shift;
        for min_shift in [bytes, requests] {
            assert_eq!(relief(5, 0, 0, min_shift), None);
            assert_eq!(relief(5, 0, 5, min_shift), None);
            assert_eq!(relief(5, 0, min_shift, min_shift), Some(1));
        }
    }
}
