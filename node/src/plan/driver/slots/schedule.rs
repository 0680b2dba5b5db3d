//! Decides what the resizing loop does next while no move is active. It has no I/O and no clock.
//!
//! Cleanup comes first, then an early copy, then the plan's goal. Splits and removals start only when there is no goal.
//! During a backup, only cleanup and an early copy continue. The copy then postpones its freeze (see `catch_up`).

use std::collections::BTreeMap;
use std::time::Duration;

use openraft_adapters::PlanEdit;
use openraft_engine::Timestamp;

use super::hold::HoldState;
use crate::plan::local::settings::GroupPlan;
use crate::plan::stored::copying::EarlyCopy;
use crate::plan::stored::moves::{Goal, Moves, Obstacle};
use crate::plan::stored::rows::{HOLD, LAYOUT, PIN};
use crate::plan::stored::view::PlanView;

/// How often the sizes of the groups are checked.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// After a goal was abandoned, splits and removals wait this long. They would replace the obstacle, which the operator's
/// command must read first.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// After an early copy was abandoned, no split begins for this long.
const SPLIT_BACKOFF: Duration = Duration::from_secs(600);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Clear the rows of removed groups, and an expired hold.
    CleanUp(Vec<PlanEdit>),
    /// The plan's obstacle is about work that no longer exists.
    ClearObstacle,
    ContinueCopy(EarlyCopy),
    /// The goal needs more groups, and no slot can move to the existing ones.
    AddGroups(Goal),
    /// Begin the goal's next move, or end the goal if there is none.
    BeginMove(Goal),
    /// Split a group if one is too large.
    CheckSizes,
    RemoveLastGroup,
    Nothing,
}

/// The timers of one leader of group 0. They are not stored, so each leader starts them again.
pub(super) struct Schedule {
    settings: GroupPlan,
    /// Since when each group without slots has had none.
    empty_since: BTreeMap<u64, Timestamp>,
    next_size_check: Timestamp,
    /// No split or removal begins before this.
    quiet_until: Timestamp,
    /// The last plan that was observed. Its rows are not read again until it changes.
    last_plan: Option<PlanView>,
    /// Whether `last_plan` has rows of removed groups to clear.
    has_obsolete_rows: bool,
}

impl Schedule {
    pub(super) fn new(settings: GroupPlan, now: Timestamp) -> Self {
        Self {
            settings,
            empty_since: BTreeMap::new(),
            next_size_check: now + SIZE_CHECK_INTERVAL,
            quiet_until: now,
            last_plan: None,
            has_obsolete_rows: false,
        }
    }

    /// Records since when each group has been empty, and whether removed groups need cleanup. Call this at the start of
    /// each round, with this node's copy of the plan.
    pub(super) fn observe(&mut self, view: &PlanView, now: Timestamp) {
        if self.last_plan.as_ref().is_some_and(|last| last.is_same_as(view)) {
            return;
        }
        let before = std::mem::take(&mut self.empty_since);
        for (group, slots) in view.layout.slots.owners() {
            if slots.is_empty() {
                self.empty_since.insert(group, before.get(&group).copied().unwrap_or(now));
            }
        }
        self.has_obsolete_rows = !clear_removed_groups(view).is_empty();
        self.last_plan = Some(view.clone());
    }

    /// Whether the observed plan has work that neither a backup nor the rate limit postpones.
    pub(super) fn has_upkeep(&self, view: &PlanView, moves: &Moves, hold: HoldState) -> bool {
        self.has_obsolete_rows
            || hold == HoldState::Expired
            || self.has_outdated_obstacle(view, moves)
            || view.early_copy().is_some()
    }

    /// Whether slots should move, or groups be added or removed.
    pub(super) fn has_resizing_work(&self, view: &PlanView, moves: &Moves, now: Timestamp) -> bool {
        moves.goal.is_some() || self.is_removal_due(view, now) || self.is_size_check_due(now)
    }

    /// The next task in the confirmed plan `view`, which has these `moves`.
    pub(super) fn next_task(&self, view: &PlanView, moves: &Moves, hold: HoldState, now: Timestamp) -> Task {
        debug_assert_eq!(moves.current, None, "an active move comes before any other task");
        let mut cleanup = clear_removed_groups(view);
        if hold == HoldState::Expired {
            cleanup.push(view.table.edit(HOLD, None));
        }
        if !cleanup.is_empty() {
            return Task::CleanUp(cleanup);
        }
        if self.has_outdated_obstacle(view, moves) {
            return Task::ClearObstacle;
        }
        if let Some(copy) = view.early_copy() {
            return Task::ContinueCopy(copy);
        }
        // The timers describe the observed plan. If the confirmed one is newer, the next round observes that first.
        let was_observed = self.last_plan.as_ref().is_some_and(|last| view.is_same_as(last));
        if hold == HoldState::Held || !was_observed {
            return Task::Nothing;
        }
        let slots = &view.layout.slots;
        match moves.goal {
            Some(goal) if goal.groups() > slots.groups && moves.next(slots).is_none() => {
                Task::AddGroups(goal)
            }
            Some(goal) => Task::BeginMove(goal),
            None if self.is_size_check_due(now) => Task::CheckSizes,
            None if self.is_removal_due(view, now) => Task::RemoveLastGroup,
            None => Task::Nothing,
        }
    }

    /// Whether the last group has had no slots for long enough. Only the last can go, because groups are numbered consecutively.
    pub(super) fn is_removal_due(&self, view: &PlanView, now: Timestamp) -> bool {
        let last_group = *view.layout.groups().end();
        let Some(empty_since) = self.empty_since.get(&last_group) else { return false };
        now >= self.quiet_until && now.since(*empty_since) >= self.settings.keep_empty_for
    }

    fn is_size_check_due(&self, now: Timestamp) -> bool {
        self.settings.split_above.is_some() && now >= self.quiet_until && now >= self.next_size_check
    }

    fn has_outdated_obstacle(&self, view: &PlanView, moves: &Moves) -> bool {
        match moves.obstacle {
            // The application no longer sets a split size.
            Some(Obstacle::ToSplit(_)) => self.settings.split_above.is_none(),
            // The copy has been discarded.
            Some(Obstacle::ToDiscard(_)) => view.early_copy().is_none(),
            Some(Obstacle::Other(_)) | None => false,
        }
    }

    /// The interval counts from the end of a check. Groups that do not answer make it slow, and a removal must get its turn.
    pub(super) fn record_size_check(&mut self, finished_at: Timestamp) {
        self.next_size_check = finished_at + SIZE_CHECK_INTERVAL;
    }

    pub(super) fn record_abandoned_copy(&mut self, now: Timestamp) {
        self.next_size_check = now + SPLIT_BACKOFF + SIZE_CHECK_INTERVAL;
    }

    pub(super) fn record_abandoned_goal(&mut self, now: Timestamp) {
        self.quiet_until = now + QUIET_PERIOD;
    }
}

/// The edits after which the nodes delete their replicas of removed groups. The pins of those groups are deleted too, or a
/// later group with the same number would inherit them.
fn clear_removed_groups(view: &PlanView) -> Vec<PlanEdit> {
    let mut edits = Vec::new();
    for group in view.former_groups() {
        if let Some(row) = view.group(group)
            && row.id().is_some()
        {
            edits.push(view.set_group(group, &row.removed()));
        }
        if view.table.get((PIN, group)).is_some() {
            edits.push(view.table.edit((PIN, group), None).relying_on(&view.table, LAYOUT));
        }
    }
    edits
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft_adapters::PlanTable;
    use openraft_client::SlotMap;
    use openraft_engine::{BasicNode, LogId, Membership, StoreId, StoredMembership};

    use super::HoldState::{Absent, Expired, Held};
    use super::*;
    use crate::plan::stored::copying::COPY;
    use crate::plan::stored::layout::Layout;
    use crate::plan::stored::moves::SlotMove;
    use crate::plan::stored::rows;

    const EARLY_COPY: EarlyCopy =
        EarlyCopy { moving: SlotMove { first: 0, last: 0, from: 1, to: 3 }, is_cancelled: false };

    fn second(second: u64) -> Timestamp {
        Timestamp::ZERO + Duration::from_secs(second)
    }

    /// A plan in which groups 1 and 2 have all slots, and group 3 has none.
    fn plan(early_copy: Option<EarlyCopy>) -> PlanView {
        let layout =
            Layout { slots: SlotMap::even(2), replicas: 1, begun_by: None, is_adopted: false, moves: None };
        let mut table = PlanTable::default();
        table.apply(1, &PlanEdit::encode(&[layout.with_groups(3).edit(&table)]));
        if let Some(copy) = early_copy {
            table.apply(2, &PlanEdit::encode(&[rows::write(&table, COPY, &copy)]));
        }
        let membership = Membership::new_initial([(1, StoreId(1), BasicNode::default())]);
        PlanView::of(table, Arc::new(StoredMembership::new(LogId::new(1, 1, 0), membership))).unwrap()
    }

    /// A leader that has seen `view` since second 0, splits large groups, and keeps empty ones for five seconds.
    fn schedule(view: &PlanView) -> Schedule {
        let settings = GroupPlan::deferred().split_above(1 << 20).keep_empty_for(Duration::from_secs(5));
        let mut schedule = Schedule::new(settings, second(0));
        schedule.observe(view, second(0));
        schedule
    }

    #[test]
    fn cleanup_and_copies_come_first_and_only_they_continue_during_a_backup() {
        let [three, four] = [Goal::Groups(3), Goal::Groups(4)];
        let split = Goal::Split { from: 1, to: 4, keeps: 1 };
        let remove_hold = Task::CleanUp(vec![PlanTable::default().edit(HOLD, None)]);
        let table = [
            (Some(EARLY_COPY), Some(three), Expired, 10, remove_hold),
            (Some(EARLY_COPY), Some(three), Held, 10, Task::ContinueCopy(EARLY_COPY)),
            (None, Some(three), Held, 10, Task::Nothing),
            (None, None, Held, 10, Task::Nothing),
            (None, Some(three), Absent, 10, Task::BeginMove(three)),
            // Group 3 is filled before group 4 is added.
            (None, Some(four), Absent, 10, Task::BeginMove(four)),
            (None, Some(split), Absent, 10, Task::AddGroups(split)),
            (None, None, Absent, 10, Task::CheckSizes),
            (None, None, Absent, 5, Task::RemoveLastGroup),
            (None, None, Absent, 4, Task::Nothing),
        ];
        for (early_copy, goal, hold, now, expected) in table {
            let view = plan(early_copy);
            let moves = Moves { goal, ..Moves::default() };
            let task = schedule(&view).next_task(&view, &moves, hold, second(now));
            assert_eq!(task, expected, "{early_copy:?}, {goal:?}, {hold:?}, second {now}");
        }
    }

    #[test]
    fn the_obstacle_to_discarding_a_copy_is_cleared_once_the_copy_is_gone() {
        let moves = Moves { obstacle: Some(Obstacle::ToDiscard(String::new())), ..Moves::default() };
        for (early_copy, expected) in
            [(Some(EARLY_COPY), Task::ContinueCopy(EARLY_COPY)), (None, Task::ClearObstacle)]
        {
            let view = plan(early_copy);
            assert_eq!(schedule(&view).next_task(&view, &moves, Absent, second(0)), expected);
        }
    }

    #[test]
    fn no_resizing_starts_from_a_plan_that_was_not_observed() {
        let schedule = schedule(&plan(Some(EARLY_COPY)));
        assert_eq!(schedule.next_task(&plan(None), &Moves::default(), Absent, second(10)), Task::Nothing);
    }

    #[test]
    fn an_abandoned_copy_delays_removals_briefly_and_splits_for_ten_minutes() {
        let view = plan(None);
        let mut schedule = schedule(&view);
        schedule.record_abandoned_copy(second(100));
        schedule.record_abandoned_goal(second(100));
        let table = [
            (102, Task::Nothing),
            (103, Task::RemoveLastGroup),
            (709, Task::RemoveLastGroup),
            (710, Task::CheckSizes),
        ];
        for (now, expected) in table {
            assert_eq!(
                schedule.next_task(&view, &Moves::default(), Absent, second(now)),
                expected,
                "second {now}"
            );
        }
    }
}
