//! `Moves`: what the plan says of slots on their way, and which go next. It has no I/O and no clock.
//!
//! Stored data has these forms: a change needs a new version of the cluster.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use openraft_client::{SLOTS, SlotMap, SlotSet};
use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

use crate::plan::rows::{self, Layout, RECONCILED};
use crate::plan::view::View;

/// It follows the layout in its row, so that one edit changes both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::plan) struct Moves {
    /// How many groups the plan began with.
    pub(in crate::plan) first_groups: u16,
    /// The cluster in which the plan was last compared with all groups. Only in that one does it say who has which slot.
    pub(super) agreed_in: Option<ClusterId>,
    /// Rises with each move, and with each change of the number of groups.
    pub(super) epoch: u64,
    pub(in crate::plan) current: Option<SlotMove>,
    pub(super) goal: Option<Goal>,
    /// Counts the orders of operators.
    pub(super) orders: u64,
    /// They stay where they are, until the next order.
    pub(super) too_large: SlotSet,
    /// The slots of which the last restore or recovery of the cluster has found no rows.
    pub(super) emptied: SlotSet,
    /// Why nothing moves now, or why the last goal was given up.
    pub(super) obstacle: Option<String>,
}

/// A range of slots that is being moved to another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlotMove {
    /// The first slot in the range.
    pub first: u16,
    /// The last slot in the range (inclusive).
    pub last: u16,
    /// The source group.
    pub from: u64,
    /// The target group.
    pub to: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Goal {
    /// The groups from 1 to this have equally many slots, and no other has any.
    Groups(u16),
    /// `from` gives slots to `to` until it has as many as it `keeps`.
    Split { from: u64, to: u16, keeps: u16 },
}

impl Moves {
    /// Whether slots move, or are about to.
    pub(in crate::plan) fn are_under_way(&self) -> bool {
        self.current.is_some() || (self.goal.is_some() && self.obstacle.is_none())
    }
}

impl SlotMove {
    pub(super) fn range(&self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    pub(super) fn slots(&self) -> SlotSet {
        self.range().into()
    }
}

impl Goal {
    /// How many groups there must be at least.
    pub(super) fn groups(self) -> u16 {
        match self {
            Self::Groups(groups) | Self::Split { to: groups, .. } => groups,
        }
    }

    /// How many slots `group` should have, if it `has` so many. `None` if it takes any number.
    fn quota(self, group: u64, has: u16) -> Option<u16> {
        match self {
            Self::Groups(groups) if group > groups.into() => Some(0),
            Self::Groups(groups) => Some(SLOTS / groups + u16::from(group <= (SLOTS % groups).into())),
            Self::Split { from, keeps, .. } if group == from => Some(keeps),
            Self::Split { to, .. } => (group != u64::from(to)).then_some(has),
        }
    }

    /// Each group that has slots to give, with how many, and which may go.
    fn givers(
        self,
        owners: &BTreeMap<u64, SlotSet>,
        staying: &SlotSet,
    ) -> impl Iterator<Item = (u64, u16, SlotSet)> {
        owners.iter().filter_map(move |(group, slots)| {
            let surplus = slots.len().saturating_sub(self.quota(*group, slots.len())?);
            let movable = (surplus > 0).then(|| slots - staying).filter(|movable| !movable.is_empty())?;
            Some((*group, surplus.min(movable.len()), movable))
        })
    }

    /// How many slots must still move.
    pub(super) fn slots_left(self, slots: &SlotMap, staying: &SlotSet) -> u16 {
        self.givers(&slots.owners(), staying).map(|(_, count, _)| count).sum()
    }

    /// The longest range that could move next. No slot moves twice, and each group is filled before the next one, so that it
    /// gets few ranges.
    pub(super) fn next(self, slots: &SlotMap, staying: &SlotSet) -> Option<SlotMove> {
        let owners = slots.owners();
        let (from, surplus, movable) = self.givers(&owners, staying).next()?;
        let lack = |(group, slots): (&u64, &SlotSet)| {
            let lack = self.quota(*group, slots.len()).unwrap_or(SLOTS).saturating_sub(slots.len());
            (lack > 0).then_some((*group, lack))
        };
        let ((to, lack), range) = (owners.iter().find_map(lack)?, movable.ranges().next()?);
        let first = *range.start();
        Some(SlotMove { first, last: (first + surplus.min(lack) - 1).min(*range.end()), from, to })
    }
}

impl Layout {
    pub(in crate::plan) fn first_groups(&self) -> u16 {
        self.moves.as_ref().map_or(self.slots.groups, |moves| moves.first_groups)
    }

    /// 0 while every group has the slots that it began with.
    pub(in crate::plan) fn epoch(&self) -> u64 {
        self.moves.as_ref().map_or(0, |moves| moves.epoch)
    }

    pub(super) fn groups_with_slots(&self) -> u16 {
        self.slots.owners().values().filter(|slots| !slots.is_empty()).count() as u16
    }

    pub(super) fn slots_of(&self, group: u64) -> SlotSet {
        self.slots.owners().remove(&group).unwrap_or_default()
    }

    /// The active move, if `group` is its source or target.
    pub(super) fn move_of(&self, group: u64) -> Option<SlotMove> {
        self.moves.as_ref()?.current.filter(|moving| moving.from == group || moving.to == group)
    }

    /// The slots of the move under way.
    pub(in crate::plan) fn moving_slots(&self) -> SlotSet {
        self.moves.as_ref().and_then(|moves| moves.current).map(|it| it.slots()).unwrap_or_default()
    }

    /// The slots of `group`, except those of the move under way.
    pub(in crate::plan) fn resting_slots_of(&self, group: u64) -> SlotSet {
        &self.slots_of(group) - &self.moving_slots()
    }

    /// What `group` has had before it checked keys.
    pub(super) fn first_slots_of(&self, group: u64) -> SlotSet {
        SlotMap::even(self.first_groups()).owners().remove(&group).unwrap_or_default()
    }

    /// The slots whose writes a recovery of `group` may lose.
    pub(in crate::plan) fn slots_at_risk(&self, group: u64) -> SlotSet {
        let arriving = self.moves.as_ref().and_then(|moves| moves.current).filter(|it| it.to == group);
        &self.slots_of(group) | &arriving.map(|it| it.slots()).unwrap_or_default()
    }

    pub(super) fn with_moves(&self, change: impl FnOnce(&mut Moves)) -> Self {
        let mut moves =
            self.moves.clone().unwrap_or(Moves { first_groups: self.slots.groups, ..Moves::default() });
        change(&mut moves);
        Self { moves: Some(moves), ..self.clone() }
    }

    /// Every slot keeps its group.
    pub(super) fn with_groups(&self, groups: u16) -> Self {
        Self { slots: SlotMap::of_owners(groups, &self.slots.owners()), ..self.clone() }
    }

    pub(super) fn with_owner(&self, moved: &SlotMove) -> Self {
        self.with_slots(moved.to, &moved.slots())
    }

    /// Gives `given` to `owner`.
    pub(super) fn with_slots(&self, owner: u64, given: &SlotSet) -> Self {
        let mut owners = self.slots.owners();
        for (group, slots) in &mut owners {
            *slots = if *group == owner { &*slots | given } else { &*slots - given };
        }
        Self { slots: SlotMap::of_owners(self.slots.groups, &owners), ..self.clone() }
    }
}

impl View {
    /// `None` unless the plan says who has which slot in this `cluster`.
    pub(super) fn agreed_moves(&self, cluster: Option<ClusterId>) -> Option<&Moves> {
        self.layout.moves.as_ref().filter(|moves| moves.agreed_in.is_some() && moves.agreed_in == cluster)
    }

    /// Whether `group` knows its slots under its present id.
    pub(super) fn is_reconciled(&self, group: u64) -> bool {
        let id = rows::read::<ClusterId>(&self.table, (RECONCILED, group));
        id.is_some() && id == self.group(group).and_then(|row| row.id())
    }

    /// Whether `group` refuses its slots until it is reconciled.
    pub(in crate::plan) fn awaits_slots(&self, group: u64, cluster: Option<ClusterId>) -> bool {
        let Some(moves) = &self.layout.moves else { return false };
        let is_of_another_cluster = moves.agreed_in.is_some() && moves.agreed_in != cluster;
        // Without a move so far, a group that was never reconciled serves as before.
        let is_gated = moves.epoch > 0 || self.table.get((RECONCILED, group)).is_some();
        is_of_another_cluster || (is_gated && !self.is_reconciled(group))
    }
}
