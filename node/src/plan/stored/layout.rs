//! [`Layout`]: the plan's main row, which says how many groups there are and which group owns each slot.
//!
//! The slot assignment and the active move share this row, so one compare-and-set changes both. Changing its format needs a
//! new cluster version.

use std::ops::RangeInclusive;

use openraft_adapters::{PlanEdit, PlanTable, codec};
use openraft_client::{SlotMap, SlotSet};
use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use super::moves::{Moves, SlotMove};
use super::rows::{self, LAYOUT};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) slots: SlotMap,
    /// How many replicas each group should have.
    pub(crate) replicas: u8,
    /// The cluster that started the plan, if known. Any other cluster needs permission in a group's row to create it: after
    /// a recovery the rows may be older than the groups, so a group that they call incomplete may have had data.
    pub(crate) begun_by: Option<ClusterId>,
    /// Whether the groups existed before the plan. If so, a group may have data even though it is not open yet.
    pub(crate) is_adopted: bool,
    /// `None` until key checks are enabled. [`edit`](Self::edit) appends it only if it is present, so that until then the
    /// row keeps the encoding that older releases read.
    #[serde(skip)]
    pub(crate) moves: Option<Moves>,
}

impl Layout {
    /// Reads the layout from group 0's `table`. Returns `None` if the row is missing or cannot be decoded.
    pub(crate) fn of(table: &PlanTable) -> Option<Self> {
        let row = table.get(LAYOUT)?;
        let (mut layout, rest) = postcard::take_from_bytes::<Self>(&row.value).ok()?;
        if !rest.is_empty() {
            layout.moves = Some(codec::decode_value(rest).ok()?);
        }
        Some(layout)
    }

    /// The edit that stores this layout, provided that the stored one is still the one in `table`.
    pub(crate) fn edit(&self, table: &PlanTable) -> PlanEdit {
        match &self.moves {
            None => rows::write(table, LAYOUT, self),
            Some(moves) => rows::write(table, LAYOUT, &(self, moves)),
        }
    }

    /// The numbers of the planned groups, including those that own no slots.
    pub(crate) fn groups(&self) -> RangeInclusive<u64> {
        1..=self.slots.groups.into()
    }

    /// How many groups the plan started with.
    pub(crate) fn first_groups(&self) -> u16 {
        self.moves.as_ref().map_or(self.slots.groups, |moves| moves.first_groups)
    }

    /// The plan's [epoch](Moves::epoch). While it is 0, every group has the slots that it started with.
    pub(crate) fn epoch(&self) -> u64 {
        self.moves.as_ref().map_or(0, |moves| moves.epoch)
    }

    /// How many groups own at least one slot.
    pub(crate) fn groups_with_slots(&self) -> u16 {
        self.slots.owners().values().filter(|slots| !slots.is_empty()).count() as u16
    }

    /// The slots that the plan assigns to `group`.
    pub(crate) fn slots_of(&self, group: u64) -> SlotSet {
        self.slots.owners().remove(&group).unwrap_or_default()
    }

    /// The slots that `group` had before it checked keys.
    pub(crate) fn first_slots_of(&self, group: u64) -> SlotSet {
        SlotMap::even(self.first_groups()).owners().remove(&group).unwrap_or_default()
    }

    fn active_move(&self) -> Option<SlotMove> {
        self.moves.as_ref()?.current
    }

    /// The active move, if `group` is its source or target.
    pub(crate) fn move_of(&self, group: u64) -> Option<SlotMove> {
        self.active_move().filter(|moving| moving.from == group || moving.to == group)
    }

    /// The slots of the active move, if any.
    pub(crate) fn moving_slots(&self) -> SlotSet {
        self.active_move().map(|moving| moving.slots()).unwrap_or_default()
    }

    /// The slots of `group` that are not part of the active move.
    pub(crate) fn stationary_slots_of(&self, group: u64) -> SlotSet {
        &self.slots_of(group) - &self.moving_slots()
    }

    /// The slots whose writes a recovery of `group` may lose. These include the slots that are moving to it, because a
    /// target starts serving before the plan names it as their owner.
    pub(crate) fn slots_at_risk(&self, group: u64) -> SlotSet {
        let arriving = match self.active_move() {
            Some(moving) if moving.to == group => moving.slots(),
            _ => SlotSet::default(),
        };
        &self.slots_of(group) | &arriving
    }

    /// Applies `change` to the state of slot moves. If key checks are not enabled yet, this enables them.
    pub(crate) fn with_moves(&self, change: impl FnOnce(&mut Moves)) -> Self {
        let mut layout = self.clone();
        let initial = Moves { first_groups: self.slots.groups, ..Moves::default() };
        change(layout.moves.get_or_insert(initial));
        layout
    }

    /// Changes the number of groups. Every slot keeps its owner.
    pub(crate) fn with_groups(&self, groups: u16) -> Self {
        Self { slots: SlotMap::of_owners(groups, &self.slots.owners()), ..self.clone() }
    }

    /// Assigns the slots of a move to its target.
    pub(crate) fn with_owner(&self, moved: &SlotMove) -> Self {
        self.with_slots(moved.to, &moved.slots())
    }

    /// Assigns the `given` slots to `owner`, and takes them from all other groups.
    pub(crate) fn with_slots(&self, owner: u64, given: &SlotSet) -> Self {
        let mut owners = self.slots.owners();
        for (group, slots) in &mut owners {
            *slots = if *group == owner { &*slots | given } else { &*slots - given };
        }
        Self { slots: SlotMap::of_owners(self.slots.groups, &owners), ..self.clone() }
    }
}
