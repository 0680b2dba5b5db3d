//! Decides which slots a group has after a restore or a recovery. It has no I/O and no clock.

pub(crate) mod ownership;

use std::collections::BTreeMap;

use openraft_client::{SlotMap, SlotSet};

use self::ownership::{GroupSlots, Ownership, PlanKnowledge};
use crate::plan::stored::copies::SlotCopy;
use crate::plan::stored::holdings::{Clock, Holdings};
use crate::plan::stored::layout::Layout;
use crate::plan::stored::losses::{Gap, Losses};
use crate::plan::stored::messages::Survey;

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

/// What `group` has once it is reconciled with the plan. It needs no word from the other side of a move, and deletes nothing.
/// `floor` is that of [`Holdings::taking_back`], or 0 if no slots have returned.
pub(crate) fn reconciled(layout: &Layout, group: u64, survey: &Survey, floor: u64) -> Holdings {
    let (old, epoch) = (holdings_or_first(layout, group, survey), layout.epoch());
    let clock = Clock { floor: survey.version, at: survey.applied };
    let current = layout.moves.as_ref().and_then(|moves| moves.current);
    // Even if the plan names the target, the source may have to send the rows again. What it has lost must be known then.
    let leaving = current.filter(|it| it.from == group).map(|it| it.slots()).unwrap_or_default();
    let mut new = Holdings {
        epoch,
        cut: survey.cut,
        served: layout.slots_of(group),
        clock,
        limits_rows: old.limits_rows,
        losses: losses_of(&(&layout.slots_at_risk(group) | &leaving), &old, &survey.gaps),
        ..Holdings::default()
    };
    match current {
        // The freeze may be lost, and the target may serve already.
        Some(moving) if moving.from == group => new = new.frozen(epoch, &moving),
        Some(moving) if moving.to == group && old.epoch == epoch && old.served.contains(moving.first) => {
            new.served = &new.served | &moving.slots();
        }
        Some(moving) if moving.to == group => {
            new.served = &new.served - &moving.slots();
            if old.epoch == epoch && old.received().is_some() {
                new.transit = old.transit.clone();
            }
        }
        _ => {}
    }
    // The recovery may have lost the group's first move.
    new.limits_rows |= new.whole() != old.whole();
    let returned = &new.served - &old.served;
    if floor > 0 { new.taking_back(&returned, survey, floor) } else { new }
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
    match survey.holdings() {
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

/// The next of the `planned` slots that return to one of the `donors`, because it has their rows and the owner's `own`
/// copies lack them or are older. The latest copy goes first.
pub(crate) fn next_return<'a>(
    planned: &SlotSet,
    own: &[SlotCopy],
    donors: impl Iterator<Item = (&'a u64, &'a Vec<SlotCopy>)>,
) -> Option<(u64, SlotSet)> {
    let gain = |donor: u64, copy: &SlotCopy| {
        let as_new = SlotCopy::slots(own, |own| own.is_whole() && own.rank() >= copy.rank());
        let slots = &(&copy.slots & planned) - &as_new;
        (copy.is_whole() && !slots.is_empty()).then(|| (copy.rank(), donor, slots))
    };
    let gains = donors.flat_map(|(donor, copies)| copies.iter().filter_map(|copy| gain(*donor, copy)));
    gains.max_by_key(|(rank, ..)| *rank).map(|(_, donor, slots)| (donor, slots))
}

/// Decides what becomes of the `copies` of a group that gets the `new` holdings. Returns its leftovers, and the slots that
/// it must empty first because it would otherwise hand over a part of their rows.
///
/// It does not serve slots of which it has a part either. They become leftovers, and it takes them back once they are empty.
pub(crate) fn sort_out(copies: Vec<SlotCopy>, new: &mut Holdings) -> (Vec<SlotCopy>, SlotSet) {
    let partial = SlotCopy::partial(&copies);
    new.served = &new.served - &partial;
    (SlotCopy::without(copies, &(&new.whole() | &new.arriving())), &partial & &new.whole())
}

impl Holdings {
    /// The group of `survey` serves `slots` again, whose last owner has lost them with versions up to `floor`.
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
    use crate::plan::stored::holdings::{HOLDINGS, Transit};
    use crate::plan::stored::moves::SlotMove;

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
        survey_of(&Holdings { epoch, served, ..Holdings::default() })
    }

    fn survey_of(holdings: &Holdings) -> Survey {
        let mut table = PlanTable::default();
        table.apply(1, &PlanEdit::encode(&[table.edit(HOLDINGS, Some(codec::encode_value(holdings)))]));
        let gaps = vec![Gap { kept: 10, resumed: 20 }];
        Survey { row: table.get(HOLDINGS).cloned(), version: 20, gaps, ..Survey::default() }
    }

    #[test]
    fn a_source_records_the_lost_writes_of_slots_that_it_may_have_to_send_again() {
        let layout = layout();
        let holdings = reconciled(&layout, 1, &survey(EPOCH - 1, layout.first_slots_of(1)), 0);
        assert!(holdings.losses.cut(MOVE.first, 15).is_some(), "{holdings:?}");
    }

    #[test]
    fn a_target_serves_the_moving_slots_only_if_it_has_received_them_in_this_move() {
        let layout = layout();
        let own = layout.first_slots_of(2);
        let with_moved = &own | &MOVE.slots();
        for (epoch, served, expected) in
            [(EPOCH, &with_moved, &with_moved), (EPOCH, &own, &own), (EPOCH - 1, &with_moved, &own)]
        {
            let holdings = reconciled(&layout, 2, &survey(epoch, served.clone()), 0);
            assert_eq!(&holdings.served, expected, "epoch {epoch}, with slots {served}");
        }
    }

    #[test]
    fn a_target_keeps_nothing_in_transit_but_the_pieces_of_this_move() {
        let old = Holdings { epoch: EPOCH, transit: Transit::Leaving(MOVE.slots()), ..Holdings::default() };
        assert_eq!(reconciled(&layout(), 2, &survey_of(&old), 0).transit, Transit::None);
    }

    #[test]
    fn returned_slots_are_served_beside_the_others_and_continue_above_their_lost_versions() {
        let layout = layout().with_moves(|moves| moves.current = None);
        let own = layout.slots_of(2);
        let holdings = reconciled(&layout, 2, &survey(EPOCH, &own - &MOVE.slots()), 500);
        assert_eq!(holdings.served, own);
        assert_eq!(holdings.clock.floor, 500);
        assert!(holdings.losses.cut(MOVE.first, 400).is_some(), "{holdings:?}");
    }
}
