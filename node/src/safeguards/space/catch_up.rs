//! Decides how a member that was left behind catches up. Everything here is pure.
//!
//! Catching up must not take the member through its reserve either. So it waits until one of these holds:
//!
//! - The entries that it lacks fit, with a margin.
//! - Its state would shrink. That frees space, so it may use the reserve on the way.
//! - It has space for new data once the leader's state has replaced its own.

use super::admission::COST_FACTOR;
use super::footprints::StateFootprint;
use crate::budget::disk::{Disk, Purpose, Space};

/// A state counts as shrinking if it loses its size divided by this. So catching up for that reason cannot repeat forever.
const SHRINK_DIVISOR: u64 = 32;
/// A snapshot must leave space for the state to grow by its size divided by this, or the next one would soon follow.
const SNAPSHOT_MARGIN_DIVISOR: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUp {
    /// It gets the entries that it lacks, which take about this much space.
    FromLog {
        bytes: u64,
    },
    /// It gets a snapshot of about this size. If both states do not fit, it drops its own first.
    BySnapshot {
        bytes: u64,
    },
    NotYet,
}

/// What the leader knows about one member of one group.
pub(super) struct Gap<'a> {
    pub(super) group: u64,
    pub(super) space: &'a Space,
    /// The part of `space` that the member's other groups are about to use.
    pub(super) claimed_bytes: u64,
    /// The size of the entries that the member has not applied. `None` if the leader has purged some that it lacks.
    pub(super) backlog_bytes: Option<u64>,
    /// The costs that wide deletions among those entries have stated.
    pub(super) stated_bytes: u64,
    /// The member's state. All zeros if its release does not report it.
    pub(super) old: StateFootprint,
    /// The leader's state.
    pub(super) new: StateFootprint,
}

impl Gap<'_> {
    pub(super) fn decide(&self) -> CatchUp {
        if let Some(backlog_bytes) = self.backlog_bytes {
            let by_entries = backlog_bytes.saturating_mul(COST_FACTOR).saturating_add(self.stated_bytes);
            // Commands may add far more than their own size. A member that reports no size would count as empty.
            let growth = if self.old.used_bytes == 0 { 0 } else { self.growth_cost(self.new.used_bytes) };
            let bytes = by_entries.max(growth);
            if self.can_replay(bytes) {
                return CatchUp::FromLog { bytes };
            }
        }
        let bytes = self.old.replaced_by(&self.new);
        if self.can_replace_state(bytes) { CatchUp::BySnapshot { bytes } } else { CatchUp::NotYet }
    }

    fn can_replay(&self, cost: u64) -> bool {
        let for_new_data = self.allowance(Purpose::NewData);
        if cost.saturating_add(self.margin()) <= for_new_data {
            return true;
        }
        let ends_with_space = self.growth_cost(self.new.used_bytes) + self.margin() <= for_new_data;
        let shrinks = is_smaller(self.new.data_bytes, self.old.data_bytes);
        (ends_with_space || shrinks) && cost <= self.allowance(Purpose::Deletion) / 2
    }

    fn can_replace_state(&self, new_bytes: u64) -> bool {
        let Space::Measured { disk, .. } = self.space else {
            return new_bytes.saturating_mul(COST_FACTOR) < self.allowance(Purpose::NewData);
        };
        let free = disk.free.saturating_add(self.old.file_bytes()).saturating_sub(self.claimed_bytes);
        let without_old = Disk { free, ..*disk };
        if is_smaller(new_bytes, self.old.used_bytes) {
            return new_bytes < without_old.allowance(Purpose::Deletion);
        }
        let reserve_growth = new_bytes.saturating_sub(self.old.used_bytes) / 2;
        let margin = self.margin().max(new_bytes / SNAPSHOT_MARGIN_DIVISOR);
        new_bytes + reserve_growth + margin <= without_old.allowance(Purpose::NewData)
    }

    /// What it takes for the member's state to grow to `new_bytes`, including the reserve, which grows by half as much.
    fn growth_cost(&self, new_bytes: u64) -> u64 {
        let growth = new_bytes.saturating_sub(self.old.used_bytes);
        growth + growth / 2
    }

    fn allowance(&self, purpose: Purpose) -> u64 {
        self.space.allowance(purpose, Some(self.group)).saturating_sub(self.claimed_bytes)
    }

    /// Keeps a member from being left behind again by the next write.
    fn margin(&self) -> u64 {
        match self.space {
            Space::Measured { disk, .. } => disk.unit / 2,
            Space::Exhausted | Space::ForNewData(_) => 1,
        }
    }
}

fn is_smaller(new_bytes: u64, old_bytes: u64) -> bool {
    new_bytes < old_bytes - old_bytes / SHRINK_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::CatchUp::*;
    use super::*;

    /// Think of MiB. New data must leave 84 free, and deletions 24. The member's state takes 320.
    fn decide(free: u64, claimed_bytes: u64, backlog_bytes: Option<u64>, new_bytes: u64) -> CatchUp {
        let disk = Disk { free, unit: 20, log_growth: 4, reserve: 40, ..Disk::default() };
        let space = Space::Measured { disk, reusable: Vec::new() };
        let state = |bytes| StateFootprint { data_bytes: bytes, used_bytes: bytes, unused_bytes: 0 };
        let old = state(320);
        let new = state(new_bytes);
        Gap { group: 1, space: &space, claimed_bytes, backlog_bytes, stated_bytes: 0, old, new }.decide()
    }

    #[test]
    fn a_member_catches_up_only_if_it_ends_with_space_or_its_state_shrinks() {
        // Each row: the free space, the backlog, the size of the leader's state, and the decision.
        let table = [
            (84, Some(1), 321, NotYet),
            (84, Some(1), 320, NotYet),
            (97, Some(1), 321, FromLog { bytes: 3 }),
            // Overwrites make a long log, but no larger state.
            (94, Some(10), 320, FromLog { bytes: 30 }),
            (94, Some(20), 320, NotYet),
            (104, Some(20), 320, BySnapshot { bytes: 320 }),
            (84, Some(10), 309, FromLog { bytes: 30 }),
            (84, Some(11), 309, BySnapshot { bytes: 309 }),
            (84, None, 309, BySnapshot { bytes: 309 }),
            (84, None, 310, NotYet),
            // Another program has taken most of the reserve.
            (4, None, 309, NotYet),
            (4, None, 160, BySnapshot { bytes: 160 }),
            (228, None, 400, NotYet),
            (229, None, 400, BySnapshot { bytes: 400 }),
        ];
        for (free, backlog, new_bytes, expected) in table {
            assert_eq!(decide(free, 0, backlog, new_bytes), expected, "{free}, {backlog:?}, {new_bytes}");
        }
    }

    #[test]
    fn two_groups_do_not_count_on_the_same_space() {
        assert_eq!(decide(400, 0, Some(100), 420), FromLog { bytes: 300 });
        assert_eq!(decide(400, 300, Some(100), 420), NotYet);
    }
}
