//! Decides the next step of a slot move, and each group's owned slots after a step. Everything here is a pure function.
//!
//! A move normally runs `Freeze`, `Copy`, `Record`, `Drop`, `Finish`. The step is derived from what the plan and both groups
//! have stored, so any driver can resume a move. `docs/internals/slots.md` has the full rules. The ones kept here are:
//!
//! - The target receives its last chunk, and starts serving, only after the source has stopped serving the slots.
//! - The source deletes its rows only after the target serves the slots and the plan names the target.
//! - No step is taken under a plan that is older than the last step of a group that has answered.
//! - The target continues above the source's versions, and inherits the record of lost versions.

use bytes::Bytes;
use openraft_client::SlotSet;

use crate::plan::stored::copying::Staged;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::losses::Losses;
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{Clock, Content, OwnedSlots, RowChange, Transit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The source stops serving the slots, or declines the move.
    Freeze,
    /// The target receives the rows, and starts serving the slots with the last chunk.
    Copy,
    /// The target starts serving the slots without rows: the source has deleted them, and a recovery of the target lost them.
    BeginEmpty,
    /// The plan names the target as the owner.
    Record,
    /// The source deletes the rows, or their first slice.
    Drop,
    /// The source deletes any other slices. Then the plan ends the move, which was either completed or declined.
    Finish,
}

/// How far the source of a move has come.
#[derive(Clone, Copy)]
enum SourceState {
    /// It serves the slots, and has not yet taken a step in this move.
    Serving,
    /// It serves the slots, and will not freeze them in this move.
    Declined,
    /// It has the rows, but no longer serves them.
    Frozen,
    /// It no longer has all rows.
    Dropped,
}

impl SourceState {
    fn of(source: &OwnedSlots, moving: &SlotMove, epoch: u64) -> Self {
        if source.served.contains(moving.first) {
            if source.epoch < epoch { Self::Serving } else { Self::Declined }
        } else if matches!(source.transit, Transit::Leaving(_)) {
            Self::Frozen
        } else {
            Self::Dropped
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetState {
    /// It did not answer.
    Unknown,
    /// It has not received the last chunk.
    NotServing,
    Serving,
}

impl TargetState {
    fn of(target: Option<&OwnedSlots>, moving: &SlotMove) -> Self {
        match target {
            None => Self::Unknown,
            Some(target) if target.served.contains(moving.first) => Self::Serving,
            Some(_) => Self::NotServing,
        }
    }
}

/// The next step of `moving`, which is the active move in `layout`. `source` or `target` is `None` if that group did not answer.
///
/// Returns `None` if the move has to wait for such a group, or if `layout` is outdated.
pub(crate) fn next(
    layout: &Layout,
    moving: &SlotMove,
    source: Option<&OwnedSlots>,
    target: Option<&OwnedSlots>,
) -> Option<Step> {
    let epoch = layout.epoch();
    let is_layout_outdated = source.into_iter().chain(target).any(|owned_slots| owned_slots.epoch > epoch);
    if is_layout_outdated {
        return None;
    }

    // Requests are routed to the source until the plan names the target, so this step does not wait for the source.
    let target_state = TargetState::of(target, moving);
    if target_state == TargetState::Serving && layout.slots.group_of(moving.first) != moving.to {
        return Some(Step::Record);
    }

    let source_state = SourceState::of(source?, moving, epoch);
    match (source_state, target_state) {
        (SourceState::Serving, _) => Some(Step::Freeze),
        (SourceState::Declined, _) => Some(Step::Finish),
        (SourceState::Frozen | SourceState::Dropped, TargetState::Unknown) => None,
        (SourceState::Frozen, TargetState::NotServing) => Some(Step::Copy),
        (SourceState::Frozen, TargetState::Serving) => Some(Step::Drop),
        (SourceState::Dropped, TargetState::NotServing) => Some(Step::BeginEmpty),
        (SourceState::Dropped, TargetState::Serving) => Some(Step::Finish),
    }
}

impl OwnedSlots {
    /// The source after it has frozen the slots of `moving`.
    pub(crate) fn frozen(&self, epoch: u64, moving: &SlotMove) -> Self {
        Self {
            epoch,
            served: &self.served - &moving.slots(),
            transit: Transit::Leaving(moving.slots()),
            limits_rows: true,
            ..self.clone()
        }
    }

    /// The source after it has declined the move. It keeps its slots, and a freeze that was decided earlier can no longer
    /// take effect.
    pub(crate) fn declining(&self, epoch: u64) -> Self {
        Self { epoch, ..self.clone() }
    }

    /// The target at the start of an early copy from `source`.
    ///
    /// It records the losses that the slots have had so far. That way, only a later loss makes its partial copy worth saving.
    pub(crate) fn staging(&self, epoch: u64, source: &Self, staged: Staged) -> Self {
        Self {
            epoch,
            losses: self.losses.clone().with(&source.losses, &staged.slots),
            transit: Transit::Staged(staged),
            is_closed: false,
            limits_rows: true,
            ..self.clone()
        }
    }

    /// The target after its early copy was cancelled, and the deletion of the partial copy.
    pub(crate) fn unstaged(&self) -> (Self, RowChange) {
        match self.staged() {
            Some(staged) => self.without_transit(staged.slots.clone()),
            None => (self.clone(), RowChange::default()),
        }
    }

    /// The source after [`Step::Drop`], and the deletion of the moved rows.
    pub(crate) fn dropped(&self, moving: &SlotMove) -> (Self, RowChange) {
        self.without_transit(moving.slots())
    }

    /// Ends a transit by deleting the rows of the `deleted` slots at once.
    fn without_transit(&self, deleted: SlotSet) -> (Self, RowChange) {
        let owned_slots = Self { transit: Transit::None, ..self.with_losses_of_served_slots() };
        (owned_slots, RowChange { deleted, ..RowChange::default() })
    }

    /// Forgets the losses of all other slots.
    pub(crate) fn with_losses_of_served_slots(&self) -> Self {
        Self { losses: self.losses.of(&self.served), ..self.clone() }
    }
}

/// Describes the rows that the source has frozen, for the target that receives them.
pub(crate) struct Shipment {
    epoch: u64,
    slots: SlotSet,
    content: Content,
    /// No command for these slots has had a higher version.
    version: u64,
    /// The source's record of lost versions, for all of its slots.
    losses: Losses,
}

impl Shipment {
    pub(crate) fn of(epoch: u64, moving: &SlotMove, source: &Survey, content: Content) -> Self {
        let losses = source.owned_slots().map(|owned_slots| owned_slots.losses).unwrap_or_default();
        Self { epoch, slots: moving.slots(), content, version: source.version, losses }
    }

    /// The `target` after it has received the chunk `bytes` at `offset`, and the change to its rows. `survey` is the target's.
    pub(crate) fn piece(
        &self,
        survey: &Survey,
        target: &OwnedSlots,
        offset: u64,
        bytes: Bytes,
    ) -> (OwnedSlots, RowChange) {
        let received = offset + bytes.len() as u64;
        let is_last = received == self.content.length;
        let owned_slots = if is_last {
            self.served(survey, target)
        } else {
            let transit = Transit::Arriving { slots: self.slots.clone(), content: self.content, received };
            OwnedSlots { transit, ..self.receiving(target) }
        };
        // The first chunk deletes any rows that an earlier attempt has left.
        let deleted = if offset == 0 { self.slots.clone() } else { SlotSet::default() };
        (owned_slots, RowChange { deleted, piece: Some((bytes, is_last)), ..RowChange::default() })
    }

    /// The `target` once it has all rows, and serves the slots. `survey` is the target's.
    pub(crate) fn served(&self, survey: &Survey, target: &OwnedSlots) -> OwnedSlots {
        OwnedSlots {
            served: &target.served | &self.slots,
            transit: Transit::None,
            // Versions must not go backwards, neither for the arriving slots nor for the target's own.
            clock: Clock { floor: survey.version.max(self.version), at: survey.applied },
            losses: target.losses.clone().with(&self.losses, &self.slots),
            ..self.receiving(target)
        }
    }

    /// What every chunk changes in the `target`.
    fn receiving(&self, target: &OwnedSlots) -> OwnedSlots {
        OwnedSlots { epoch: self.epoch, is_closed: false, limits_rows: true, ..target.clone() }
    }
}

#[cfg(test)]
mod tests {
    use openraft_client::SlotMap;

    use super::*;

    const EPOCH: u64 = 5;
    const MOVING: SlotMove = SlotMove { first: 0, last: 9, from: 1, to: 2 };

    #[test]
    fn the_next_step_follows_from_both_groups_and_the_owner_in_the_plan() {
        let layout =
            Layout { slots: SlotMap::even(2), replicas: 3, begun_by: None, is_adopted: false, moves: None };
        let names_source = layout.with_moves(|moves| moves.epoch = EPOCH);
        let names_target = names_source.with_owner(&MOVING);

        let serving = OwnedSlots { epoch: EPOCH - 1, served: MOVING.slots(), ..OwnedSlots::default() };
        let declined = serving.declining(EPOCH);
        let frozen = serving.frozen(EPOCH, &MOVING);
        let (dropped, _) = frozen.dropped(&MOVING);
        let empty = OwnedSlots::default();
        let arrived = OwnedSlots { epoch: EPOCH, served: MOVING.slots(), ..OwnedSlots::default() };
        let in_later_move = OwnedSlots { epoch: EPOCH + 1, ..OwnedSlots::default() };

        let table = [
            (&names_source, Some(&serving), Some(&empty), Some(Step::Freeze)),
            (&names_source, Some(&serving), None, Some(Step::Freeze)),
            (&names_source, Some(&declined), None, Some(Step::Finish)),
            (&names_source, Some(&frozen), Some(&empty), Some(Step::Copy)),
            (&names_source, Some(&frozen), None, None),
            (&names_source, None, Some(&empty), None),
            (&names_source, Some(&frozen), Some(&arrived), Some(Step::Record)),
            (&names_source, None, Some(&arrived), Some(Step::Record)),
            (&names_target, None, Some(&arrived), None),
            (&names_target, Some(&frozen), Some(&arrived), Some(Step::Drop)),
            (&names_target, Some(&dropped), Some(&arrived), Some(Step::Finish)),
            // A recovery of the target has lost the rows.
            (&names_target, Some(&frozen), Some(&empty), Some(Step::Copy)),
            (&names_target, Some(&dropped), Some(&empty), Some(Step::BeginEmpty)),
            (&names_target, Some(&dropped), None, None),
            // The driver's plan is outdated.
            (&names_source, Some(&in_later_move), Some(&arrived), None),
            (&names_source, Some(&frozen), Some(&in_later_move), None),
        ];
        for (case, (layout, source, target, expected)) in table.into_iter().enumerate() {
            assert_eq!(next(layout, &MOVING, source, target), expected, "case {case}");
        }
    }
}
