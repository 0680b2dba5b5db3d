//! The slots whose rows a replica has, whether or not it serves them.
//!
//! After a recovery, several groups may have rows of the same slot. Each such *copy* has a [rank](SlotCopy::rank), which
//! recoveries compare to find the newest. Partial copies are kept apart from whole ones, because they must never be served.

#[cfg(feature = "sled")]
use std::collections::BTreeMap;

use openraft_adapters::{PlanKey, PlanTable};
#[cfg(feature = "sled")]
use openraft_client::SlotMap;
use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

#[cfg(feature = "sled")]
use super::layout::Layout;
use super::owned_slots::{OWNED_SLOTS, OwnedSlots};
use super::rows;

/// The key of a group's *leftovers* in its own table: the copies that it is deleting, and those that a recovery brought
/// back although the plan assigns their slots to another group. This row changes only together with the [`OwnedSlots`].
pub(crate) const LEFTOVERS: PlanKey = (rows::SETTLING, 0);

/// A group's copy of the rows of some slots. Changing this type needs a new cluster version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotCopy {
    pub(crate) slots: SlotSet,
    /// The group's epoch when it last owned or received these slots.
    pub(crate) epoch: u64,
    pub(crate) stage: Stage,
}

/// What the group last did with a copy. Within one epoch, a served copy has everything that a frozen one has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The group was receiving the rows, and may have only some of them.
    Arriving,
    /// The group had frozen the slots to move them away.
    Frozen,
    Served,
    /// The group has begun the [deletion](super::deletions) `since`, and may have only some of the rows. Needs cluster
    /// version 14.
    Deleting {
        since: u64,
    },
}

impl SlotCopy {
    /// All copies in a group with these `owned_slots` and `leftovers`. Some of them may have no slots.
    pub(crate) fn all(owned_slots: &OwnedSlots, leftovers: Vec<Self>) -> Vec<Self> {
        let arriving = owned_slots.arriving();
        let whole = owned_slots.whole();
        let frozen = &whole - &owned_slots.served;

        // The first chunk of a move deletes any leftovers of its slots, but they may still be listed.
        let mut copies = Self::without(leftovers, &(&arriving | &whole));
        let epoch = owned_slots.epoch;
        copies.push(Self { slots: arriving, epoch, stage: Stage::Arriving });
        copies.push(Self { slots: frozen, epoch, stage: Stage::Frozen });
        copies.push(Self { slots: owned_slots.served.clone(), epoch, stage: Stage::Served });
        copies
    }

    /// All copies that a group's own `table` records. `None` if the group does not check keys.
    pub(crate) fn in_table(table: &PlanTable) -> Option<Vec<Self>> {
        let owned_slots = rows::read(table, OWNED_SLOTS)?;
        let leftovers = rows::read(table, LEFTOVERS).unwrap_or_default();
        Some(Self::all(&owned_slots, leftovers))
    }

    /// Whether this copy has all rows of its slots.
    pub(crate) fn is_whole(&self) -> bool {
        match self.stage {
            Stage::Frozen | Stage::Served => true,
            Stage::Arriving | Stage::Deleting { .. } => false,
        }
    }

    pub(crate) fn is_deleting(&self) -> bool {
        matches!(self.stage, Stage::Deleting { .. })
    }

    /// Orders the whole copies of a slot: one with a higher rank descends from one with a lower rank.
    pub(crate) fn rank(&self) -> (u64, Stage) {
        (self.epoch, self.stage)
    }

    /// The slots of all `copies` that match `predicate`.
    pub(crate) fn slots(copies: &[Self], predicate: impl Fn(&Self) -> bool) -> SlotSet {
        copies.iter().filter(|copy| predicate(copy)).flat_map(|copy| copy.slots.ranges()).collect()
    }

    /// The slots of the partial copies.
    pub(crate) fn partial(copies: &[Self]) -> SlotSet {
        Self::slots(copies, |copy| !copy.is_whole())
    }

    /// Removes `slots` from all `copies`, and drops the copies that have none left.
    pub(crate) fn without(mut copies: Vec<Self>, slots: &SlotSet) -> Vec<Self> {
        for copy in &mut copies {
            copy.slots = &copy.slots - slots;
        }
        copies.retain(|copy| !copy.slots.is_empty());
        copies
    }
}

/// Either the whole or the partial copies of a replica, each as its epoch and its slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Copies(pub(crate) Vec<(u64, SlotSet)>);

impl Copies {
    /// The whole copies that a group's own `table` records. `None` if the group does not check keys.
    pub(crate) fn in_table(table: &PlanTable) -> Option<Self> {
        let copies = SlotCopy::in_table(table)?;
        Some(Self::of(copies.into_iter().filter(SlotCopy::is_whole)))
    }

    /// The partial copies that a group's own `table` records: what had arrived of an unfinished move, or is left of a deletion.
    #[cfg(feature = "sled")]
    pub(crate) fn partial_in_table(table: &PlanTable) -> Self {
        let copies = SlotCopy::in_table(table).unwrap_or_default();
        Self::of(copies.into_iter().filter(|copy| !copy.is_whole()))
    }

    /// Those of the partial copies that are being deleted.
    #[cfg(feature = "sled")]
    pub(crate) fn deleting_in_table(table: &PlanTable) -> Self {
        let copies = SlotCopy::in_table(table).unwrap_or_default();
        Self::of(copies.into_iter().filter(SlotCopy::is_deleting))
    }

    fn of(copies: impl Iterator<Item = SlotCopy>) -> Self {
        Self(copies.map(|copy| (copy.epoch, copy.slots)).collect())
    }

    /// The slots of all these copies.
    pub(crate) fn slots(&self) -> SlotSet {
        self.0.iter().flat_map(|(_, slots)| slots.ranges()).collect()
    }
}

/// The slots that each group has until it checks keys, and the plan's current epoch, from group 0's `table`. `None` unless
/// the cluster checks keys.
#[cfg(feature = "sled")]
pub(crate) fn first_slots(table: &PlanTable) -> Option<(BTreeMap<u64, SlotSet>, u64)> {
    let layout = layout_with_key_checks(table)?;
    Some((SlotMap::even(layout.first_groups()).owners(), layout.epoch()))
}

/// The same slots as [`first_slots`], even if the plan dates from before key checks were enabled.
#[cfg(feature = "sled")]
pub(crate) fn first_slots_of_any_plan(table: &PlanTable) -> Option<BTreeMap<u64, SlotSet>> {
    let layout = Layout::of(table)?;
    Some(SlotMap::even(layout.first_groups()).owners())
}

/// The plan's epoch and the slots that it assigns to each group. `None` unless the cluster checks keys.
#[cfg(feature = "sled")]
pub(crate) fn planned_slots(table: &PlanTable) -> Option<(u64, BTreeMap<u64, SlotSet>)> {
    let layout = layout_with_key_checks(table)?;
    Some((layout.epoch(), layout.slots.owners()))
}

#[cfg(feature = "sled")]
fn layout_with_key_checks(table: &PlanTable) -> Option<Layout> {
    Layout::of(table).filter(|layout| layout.moves.is_some())
}
