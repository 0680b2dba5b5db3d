//! Decides whether enough voters have disk space for a command, and what becomes of the others. Everything here is pure.
//!
//! An ordinary command needs space on a quorum of reachable voters. A wide command, which could fill a disk on its own,
//! also needs space on every other reachable voter that is still applying entries. New data never goes to a member without
//! space for it: either that member is left behind, or the command is refused.

use std::collections::BTreeSet;

use super::known::{Headroom, Need, SpaceLedger};
use crate::base::sets::is_quorum;
use crate::budget::disk::Purpose;

/// The facts that the leader decides by.
pub(super) struct QuorumCheck<'a> {
    pub(super) ledger: &'a SpaceLedger,
    /// One set, or two during joint consensus.
    pub(super) voter_sets: &'a [BTreeSet<u64>],
    pub(super) is_reachable: &'a dyn Fn(u64) -> bool,
    pub(super) need: Need,
    pub(super) is_wide: bool,
    /// The members that are already left behind.
    pub(super) withheld: &'a BTreeSet<u64>,
    /// The members that must not get new data unless they have space for it, including the leader.
    pub(super) protected: &'a BTreeSet<u64>,
    /// A voter is left behind only if a quorum has this much more space than the command needs. Equal disks fill almost
    /// together, and their last bytes are not worth a replica.
    pub(super) min_gain_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Admit,
    /// Admit the command, but keep it from these members. They are a minority.
    AdmitWithout(BTreeSet<u64>),
    /// Writes in flight may use up the space.
    Wait,
    Refuse,
}

impl QuorumCheck<'_> {
    pub(super) fn decide(&self) -> Decision {
        match self.headroom() {
            Headroom::Enough => {}
            Headroom::Promised => return Decision::Wait,
            Headroom::Lacking => return Decision::Refuse,
        }
        let short: BTreeSet<u64> =
            self.protected.iter().copied().filter(|id| !self.has_at_least(*id, Headroom::Enough)).collect();
        if self.need.purpose != Purpose::NewData || short.is_empty() {
            return Decision::Admit;
        }
        debug_assert!(
            is_quorum(self.voter_sets, |id| !short.contains(&id) && !self.withheld.contains(&id)),
            "{short:?} and {:?} are not a minority of {:?}",
            self.withheld,
            self.voter_sets
        );

        let up_to_date: Vec<u64> = self.applying_voters().filter(|id| short.contains(id)).collect();
        let has_reachable_quorum = is_quorum(self.voter_sets, self.is_reachable);
        if up_to_date.is_empty()
            || !has_reachable_quorum
            || is_quorum(self.voter_sets, |id| self.has_plenty(id))
        {
            Decision::AdmitWithout(short)
        } else if up_to_date.iter().all(|id| self.has_at_least(*id, Headroom::Promised)) {
            Decision::Wait
        } else {
            Decision::Refuse
        }
    }

    /// Whether voter `id` responds, and has so much space that it is worth leaving another behind.
    pub(super) fn has_plenty(&self, id: u64) -> bool {
        let worthwhile_bytes = self.need.bytes.saturating_add(self.min_gain_bytes);
        (self.is_reachable)(id)
            && self.has_at_least(id, Headroom::Enough)
            && self.ledger.allowance(id, self.need).is_none_or(|bytes| bytes >= worthwhile_bytes)
    }

    /// The best headroom that all the required voters have.
    fn headroom(&self) -> Headroom {
        if self.required_voters_have(Headroom::Enough) {
            Headroom::Enough
        } else if self.required_voters_have(Headroom::Promised) {
            Headroom::Promised
        } else {
            Headroom::Lacking
        }
    }

    /// The voters that have too little space, whether or not they are reachable.
    pub(super) fn full_voters(&self) -> BTreeSet<u64> {
        self.voters().filter(|id| !self.has_at_least(*id, Headroom::Promised)).collect()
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
        // It has no space for the entries before this one, whatever it reports.
        if self.need.purpose == Purpose::NewData && self.withheld.contains(&id) {
            return false;
        }
        self.ledger.headroom(id, self.need) >= min_headroom
    }

    /// The reachable voters that have not stopped applying entries for lack of space.
    fn applying_voters(&self) -> impl Iterator<Item = u64> {
        self.voters().filter(|id| {
            (self.is_reachable)(*id) && !self.ledger.is_exhausted(*id) && !self.withheld.contains(id)
        })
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
    use crate::budget::disk::Space;

    // The command needs 10 bytes, and 10 more are promised to other commands.
    const PLENTY: Space = Space::ForNewData(40);
    const FREE: Space = Space::ForNewData(20);
    const TIGHT: Space = Space::ForNewData(19);
    const FULL: Space = Space::ForNewData(9);

    /// Decides for voters 1 to 3, which have reported `spaces`.
    fn headroom(spaces: &[Space; 3], reachable: &[u64], is_wide: bool) -> Headroom {
        with_check(spaces, reachable, &[], |check| QuorumCheck { is_wide, ..check }.headroom())
    }

    /// Nodes 1 to 3 vote. A fourth report comes from a learner.
    fn with_check<T>(
        spaces: &[Space],
        reachable: &[u64],
        withheld: &[u64],
        decide: impl FnOnce(QuorumCheck<'_>) -> T,
    ) -> T {
        let mut ledger = SpaceLedger::default();
        for (id, space) in (1..).zip(spaces) {
            ledger.record(Timestamp::ZERO, id, ledger.watermark(), Some(space.clone()));
        }
        ledger.admit(10);
        decide(QuorumCheck {
            ledger: &ledger,
            voter_sets: &[BTreeSet::from([1, 2, 3])],
            is_reachable: &|id| reachable.contains(&id),
            need: Need { purpose: Purpose::NewData, group: 0, bytes: 10 },
            is_wide: false,
            withheld: &withheld.iter().copied().collect(),
            protected: &(1..=spaces.len() as u64).filter(|id| !withheld.contains(id)).collect(),
            min_gain_bytes: 30,
        })
    }

    #[test]
    fn new_data_leaves_a_full_minority_behind_if_the_others_have_plenty_of_space() {
        let without = |id| Decision::AdmitWithout(BTreeSet::from([id]));
        // Each row: the reports, the reachable voters, the members that are already behind, and the decision.
        let table: [(&[Space], &[u64], &[u64], _); 11] = [
            (&[FREE, FREE, FREE], &[1, 2, 3], &[], Decision::Admit),
            (&[PLENTY, PLENTY, FULL], &[1, 2, 3], &[], without(3)),
            (&[PLENTY, PLENTY, TIGHT], &[1, 2, 3], &[], without(3)),
            (&[PLENTY, FREE, FULL], &[1, 2, 3], &[], Decision::Refuse),
            (&[PLENTY, FREE, TIGHT], &[1, 2, 3], &[], Decision::Wait),
            (&[PLENTY, FULL, FULL], &[1, 2, 3], &[], Decision::Refuse),
            (&[FREE, FREE, FULL], &[1, 2], &[], without(3)),
            (&[FREE, FREE, FREE, FULL], &[1, 2, 3], &[], without(4)),
            (&[FREE, FREE, FULL], &[1, 2, 3], &[3], Decision::Admit),
            (&[PLENTY, FULL, PLENTY], &[1, 2, 3], &[3], Decision::Refuse),
            (&[PLENTY, PLENTY, PLENTY], &[1, 3], &[3], Decision::Refuse),
        ];
        for (spaces, reachable, withheld, expected) in table {
            let decision = with_check(spaces, reachable, withheld, |check| check.decide());
            assert_eq!(decision, expected, "{spaces:?}, {reachable:?}, {withheld:?}");
        }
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
