//! The series of the plan's operations: resizes, drains and replica moves.
//!
//! They come from the plan that this node has applied, and from the last health status. The rows of the groups are only
//! decoded while replicas move or a node drains.

use super::exposition::Exposition;
use crate::cluster::inventory::health::GroupsHealth;
use crate::host::counters::label;
use crate::host::replica::Replica;
use crate::plan::admin::resize::{self, Resize};
use crate::plan::local::Planning;
use crate::plan::stored::rows::NodeState;
use crate::plan::stored::view::PlanView;

/// How many operations of one kind there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    running: usize,
    blocked: usize,
}

#[derive(Default)]
struct Operations {
    resizes: Count,
    resize_progress: Resize,
    drains: Count,
    replicas_to_drain: usize,
    moves: Count,
}

impl Operations {
    /// `None` if the cluster has no plan.
    fn of(node: &Replica, health: Option<&GroupsHealth>) -> Option<Self> {
        let planning = Planning::on(&node.host)?;
        let view = planning.applied_view(node)?;
        let slot_moves = view.layout.moves.clone().unwrap_or_default();
        let resize_progress = resize::progress(planning, &view, &slot_moves, node.cluster_id());
        let moves = health.map(|health| count_moves(&view, health)).unwrap_or_default();
        let draining: Vec<u64> =
            view.node_ids().filter(|id| view.state_of(*id) == Some(NodeState::Draining)).collect();
        Some(Self {
            resizes: count_resizes(&resize_progress, slot_moves.obstacle.is_some()),
            resize_progress,
            drains: count_drains(draining.len(), moves),
            replicas_to_drain: draining.iter().map(|id| view.groups_on(*id).count()).sum(),
            moves,
        })
    }
}

/// An obstacle stays in the plan after a resize was abandoned, and while a large group cannot be split. Both count as
/// blocked, so that giving up does not end the alert. The report also has obstacles that only matter to a running resize.
fn count_resizes(progress: &Resize, has_stored_obstacle: bool) -> Count {
    let is_running = progress.goal.is_some() || progress.moving.is_some();
    let is_blocked = has_stored_obstacle || (is_running && progress.obstacle.is_some());
    Count { running: usize::from(is_running), blocked: usize::from(is_blocked) }
}

/// A move is blocked while a node that should receive a replica does not respond. If a move stalls for another reason, the
/// driver abandons it.
fn count_moves(view: &PlanView, health: &GroupsHealth) -> Count {
    let mut moves = Count::default();
    for group in &health.moving {
        let Some(row) = view.group(*group) else { continue };
        moves.running += 1;
        let mut targets = row.wanted.iter().filter(|id| !view.is_in_place(&row, **id));
        if targets.any(|id| health.silent.contains(id)) {
            moves.blocked += 1;
        }
    }
    moves
}

/// A drain may have to wait its turn behind other moves, so it is only blocked if none of them can advance.
fn count_drains(draining_nodes: usize, moves: Count) -> Count {
    let is_any_move_advancing = moves.running > moves.blocked;
    Count { running: draining_nodes, blocked: if is_any_move_advancing { 0 } else { draining_nodes } }
}

pub(super) fn show_operations(node: &Replica, health: Option<&GroupsHealth>, out: &mut Exposition) {
    let operations = Operations::of(node, health).unwrap_or_default();
    let counts = [("resize", operations.resizes), ("drain", operations.drains), ("move", operations.moves)];
    let running = counts.map(|(name, count)| (label("operation", name), count.running));
    let help =
        "On the leader: running resizes or splits, draining nodes, and groups whose replicas are moving";
    out.gauges("operations_running", help, running);
    let blocked = counts.map(|(name, count)| (label("operation", name), count.blocked));
    let help = "On the leader: operations that cannot advance, including an abandoned resize";
    out.gauges("operations_blocked", help, blocked);

    let progress = &operations.resize_progress;
    let help = "On the leader: slots that the resize must still move";
    out.gauge("resize_remaining_slots", help, progress.slots_left);
    let help = "On the leader: an estimate of the bytes that the resize must still move";
    out.gauge("resize_remaining_bytes", help, progress.bytes_left);
    out.gauge("resize_moved_bytes", "On the leader: bytes that the resize has moved", progress.bytes_moved);
    let help = "On the leader: replicas that are still on draining nodes";
    out.gauge("drain_remaining_replicas", help, operations.replicas_to_drain);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(running: usize, blocked: usize) -> Count {
        Count { running, blocked }
    }

    #[test]
    fn a_resize_is_blocked_by_any_obstacle_while_it_runs_and_afterwards_only_by_a_stored_one() {
        // The goal, whether the report has an obstacle, whether the plan has one, and the result.
        let table = [
            (None, false, false, count(0, 0)),
            (None, true, false, count(0, 0)),
            (None, true, true, count(0, 1)),
            (Some(4), false, false, count(1, 0)),
            (Some(4), true, false, count(1, 1)),
            (Some(4), true, true, count(1, 1)),
        ];
        for (goal, is_reported, is_stored, expected) in table {
            let progress = Resize { goal, obstacle: is_reported.then(String::new), ..Resize::default() };
            assert_eq!(count_resizes(&progress, is_stored), expected, "{progress:?}, {is_stored}");
        }
    }

    #[test]
    fn a_drain_is_blocked_while_no_move_advances() {
        assert_eq!(count_drains(0, count(0, 0)), count(0, 0));
        assert_eq!(count_drains(1, count(0, 0)), count(1, 1));
        assert_eq!(count_drains(2, count(3, 3)), count(2, 2));
        assert_eq!(count_drains(2, count(3, 2)), count(2, 0));
    }
}
