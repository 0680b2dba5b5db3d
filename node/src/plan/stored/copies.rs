//! The slots whose rows a replica has, whether or not it serves them. Recoveries compare them across groups.

use openraft_adapters::{PlanKey, PlanTable};
use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

use super::holdings::{HOLDINGS, Holdings};
use super::rows;

/// The row in a group's own table that lists its *leftovers*: the rows that a recovery brought back, although the plan gives
/// their slots to another group. It changes only together with the holdings.
pub(crate) const LEFTOVERS: PlanKey = (rows::SETTLING, 0);

/// The rows that a group has of some slots. This is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotCopy {
    pub(crate) slots: SlotSet,
    /// The group's epoch when it last owned or received them.
    pub(crate) epoch: u64,
    pub(crate) stage: Stage,
}

/// What the group last did with the rows. Within one epoch, a later stage has everything that an earlier one has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Only some of them are there.
    Arriving,
    Frozen,
    Served,
}

impl SlotCopy {
    /// All rows of a group with these `holdings` and `leftovers`.
    pub(crate) fn all(holdings: &Holdings, leftovers: Vec<Self>) -> Vec<Self> {
        let (frozen, arriving) = (&holdings.whole() - &holdings.served, holdings.arriving());
        // The first piece of a move has deleted the leftovers of its slots, although their record may still be there.
        let mut all = Self::without(leftovers, &(&arriving | &holdings.whole()));
        let own =
            [(Stage::Arriving, arriving), (Stage::Frozen, frozen), (Stage::Served, holdings.served.clone())];
        all.extend(own.map(|(stage, slots)| Self { slots, epoch: holdings.epoch, stage }));
        all
    }

    /// All rows that a group's own `table` records. `None` if the group does not check keys.
    pub(crate) fn in_table(table: &PlanTable) -> Option<Vec<Self>> {
        Some(Self::all(&rows::read(table, HOLDINGS)?, rows::read(table, LEFTOVERS).unwrap_or_default()))
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.stage != Stage::Arriving
    }

    /// Of two whole copies of one slot, the one with the greater rank descends from the other.
    pub(crate) fn rank(&self) -> (u64, Stage) {
        (self.epoch, self.stage)
    }

    pub(crate) fn slots(copies: &[Self], counts: impl Fn(&Self) -> bool) -> SlotSet {
        copies.iter().filter(|copy| counts(copy)).flat_map(|copy| copy.slots.ranges()).collect()
    }

    /// The slots of which only some rows are there.
    pub(crate) fn partial(copies: &[Self]) -> SlotSet {
        Self::slots(copies, |copy| !copy.is_whole())
    }

    pub(crate) fn without(mut copies: Vec<Self>, slots: &SlotSet) -> Vec<Self> {
        copies.iter_mut().for_each(|copy| copy.slots = &copy.slots - slots);
        copies.retain(|copy| !copy.slots.is_empty());
        copies
    }
}

/// The slots that each group has until it checks keys, and the plan's epoch, from group 0's `table`. `None` unless the
/// cluster checks keys.
#[cfg(feature = "sled")]
pub(crate) fn first_slots(table: &PlanTable) -> Option<(std::collections::BTreeMap<u64, SlotSet>, u64)> {
    let layout = super::layout::Layout::of(table).filter(|layout| layout.moves.is_some())?;
    Some((openraft_client::SlotMap::even(layout.first_groups()).owners(), layout.epoch()))
}

/// The same slots, from a plan that may be older than the key checks.
#[cfg(feature = "sled")]
pub(crate) fn first_slots_of_any_plan(table: &PlanTable) -> Option<std::collections::BTreeMap<u64, SlotSet>> {
    let layout = super::layout::Layout::of(table)?;
    Some(openraft_client::SlotMap::even(layout.first_groups()).owners())
}

/// The plan's epoch and the slots that it assigns to each group. `None` unless the cluster checks keys.
#[cfg(feature = "sled")]
pub(crate) fn planned_slots(table: &PlanTable) -> Option<(u64, std::collections::BTreeMap<u64, SlotSet>)> {
    let layout = super::layout::Layout::of(table).filter(|layout| layout.moves.is_some())?;
    Some((layout.epoch(), layout.slots.owners()))
}

/// The whole copies of a replica, each with its epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Copies(pub(crate) Vec<(u64, SlotSet)>);

impl Copies {
    /// The copies that a group's own table records. `None` if the group does not check keys.
    pub(crate) fn in_table(table: &PlanTable) -> Option<Self> {
        Some(Self::of(SlotCopy::in_table(table)?, true))
    }

    /// The partial copies instead: the pieces of a move that had arrived.
    #[cfg(feature = "sled")]
    pub(crate) fn partial_in_table(table: &PlanTable) -> Self {
        Self::of(SlotCopy::in_table(table).unwrap_or_default(), false)
    }

    fn of(all: Vec<SlotCopy>, are_whole: bool) -> Self {
        let chosen = all.into_iter().filter(|copy| copy.is_whole() == are_whole);
        Self(chosen.map(|copy| (copy.epoch, copy.slots)).collect())
    }

    pub(crate) fn slots(&self) -> SlotSet {
        self.0.iter().flat_map(|(_, slots)| slots.ranges()).collect()
    }
}
