//! Decides the next step of a move, and what a group has after each. It has no I/O and no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use openraft_client::SlotSet;

use super::holdings::{Clock, Content, Holdings, RowChange, Transit};
use super::losses::{Gap, Losses};
use super::messages::Survey;
use super::moves::SlotMove;
use crate::plan::rows::Layout;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The source stops serving the slots, or declines the move.
    Freeze,
    /// The target gets the rows, and serves the slots with the last piece.
    Copy,
    /// The source has dropped the rows, and a recovery of the target has lost them.
    BeginEmpty,
    /// The plan names the target.
    Record,
    /// The source deletes the rows.
    Drop,
    Finish,
}

/// The next step of the move that `layout` has. A group that does not answer has no holdings here. `None` if the move must wait for it,
/// or `layout` is outdated.
pub(super) fn next(
    layout: &Layout,
    moving: &SlotMove,
    source: Option<&Holdings>,
    target: Option<&Holdings>,
) -> Option<Step> {
    let epoch = layout.epoch();
    if source.iter().chain(&target).any(|holdings| holdings.epoch > epoch) {
        return None;
    }
    let is_active = target.is_some_and(|target| target.served.contains(moving.first));
    if is_active && layout.slots.group_of(moving.first) != moving.to {
        return Some(Step::Record);
    }
    let source = source?;
    if source.served.contains(moving.first) {
        return Some(if source.epoch < epoch { Step::Freeze } else { Step::Finish });
    }
    target?;
    Some(match (matches!(source.transit, Transit::Leaving(_)), is_active) {
        (true, false) => Step::Copy,
        (true, true) => Step::Drop,
        (false, false) => Step::BeginEmpty,
        (false, true) => Step::Finish,
    })
}

impl Holdings {
    pub(super) fn frozen(&self, epoch: u64, moving: &SlotMove) -> Self {
        Self {
            epoch,
            served: &self.served - &moving.slots(),
            transit: Transit::Leaving(moving.slots()),
            limits_rows: true,
            ..self.clone()
        }
    }

    /// The slots stay. No freeze that was decided before can take effect after this.
    pub(super) fn declining(&self, epoch: u64) -> Self {
        Self { epoch, ..self.clone() }
    }

    pub(super) fn dropped(&self, moving: &SlotMove) -> (Self, RowChange) {
        (
            Self { transit: Transit::None, losses: self.losses.of(&self.served), ..self.clone() },
            RowChange { deleted: moving.slots(), ..RowChange::default() },
        )
    }

    /// The stream that is arriving, and how many bytes of it have.
    pub(super) fn received(&self) -> Option<(Content, u64)> {
        if let Transit::Arriving { content, received, .. } = self.transit {
            Some((content, received))
        } else {
            None
        }
    }

    /// The slots of which it has all rows.
    fn whole(&self) -> SlotSet {
        if let Transit::Leaving(slots) = &self.transit { &self.served | slots } else { self.served.clone() }
    }
}

/// The rows of a move, as the source has frozen them.
pub(super) struct Shipment {
    epoch: u64,
    slots: SlotSet,
    content: Content,
    /// No command for these slots has had a greater one.
    version: u64,
    losses: Losses,
}

impl Shipment {
    pub(super) fn of(epoch: u64, moving: &SlotMove, source: &Survey, content: Content) -> Self {
        let losses = source.holdings().map(|holdings| holdings.losses).unwrap_or_default();
        Self { epoch, slots: moving.slots(), content, version: source.version, losses }
    }

    /// The `target` of this `survey` with the `bytes` from `offset` on.
    pub(super) fn piece(
        &self,
        survey: &Survey,
        target: &Holdings,
        offset: u64,
        bytes: Bytes,
    ) -> (Holdings, RowChange) {
        let (slots, content, received) = (self.slots.clone(), self.content, offset + bytes.len() as u64);
        // An earlier attempt may have left rows.
        let deleted = if offset == 0 { slots.clone() } else { SlotSet::default() };
        let mut holdings =
            Holdings { epoch: self.epoch, is_closed: false, limits_rows: true, ..target.clone() };
        let is_last = received == content.length;
        if is_last {
            (holdings.served, holdings.transit) = (&target.served | &slots, Transit::None);
            holdings.clock = Clock { floor: survey.version.max(self.version), at: survey.applied };
            holdings.losses = holdings.losses.with(&self.losses, &slots);
        } else {
            holdings.transit = Transit::Arriving { slots, content, received };
        }
        (holdings, RowChange { deleted, piece: Some((bytes, is_last)), ..RowChange::default() })
    }
}

fn holdings_or_first(layout: &Layout, group: u64, survey: &Survey) -> Holdings {
    survey.holdings().unwrap_or_else(|| Holdings {
        served: layout.first_slots_of(group),
        limits_rows: survey.has_tables,
        ..Holdings::default()
    })
}

/// What is lost of `slots` in a group that a cut has left with these `holdings`.
fn losses_of(slots: &SlotSet, holdings: &Holdings, gaps: &[Gap]) -> Losses {
    let mut losses = holdings.losses.of(slots);
    for gap in gaps {
        losses.add(&(slots & &holdings.served), *gap);
        // Another group has served these last, so the versions of this one do not say what is kept of them.
        losses.add(&(slots - &holdings.served), Gap { kept: 0, ..*gap });
    }
    losses
}

/// What `group` has once it is reconciled with the plan. It needs no word from the other side of a move.
pub(super) fn reconciled(layout: &Layout, group: u64, survey: &Survey) -> (Holdings, RowChange) {
    let (old, epoch) = (holdings_or_first(layout, group, survey), layout.epoch());
    let clock = Clock { floor: survey.version, at: survey.applied };
    let mut new = Holdings {
        epoch,
        cut: survey.cut,
        served: layout.slots_of(group),
        clock,
        limits_rows: old.limits_rows,
        losses: losses_of(&layout.slots_at_risk(group), &old, &survey.gaps),
        ..Holdings::default()
    };
    match layout.moves.as_ref().and_then(|moves| moves.current) {
        // The freeze may be lost, and the target may serve already.
        Some(moving) if moving.from == group => new = new.frozen(epoch, &moving),
        Some(moving) if moving.to == group && old.epoch == epoch && old.served.contains(moving.first) => {
            new.served = &new.served | &moving.slots();
        }
        Some(moving) if moving.to == group => new.served = &new.served - &moving.slots(),
        _ => {}
    }
    // The recovery may have lost the group's first move.
    new.limits_rows |= new.whole() != old.whole();
    let partial =
        if let Transit::Arriving { slots, .. } = &old.transit { slots.clone() } else { SlotSet::default() };
    let deleted = &(&old.whole() - &new.whole()) | &partial;
    (new, RowChange { deleted, ..RowChange::default() })
}

/// Who has which slot in a cluster that was restored or recovered: its groups and its plan may be of different moments.
/// `surveys` has `None` for a group that is being created. The result has no move and no goal.
pub(super) fn agreed(layout: &Layout, surveys: &BTreeMap<u64, Option<Survey>>) -> Layout {
    let (planned, mut epoch, mut claims) = (layout.slots.owners(), layout.epoch(), Vec::new());
    // The later epoch wins, and within one epoch the target.
    for (group, survey) in surveys {
        match survey.as_ref().map(Survey::holdings) {
            Some(Some(holdings)) => {
                epoch = epoch.max(holdings.epoch);
                claims.push(((holdings.epoch, false), *group, holdings.whole()));
                claims.push(((holdings.epoch, true), *group, holdings.served));
            }
            // It has served since the recovery, if the plan knows of no move.
            Some(None) => {
                let rank = if layout.epoch() == 0 { u64::MAX } else { 0 };
                claims.push(((rank, true), *group, layout.first_slots_of(*group)));
            }
            None => claims.push((
                (layout.epoch(), false),
                *group,
                planned.get(group).cloned().unwrap_or_default(),
            )),
        }
    }
    claims.sort_by_key(|(rank, group, _)| (Reverse(*rank), *group));
    let (mut owners, mut left) = (BTreeMap::<u64, SlotSet>::new(), SlotSet::all());
    for (_, group, slots) in claims {
        let owned = owners.entry(group).or_default();
        (*owned, left) = (&*owned | &(&slots & &left), &left - &slots);
    }
    for (group, slots) in &planned {
        let owned = owners.entry(*group).or_default();
        *owned = &*owned | &(slots & &left);
    }
    let mut agreed = layout.with_moves(|moves| {
        (moves.epoch, moves.emptied) = (epoch + u64::from(epoch > 0), left);
        (moves.current, moves.goal, moves.obstacle) = (None, None, None);
    });
    agreed.slots = openraft_client::SlotMap::of_owners(layout.slots.groups, &owners);
    agreed
}
