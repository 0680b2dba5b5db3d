//! Works towards the plan's goal: adds groups, moves one range of slots after another, splits large groups, and removes empty
//! ones.
//!
//! Each round takes one step of the active move, or else carries out the [`Task`] that `schedule` picks.
//!
//! - There is at most one move and one early copy at a time, and no other work begins until the move has ended.
//! - This node's copy of the plan is only a hint that there is work. Every step is based on a confirmed plan.
//! - Adding or removing a group raises the epoch, in an edit that fails if a backup has begun.
//! - A group is removed only after it was closed to all commands, and then found to be empty.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use openraft_client::{SLOTS, SlotSet};
use openraft_engine::{ClusterId, Timestamp};

use super::deletion::{self, Progress};
use super::error::{GiveUp, Retry, StepError, Wait};
use super::fit::Verdict;
use super::hold::{HoldState, HoldWatch};
use super::mover::{Mover, Stalled};
use super::schedule::{Schedule, Task};
use super::sides::owned_slots_as_of;
use super::splitter::{Finding, Splitter};
use super::{RETRY_AFTER, ReportTimer, fit, report_obstacle, requests};
use crate::base::sets::named;
use crate::cluster::inventory::{self, INVENTORY_TIMEOUT, Inventory};
use crate::host::replica::Replica;
use crate::plan::decide::pace::round_interval;
use crate::plan::local::Planning;
use crate::plan::local::own_groups::may_have_own_groups;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::copying::{COPY, EarlyCopy};
use crate::plan::stored::moves::{Goal, Moves, Obstacle, SlotMove};
use crate::plan::stored::owned_slots::{OwnedSlots, RowChange};
use crate::plan::stored::rows::{self, GroupRow, HOLD, LAYOUT};
use crate::plan::stored::view::PlanView;

/// How many groups are added at a time. The next ones follow when these have their slots.
const ADDED_GROUPS_MAX: u16 = 8;

pub(super) async fn run(node: &Replica, planning: &Planning) {
    let mut resizer = Resizer::new(node, planning.settings.plan());
    while let Some(hint) = planning.applied_view(node) {
        resizer.mover.meter.publish(node, &hint).await;
        // Publishing may have changed the plan.
        let Some(hint) = planning.applied_view(node) else { return };
        match resizer.round(&hint).await {
            Ok(Outcome::Worked) => resizer.report_timer.reset(),
            Ok(Outcome::Idle) => {
                resizer.report_timer.reset();
                node.host.env.sleep(round_interval(hint.layout.slots.groups)).await;
            }
            Err(error) => resizer.back_off(&hint, error).await,
        }
    }
}

struct Resizer<'a> {
    node: &'a Replica,
    settings: GroupPlan,
    mover: Mover<'a>,
    schedule: Schedule,
    hold_watch: HoldWatch,
    splitter: Splitter,
    report_timer: ReportTimer,
    /// Why the last range of slots was left in its group, although the goal needed it elsewhere.
    left_behind: Option<GiveUp>,
}

enum Outcome {
    Idle,
    /// The next round follows without a pause.
    Worked,
}

impl<'a> Resizer<'a> {
    fn new(node: &'a Replica, settings: GroupPlan) -> Self {
        Self {
            node,
            settings,
            mover: Mover::new(node, settings),
            schedule: Schedule::new(settings, node.host.env.now()),
            hold_watch: HoldWatch::default(),
            splitter: Splitter::default(),
            report_timer: ReportTimer::default(),
            left_behind: None,
        }
    }

    async fn round(&mut self, hint: &PlanView) -> Result<Outcome, StepError> {
        let node = self.node;
        let now = node.host.env.now();
        // Until `reconciling` has agreed on the plan, it may be wrong about who owns which slot.
        let hinted_moves = hint.agreed_moves(node.cluster_id());
        let Some((hinted_moves, cluster)) = hinted_moves.zip(node.cluster_id()) else {
            return Ok(Outcome::Idle);
        };
        if !self.has_work(hint, hinted_moves, now) {
            return Ok(Outcome::Idle);
        }

        let view = requests::confirmed_plan(node).await?;
        let moves = view.agreed_moves(Some(cluster)).ok_or(Retry::ClusterChanged)?;
        if let Some(moving) = moves.current {
            self.advance_move(&view, moves, moving).await?;
            return Ok(Outcome::Worked);
        }
        let hold = self.hold_watch.observe(&view.table, now);
        match self.schedule.next_task(&view, moves, hold, now) {
            Task::CleanUp(edits) => requests::edit_plan(node, edits).await?,
            Task::ClearObstacle => self.clear_obstacle(&view, moves).await?,
            Task::ContinueCopy(copy) => self.continue_copy(&view, moves, copy).await?,
            Task::AddGroups(goal) => self.add_groups(&view, goal, cluster).await?,
            Task::BeginMove(goal) => self.begin_move(&view, moves, goal).await?,
            Task::CheckSizes => {
                let outcome = self.split_if_large(&view, moves).await;
                self.schedule.record_size_check(node.host.env.now());
                outcome?;
            }
            Task::RemoveLastGroup => self.remove_last_group(&view).await?,
            Task::Nothing => {}
        }
        Ok(Outcome::Worked)
    }

    /// Updates the timers from `hint`, and returns whether it is worth confirming the plan.
    fn has_work(&mut self, hint: &PlanView, moves: &Moves, now: Timestamp) -> bool {
        self.schedule.observe(hint, now);
        let hold = self.hold_watch.observe(&hint.table, now);
        let may_resize = hold != HoldState::Held && !self.mover.is_throttled(now);
        moves.current.is_some()
            || self.schedule.has_upkeep(hint, moves, hold)
            || (may_resize && self.schedule.has_resizing_work(hint, moves, now))
    }

    /// Pauses after a failed round. If rounds keep failing, it reports `error` in the plan.
    async fn back_off(&mut self, hint: &PlanView, error: StepError) {
        let node = self.node;
        let reason = error.to_string();
        tracing::debug!(reason, "no slots move now");
        let moves = hint.layout.moves.as_ref();
        let is_moving = moves.is_some_and(|moves| moves.current.is_some());
        // An obstacle is reported only for work whose end takes it out of the plan again.
        let is_resizing = is_moving
            || moves.is_some_and(|moves| moves.goal.is_some())
            || self.schedule.is_removal_due(hint, node.host.env.now());
        // An existing obstacle says why the goal was abandoned, which matters more than trouble with discarding its copy.
        let is_discarding =
            hint.early_copy().is_some() && moves.is_some_and(|moves| moves.obstacle.is_none());
        if (is_resizing || is_discarding) && self.report_timer.record_failure(node) {
            let reason = with_unreachable_nodes(node, hint, reason);
            let obstacle = if is_resizing { Obstacle::Other(reason) } else { Obstacle::ToDiscard(reason) };
            report_obstacle(node, hint, obstacle).await;
        }
        // Retry sooner during a move, because clients wait while their slots are frozen.
        let pause = if is_moving { RETRY_AFTER / 10 } else { RETRY_AFTER };
        node.host.env.sleep(pause).await;
    }

    async fn begin_move(&mut self, view: &PlanView, moves: &Moves, goal: Goal) -> Result<(), StepError> {
        let Some(wanted) = moves.next(&view.layout.slots) else {
            tracing::info!(?goal, too_large = %moves.too_large, "all movable slots have moved");
            let is_unreached = goal.slots_left(&view.layout.slots, &SlotSet::default()) > 0;
            let left_behind = if is_unreached { self.left_behind.as_ref() } else { None };
            self.end_goal(view, left_behind.map(|reason| Obstacle::Other(reason.to_string()))).await?;
            self.left_behind = None;
            return Ok(());
        };
        check_all_groups_check_keys(view)?;
        check_ready(view, &wanted)?;
        match self.mover.begin(view, wanted).await {
            Ok(()) => Ok(()),
            Err(StepError::GiveUp(GiveUp::SlotTooLarge)) => self.skip_first_slot(view, wanted).await,
            Err(StepError::GiveUp(reason)) => self.give_up(view, reason.to_string()).await,
            Err(error @ (StepError::Retry(_) | StepError::Wait(_))) => Err(error),
        }
    }

    /// Leaves the first slot of `wanted` in its group, until the next resize or split begins.
    async fn skip_first_slot(&self, view: &PlanView, wanted: SlotMove) -> Result<(), StepError> {
        tracing::warn!(
            slot = wanted.first,
            group = wanted.from,
            "a slot is too large to move and stays in its group"
        );
        let slot = SlotSet::from(wanted.first..=wanted.first);
        self.update_moves(view, |moves| moves.too_large = &moves.too_large | &slot).await
    }

    /// Continues an early copy for as long as the goal needs it and neither group was recovered. Otherwise it is cancelled, and
    /// a later round discards it.
    async fn continue_copy(
        &mut self,
        view: &PlanView,
        moves: &Moves,
        copy: EarlyCopy,
    ) -> Result<(), StepError> {
        let moving = copy.moving;
        let now = self.node.host.env.now();
        if copy.is_cancelled {
            self.mover.release_writers(view, moving).await;
            return self.discard_copy(view, moving).await;
        }
        let is_wanted = moves.next(&view.layout.slots).is_some_and(|wanted| begins_with(wanted, moving));
        if !is_wanted || check_ready(view, &moving).is_err() {
            tracing::info!(slots = %moving.slots(), "cancelling the copy of slots");
            return self.cancel_copy(view, copy).await;
        }
        let hold = self.hold_watch.observe(&view.table, now);
        match self.mover.copy_early(view, moving, hold).await {
            Ok(()) if self.mover.is_at_slowest_pace() => {
                let reason = format!(
                    "slots {} are written faster than they can be copied, even at the slowest pace for their clients",
                    moving.slots()
                );
                report_obstacle(self.node, view, Obstacle::Other(reason)).await;
                Ok(())
            }
            Ok(()) => self.clear_obstacle(view, moves).await,
            Err(error @ StepError::Wait(Wait::NoSpace { .. })) => {
                let reason = error.to_string();
                tracing::warn!(slots = %moving.slots(), reason, "cancelling the copy of slots, because a disk is nearly full");
                self.cancel_copy(view, copy).await?;
                Err(error)
            }
            // A split has chosen these slots for their bytes, and the others may be empty.
            Err(StepError::GiveUp(reason @ GiveUp::WritesOutrunCopy { .. }))
                if matches!(moves.goal, Some(Goal::Groups(_))) =>
            {
                self.leave_behind(view, moving, reason).await
            }
            Err(StepError::GiveUp(reason)) => {
                self.schedule.record_abandoned_copy(now);
                self.give_up(view, reason.to_string()).await
            }
            Err(error @ (StepError::Retry(_) | StepError::Wait(_))) => Err(error),
        }
    }

    /// Lets the goal do without the slots of `moving`, and take others if it can. The next round cancels their copy.
    async fn leave_behind(
        &mut self,
        view: &PlanView,
        moving: SlotMove,
        reason: GiveUp,
    ) -> Result<(), StepError> {
        tracing::warn!(slots = %moving.slots(), group = moving.from, %reason, "slots cannot move and stay in their group");
        self.left_behind = Some(reason);
        self.update_moves(view, |moves| {
            moves.too_large = &moves.too_large | &moving.slots();
            moves.obstacle = None;
        })
        .await
    }

    /// The edit fails if the layout has changed since `view`, because the move may have been recorded.
    async fn cancel_copy(&self, view: &PlanView, copy: EarlyCopy) -> Result<(), StepError> {
        let cancelled = EarlyCopy { is_cancelled: true, ..copy };
        let edit = rows::write(&view.table, COPY, &cancelled).relying_on(&view.table, LAYOUT);
        requests::edit_plan(self.node, vec![edit]).await
    }

    /// Cleans up both groups of a cancelled copy, and only then removes the copy from the plan.
    async fn discard_copy(&self, view: &PlanView, moving: SlotMove) -> Result<(), StepError> {
        let groups = view.layout.groups();
        let has_both_groups = groups.contains(&moving.from) && groups.contains(&moving.to);
        if has_both_groups && self.mover.copier(view, moving).discard().await? == Progress::Worked {
            return Ok(());
        }
        requests::edit_plan(self.node, vec![view.table.edit(COPY, None)]).await
    }

    async fn advance_move(
        &mut self,
        view: &PlanView,
        moves: &Moves,
        moving: SlotMove,
    ) -> Result<(), StepError> {
        match self.mover.advance(view, moving).await {
            Ok(()) => Ok(()),
            Err(Stalled::Transfer(error)) => Err(error),
            Err(Stalled::Deletion(error)) => {
                // A deletion may wait for as long as a node is down. If this was the last move, the goal is reached anyway.
                let slots = &view.layout.slots;
                let has_all_groups = moves.goal.is_some_and(|goal| goal.groups() <= slots.groups);
                if has_all_groups && moves.next(slots).is_none() {
                    self.end_goal(view, Some(Obstacle::Other(error.to_string()))).await?;
                }
                // No client is waiting, so take a longer pause than is usual during a move.
                self.node.host.env.sleep(RETRY_AFTER).await;
                Err(error)
            }
        }
    }

    /// Adds the next groups for `goal`, in two rounds. The first writes their rows, which let this cluster create them. The
    /// second extends the layout.
    async fn add_groups(&mut self, view: &PlanView, goal: Goal, cluster: ClusterId) -> Result<(), StepError> {
        check_all_groups_check_keys(view)?;
        let groups = goal.groups().min(view.layout.slots.groups + ADDED_GROUPS_MAX);
        let mut missing_rows = Vec::new();
        for group in added_numbers(view, groups) {
            let row = view.group(group).unwrap_or_default();
            if row.emptied_by != Some(cluster) {
                missing_rows
                    .push(view.set_group(group, &GroupRow { emptied_by: Some(cluster), ..row.removed() }));
            }
        }
        if missing_rows.is_empty() {
            tracing::info!(groups, "adding groups to the plan");
            return self.set_group_count(view, groups).await;
        }
        match self.reason_not_to_add_groups(view, goal, groups).await? {
            Some(reason) => self.give_up(view, reason).await,
            None => requests::edit_plan(self.node, missing_rows).await,
        }
    }

    /// Why `goal` must be abandoned before the plan grows to this many `groups` for it, if there is a reason.
    async fn reason_not_to_add_groups(
        &self,
        view: &PlanView,
        goal: Goal,
        groups: u16,
    ) -> Result<Option<String>, StepError> {
        let node = self.node;
        // The admin request asks this too, but is accepted even if no group answers.
        let source = goal.split_group().unwrap_or(1);
        if let Some(reason) = requests::obstacle(node, view, source).await? {
            return Ok(Some(reason));
        }
        let inventory = self.inventory_of_own_groups().await?;
        if let Err(reason) = check_numbers(view, &inventory, goal.groups()) {
            return Ok(Some(reason));
        }
        match fit::check_fit_by_measuring(node, view, &inventory, goal, groups).await? {
            Verdict::Fits => Ok(None),
            Verdict::FitsAsMeasured => {
                // The application may have created a group meanwhile.
                let inventory = self.inventory_of_own_groups().await?;
                Ok(check_numbers(view, &inventory, goal.groups()).err())
            }
            Verdict::DoesNotFit(reason) => Ok(Some(reason)),
        }
    }

    /// An inventory that misses none of the groups that the application has created itself.
    async fn inventory_of_own_groups(&self) -> Result<Inventory, StepError> {
        let inventory = inventory::take(self.node, None, INVENTORY_TIMEOUT).await;
        let silent = inventory.unavailable();
        if !silent.is_empty() && may_have_own_groups(self.node) {
            return Err(Wait::SilentNodesMayHaveGroups { nodes: silent }.into());
        }
        Ok(inventory)
    }

    /// Takes the next step of removing the last group, which has no slots. One round closes it, and a later one removes it
    /// if it is still empty. So no command can add a row after the check that has found none.
    async fn remove_last_group(&self, view: &PlanView) -> Result<(), StepError> {
        let node = self.node;
        let group_count = view.layout.slots.groups;
        let group = u64::from(group_count);
        check_settled(view, group)?;
        let survey = requests::survey(node, view, group).await?;
        let owned_slots = match owned_slots_as_of(view, &survey) {
            Some(owned_slots) if view.layout.slots_of(group).is_empty() => owned_slots,
            _ => return Err(Wait::SlotsUnknown { group }.into()),
        };
        if deletion::resume(node, view, group, &survey).await? == Progress::Worked {
            return Ok(());
        }
        // An obstacle means that the group may have data outside its slots.
        let is_empty = requests::obstacle(node, view, group).await?.is_none()
            && !requests::has_rows(node, view, group, 0..=SLOTS - 1).await?;
        if owned_slots.is_closed != is_empty {
            // Close an empty group. Reopen one that got a row just before it was closed.
            let edits =
                survey.edits(&OwnedSlots { is_closed: is_empty, ..owned_slots }, &RowChange::default());
            requests::edit_group(node, view, group, edits).await?;
            return Ok(());
        }
        if !is_empty {
            return Err(Wait::GroupNotEmpty { group }.into());
        }
        tracing::info!(group, "removing a group that has no slots");
        self.set_group_count(view, group_count - 1).await
    }

    /// Changes the number of groups under a new epoch, unless a backup has begun since `view`.
    async fn set_group_count(&self, view: &PlanView, groups: u16) -> Result<(), StepError> {
        let layout = view.layout.with_groups(groups).with_moves(|moves| {
            moves.epoch += 1;
            moves.obstacle = None;
        });
        requests::edit_plan(self.node, vec![view.set_layout(&layout).relying_on(&view.table, HOLD)]).await
    }

    async fn split_if_large(&mut self, view: &PlanView, moves: &Moves) -> Result<(), StepError> {
        let Some(split_bytes) = self.settings.split_above else { return Ok(()) };
        match self.splitter.check(self.node, view, moves, split_bytes).await {
            Finding::Split(goal) => self.begin_split(view, goal).await?,
            Finding::Blocked(reason) => report_obstacle(self.node, view, Obstacle::ToSplit(reason)).await,
            Finding::NoneIsLarge if moves.has_obstacle_to_split() => self.clear_obstacle(view, moves).await?,
            Finding::NoneIsLarge | Finding::Undecided => {}
        }
        Ok(())
    }

    async fn begin_split(&self, view: &PlanView, goal: Goal) -> Result<(), StepError> {
        tracing::info!(?goal, "splitting a group that exceeds the split size");
        self.update_moves(view, |moves| {
            moves.goal = Some(goal);
            moves.obstacle = None;
            // A measured split copies early, so no slot is too large for it.
            if matches!(goal, Goal::Divide { .. }) {
                moves.too_large = SlotSet::default();
            }
        })
        .await
    }

    /// Abandons the goal, and leaves `reason` in the plan.
    async fn give_up(&mut self, view: &PlanView, reason: String) -> Result<(), StepError> {
        tracing::warn!(reason, "abandoning the resize or split");
        let goal = view.layout.moves.as_ref().and_then(|moves| moves.goal);
        let is_split = goal.and_then(Goal::split_group).is_some();
        let obstacle = if is_split { Obstacle::ToSplit(reason) } else { Obstacle::Other(reason) };
        let outcome = self.end_goal(view, Some(obstacle)).await;
        self.schedule.record_abandoned_goal(self.node.host.env.now());
        outcome
    }

    async fn end_goal(&self, view: &PlanView, obstacle: Option<Obstacle>) -> Result<(), StepError> {
        self.update_moves(view, |moves| {
            moves.goal = None;
            moves.obstacle = obstacle;
        })
        .await
    }

    /// The edit fails if a move was recorded since `view`, but that has cleared the obstacle too.
    async fn clear_obstacle(&self, view: &PlanView, moves: &Moves) -> Result<(), StepError> {
        if moves.obstacle.is_none() {
            return Ok(());
        }
        self.update_moves(view, |moves| moves.obstacle = None).await
    }

    /// The edit fails if the layout has changed since `view`.
    async fn update_moves(&self, view: &PlanView, update: impl FnOnce(&mut Moves)) -> Result<(), StepError> {
        requests::edit_plan(self.node, vec![view.set_layout(&view.layout.with_moves(update))]).await
    }
}

/// Whether `prefix` moves the first slots of `range`, between the same groups.
fn begins_with(range: SlotMove, prefix: SlotMove) -> bool {
    prefix.from == range.from
        && prefix.to == range.to
        && prefix.first == range.first
        && prefix.last <= range.last
}

/// Appends to `reason` the nodes that the groups of the current or next move need, and that the leader `node` cannot reach.
fn with_unreachable_nodes(node: &Replica, view: &PlanView, reason: String) -> String {
    let mut needed = BTreeSet::new();
    if let Some(moving) = current_or_next_move(view) {
        for group in [moving.from, moving.to] {
            needed.extend(view.group(group).unwrap_or_default().wanted);
        }
    }
    let followers = node.raft.metrics().followers;
    let unreachable: BTreeSet<u64> = needed
        .into_iter()
        .filter(|id| followers.get(id).is_some_and(|follower| !follower.reachable))
        .collect();
    if unreachable.is_empty() {
        return reason;
    }
    format!("{reason}; {} cannot be reached", named("node", &unreachable))
}

fn current_or_next_move(view: &PlanView) -> Option<SlotMove> {
    let moves = view.layout.moves.as_ref()?;
    let copied = view.early_copy().map(|copy| copy.moving);
    moves.current.or(copied).or(moves.next(&view.layout.slots))
}

/// Fails unless both groups know their slots, and have nothing left from a recovery.
fn check_ready(view: &PlanView, moving: &SlotMove) -> Result<(), Wait> {
    for group in [moving.from, moving.to] {
        if !view.is_reconciled(group) {
            return Err(Wait::GroupNotReconciled { group });
        }
    }
    check_settled(view, moving.from)?;
    check_settled(view, moving.to)
}

fn check_settled(view: &PlanView, group: u64) -> Result<(), Wait> {
    match view.settling(group) {
        None => Ok(()),
        Some(_) => Err(Wait::GroupSettling { group }),
    }
}

/// Guards the first change of the epoch. From then on, a group that does not check keys serves nobody.
fn check_all_groups_check_keys(view: &PlanView) -> Result<(), Wait> {
    if view.layout.epoch() > 0 {
        return Ok(());
    }
    let groups: BTreeSet<u64> = view.layout.groups().filter(|group| !view.is_reconciled(*group)).collect();
    if groups.is_empty() { Ok(()) } else { Err(Wait::KeyChecksDisabled { groups }) }
}

/// The numbers that a plan with this many `groups` has, and the one in `view` has not.
fn added_numbers(view: &PlanView, groups: u16) -> RangeInclusive<u64> {
    *view.layout.groups().end() + 1..=u64::from(groups)
}

/// Fails if the application has created a group with a number that a plan with this many `groups` needs.
pub(crate) fn check_numbers(view: &PlanView, inventory: &Inventory, groups: u16) -> Result<(), String> {
    let needed = added_numbers(view, groups);
    let mut taken = BTreeSet::new();
    for replica in inventory.answers.values().flat_map(|answer| &answer.groups) {
        let group = replica.info.group;
        // A number that has a row in the plan is the plan's own, from a group that was removed or is being added.
        if needed.contains(&group) && view.group(group).is_none() {
            taken.insert(group);
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the application created {} itself, but the plan needs those numbers",
        named("group", &taken)
    ))
}
