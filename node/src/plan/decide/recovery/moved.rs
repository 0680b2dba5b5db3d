//! Explains to the operator what a recovery does with slots that moved while a survivor was behind.
//!
//! This is only a preview. The driver decides who owns the slots after the recovery (`driver/slots/settling.rs`).

use std::fmt::Write as _;

use openraft_client::SlotSet;

use super::lost::LostGroup;
use crate::plan::stored::view::PlanView;

/// How the rows of a survivor differ from the slots that the plan gives its group.
#[derive(Default)]
pub(super) struct SlotDifference {
    /// Slots whose rows the group should have, but the survivor lacks.
    pub(super) missing: SlotSet,
    /// Slots of other groups whose rows the survivor still has.
    pub(super) leftover: SlotSet,
}

/// Compares the plan with a survivor of `group` that has the rows of the `stored` slots.
pub(super) fn compare(view: &PlanView, group: u64, stored: &SlotSet) -> SlotDifference {
    let layout = &view.layout;
    if layout.epoch() == 0 {
        // No slot has ever moved.
        return SlotDifference::default();
    }
    // The slots of the active move are expected in its source, and tolerated in its target.
    let mut expected = layout.stationary_slots_of(group);
    if layout.move_of(group).is_some_and(|moving| moving.from == group) {
        expected = &expected | &layout.moving_slots();
    }
    let unexpected = stored - &expected;
    SlotDifference { missing: &expected - stored, leftover: &unexpected - &layout.slots_at_risk(group) }
}

/// Extends the detail of each group that has missing or leftover slots.
///
/// The groups are explained together, because one group's leftovers may be the rows that another is missing.
pub(super) fn explain<'a>(view: &PlanView, groups: impl Iterator<Item = &'a mut LostGroup>) {
    let affected: Vec<&mut LostGroup> =
        groups.filter(|lost| !lost.missing_slots.is_empty() || !lost.leftover_slots.is_empty()).collect();
    let leftovers: Vec<Leftovers> = affected
        .iter()
        .map(|lost| Leftovers { group: lost.group, slots: lost.leftover_slots.clone() })
        .collect();
    for lost in affected {
        explain_missing(view, lost, &leftovers);
        explain_leftovers(lost);
    }
}

/// The slots of other groups whose rows the best survivor of `group` still has.
struct Leftovers {
    group: u64,
    slots: SlotSet,
}

/// Mentions each missing slot once: as available in another group, as moving, or as lost.
fn explain_missing(view: &PlanView, lost: &mut LostGroup, leftovers: &[Leftovers]) {
    let mut unexplained = lost.missing_slots.clone();
    for Leftovers { group: other, slots } in leftovers {
        let available = slots & &unexplained;
        if available.is_empty() {
            continue;
        }
        unexplained = &unexplained - &available;
        let _ = write!(
            lost.detail,
            ". It lacks slots {available}, but group {other} still has their older rows: recover both groups in \
             one command, and the slots return to it"
        );
    }

    let moving = &unexplained & &view.layout.moving_slots();
    if !moving.is_empty() {
        let _ = write!(
            lost.detail,
            ". It lacks slots {moving}, which are moving. They lose all their rows, unless their target has them"
        );
    }

    let emptied = &unexplained - &moving;
    if !emptied.is_empty() {
        let _ = write!(
            lost.detail,
            ". Slots {emptied} lose all their rows, unless a lost group that still has them is recovered in the \
             same command. A lagging replica of their former group writes its rows to set-aside-rows-*.jsonl"
        );
    }
}

fn explain_leftovers(lost: &mut LostGroup) {
    let LostGroup { group, detail, leftover_slots, .. } = lost;
    if leftover_slots.is_empty() {
        return;
    }
    let _ = write!(
        detail,
        ". It still has older rows of slots {leftover_slots}, which have moved away. If they may be the only \
         copy, but cannot be used or its unapplied log entries delete them, they are written to \
         set-aside-rows-group-{group}-*.jsonl"
    );
}
