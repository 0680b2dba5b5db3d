//! The deletion of rows that a group no longer needs, in *slices*. This needs cluster version 14.
//!
//! Each slice is one log entry. The first one lists all slots of the deletion as [`Deleting`](super::copies::Stage::Deleting)
//! leftovers, and later ones remove slots from that list as they become empty. A replica [retains](Retained) the rows of each
//! slice on its disk, until it knows that they are not the last copy.
//!
//! Changing a serialized type in this module needs a new cluster version.

use std::ops::RangeInclusive;

use openraft_client::SlotSet;
use serde::{Deserialize, Serialize};

use super::losses::Losses;

/// One step of a deletion. It is attached to an edit of the group's owned slots, and is stored with the rows that it deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    /// Identifies the deletion: the generation of the group's owned slots before its first slice.
    pub(crate) since: u64,
    /// The group's epoch when it last owned or received the slots.
    pub(crate) epoch: u64,
    pub(crate) slots: RangeInclusive<u16>,
    /// The slice ends with the row that reaches this size. With `u64::MAX`, it empties the slots.
    pub(crate) max_bytes: u64,
    /// Whether to discard a row that has only partly arrived. It must stay while the group receives other slots.
    pub(crate) discards_partial_row: bool,
    /// The losses that the group knows about. Any other loss in these slots happened after the rows had left it.
    pub(crate) known_losses: Losses,
}

/// Consecutive slices of one deletion, whose rows a replica still has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "sled"), allow(dead_code))]
pub(crate) struct Retained {
    /// See [`Slice::since`].
    pub(crate) since: u64,
    pub(crate) epoch: u64,
    pub(crate) known_losses: Losses,
    /// The log indexes of the first and the last slice.
    pub(crate) indexes: RangeInclusive<u64>,
    pub(crate) slots: SlotSet,
    pub(crate) weight: u64,
    /// Whether this replica has durably written the rows to a file.
    pub(crate) is_saved: bool,
}

#[cfg(feature = "sled")]
impl Retained {
    /// The rows of `slice`, which is in the entry at `index`.
    pub(crate) fn of(slice: Slice, index: u64, weight: u64) -> Self {
        Self {
            since: slice.since,
            epoch: slice.epoch,
            known_losses: slice.known_losses,
            indexes: index..=index,
            slots: slice.slots.into(),
            weight,
            is_saved: false,
        }
    }

    /// Whether one answer from the owners of the slots decides about both.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.since == other.since && self.epoch == other.epoch && self.known_losses == other.known_losses
    }

    /// Adds the slices that directly follow these.
    pub(crate) fn extend(&mut self, next: &Self) {
        debug_assert!(self.is_like(next) && self.indexes.end() < next.indexes.start(), "{self:?}, {next:?}");
        self.indexes = *self.indexes.start()..=*next.indexes.end();
        self.slots = &self.slots | &next.slots;
        self.weight += next.weight;
    }

    /// Whether `other` is a part of these slices.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.is_like(other)
            && self.indexes.contains(other.indexes.start())
            && self.indexes.contains(other.indexes.end())
            && (&other.slots - &self.slots).is_empty()
    }
}

/// Some rows of a replica.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "sled"), allow(dead_code))]
pub(crate) enum Selection {
    /// Those that its tables have in these slots.
    Slots(SlotSet),
    Retained(Retained),
}
