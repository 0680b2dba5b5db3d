//! An operator's request to change the number of groups, and the report on its progress.
//!
//! The request checks that the resize is feasible, and records it as the plan's goal. The driver then moves the slots.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use openraft_client::{SLOTS, SlotSet, WriteError};
use openraft_engine::{ClusterId, ClusterVersion};
use serde::{Deserialize, Serialize};

use super::attempts::attempts;
use super::refused;
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT};
use crate::host::replica::Replica;
use crate::plan::driver::slots::QUERY_CONCURRENCY;
use crate::plan::driver::slots::fit::check_fit;
use crate::plan::driver::slots::resizing::check_numbers;
use crate::plan::local::calls::query_tables;
use crate::plan::local::{Planning, needs_version};
use crate::plan::stored::messages::TableQuery;
use crate::plan::stored::moves::{Goal, Moves, SlotMove};
use crate::plan::stored::rows::HOLD;
use crate::plan::stored::view::PlanView;

/// How often a request tries to write the layout. A write fails if a move has changed the layout since it was read.
const WRITES_MAX: u32 = 20;

const NO_PLAN: &str = "the cluster has no group plan: add one with `NodeBuilder::plan`, but read docs/groups.md first, \
                       because existing data stays in group 0. If you already have, check the leader's status";

/// The progress of a change in the number of groups. Returned by [`Node::resize`](crate::Node::resize).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[doc(alias("split", "merge", "reshard"))]
pub struct Resize {
    /// The number of groups that own slots.
    pub groups: u16,
    /// The target number of groups that own slots. `None` if no resize or split is in progress.
    pub goal: Option<u16>,
    /// Whether the goal comes from the automatic [split of a large group](crate::GroupPlan::split_above)
    /// rather than from an operator's request.
    pub is_split: bool,
    /// The number of slots that must still move to reach the goal.
    pub slots_left: u16,
    /// The bytes that have moved towards the goal. This and the next two are 0 below
    /// [cluster version 12](crate::ClusterVersion::LARGE_SLOTS).
    pub bytes_moved: u64,
    /// An estimate of the bytes that must still move. It grows if the next slots turn out to be larger than average.
    pub bytes_left: u64,
    /// The rate over the last few seconds, or 0 while the copy is blocked.
    pub bytes_per_s: u64,
    /// The move in progress, if any. Large slots are listed here while they are copied, and their source still serves them.
    pub moving: Option<SlotMove>,
    /// The groups that own no slots. They are removed [after a while](crate::GroupPlan::keep_empty_for),
    /// highest number first.
    pub empty_groups: Vec<u64>,
    /// The slots that stayed in their groups because they were [too large to move](crate::GroupPlan::move_at_once),
    /// or were written faster than they could be copied.
    pub too_large: SlotSet,
    /// The slots for which the last restore or recovery of the whole cluster found no rows.
    pub emptied: SlotSet,
    /// Why slots are not moving right now, or why the last resize was abandoned.
    pub obstacle: Option<String>,
}

/// What an operator asks of [`resize`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResizeRequest {
    /// Spread the slots evenly over this many groups.
    To(u16),
    /// Clear the goal. Slots that have already moved stay where they are.
    Stop,
    /// Only report the progress.
    Status,
}

/// Implements [`Node::resize`](crate::Node::resize).
pub(crate) async fn resize(node: &Replica, request: ResizeRequest) -> Result<Resize, WriteError> {
    let planning = Planning::on(&node.host).ok_or_else(|| refused(NO_PLAN))?;
    let goal = match request {
        ResizeRequest::To(groups @ 1..=SLOTS) => Some(Goal::Groups(groups)),
        ResizeRequest::To(groups) => {
            return Err(refused(format!("a plan needs 1 to {SLOTS} groups, not {groups}")));
        }
        ResizeRequest::Stop | ResizeRequest::Status => None,
    };
    let mut requests_before = 0;
    for attempt in attempts(WRITES_MAX) {
        let view = attempt.read_plan(node, planning).await?.ok_or_else(|| refused(NO_PLAN))?;
        let moves = view.layout.moves.clone().unwrap_or_default();
        let report = progress(planning, &view, &moves, node.cluster_id());
        if attempt.is_first() {
            requests_before = moves.orders;
        }
        if request == ResizeRequest::Status || has_taken_effect(goal, &moves, requests_before) {
            return Ok(report);
        }
        if attempt.is_first()
            && let Some(goal) = goal
        {
            check_feasible(node, planning, &view, goal.groups()).boxed().await?;
        }
        let layout = view.layout.with_moves(|moves| record_request(moves, goal));
        attempt.submit(node, vec![view.set_layout(&layout)]).await?;
    }
    Err(WriteError::OutcomeUnknown {
        reason: "the plan's slot assignment kept changing during the request: try again".to_owned(),
    })
}

/// Sets the plan's goal, or clears it for a request to stop.
fn record_request(moves: &mut Moves, goal: Option<Goal>) {
    moves.goal = goal;
    moves.obstacle = None;
    moves.orders += 1;
    if goal.is_some() {
        // Give the slots that could not move another chance.
        moves.too_large = SlotSet::default();
    }
}

/// Whether a request for `goal` has nothing left to write. `requests_before` is the plan's count of requests when it started.
fn has_taken_effect(goal: Option<Goal>, moves: &Moves, requests_before: u64) -> bool {
    // The driver may finish or abandon a resize before this node reads it back, and may even start a split afterwards. Then
    // only the count shows that a request was recorded.
    let has_operator_goal = matches!(moves.goal, Some(Goal::Groups(_)));
    if moves.orders > requests_before && !has_operator_goal {
        return true;
    }
    match goal {
        Some(goal) => moves.goal == Some(goal),
        // A request to stop also clears the reason why an earlier resize was abandoned.
        None => moves.goal.is_none() && moves.obstacle.is_none(),
    }
}

/// Checks that the plan can be resized to this many `groups`.
async fn check_feasible(
    node: &Replica,
    planning: &Planning,
    view: &PlanView,
    groups: u16,
) -> Result<(), WriteError> {
    check_slots_can_move(planning, view, node.cluster_id())?;
    if groups > view.layout.groups_with_slots() {
        let inventory = inventory::take(node, None, INVENTORY_TIMEOUT).await;
        check_numbers(view, &inventory, groups).map_err(refused)?;
        check_fit(node, view, &inventory, Goal::Groups(groups)).await.map_err(refused)?;
    }
    match find_obstacle_in_groups(node, view).await {
        Some(reason) => Err(refused(reason)),
        None => Ok(()),
    }
}

/// Checks that the cluster is ready to move slots at all. The error is `Refused` if the operator must change something, and
/// `NotWritten` if waiting may be enough.
fn check_slots_can_move(
    planning: &Planning,
    view: &PlanView,
    cluster: Option<ClusterId>,
) -> Result<(), WriteError> {
    if planning.keyed.is_none() {
        return Err(refused(
            "the application does not define keys (`Protocol::keys`), so its groups cannot be resized",
        ));
    }
    if view.members.membership.version() < ClusterVersion::SLOTS {
        return Err(refused(needs_version("moving slots")));
    }
    let Some(moves) = &view.layout.moves else {
        let reason = "key checks are not enabled yet: all members must respond once, running an application that \
                      defines keys";
        return Err(WriteError::NotWritten { reason: reason.to_owned() });
    };
    if view.agreed_moves(cluster).is_none() {
        let cause = moves.obstacle.as_ref().map(|obstacle| format!(": {obstacle}")).unwrap_or_default();
        let reason = format!("the plan is still being reconciled with the groups{cause}");
        return Err(WriteError::NotWritten { reason });
    }
    Ok(())
}

/// Asks all groups whether their slots can move, and returns the first objection.
///
/// A group that does not answer in time is ignored here. The driver asks it again before its first move.
async fn find_obstacle_in_groups(node: &Replica, view: &PlanView) -> Option<String> {
    let queries: Vec<_> = view.layout.groups().map(|group| obstacle_of(node, view, group)).collect();
    let mut obstacles =
        stream::iter(queries).buffer_unordered(QUERY_CONCURRENCY).filter_map(futures::future::ready);
    let first = node.host.env.timeout(INVENTORY_TIMEOUT, obstacles.next()).await;
    first.ok().flatten()
}

fn obstacle_of<'a>(node: &'a Replica, view: &'a PlanView, group: u64) -> BoxFuture<'a, Option<String>> {
    query_tables::<Option<String>>(node, view, group, TableQuery::Obstacle)
        .map(|answer| answer.ok().flatten())
        .boxed()
}

/// The report for the operator. `moves` is that of `view`, or the default if key checks are not enabled.
pub(crate) fn progress(
    planning: &Planning,
    view: &PlanView,
    moves: &Moves,
    cluster: Option<ClusterId>,
) -> Resize {
    let slots = &view.layout.slots;
    let empty_groups: Vec<u64> =
        slots.owners().into_iter().filter(|(_, owned)| owned.is_empty()).map(|(group, _)| group).collect();
    let groups = slots.groups - empty_groups.len() as u16;
    let mut report = Resize {
        groups,
        moving: current_move(view, moves),
        empty_groups,
        too_large: moves.too_large.clone(),
        emptied: moves.emptied.clone(),
        obstacle: current_obstacle(planning, view, moves, cluster),
        ..Resize::default()
    };
    if let Some(goal) = moves.goal {
        report.goal = Some(groups_at_goal(view, goal, groups));
        report.is_split = goal.split_group().is_some();
        report.slots_left = goal.slots_left(slots, &moves.too_large);
    }
    if let Some(progress) = view.progress() {
        report.bytes_moved = progress.moved_bytes;
        report.bytes_left = progress.total_bytes.saturating_sub(progress.moved_bytes);
        report.bytes_per_s = if moves.obstacle.is_none() { progress.bytes_per_s } else { 0 };
    }
    report
}

/// How many groups will own slots once `goal` is reached, given that `groups_now` do so now.
fn groups_at_goal(view: &PlanView, goal: Goal, groups_now: u16) -> u16 {
    match goal {
        Goal::Groups(groups) => groups,
        Goal::Split { to, .. } | Goal::Divide { to, .. } => {
            let is_target_counted = !view.layout.slots_of(to.into()).is_empty();
            if is_target_counted { groups_now } else { groups_now + 1 }
        }
    }
}

/// The active move, or else the move that an early copy is preparing.
fn current_move(view: &PlanView, moves: &Moves) -> Option<SlotMove> {
    if moves.current.is_some() {
        return moves.current;
    }
    let copy = view.early_copy()?;
    let is_still_wanted = !copy.is_cancelled && moves.goal.is_some();
    if is_still_wanted { Some(copy.moving) } else { None }
}

/// The most fundamental reason why slots are not moving.
fn current_obstacle(
    planning: &Planning,
    view: &PlanView,
    moves: &Moves,
    cluster: Option<ClusterId>,
) -> Option<String> {
    if let Err(error) = check_slots_can_move(planning, view, cluster) {
        return Some(error.into_reason());
    }
    if let Some(obstacle) = &moves.obstacle {
        return Some(obstacle.to_string());
    }
    let is_waiting_for_backup =
        moves.goal.is_some() && moves.current.is_none() && view.table.get(HOLD).is_some();
    if is_waiting_for_backup {
        return Some("no slot changes its group until about ten seconds after a backup has ended".to_owned());
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stored::moves::Obstacle;

    const REQUESTS_BEFORE: u64 = 7;

    #[test]
    fn a_request_has_taken_effect_once_its_goal_is_set_or_it_was_counted_and_has_ended() {
        let four = Some(Goal::Groups(4));
        let five = Some(Goal::Groups(5));
        let split = Some(Goal::Split { from: 1, to: 5, keeps: 10 });
        // The requested goal, the plan's goal, how many requests were counted since, and the result.
        let table = [
            (four, None, 0, false),
            (four, split, 0, false),
            (four, four, 0, true),
            (four, four, 1, true),
            (four, None, 1, true),
            (four, split, 1, true),
            (four, five, 1, false),
            (None, None, 0, true),
            (None, four, 0, false),
            (None, split, 0, false),
            (None, split, 1, true),
        ];
        for (requested, goal, counted, expected) in table {
            let moves = Moves { goal, orders: REQUESTS_BEFORE + counted, ..Moves::default() };
            let actual = has_taken_effect(requested, &moves, REQUESTS_BEFORE);
            assert_eq!(actual, expected, "{requested:?}, {goal:?}, {counted}");
        }
    }

    #[test]
    fn a_request_to_stop_clears_the_obstacle_of_an_abandoned_resize() {
        let obstacle = Some(Obstacle::Other("abandoned".to_owned()));
        let mut moves = Moves { obstacle, orders: REQUESTS_BEFORE, ..Moves::default() };
        assert!(!has_taken_effect(None, &moves, REQUESTS_BEFORE));
        record_request(&mut moves, None);
        assert_eq!(moves.obstacle, None);
        assert!(has_taken_effect(None, &moves, REQUESTS_BEFORE));
    }
}
