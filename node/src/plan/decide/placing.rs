//! Decides which nodes each group should be on. The result is a pure function of the plan and what the driver has observed.
//!
//! One pass places new groups, then repairs groups that need another node, and rebalances only if no repair is waiting.
//!
//! Invariants:
//!
//! - A complete group is never created again, even if all its replicas are gone, unless an operator lets it restart empty.
//! - A pass changes at most one desired node of a complete group, and none while a viable successor is still joining.
//! - A node is replaced for being dead only while no other node that a group needs is silent.
//! - Every edit fails if the row of one of the group's desired nodes has changed, so a draining node gets no new replica.

use std::collections::{BTreeMap, BTreeSet};

use openraft_adapters::PlanEdit;
use openraft_engine::ClusterId;
use openraft_multi::preferred_leader;

use super::blockers::Blockers;
use super::recovery;
use super::silence::{Presence, Presences};
use super::zones::Zones;
use crate::plan::stored::rows::{GROUP, GroupRow, NODE, NodeState, Stage};
use crate::plan::stored::view::PlanView;

/// How many replicas may move to one node at a time, and how many may move away from one that answers.
pub(crate) const MOVES_PER_NODE: usize = 4;

/// The edits that bring the plan closer to the desired placement.
pub(crate) fn decide(
    view: &PlanView,
    presences: &Presences,
    blockers: &Blockers,
    cluster: ClusterId,
) -> Vec<PlanEdit> {
    let mut recovering = BTreeMap::new();
    let mut rows = BTreeMap::new();
    for (group, row) in view.groups() {
        if row.recovery_in(cluster).is_some() {
            recovering.insert(group, row);
        } else if can_be_placed(view, &row, cluster) {
            rows.insert(group, row);
        }
    }
    let mut placer = Placer::new(view, presences, blockers, &rows);

    for (group, row) in recovering {
        if let Some(emptied) = recovery::steps::emptied(view, &row, cluster) {
            placer.write_row(group, &emptied);
        }
    }

    for group in view.layout.groups() {
        if let Some(row) = rows.get(&group) {
            placer.place_incomplete(group, row);
        } else if view.layout.begun_by == Some(cluster) && view.table.get((GROUP, group)).is_none() {
            placer.place_incomplete(group, &GroupRow::default());
        }
    }

    // From here on, `rows` has the complete groups that this pass has not changed.
    rows.retain(|_, row| row.is_complete());
    for reason in [Reason::Lost, Reason::Missing, Reason::Drained] {
        rows.retain(|group, row| {
            let is_changed = placer.repair(*group, row, reason);
            !is_changed
        });
    }

    if !placer.has_waiting_repair && placer.silent.is_empty() {
        for (&group, row) in &rows {
            if view.is_settled(row) && !view.pin(group).is_by_operator {
                placer.rebalance(group, row);
            }
        }
    }
    placer.edits
}

/// The nodes that each new group would get if the plan grew to `groups` now.
///
/// A group that would have to wait for more nodes gets some that are `full`, because those must then make space for it.
pub(crate) fn preview(
    view: &PlanView,
    answering: &BTreeSet<u64>,
    full: BTreeSet<u64>,
    groups: u16,
) -> BTreeMap<u64, Vec<u64>> {
    let nodes = answering.iter().map(|node| (*node, Presence::Answers)).collect();
    let presences = Presences { nodes, are_known: true };
    let blockers = Blockers { full, ..Blockers::default() };
    let mut placer = Placer::new(view, &presences, &blockers, &view.groups().collect());

    let mut placed = BTreeMap::new();
    for group in view.layout.groups().end() + 1..=u64::from(groups) {
        let mut row = GroupRow::default();
        while placer.lacks_replicas(&row) {
            let others = placer.targets.iter().copied().filter(|node| !row.wanted.contains(node));
            let eligible = placer.best_target(group, &row.wanted, placer.eligible_targets(&row));
            let Some(node) = eligible.or_else(|| placer.best_target(group, &row.wanted, others)) else {
                break;
            };
            row.wanted.push(node);
            placer.load_mut(node).replicas += 1;
        }
        placed.insert(group, row.wanted);
    }
    placed
}

fn can_be_placed(view: &PlanView, row: &GroupRow, cluster: ClusterId) -> bool {
    if row.is_complete() {
        // If no member of the cluster has a replica, a new node would have nobody to join.
        !view.holders(row).is_empty()
    } else {
        view.may_create(row, cluster)
    }
}

/// Why a group needs another node, from the most urgent reason to the least.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// A desired node is gone, or cannot host its replica.
    Lost,
    /// The group has fewer desired nodes than the plan's replica count.
    Missing,
    /// A desired node is draining, and still answers.
    Drained,
}

/// The replicas of one node, including the effect of the edits in this pass.
#[derive(Clone, Copy, Default)]
struct Load {
    /// How many groups want the node.
    replicas: usize,
    /// How many replicas are moving to the node.
    incoming: usize,
    /// How many replicas are moving away from the node.
    outgoing: usize,
}

/// How suitable a node is for a new replica. Ranks are compared field by field, and the lowest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TargetRank {
    /// How many of the group's other replicas are in the node's zone.
    crowding: usize,
    is_at_move_limit: bool,
    replicas: usize,
    tie_breaker: u64,
}

/// A move that improves the balance. Moves are compared field by field, and the greatest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BalancingMove {
    /// How many fewer replicas of the group share a zone with the moved one.
    zone_gain: usize,
    /// How many more replicas the source has before the move than the target has after it.
    replica_gain: usize,
    from: u64,
    to: u64,
}

/// The state of one pass.
struct Placer<'a> {
    view: &'a PlanView,
    presences: &'a Presences,
    blockers: &'a Blockers,
    zones: Zones,
    /// The nodes that may receive replicas: they are up, and answer.
    targets: BTreeSet<u64>,
    /// The nodes that are draining or drained.
    draining: BTreeSet<u64>,
    /// The members that do not answer and are not draining, and that a group still needs.
    silent: BTreeSet<u64>,
    loads: BTreeMap<u64, Load>,
    /// Whether a repair has to wait until other moves have finished.
    has_waiting_repair: bool,
    edits: Vec<PlanEdit>,
}

impl<'a> Placer<'a> {
    fn new(
        view: &'a PlanView,
        presences: &'a Presences,
        blockers: &'a Blockers,
        rows: &BTreeMap<u64, GroupRow>,
    ) -> Self {
        let mut targets = BTreeSet::new();
        let mut draining = BTreeSet::new();
        for node in view.node_ids() {
            match view.state_of(node) {
                Some(NodeState::Up) if presences.answers(node) => {
                    targets.insert(node);
                }
                Some(NodeState::Draining | NodeState::Drained) => {
                    draining.insert(node);
                }
                Some(NodeState::Up) | None => {}
            }
        }
        let mut placer = Self {
            view,
            presences,
            blockers,
            zones: Zones::of(view),
            targets,
            draining,
            silent: BTreeSet::new(),
            loads: BTreeMap::new(),
            has_waiting_repair: false,
            edits: Vec::new(),
        };
        for row in rows.values() {
            placer.record_silent_nodes(row);
            placer.record_loads(row);
        }
        placer
    }

    fn record_silent_nodes(&mut self, row: &GroupRow) {
        let view = self.view;
        for node in row.wanted.iter().copied().chain(view.holders(row)) {
            let is_silent = matches!(self.presences.of(node), Presence::Silent | Presence::Dead);
            if is_silent && !self.draining.contains(&node) {
                self.silent.insert(node);
            }
        }
    }

    fn record_loads(&mut self, row: &GroupRow) {
        for &node in &row.wanted {
            self.load_mut(node).replicas += 1;
        }
        // A group without a majority cannot finish its move, and must not hold up the moves of other groups.
        if !row.is_complete() || !self.has_majority(row) {
            return;
        }
        for &node in &row.wanted {
            if !self.view.is_in_place(row, node) {
                self.load_mut(node).incoming += 1;
            }
        }
        for seat in &row.seats {
            if !row.wanted.contains(&seat.node) {
                self.load_mut(seat.node).outgoing += 1;
            }
        }
    }

    fn has_majority(&self, row: &GroupRow) -> bool {
        let voters = row.seats.iter().filter(|seat| seat.votes);
        let answering =
            voters.clone().filter(|seat| !self.view.is_void(row, seat) && self.presences.answers(seat.node));
        2 * answering.count() > voters.count()
    }

    fn load(&self, node: u64) -> Load {
        self.loads.get(&node).copied().unwrap_or_default()
    }

    fn load_mut(&mut self, node: u64) -> &mut Load {
        self.loads.entry(node).or_default()
    }

    fn can_receive(&self, node: u64) -> bool {
        self.load(node).incoming < MOVES_PER_NODE
    }

    fn can_release(&self, node: u64) -> bool {
        self.load(node).outgoing < MOVES_PER_NODE
    }

    fn lacks_replicas(&self, row: &GroupRow) -> bool {
        row.wanted.len() < usize::from(self.view.layout.replicas)
    }

    /// Why the desired `node` has to be replaced in this group, if it does.
    fn reason_to_leave(&self, row: &GroupRow, node: u64) -> Option<Reason> {
        let cannot_arrive = self.blockers.blocks(row.id(), node) && !self.view.is_in_place(row, node);
        if cannot_arrive || row.declined.contains(&node) {
            return Some(Reason::Lost);
        }
        if self.draining.contains(&node) {
            return Some(if self.presences.answers(node) { Reason::Drained } else { Reason::Lost });
        }
        match self.presences.of(node) {
            Presence::Removed => Some(Reason::Lost),
            // Several silent nodes are more likely a broken network than several dead machines.
            Presence::Dead if self.silent.len() == 1 => Some(Reason::Lost),
            Presence::Dead | Presence::Silent | Presence::JustRemoved | Presence::Answers => None,
        }
    }

    /// The nodes that could get a new replica of the group.
    fn eligible_targets(&self, row: &GroupRow) -> impl Iterator<Item = u64> {
        self.targets.iter().copied().filter(|node| {
            !row.wanted.contains(node)
                && !row.declined.contains(node)
                && !self.blockers.blocks(row.id(), *node)
        })
    }

    /// The best of the `candidates` for a replica of `group`, whose other replicas are on `others`.
    ///
    /// The result may be at its move limit. A group waits for such a node rather than take one in a more crowded zone.
    fn best_target(&self, group: u64, others: &[u64], candidates: impl Iterator<Item = u64>) -> Option<u64> {
        candidates.min_by_key(|&node| TargetRank {
            crowding: self.zones.crowding(node, others),
            is_at_move_limit: !self.can_receive(node),
            replicas: self.load(node).replicas,
            tie_breaker: tie_breaker(group, node),
        })
    }

    /// Places a new group, or restarts one that has lost a node before it became complete. Does nothing for any other group.
    fn place_incomplete(&mut self, group: u64, stored: &GroupRow) {
        let is_unplaced = stored.stage == Stage::Planned && stored.wanted.is_empty();
        let mut row = if is_unplaced && self.presences.are_known {
            stored.clone()
        } else if !stored.is_complete() && self.has_lost_a_node(stored) {
            stored.restarted()
        } else {
            return;
        };
        debug_assert_eq!(row.stage, Stage::Planned, "group {group} is placed although it exists: {row:?}");

        for node in std::mem::take(&mut row.wanted) {
            if self.reason_to_leave(&row, node).is_some() {
                self.load_mut(node).replicas -= 1;
            } else {
                row.wanted.push(node);
            }
        }
        while self.lacks_replicas(&row) {
            let Some(node) = self.best_target(group, &row.wanted, self.eligible_targets(&row)) else { break };
            row.wanted.push(node);
            self.load_mut(node).replicas += 1;
        }

        // The first desired node creates the group, so that should be its preferred leader.
        let Some(creator) = preferred_leader(group, &row.wanted.iter().copied().collect()) else {
            return;
        };
        row.wanted.sort_by_key(|node| *node != creator);
        self.write_row(group, &row);
    }

    fn has_lost_a_node(&self, row: &GroupRow) -> bool {
        row.wanted.iter().any(|node| self.reason_to_leave(row, *node).is_some())
            || row.seats.iter().any(|seat| self.view.is_void(row, seat))
    }

    /// Gives a complete group another node, if it needs one for this `reason`. Returns whether the row was changed.
    fn repair(&mut self, group: u64, row: &GroupRow, reason: Reason) -> bool {
        let leaving =
            row.wanted.iter().copied().find(|node| self.reason_to_leave(row, *node) == Some(reason));
        let needs_node = leaving.is_some() || (reason == Reason::Missing && self.lacks_replicas(row));
        if !needs_node || self.has_joining_node(row) {
            return false;
        }

        let others = wanted_without(row, leaving);
        let Some(target) = self.best_target(group, &others, self.eligible_targets(row)) else {
            // Without a successor, a dead node stays, because it may come back. A removed node's replica never counts again.
            let is_removed = leaving.is_some_and(|node| self.view.store_of(node).is_none());
            if !is_removed || others.is_empty() {
                return false;
            }
            self.move_replica(group, row, leaving, None);
            return true;
        };

        // The limit on outgoing moves protects a node that still serves. It does not apply to a lost one.
        let is_source_busy = reason == Reason::Drained && leaving.is_some_and(|node| !self.can_release(node));
        if is_source_busy || !self.can_receive(target) {
            self.has_waiting_repair = true;
            return false;
        }
        self.move_replica(group, row, leaving, Some(target));
        true
    }

    /// Whether a desired node is not a voter yet, and can still become one.
    fn has_joining_node(&self, row: &GroupRow) -> bool {
        row.wanted
            .iter()
            .any(|&node| !self.view.is_in_place(row, node) && self.reason_to_leave(row, node).is_none())
    }

    /// Moves one replica of a settled group, if that improves the balance.
    fn rebalance(&mut self, group: u64, row: &GroupRow) {
        let best = row.wanted.iter().filter_map(|from| self.balancing_move(group, row, *from)).max();
        if let Some(BalancingMove { from, to, .. }) = best
            && self.can_release(from)
        {
            self.move_replica(group, row, Some(from), Some(to));
        }
    }

    /// The move of the replica on `from` to its best target, if that can start now and is an improvement.
    ///
    /// A move must spread the group over more zones, or else even out the replica counts without crowding a zone. Each move
    /// is thus strict progress, and rebalancing terminates.
    fn balancing_move(&self, group: u64, row: &GroupRow, from: u64) -> Option<BalancingMove> {
        // A full node may be behind in this group, and no other replica can leave until it has caught up.
        let full = &self.blockers.full;
        if !full.contains(&from) && row.wanted.iter().any(|node| full.contains(node)) {
            return None;
        }
        let headroom = &self.blockers.headroom;
        let others = wanted_without(row, Some(from));
        // Choose among the nodes that would have space once their current moves are done, and wait if the best one is busy.
        let candidates = self.eligible_targets(row).filter(|node| headroom.allows(group, *node, 0));
        let to = self.best_target(group, &others, candidates)?;
        if !self.can_receive(to) || !headroom.allows(group, to, self.load(to).incoming) {
            return None;
        }

        let zone_gain = self.zones.crowding(from, &others).checked_sub(self.zones.crowding(to, &others))?;
        let replica_gain = self.load(from).replicas.saturating_sub(self.load(to).replicas + 1);
        if zone_gain == 0 && replica_gain == 0 {
            return None;
        }
        Some(BalancingMove { zone_gain, replica_gain, from, to })
    }

    /// Replaces `from` with `to` among the desired nodes. Without `from` this adds a node, and without `to` it removes one.
    fn move_replica(&mut self, group: u64, row: &GroupRow, from: Option<u64>, to: Option<u64>) {
        debug_assert!(row.is_complete(), "a replica of the incomplete group {group} moves: {row:?}");
        tracing::debug!(group, ?from, ?to, "the plan moves a replica");
        let mut wanted = wanted_without(row, from);
        if let Some(from) = from {
            let load = self.load_mut(from);
            load.replicas -= 1;
            load.outgoing += 1;
        }
        if let Some(to) = to {
            debug_assert!(!row.wanted.contains(&to), "group {group} already wants node {to}: {row:?}");
            wanted.push(to);
            let load = self.load_mut(to);
            load.replicas += 1;
            load.incoming += 1;
        }
        debug_assert!(!wanted.is_empty(), "group {group} would be left without a desired node: {row:?}");

        let mut updated = GroupRow { wanted, ..row.clone() };
        // A node that the cluster has removed cannot clear its own entry.
        updated.declined.retain(|node| self.view.store_of(*node).is_some());
        self.write_row(group, &updated);
    }

    /// Adds the edit that writes `row`. It fails if one of the desired nodes has started draining since the plan was read.
    fn write_row(&mut self, group: u64, row: &GroupRow) {
        let mut edit = self.view.set_group(group, row);
        for &node in &row.wanted {
            edit = edit.relying_on(&self.view.table, (NODE, node));
        }
        self.edits.push(edit);
    }
}

fn wanted_without(row: &GroupRow, leaving: Option<u64>) -> Vec<u64> {
    row.wanted.iter().copied().filter(|node| Some(*node) != leaving).collect()
}

/// A hash that gives each group its own order of nodes. With a common order, the same nodes would always share groups.
fn tie_breaker(group: u64, node: u64) -> u64 {
    let mixed = (group ^ node.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed.rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}
