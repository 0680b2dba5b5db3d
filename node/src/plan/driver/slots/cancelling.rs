//! Cancels the active move if a recovery of one of its groups has left it without the newest surviving rows.
//!
//! The slots go to the recovered group, which does not serve yet. From there they return to the group with the best rows,
//! like any other slots (see `settling`).
//!
//! - A move is cancelled only once the other group has shown that it will not serve the slots.
//! - The epoch rises only in the edit that ends the move, so a target that has the last chunk always outranks its source.

use openraft_adapters::PlanEdit;

use super::deletion::{self, Progress};
use super::error::{Retry, StepError, Wait};
use super::sides::owned_slots_as_of;
use super::{disposal, requests};
use crate::host::replica::Replica;
use crate::plan::decide::recovered;
use crate::plan::stored::copies::{SlotCopy, Stage};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{OwnedSlots, RowChange, Transit};
use crate::plan::stored::rows::{self, GROUP, LAYOUT, RECONCILED, SETTLING, Settling};
use crate::plan::stored::view::PlanView;

/// Whether finishing `moving` would pass over surviving rows, unless its other group has them. [`prepare`] checks that.
///
/// `recovered_group` is the source or the target, and has `recovered_copies`. `donors` are the copies of other groups.
pub(crate) fn would_save_rows<'a>(
    layout: &Layout,
    moving: &SlotMove,
    (recovered_group, recovered_copies): (u64, &[SlotCopy]),
    donors: impl Iterator<Item = (&'a u64, &'a Vec<SlotCopy>)>,
) -> bool {
    let slots = moving.slots();
    let donor_has_newer_rows = recovered::next_return(&slots, recovered_copies, donors).is_some();
    if recovered_group == moving.from {
        return donor_has_newer_rows;
    }
    // The target was recovered. Until the plan names it, the source keeps its rows and can send them again.
    if layout.slots.group_of(moving.first) != recovered_group {
        return false;
    }
    // The target may also have the rows from an earlier time when it owned the slots. The move would replace them with nothing.
    let rank_after_move = (layout.epoch(), Stage::Served);
    let older_copies =
        SlotCopy::slots(recovered_copies, |copy| copy.is_whole() && copy.rank() < rank_after_move);
    donor_has_newer_rows || !(&older_copies & &slots).is_empty()
}

/// Returns the edit that cancels `moving`, or `None` if the move should continue. Fails while the other group cannot say.
pub(super) async fn prepare(
    node: &Replica,
    view: &PlanView,
    moving: &SlotMove,
    recovered_group: u64,
) -> Result<Option<PlanEdit>, StepError> {
    let SlotMove { from, to, .. } = *moving;
    debug_assert_eq!(
        view.layout.move_of(recovered_group),
        Some(*moving),
        "group {recovered_group} is not in this move"
    );
    let may_cancel = if recovered_group == from {
        stop_target(node, view, moving).await? == Target::Stopped
    } else {
        has_source_deleted_rows(node, view, moving).await?
    };
    if !may_cancel {
        return Ok(None);
    }
    hand_over_deletion(node, view, if recovered_group == from { to } else { from }).await?;

    let slots = moving.slots();
    tracing::warn!(%slots, from, to, "cancelling a move whose rows a recovery has lost");
    let layout = view.layout.with_slots(recovered_group, &slots).with_moves(|moves| {
        moves.epoch += 1;
        moves.current = None;
        moves.obstacle = None;
    });
    // The edit fails if either group was recovered again, or another driver has decided the recovered group's slots.
    let edit = view
        .set_layout(&layout)
        .relying_on(&view.table, (GROUP, from))
        .relying_on(&view.table, (GROUP, to))
        .relying_on(&view.table, (RECONCILED, recovered_group))
        .relying_on(&view.table, (SETTLING, recovered_group));
    Ok(Some(edit))
}

async fn has_source_deleted_rows(
    node: &Replica,
    view: &PlanView,
    moving: &SlotMove,
) -> Result<bool, StepError> {
    match requests::survey(node, view, moving.from).await?.reconciled() {
        Some(source) => Ok(!source.whole().contains(moving.first)),
        // The source was recovered too. It decides after its target, so the target must not wait for it.
        None => Ok(false),
    }
}

/// If `group` is in the middle of a deletion, this makes `settling` finish it. The move would have done that.
async fn hand_over_deletion(node: &Replica, view: &PlanView, group: u64) -> Result<(), StepError> {
    if view.settling(group).is_some() {
        return Ok(());
    }
    let leftovers = requests::inspect(node, view, group).await?.leftovers();
    if !leftovers.iter().any(SlotCopy::is_deleting) {
        return Ok(());
    }
    let edit =
        rows::write(&view.table, (SETTLING, group), &Settling::default()).relying_on(&view.table, LAYOUT);
    requests::edit_plan(node, vec![edit]).await
}

#[derive(PartialEq, Eq)]
enum Target {
    /// It has none of the move's rows, and no chunk in flight can take effect.
    Stopped,
    /// It already serves the slots, so it is too late to cancel.
    Serving,
}

/// Begins to delete what the target has received, and rewrites its owned slots so that any chunk still in flight fails. If the move
/// continues after all, it starts again from the first chunk.
async fn stop_target(node: &Replica, view: &PlanView, moving: &SlotMove) -> Result<Target, StepError> {
    let group = moving.to;
    loop {
        let survey = requests::inspect(node, view, group).await?;
        let owned_slots = owned_slots_as_of(view, &survey).ok_or(Wait::SlotsUnknown { group })?;
        if owned_slots.served.contains(moving.first) {
            return Ok(Target::Serving);
        }
        // The recovered source may have lost the rows that have already arrived.
        let arrived = owned_slots.arriving();
        if !arrived.is_empty() {
            disposal::set_aside(node, view, group, &arrived).await?;
        }
        // The first slice ends the transit, so nothing has arrived in the next round of this loop.
        if deletion::begin(node, view, group, &survey, &arrived).await? == Progress::NothingToDo {
            end_transit(node, view, group, &survey, owned_slots).await?;
            return Ok(Target::Stopped);
        }
    }
}

/// Rewrites the `owned_slots` that `group` had in the survey `before`, and deletes what is left of any arriving slots.
async fn end_transit(
    node: &Replica,
    view: &PlanView,
    group: u64,
    before: &Survey,
    owned_slots: OwnedSlots,
) -> Result<(), StepError> {
    let deleted = owned_slots.arriving();
    let leftovers = SlotCopy::without(before.leftovers(), &deleted);
    let stopped = OwnedSlots { transit: Transit::None, ..owned_slots };
    let edits = before.edits_with(&stopped, &RowChange { deleted, ..RowChange::default() }, &leftovers);
    let after = requests::edit_group(node, view, group, edits).await?;

    // If nothing had arrived, the value is the same as before. Only the row's generation then shows the rewrite.
    let was_rewritten = after.row != before.row;
    if !was_rewritten || after.reconciled() != Some(stopped) {
        return Err(Retry::EditConflict { group }.into());
    }
    Ok(())
}
