//! Decides whether enough voters have disk space for a command. Everything here is pure.
//!
//! An ordinary command needs space on a quorum of reachable voters. A wide command, which could fill a disk on its own,
//! also needs space on every other reachable voter that is still applying entries.

use std::collections::BTreeSet;

use super::known::{Headroom, Need, SpaceLedger};
use crate::base::sets::is_quorum;

/// The facts that the leader decides by.
pub(super) struct QuorumCheck<'a> {
    pub(super) ledger: &'a SpaceLedger,
    /// One set, or two during joint consensus.
    pub(super) voter_sets: &'a [BTreeSet<u64>],
    pub(super) is_reachable: &'a dyn Fn(u64) -> bool,
    pub(super) need: Need,
    pub(super) is_wide: bool,
}

impl QuorumCheck<'_> {
    /// The best headroom that all the required voters have.
    pub(super) fn headroom(&self) -> Headroom {
        if self.required_voters_have(Headroom::Enough) {
            Headroom::Enough
        } else if self.required_voters_have(Headroom::Promised) {
            Headroom::Promised
        } else {
            Headroom::Lacking
        }
    }

    /// The voters that have reported too little space, whether or not they are reachable.
    pub(super) fn full_voters(&self) -> BTreeSet<u64> {
        self.voters().filter(|id| self.ledger.headroom(*id, self.need) == Headroom::Lacking).collect()
    }

    fn required_voters_have(&self, min_headroom: Headroom) -> bool {
        // A lagging follower reports space that earlier commands will take, so a quorum is not enough for a wide command.
        if self.is_wide && !self.applying_voters().all(|id| self.has_at_least(id, min_headroom)) {
            return false;
        }
        if is_quorum(self.voter_sets, self.is_reachable) {
            is_quorum(self.voter_sets, |id| (self.is_reachable)(id) && self.has_at_least(id, min_headroom))
        } else {
            // Without a reachable quorum the write cannot commit, but that must not be blamed on disk space.
            is_quorum(self.voter_sets, |id| self.has_at_least(id, min_headroom))
        }
    }

    fn has_at_least(&self, id: u64, min_headroom: Headroom) -> bool {
        self.ledger.headroom(id, self.need) >= min_headroom
    }

    /// The reachable voters that have not stopped applying entries for lack of space.
    fn applying_voters(&self) -> impl Iterator<Item = u64> {
        self.voters().filter(|id| (self.is_reachable)(*id) && !self.ledger.is_exhausted(*id))
    }

    /// A voter that is in both sets appears twice.
    fn voters(&self) -> impl Iterator<Item = u64> {
        self.voter_sets.iter().flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::Timestamp;

    use super::Headroom::{Enough, Lacking, Promised};
    use super::*;
    use crate::budget::disk::{Purpose, Space};

    // The command needs 10 bytes, and 10 more are promised to other commands.
    const FREE: Space = Space::ForNewData(20);
    const TIGHT: Space = Space::ForNewData(19);
    const FULL: Space = Space::ForNewData(9);

    /// Decides for voters 1 to 3, which have reported `spaces`.
    fn headroom(spaces: &[Space; 3], reachable: &[u64], is_wide: bool) -> Headroom {
        let mut ledger = SpaceLedger::default();
        for (id, space) in (1..).zip(spaces) {
            ledger.record(Timestamp::ZERO, id, ledger.watermark(), Some(space.clone()));
        }
        ledger.admit(10);
        let check = QuorumCheck {
            ledger: &ledger,
            voter_sets: &[BTreeSet::from([1, 2, 3])],
            is_reachable: &|id| reachable.contains(&id),
            need: Need { purpose: Purpose::NewData, group: 0, bytes: 10 },
            is_wide,
        };
        check.headroom()
    }

    #[test]
    fn an_ordinary_command_needs_space_on_a_quorum_and_a_wide_one_on_all_voters_that_apply() {
        // Each row: the reports, the reachable voters, and the results for an ordinary and for a wide command.
        let table: [(_, &[u64], _, _); 9] = [
            ([FREE, FREE, FREE], &[1, 2, 3], Enough, Enough),
            ([FREE, FREE, TIGHT], &[1, 2, 3], Enough, Promised),
            ([FREE, FREE, FULL], &[1, 2, 3], Enough, Lacking),
            ([FREE, FREE, Space::Exhausted], &[1, 2, 3], Enough, Enough),
            ([FREE, TIGHT, FULL], &[1, 2, 3], Promised, Lacking),
            ([FREE, FULL, FULL], &[1, 2, 3], Lacking, Lacking),
            ([FREE, FREE, FULL], &[1, 2], Enough, Enough),
            ([FREE, FREE, FULL], &[1, 3], Lacking, Lacking),
            ([FREE, FREE, FULL], &[1], Enough, Enough),
        ];
        for (spaces, reachable, ordinary, wide) in table {
            assert_eq!(headroom(&spaces, reachable, false), ordinary, "{spaces:?}, {reachable:?}");
            assert_eq!(headroom(&spaces, reachable, true), wide, "{spaces:?}, {reachable:?}, wide");
        }
    }
}
