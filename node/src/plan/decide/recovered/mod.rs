//! Decides which slots a group has after a restore or a recovery. It has no I/O and no clock.
//!
//! After a recovery of one group, the plan decides, and [`next_return`] corrects it where another group has newer rows.
//! After a restore or a recovery of the whole cluster, the groups decide, and [`agreed`] rewrites the plan. In both cases,
//! [`reconciled`] and [`sort_out`] then bring each group in line with the plan.
//!
//! A group never serves a slot of which it has only some rows, and it keeps every whole copy that it does not serve as a
//! leftover.

pub(crate) mod ownership;

use std::collections::BTreeMap;

use openraft_client::{SlotMap, SlotSet};

use self::ownership::{GroupSlots, Ownership, PlanKnowledge};
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::layout::Layout;
use crate::plan::stored::losses::{Gap, Losses};
use crate::plan::stored::messages::Survey;
use crate::plan::stored::moves::SlotMove;
use crate::plan::stored::owned_slots::{Clock, OwnedSlots};

/// What `group` owns according to its own table. Until it checks keys, it owns the slots that it began with.
fn owned_before(layout: &Layout, group: u64, survey: &Survey) -> OwnedSlots {
    survey.owned_slots().unwrap_or_else(|| OwnedSlots {
        served: layout.first_slots_of(group),
        limits_rows: survey.has_tables,
        ..OwnedSlots::default()
    })
}

/// The versions of `slots` that are lost, in a group that history cuts have left with these `owned` slots and `gaps`.
fn losses_of(slots: &SlotSet, owned: &OwnedSlots, gaps: &[Gap]) -> Losses {
    let mut losses = owned.losses.of(slots);
    for gap in gaps {
        losses.add(&(slots & &owned.served), *gap);
        // Another group served these slots last, so this group's versions do not tell how much of them survived.
        losses.add(&(slots - &owned.served), Gap { kept: 0, ..*gap });
    }
    losses
}

/// What `group` owns once it is reconciled with the plan. This needs no answer from the other side of a move, and deletes
/// nothing. `floor` is that of [`OwnedSlots::taking_back`], or 0 if no slots have returned.
pub(crate) fn reconciled(layout: &Layout, group: u64, survey: &Survey, floor: u64) -> OwnedSlots {
    let old = owned_before(layout, group, survey);
    let active_move = layout.move_of(group);

    let mut at_risk = layout.slots_at_risk(group);
    if let Some(moving) = active_move
        && moving.from == group
    {
        // Even if the plan names the target, the source may have to send the rows again. Its losses must be known then.
        at_risk = &at_risk | &moving.slots();
    }
    let mut new = OwnedSlots {
        epoch: layout.epoch(),
        cut: survey.cut,
        served: layout.slots_of(group),
        clock: Clock { floor: survey.version, at: survey.applied },
        limits_rows: old.limits_rows,
        losses: losses_of(&at_risk, &old, &survey.gaps),
        ..OwnedSlots::default()
    };
    new = match active_move {
        Some(moving) if moving.from == group && is_deleting(layout, &moving, survey) => new,
        // The freeze may be lost, and the target may already serve the slots.
        Some(moving) if moving.from == group => new.frozen(layout.epoch(), &moving),
        Some(moving) => as_target_of(&moving, &old, new),
        None => new,
    };

    // The recovery may have lost the group's first move.
    new.limits_rows |= new.whole() != old.whole();
    if floor > 0 {
        let returned = &new.served - &old.served;
        new = new.taking_back(&returned, survey, floor);
    }
    new
}

/// Whether the source of `moving` had begun to delete its rows. It then serves its other slots while the deletion continues.
fn is_deleting(layout: &Layout, moving: &SlotMove, source: &Survey) -> bool {
    let of_this_move =
        SlotCopy::slots(&source.leftovers(), |copy| copy.is_deleting() && copy.epoch == layout.epoch());
    layout.slots.group_of(moving.first) == moving.to && !(&of_this_move & &moving.slots()).is_empty()
}

/// Adjusts the `new` slots of the target of `moving` to how much of that move its `old` state has received.
fn as_target_of(moving: &SlotMove, old: &OwnedSlots, mut new: OwnedSlots) -> OwnedSlots {
    let is_of_this_move = old.epoch == new.epoch;
    if is_of_this_move && old.served.contains(moving.first) {
        new.served = &new.served | &moving.slots();
        return new;
    }
    new.served = &new.served - &moving.slots();
    if is_of_this_move && old.received().is_some() {
        new.transit = old.transit.clone();
    }
    new
}

/// The layout of a cluster that was restored or recovered, as [`Ownership`] decides it. It has no move and no goal.
/// `surveys` has `None` for a group that is being created.
pub(crate) fn agreed(layout: &Layout, surveys: &BTreeMap<u64, Option<Survey>>) -> Layout {
    let mut groups = BTreeMap::new();
    for (group, survey) in surveys {
        groups.insert(*group, surveyed_slots(layout, *group, survey.as_ref()));
    }
    let ownership = Ownership::decide(&groups, PlanKnowledge::at_epoch(layout.epoch()));

    // A slot that nobody claims stays with the group that the plan names.
    let mut owners = layout.slots.owners();
    for slots in owners.values_mut() {
        *slots = &*slots & &ownership.unclaimed;
    }
    for claim in &ownership.winners {
        let owned = owners.entry(claim.group).or_default();
        *owned = &*owned | &claim.slots;
    }

    let mut agreed = layout.with_moves(|moves| {
        moves.epoch = next_epoch(layout, &groups);
        moves.emptied = ownership.unclaimed;
        moves.current = None;
        moves.goal = None;
        moves.obstacle = None;
    });
    agreed.slots = SlotMap::of_owners(layout.slots.groups, &owners);
    agreed
}

fn surveyed_slots(layout: &Layout, group: u64, survey: Option<&Survey>) -> GroupSlots {
    let Some(survey) = survey else {
        return GroupSlots::BeingCreated { planned: layout.slots_of(group), plan_epoch: layout.epoch() };
    };
    match survey.owned_slots() {
        Some(owned) => GroupSlots::recorded(owned, survey.leftovers()),
        None => GroupSlots::Unchecked { first_slots: layout.first_slots_of(group) },
    }
}

/// An epoch above those of the plan and of all `groups`. It stays 0 if no slot has ever moved.
fn next_epoch(layout: &Layout, groups: &BTreeMap<u64, GroupSlots>) -> u64 {
    let mut latest = layout.epoch();
    for slots in groups.values() {
        if let GroupSlots::Recorded { owned, .. } = slots {
            latest = latest.max(owned.epoch);
        }
    }
    if latest == 0 { 0 } else { latest + 1 }
}

/// The next of the `planned` slots that return to one of the `donors`, because it has their rows and the `owner_copies`
/// lack them or are older. The latest copy goes first.
pub(crate) fn next_return<'a>(
    planned: &SlotSet,
    owner_copies: &[SlotCopy],
    donors: impl Iterator<Item = (&'a u64, &'a Vec<SlotCopy>)>,
) -> Option<(u64, SlotSet)> {
    let mut returns = Vec::new();
    for (donor, copies) in donors {
        for copy in copies.iter().filter(|copy| copy.is_whole()) {
            let as_recent =
                SlotCopy::slots(owner_copies, |owned| owned.is_whole() && owned.rank() >= copy.rank());
            let slots = &(&copy.slots & planned) - &as_recent;
            if !slots.is_empty() {
                returns.push((*donor, SlotCopy { slots, ..*copy }));
            }
        }
    }
    let (donor, latest) = returns.into_iter().max_by_key(|(_, copy)| copy.rank())?;
    Some((donor, latest.slots))
}

/// Decides what becomes of the `copies` of a group that gets the `new` owned slots. Returns its leftovers, and the slots
/// that it must empty first because it would otherwise hand over only some of their rows.
///
/// It does not serve slots of which it has only some rows either. They become leftovers, and it takes them back once
/// they are empty.
pub(crate) fn sort_out(copies: Vec<SlotCopy>, new: &mut OwnedSlots) -> (Vec<SlotCopy>, SlotSet) {
    let partial = SlotCopy::partial(&copies);
    new.served = &new.served - &partial;
    let leftovers = SlotCopy::without(copies, &(&new.whole() | &new.arriving()));
    let to_empty = &partial & &new.whole();
    (leftovers, to_empty)
}

impl OwnedSlots {
    /// The group of `survey` serves `slots` again. Their last owner has lost them, with versions up to `floor`.
    pub(crate) fn taking_back(mut self, slots: &SlotSet, survey: &Survey, floor: u64) -> Self {
        self.clock = Clock { floor: survey.version.max(floor), at: survey.applied };
        self.losses.add(slots, Gap { kept: 0, resumed: self.clock.floor });
        Self { served: &self.served | slots, is_closed: false, limits_rows: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::{PlanEdit, PlanTable, codec};

    use super::*;
    use crate::plan::stored::owned_slots::{OWNED_SLOTS, Transit};

    const EPOCH: u64 = 3;
    const MOVE: SlotMove = SlotMove { first: 0, last: 99, from: 1, to: 2 };

    /// Two groups during [`MOVE`], whose target the plan already names.
    fn layout() -> Layout {
        let first =
            Layout { slots: SlotMap::even(2), replicas: 3, begun_by: None, is_adopted: false, moves: None };
        let moving = first.with_moves(|moves| {
            moves.epoch = EPOCH;
            moves.current = Some(MOVE);
        });
        moving.with_owner(&MOVE)
    }

    /// A group that serves `served` as of `epoch`, and has lost the versions between 10 and 20.
    fn survey(epoch: u64, served: SlotSet) -> Survey {
        survey_of(&OwnedSlots { epoch, served, ..OwnedSlots::default() })
    }

    fn survey_of(owned_slots: &OwnedSlots) -> Survey {
        let mut table = PlanTable::default();
        table.apply(1, &PlanEdit::encode(&[table.edit(OWNED_SLOTS, Some(codec::encode_value(owned_slots)))]));
        let gaps = vec![Gap { kept: 10, resumed: 20 }];
        Survey { row: table.get(OWNED_SLOTS).cloned(), version: 20, gaps, ..Survey::default() }
    }

    #[test]
    fn a_source_records_the_lost_writes_of_slots_that_it_may_have_to_send_again() {
        let layout = layout();
        let owned_slots = reconciled(&layout, 1, &survey(EPOCH - 1, layout.first_slots_of(1)), 0);
        assert!(owned_slots.losses.cut(MOVE.first, 15).is_some(), "{owned_slots:?}");
    }

    #[test]
    fn a_target_serves_the_moving_slots_only_if_it_has_received_them_in_this_move() {
        let layout = layout();
        let own = layout.first_slots_of(2);
        let with_moved = &own | &MOVE.slots();
        for (epoch, served, expected) in
            [(EPOCH, &with_moved, &with_moved), (EPOCH, &own, &own), (EPOCH - 1, &with_moved, &own)]
        {
            let owned_slots = reconciled(&layout, 2, &survey(epoch, served.clone()), 0);
            assert_eq!(&owned_slots.served, expected, "epoch {epoch}, with slots {served}");
        }
    }

    #[test]
    fn a_target_keeps_nothing_in_transit_but_the_pieces_of_this_move() {
        let old =
            OwnedSlots { epoch: EPOCH, transit: Transit::Leaving(MOVE.slots()), ..OwnedSlots::default() };
        assert_eq!(reconciled(&layout(), 2, &survey_of(&old), 0).transit, Transit::None);
    }

    #[test]
    fn returned_slots_are_served_beside_the_others_and_continue_above_their_lost_versions() {
        let layout = layout().with_moves(|moves| moves.current = None);
        let own = layout.slots_of(2);
        let owned_slots = reconciled(&layout, 2, &survey(EPOCH, &own - &MOVE.slots()), 500);
        assert_eq!(owned_slots.served, own);
        assert_eq!(owned_slots.clock.floor, 500);
        assert!(owned_slots.losses.cut(MOVE.first, 400).is_some(), "{owned_slots:?}");
    }
}
