//! Selects the steps of a round. Nothing here does I/O or reads a clock.
//!
//! `decide` says what each group needs. This module limits how much of that happens at once, and rotates through the groups
//! so that the limits starve none of them.

use openraft_engine::Timestamp;

use super::replicas::{Joins, LocalReplica, LocalReplicas};
use super::window::{CreationWindow, Processor};
use crate::plan::decide::pace::Pace;
use crate::plan::decide::placing::MOVES_PER_NODE;
use crate::plan::decide::recovery::steps::{self as recovery_steps, RecoveryStep};
use crate::plan::decide::steps::{self, Me, Step};
use crate::plan::stored::rows::GroupRow;
use crate::plan::stored::view::PlanView;

const STEPS_PER_ROUND_MAX: usize = 512;

/// A step to take in this round, with the row that it was decided on.
pub(super) struct DueStep {
    pub(super) group: u64,
    pub(super) row: GroupRow,
    pub(super) step: Step,
}

pub(super) struct Selection {
    /// At most one step per group.
    pub(super) due: Vec<DueStep>,
    /// Whether any group needs a step, even one that must wait for a later round.
    pub(super) has_work: bool,
    /// Whether the creation of a new group's replica must wait for the [`CreationWindow`].
    has_filled_window: bool,
}

/// What the selection remembers from earlier rounds.
#[derive(Default)]
pub(super) struct Selector {
    pace: Pace,
    window: CreationWindow,
    /// The group of the most recent step. The next round starts after it.
    last_taken: u64,
}

impl Selector {
    /// Selects the steps to take now. `joins` are already under way.
    pub(super) fn select(
        &self,
        view: &PlanView,
        me: Me,
        replicas: &LocalReplicas,
        mut joins: Joins,
        now: Timestamp,
    ) -> Selection {
        let mut selection = Selection { due: Vec::new(), has_work: false, has_filled_window: false };
        let last_planned = *view.layout.groups().end();
        for group in rotation(self.last_taken, last_planned).chain(view.former_groups()) {
            // After a recovery, the row may be missing even though this node has the group.
            let row = view.group(group).unwrap_or_default();
            let replica = replicas.get(group);
            let step = if group <= last_planned {
                step_of_planned_group(view, &row, me, replica)
            } else {
                step_of_former_group(view, &row, replica)
            };
            let Some(step) = step else { continue };
            selection.has_work = true;

            let copies_data = matches!(step, Step::Join(_)) && row.is_complete();
            let builds_group = matches!(step, Step::Found | Step::Join(_)) && !row.is_complete();
            if builds_group && joins.of_new_groups >= self.window.size() {
                selection.has_filled_window = true;
                continue;
            }
            let must_wait = step == Step::Wait
                || (copies_data && joins.with_data >= MOVES_PER_NODE)
                || selection.due.len() >= STEPS_PER_ROUND_MAX
                || !self.pace.allows(group, &step, now);
            if must_wait {
                continue;
            }
            if copies_data {
                joins.with_data += 1;
            }
            if builds_group {
                joins.of_new_groups += 1;
            }
            selection.due.push(DueStep { group, row, step });
        }
        selection
    }

    /// Records that a round takes this step, so that a repetition backs off.
    pub(super) fn record_taken(&mut self, due: &DueStep, now: Timestamp) {
        self.last_taken = due.group;
        // A step that only writes a row is repeated without backoff.
        if !matches!(due.step, Step::Record(_)) {
            self.pace.record_attempt(due.group, &due.step, now);
        }
    }

    pub(super) fn begin_round(&mut self, processor: Processor, now: Timestamp) {
        self.pace.forget_old(now);
        self.window.adapt(processor);
    }

    pub(super) fn record_selection(&mut self, selection: &Selection) {
        self.window.was_filled = selection.has_filled_window;
    }
}

/// The groups from 1 to `last`, starting with the one that follows `after` and wrapping around.
fn rotation(after: u64, last: u64) -> impl Iterator<Item = u64> {
    let first = after.min(last) + 1;
    (first..=last).chain(1..first)
}

/// The step that a group in the layout needs on this node, if any.
fn step_of_planned_group(
    view: &PlanView,
    row: &GroupRow,
    me: Me,
    replica: Option<&LocalReplica>,
) -> Option<Step> {
    let Some(replica) = replica else { return steps::without_replica(view, row, me) };
    match replica {
        LocalReplica::Running(held, _) => steps::with_replica(view, row, me, held),
        LocalReplica::Unusable => steps::with_unusable_replica(view, row, me),
        LocalReplica::Halted(halted) if row.abandoned.contains(&halted.group_id) => {
            Some(Step::Recover(RecoveryStep::SetAside))
        }
        LocalReplica::Halted(halted) => recovery_steps::of_halted(view, row, me, halted),
        LocalReplica::Changing => Some(Step::Wait),
        LocalReplica::Removed => None,
    }
}

/// The step for a group beyond the layout. The only thing to do there is to dispose of a replica with an abandoned id.
fn step_of_former_group(view: &PlanView, row: &GroupRow, replica: Option<&LocalReplica>) -> Option<Step> {
    match replica? {
        LocalReplica::Running(held, _) => steps::of_removed_group(view, row, held),
        LocalReplica::Halted(halted) if row.abandoned.contains(&halted.group_id) => {
            Some(Step::Recover(RecoveryStep::SetAside))
        }
        LocalReplica::Halted(_) | LocalReplica::Unusable | LocalReplica::Changing | LocalReplica::Removed => {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_visits_every_group_once_starting_after_the_last_step() {
        let table = [(0, [1, 2, 3]), (1, [2, 3, 1]), (2, [3, 1, 2]), (3, [1, 2, 3]), (9, [1, 2, 3])];
        for (after, expected) in table {
            assert_eq!(Vec::from_iter(rotation(after, 3)), expected, "after group {after}");
        }
    }
}
