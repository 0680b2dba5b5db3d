//! Decides where a large group is divided. A slot is never divided, so splitting cannot help a group whose data is all in one.

use std::collections::BTreeMap;

use openraft_client::SlotSet;

use crate::plan::stored::moves::Goal;

/// The slots beside a dominant one get their own group only once they exceed the split size divided by this.
const MIN_GROUP_SIZE_DIVISOR: u64 = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Division {
    Goal(Goal),
    /// This slot has at least half of the data, and the other slots are too small for a group of their own.
    Dominated(u16),
    /// The group has no rows.
    Empty,
}

/// Whether this many `bytes` are worth a group, if groups are split above `split_bytes`.
pub(crate) fn deserves_a_group(bytes: u64, split_bytes: u64) -> bool {
    bytes > split_bytes / MIN_GROUP_SIZE_DIVISOR
}

#[derive(Clone, Copy)]
struct SlotSize {
    slot: u16,
    bytes: u64,
}

/// A place to divide the slots. The lower ones move to the new group.
struct Boundary {
    last_leaving_slot: u16,
    leaving_bytes: u64,
}

/// Divides the `owned` slots of group `from`, which have these `sizes`, between it and group `to`.
///
/// Each side gets at least a quarter of the bytes, unless one slot has half of them. Then that slot stays and all others
/// leave, so that the group is never split again.
pub(crate) fn divide(
    (from, to): (u64, u16),
    owned: &SlotSet,
    sizes: &BTreeMap<u16, u64>,
    split_bytes: u64,
) -> Division {
    let owned_sizes: Vec<SlotSize> = sizes
        .iter()
        .filter(|(slot, _)| owned.contains(**slot))
        .map(|(&slot, &bytes)| SlotSize { slot, bytes })
        .collect();
    let total_bytes: u64 = owned_sizes.iter().map(|size| size.bytes).sum();
    let Some(largest) = owned_sizes.iter().max_by_key(|size| size.bytes) else {
        return Division::Empty;
    };

    if 2 * largest.bytes >= total_bytes {
        let other_bytes = total_bytes - largest.bytes;
        if !deserves_a_group(other_bytes, split_bytes) {
            return Division::Dominated(largest.slot);
        }
        return Division::Goal(Goal::Divide {
            from,
            to,
            keeps: 1,
            staying: Some(largest.slot),
            bytes: other_bytes,
        });
    }

    let Boundary { last_leaving_slot, leaving_bytes } =
        best_boundary(&owned_sizes, total_bytes).expect("no slot has half of the bytes");
    debug_assert!(
        leaving_bytes.min(total_bytes - leaving_bytes) >= total_bytes / 4,
        "moving {leaving_bytes} of {total_bytes} bytes leaves one side with less than a quarter"
    );
    let leaving = SlotSet::from(0..=last_leaving_slot);
    let keeps = (owned - &leaving).len();
    Division::Goal(Goal::Divide { from, to, keeps, staying: None, bytes: leaving_bytes })
}

/// The boundary closest to half of the bytes, or the lower of two equally close ones. `sizes` must be sorted by slot.
fn best_boundary(sizes: &[SlotSize], total_bytes: u64) -> Option<Boundary> {
    let mut boundaries = Vec::new();
    let mut leaving_bytes = 0;
    for [lower, upper] in sizes.array_windows() {
        leaving_bytes += lower.bytes;
        // Both sides get half of the empty slots in between, because new keys will fall into those.
        boundaries.push(Boundary { last_leaving_slot: lower.slot.midpoint(upper.slot), leaving_bytes });
    }
    boundaries.into_iter().min_by_key(|boundary| total_bytes.abs_diff(2 * boundary.leaving_bytes))
}
