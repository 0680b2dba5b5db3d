//! The plan's record of slot moves ([`Moves`]), and the choice of the next range to move towards a [`Goal`].
//!
//! At most one move is active at a time. A goal gives each group a quota of slots, and slots move only from a group above
//! its quota to a group below it. So no slot moves twice for the same goal.
//!
//! Changing a serialized type in this module needs a new cluster version.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use openraft_client::{SLOTS, SlotMap, SlotSet};
use openraft_engine::ClusterId;
use serde::{Deserialize, Serialize};

/// The state of slot moves. It is stored after the layout, in the same row, so that one edit changes both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Moves {
    /// How many groups the plan started with.
    pub(crate) first_groups: u16,
    /// The cluster in which the plan was last compared with all groups. The plan's slot assignment is valid only in that
    /// cluster, not in one that was restored or recovered from it.
    pub(crate) agreed_in: Option<ClusterId>,
    /// Rises with each move, and with each change in the number of groups.
    pub(crate) epoch: u64,
    /// The active move.
    pub(crate) current: Option<SlotMove>,
    pub(crate) goal: Option<Goal>,
    /// How many resize requests operators have made.
    pub(crate) orders: u64,
    /// The slots that were too large or too busy to move. They stay in their groups until the next resize or split begins.
    pub(crate) too_large: SlotSet,
    /// The slots for which the last restore or recovery of the whole cluster found no rows.
    pub(crate) emptied: SlotSet,
    /// Why nothing is moving, or why the last goal was abandoned.
    pub(crate) obstacle: Option<Obstacle>,
}

impl Moves {
    pub(crate) fn has_obstacle_to_split(&self) -> bool {
        matches!(self.obstacle, Some(Obstacle::ToSplit(_)))
    }

    /// The longest range that could move next. `None` if there is no goal, or no slot can move towards it.
    pub(crate) fn next(&self, slots: &SlotMap) -> Option<SlotMove> {
        self.goal?.next(slots, &self.too_large)
    }

    /// Whether slots are moving, or are about to.
    pub(crate) fn are_under_way(&self) -> bool {
        self.current.is_some() || (self.goal.is_some() && self.obstacle.is_none())
    }
}

/// Why slots are not moving.
///
/// For compatibility with release 0.4.0, it is stored as the text that operators see, and a prefix identifies the variant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum Obstacle {
    /// Why a large group is not being split. It stays in the plan only while a group may be too large.
    ToSplit(String),
    /// Why a cancelled copy has not been discarded. It stays in the plan only until that is done.
    ToDiscard(String),
    Other(String),
}

// These prefixes are part of the stored format.
const SPLIT_PREFIX: &str = "a large group is not split: ";
const DISCARD_PREFIX: &str = "a partial copy is not discarded yet: ";

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        if let Some(reason) = text.strip_prefix(SPLIT_PREFIX) {
            Self::ToSplit(reason.to_owned())
        } else if let Some(reason) = text.strip_prefix(DISCARD_PREFIX) {
            Self::ToDiscard(reason.to_owned())
        } else {
            Self::Other(text)
        }
    }
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        obstacle.to_string()
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ToSplit(reason) => write!(f, "{SPLIT_PREFIX}{reason}"),
            Self::ToDiscard(reason) => write!(f, "{DISCARD_PREFIX}{reason}"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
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

impl SlotMove {
    pub(crate) fn range(&self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    pub(crate) fn slots(&self) -> SlotSet {
        self.range().into()
    }
}

/// The distribution of slots that a resize or an automatic split works towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Goal {
    /// An operator's resize: the groups from 1 to this number share the slots equally, and no other group has any.
    Groups(u16),
    /// An automatic split: group `from` gives slots to group `to` until it has only `keeps` of them left.
    Split { from: u64, to: u16, keeps: u16 },
    /// Like `Split`, but based on the measured size of each slot. About `bytes` will move, and the `staying` slot is among
    /// those that `from` keeps. Needs cluster version 12.
    Divide { from: u64, to: u16, keeps: u16, staying: Option<u16>, bytes: u64 },
}

/// The slots that a group must give away to meet its quota.
struct Surplus {
    group: u64,
    /// How many slots must leave. At least 1, and at most `movable.len()`.
    count: u16,
    /// The slots to choose them from.
    movable: SlotSet,
}

/// The slots that a group can receive within its quota.
struct Deficit {
    group: u64,
    /// At least 1.
    count: u16,
}

impl Goal {
    /// The minimum number of groups that the plan needs for this goal.
    pub(crate) fn groups(self) -> u16 {
        match self {
            Self::Groups(groups) => groups,
            Self::Split { to, .. } | Self::Divide { to, .. } => to,
        }
    }

    /// The group that is being split. `None` if the goal is an operator's resize.
    pub(crate) fn split_group(self) -> Option<u64> {
        match self {
            Self::Groups(_) => None,
            Self::Split { from, .. } | Self::Divide { from, .. } => Some(from),
        }
    }

    /// How many slots must still move. The `staying` slots cannot.
    pub(crate) fn slots_left(self, slots: &SlotMap, staying: &SlotSet) -> u16 {
        self.surpluses(&slots.owners(), staying).map(|surplus| surplus.count).sum()
    }

    /// How many more slots `group` can receive, if it has the `owned` ones.
    pub(crate) fn missing_slots(self, group: u64, owned: &SlotSet) -> u16 {
        self.deficit(group, owned).map_or(0, |deficit| deficit.count)
    }

    /// About how many bytes must still move. Unless the goal was measured, this assumes that each group's `size` is spread
    /// evenly over its slots.
    pub(crate) fn bytes_left(self, slots: &SlotMap, size: impl Fn(u64) -> u64) -> u64 {
        if let Self::Divide { bytes, .. } = self {
            return bytes;
        }
        let owners = slots.owners();
        let mut bytes = 0;
        for surplus in self.surpluses(&owners, &SlotSet::default()) {
            let owned = owners[&surplus.group].len();
            bytes += size(surplus.group).saturating_mul(u64::from(surplus.count)) / u64::from(owned);
        }
        bytes
    }

    /// The longest range that could move next, which never includes a `staying` slot.
    ///
    /// Each target is filled before the next one gets anything, so that groups end up with few ranges.
    pub(crate) fn next(self, slots: &SlotMap, staying: &SlotSet) -> Option<SlotMove> {
        let owners = slots.owners();
        let source = self.surpluses(&owners, staying).next()?;
        let target = owners.iter().find_map(|(group, owned)| self.deficit(*group, owned))?;
        let range = source.movable.ranges().next()?;

        let max_count = source.count.min(target.count);
        let first = *range.start();
        let last = (first + max_count - 1).min(*range.end());
        let next = SlotMove { first, last, from: source.group, to: target.group };
        debug_assert!(first <= last, "{self:?} chose an empty range: {next:?}");
        debug_assert_ne!(next.from, next.to, "a group is both above and below its quota for {self:?}");
        Some(next)
    }

    /// How many slots `group` should end up with, given that it currently has `owned_count`. `None` for the target of a
    /// split, which takes whatever the source gives.
    fn quota(self, group: u64, owned_count: u16) -> Option<u16> {
        match self {
            Self::Groups(groups) => Some(equal_share(group, groups)),
            Self::Split { from, to, keeps } | Self::Divide { from, to, keeps, .. } => {
                if group == from {
                    Some(keeps)
                } else if group == u64::from(to) {
                    None
                } else {
                    Some(owned_count)
                }
            }
        }
    }

    /// The groups that are above their quota and have slots that may move, in ascending order.
    fn surpluses(self, owners: &BTreeMap<u64, SlotSet>, staying: &SlotSet) -> impl Iterator<Item = Surplus> {
        let immovable = match self {
            Self::Divide { staying: Some(slot), .. } => staying | &SlotSet::from(slot..=slot),
            _ => staying.clone(),
        };
        owners.iter().filter_map(move |(group, owned)| self.surplus(*group, owned, &immovable))
    }

    fn surplus(self, group: u64, owned: &SlotSet, immovable: &SlotSet) -> Option<Surplus> {
        let quota = self.quota(group, owned.len())?;
        if owned.len() <= quota {
            return None;
        }
        let movable = owned - immovable;
        if movable.is_empty() {
            return None;
        }
        let count = (owned.len() - quota).min(movable.len());
        Some(Surplus { group, count, movable })
    }

    fn deficit(self, group: u64, owned: &SlotSet) -> Option<Deficit> {
        let quota = self.quota(group, owned.len()).unwrap_or(SLOTS);
        if owned.len() >= quota {
            return None;
        }
        Some(Deficit { group, count: quota - owned.len() })
    }
}

/// How many slots `group` gets if the groups from 1 to `groups` share all slots. The lowest groups get the remainder.
fn equal_share(group: u64, groups: u16) -> u16 {
    if group > u64::from(groups) {
        return 0;
    }
    let share = SLOTS / groups;
    let remainder = SLOTS % groups;
    if group <= u64::from(remainder) { share + 1 } else { share }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_gives_each_group_a_quota() {
        let split = Goal::Split { from: 1, to: 3, keeps: 10 };
        let table = [
            (Goal::Groups(3), [Some(5_462), Some(5_461), Some(5_461), Some(0)]),
            (Goal::Groups(1), [Some(SLOTS), Some(0), Some(0), Some(0)]),
            (split, [Some(10), Some(77), None, Some(77)]),
        ];
        for (goal, expected) in table {
            assert_eq!([1, 2, 3, 4].map(|group| goal.quota(group, 77)), expected, "{goal:?}");
        }
    }
}
