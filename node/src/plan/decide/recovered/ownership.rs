//! Decides which group owns each slot after a restore or a recovery of the whole cluster.
//!
//! The groups and the plan may then date from different moments, so several groups can have rows of one slot. Each
//! group claims the slots of which it has all rows, and the claim with the highest [`Rank`] wins.
//!
//! The new cluster assigns its slots with [`Ownership::decide`], and `recover` calls the same function to preview what
//! it will lose. Keep every rule about that choice here, or the preview could differ from the outcome.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use openraft_client::SlotSet;

use crate::plan::stored::copies::{SlotCopy, Stage};
use crate::plan::stored::owned_slots::OwnedSlots;

/// What one group brings to the new cluster.
pub(crate) enum GroupSlots {
    /// The group checks keys, so it has recorded which rows it has.
    Recorded { owned: Box<OwnedSlots>, copies: Vec<SlotCopy> },
    /// The group does not check keys yet. It has the slots that it began with.
    Unchecked { first_slots: SlotSet },
    /// The group is being created for the slots that the plan gives it at `plan_epoch`.
    BeingCreated { planned: SlotSet, plan_epoch: u64 },
}

impl GroupSlots {
    /// A group with these `owned` slots, and with `leftovers` from an earlier recovery.
    pub(crate) fn recorded(owned: OwnedSlots, leftovers: Vec<SlotCopy>) -> Self {
        let copies = SlotCopy::all(&owned, leftovers);
        Self::Recorded { owned: Box::new(owned), copies }
    }
}

/// What the plan of the new cluster says about moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlanKnowledge {
    /// The plan dates from before the first move, although some groups may be newer.
    NoMove,
    /// Slots have moved, or the plan cannot be read.
    MayHaveMoved,
}

impl PlanKnowledge {
    pub(crate) fn at_epoch(epoch: u64) -> Self {
        if epoch == 0 { Self::NoMove } else { Self::MayHaveMoved }
    }
}

/// How strong a claim is. The fields are compared in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// The group does not check keys, and the plan knows of no move. Such a group has served its first slots since the
    /// recovery, so it keeps them, whatever later copies the other groups have.
    pub(crate) is_fixed: bool,
    /// The epoch of the rows.
    pub(crate) epoch: u64,
    /// Within one epoch, the target of a move outranks its frozen source.
    stage: Stage,
    /// `None` for rows that the group does not serve, such as leftovers. Two groups serve a slot in the same epoch only
    /// if a recovery lies between them. The later one has recorded that, with the version at which the slot resumed.
    serving_since: Option<u64>,
}

impl Rank {
    fn of_copy(epoch: u64, stage: Stage) -> Self {
        Self { is_fixed: false, epoch, stage, serving_since: None }
    }

    fn of_serving(epoch: u64, since_version: u64) -> Self {
        Self { is_fixed: false, epoch, stage: Stage::Served, serving_since: Some(since_version) }
    }
}

/// A group's claim to some slots.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) group: u64,
    pub(crate) slots: SlotSet,
    pub(crate) rank: Rank,
}

/// The owner of every slot.
#[derive(Debug)]
pub(crate) struct Ownership {
    /// The claims that have won, each reduced to the slots that it has won. No slot is in two of them.
    pub(crate) winners: Vec<Claim>,
    /// The slots of which no group has all rows. They start empty.
    pub(crate) unclaimed: SlotSet,
}

impl Ownership {
    /// Gives each slot to the highest claim. Among equal claims, the group with the lowest number wins.
    pub(crate) fn decide(groups: &BTreeMap<u64, GroupSlots>, plan: PlanKnowledge) -> Self {
        let mut claims = Vec::new();
        for (group, slots) in groups {
            claims.extend(claims_of(*group, slots, plan));
        }
        claims.sort_by_key(|claim| (Reverse(claim.rank), claim.group));

        let mut winners = Vec::new();
        let mut unclaimed = SlotSet::all();
        for claim in claims {
            let won = &claim.slots & &unclaimed;
            if !won.is_empty() {
                unclaimed = &unclaimed - &won;
                winners.push(Claim { slots: won, ..claim });
            }
        }
        let ownership = Self { winners, unclaimed };
        debug_assert_eq!(
            ownership.slot_count(),
            SlotSet::all().len(),
            "each slot counts once: {ownership:?}"
        );
        ownership
    }

    fn slot_count(&self) -> u16 {
        let won: u16 = self.winners.iter().map(|claim| claim.slots.len()).sum();
        won + self.unclaimed.len()
    }
}

fn claims_of(group: u64, slots: &GroupSlots, plan: PlanKnowledge) -> Vec<Claim> {
    match slots {
        GroupSlots::Recorded { owned, copies } => recorded_claims(group, owned, copies),
        GroupSlots::Unchecked { first_slots } => {
            let rank = Rank { is_fixed: plan == PlanKnowledge::NoMove, ..Rank::of_serving(0, 0) };
            vec![Claim { group, slots: first_slots.clone(), rank }]
        }
        GroupSlots::BeingCreated { planned, plan_epoch } => {
            let rank = Rank::of_copy(*plan_epoch, Stage::Frozen);
            vec![Claim { group, slots: planned.clone(), rank }]
        }
    }
}

fn recorded_claims(group: u64, owned: &OwnedSlots, copies: &[SlotCopy]) -> Vec<Claim> {
    let mut claims = Vec::new();
    for copy in copies.iter().filter(|copy| copy.is_whole()) {
        claims.push(Claim { group, slots: copy.slots.clone(), rank: Rank::of_copy(copy.epoch, copy.stage) });
    }
    claims.push(Claim { group, slots: owned.served.clone(), rank: Rank::of_serving(owned.epoch, 0) });
    for (slots, resumed_at) in owned.losses.resumptions() {
        let rank = Rank::of_serving(owned.epoch, resumed_at);
        claims.push(Claim { group, slots: slots & &owned.served, rank });
    }
    claims
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stored::losses::Gap;
    use crate::plan::stored::owned_slots::{Content, Transit};

    fn slots() -> SlotSet {
        (0..=99).into()
    }

    fn serving(epoch: u64) -> GroupSlots {
        GroupSlots::recorded(OwnedSlots { epoch, served: slots(), ..OwnedSlots::default() }, Vec::new())
    }

    fn serving_after_a_recovery(epoch: u64) -> GroupSlots {
        let mut owned = OwnedSlots { epoch, served: slots(), ..OwnedSlots::default() };
        owned.losses.add(&slots(), Gap { kept: 10, resumed: 20 });
        GroupSlots::recorded(owned, Vec::new())
    }

    fn in_transit(epoch: u64, transit: Transit) -> GroupSlots {
        GroupSlots::recorded(OwnedSlots { epoch, transit, ..OwnedSlots::default() }, Vec::new())
    }

    fn frozen(epoch: u64) -> GroupSlots {
        in_transit(epoch, Transit::Leaving(slots()))
    }

    fn receiving(epoch: u64) -> GroupSlots {
        in_transit(epoch, Transit::Arriving { slots: slots(), content: Content::default(), received: 1 })
    }

    fn with_leftovers(epoch: u64) -> GroupSlots {
        let leftovers = vec![SlotCopy { slots: slots(), epoch, stage: Stage::Served }];
        GroupSlots::recorded(OwnedSlots { epoch: 9, ..OwnedSlots::default() }, leftovers)
    }

    fn unchecked() -> GroupSlots {
        GroupSlots::Unchecked { first_slots: slots() }
    }

    fn being_created(plan_epoch: u64) -> GroupSlots {
        GroupSlots::BeingCreated { planned: slots(), plan_epoch }
    }

    /// The winner is group 2 in every case, because group 1 would win a tie.
    #[test]
    fn the_stronger_claim_gets_the_slots() {
        use PlanKnowledge::{MayHaveMoved, NoMove};
        let cases = [
            ("a later epoch", serving(2), frozen(3), MayHaveMoved),
            ("the target of a move", frozen(3), serving(3), MayHaveMoved),
            ("all rows beat some newer ones", receiving(3), serving(2), MayHaveMoved),
            ("served rows beat leftovers", with_leftovers(3), serving(3), MayHaveMoved),
            ("newer leftovers", serving(2), with_leftovers(3), MayHaveMoved),
            ("a recorded recovery", serving(3), serving_after_a_recovery(3), MayHaveMoved),
            ("a move that the plan knows", unchecked(), serving(3), MayHaveMoved),
            ("a move that the plan does not know", serving(3), unchecked(), NoMove),
            ("a group that exists", being_created(3), serving(3), MayHaveMoved),
        ];
        for (reason, loser, winner, plan) in cases {
            let ownership = Ownership::decide(&BTreeMap::from([(1, loser), (2, winner)]), plan);
            let winners: Vec<_> = ownership.winners.iter().map(|claim| (claim.group, &claim.slots)).collect();
            assert_eq!(winners, [(2, &slots())], "{reason}");
        }
    }

    #[test]
    fn slots_of_which_no_group_has_all_rows_stay_unclaimed() {
        let ownership = Ownership::decide(&BTreeMap::from([(1, receiving(3))]), PlanKnowledge::MayHaveMoved);
        assert_eq!(ownership.unclaimed, SlotSet::all());
    }
}
