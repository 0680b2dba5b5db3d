//! `Vote`: a term, the node voted for, and whether a quorum granted it, in one value with a partial order.

use std::cmp::Ordering;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::LeaderId;

/// The vote of a node for `node_id` in `term`. If it is `committed`, a quorum has granted it, and `node_id`
/// leads in this term.
///
/// The order is partial (paper, 5.2: a voter grants one node per term). A higher term is greater. Within one
/// term, a committed vote is greater than every uncommitted one, and uncommitted votes for different nodes
/// are incomparable. Two committed votes of one term for different nodes would mean two leaders. They are
/// incomparable too: the engine refuses a leader whose vote is incomparable to its own, and reports
/// [`Misfit::Contradicted`](crate::Misfit::Contradicted).
///
/// The default value has term 0 and is not committed. It means "has never voted", and is less than every vote
/// of an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote<NID> {
    /// The number of the election, from 1; 0 before the first one.
    pub term: u64,
    /// The node that the vote is for.
    pub node_id: NID,
    /// Whether a quorum has granted it. Then it is the vote of a leader.
    pub committed: bool,
}

impl<NID: Copy + Ord> Vote<NID> {
    /// A candidate's vote.
    pub fn new(term: u64, node_id: NID) -> Self {
        Self { term, node_id, committed: false }
    }

    /// A leader's vote.
    pub fn new_committed(term: u64, node_id: NID) -> Self {
        Self { term, node_id, committed: true }
    }

    /// The same vote, now granted by a quorum.
    pub fn commit(self) -> Self {
        Self { committed: true, ..self }
    }

    /// The leader id of the entries that this node proposes if it leads under this vote.
    pub fn leader_id(&self) -> LeaderId<NID> {
        LeaderId { term: self.term, node_id: self.node_id }
    }

    /// Whether both votes are for the same node in the same term, committed or not.
    pub fn same_candidate(&self, other: &Self) -> bool {
        self.term == other.term && self.node_id == other.node_id
    }
}

impl<NID: Ord> PartialOrd for Vote<NID> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match self.term.cmp(&other.term) {
            Ordering::Equal => match (self.committed, other.committed) {
                (true, false) => Some(Ordering::Greater),
                (false, true) => Some(Ordering::Less),
                _ if self.node_id == other.node_id => Some(Ordering::Equal),
                _ => None,
            },
            unequal => Some(unequal),
        }
    }
}

impl<NID: fmt::Display> fmt::Display for Vote<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-N{}{}", self.term, self.node_id, if self.committed { "+" } else { "" })
    }
}

/// A vote as it is stored, in one record with the longest promise that the node may give to a leader under
/// this vote. After a restart, a node does not remember its promises. So it grants no votes and does not
/// campaign for that long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SavedVote<NID> {
    /// The vote.
    pub vote: Vote<NID>,
    /// The longest promise that the node may give under this vote.
    pub promise_cap: Duration,
}

/// The promise cap of a [lost](SavedVote::lost) vote.
pub(crate) const LOST: Duration = Duration::MAX;
/// The promise cap of a store that was [rolled back](SavedVote::set_back).
pub(crate) const ROLLED_BACK: Duration = Duration::new(u64::MAX, 1);
/// The promise cap of a log whose committed entries were [contradicted](SavedVote::contradicted).
pub(crate) const CONTRADICTED: Duration = Duration::new(u64::MAX, 2);

impl<NID> SavedVote<NID> {
    /// The value that a store returns if it has lost its last vote, which may be later than `known`. The node
    /// cannot know what it has promised, so it is quarantined: see
    /// [`Misfit::LostVote`](crate::Misfit::LostVote).
    pub fn lost(known: Vote<NID>) -> Self {
        Self { vote: known, promise_cap: LOST }
    }

    /// Whether the store has [lost](Self::lost) its last vote.
    pub fn is_lost(&self) -> bool {
        self.promise_cap == LOST
    }

    /// The vote of a store that was rolled back, and has lost writes that it had acknowledged. The engine saves
    /// it when a leader's message reveals such a loss, and a store returns it if it detects one itself. The node
    /// is then quarantined, even after a restart: see [`Misfit::SetBack`](crate::Misfit::SetBack).
    #[doc(alias = "rolled back")]
    pub fn set_back(known: Vote<NID>) -> Self {
        Self { vote: known, promise_cap: ROLLED_BACK }
    }

    /// Whether the store was [rolled back](Self::set_back).
    pub fn is_set_back(&self) -> bool {
        self.promise_cap == ROLLED_BACK
    }

    /// The vote that the engine saves when a leader has other entries in the place of committed ones, or is the
    /// second leader of its term. The replica is then quarantined and keeps its log, also after a restart: see
    /// [`Misfit::Contradicted`](crate::Misfit::Contradicted).
    pub fn contradicted(known: Vote<NID>) -> Self {
        Self { vote: known, promise_cap: CONTRADICTED }
    }

    /// Whether a leader has [contradicted](Self::contradicted) committed entries of this log.
    pub fn is_contradicted(&self) -> bool {
        self.promise_cap == CONTRADICTED
    }
}

impl<NID> From<Vote<NID>> for SavedVote<NID> {
    /// A vote under which the node gives no promise.
    fn from(vote: Vote<NID>) -> Self {
        Self { vote, promise_cap: Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_votes_is_the_one_voter_one_candidate_rule() {
        let table = [
            (Vote::new(1, 1), Vote::new(1, 1), Some(Ordering::Equal)),
            (Vote::new(1, 1), Vote::new(1, 2), None),
            (Vote::new(1, 1), Vote::new_committed(1, 2), Some(Ordering::Less)),
            (Vote::new_committed(1, 1), Vote::new(1, 2), Some(Ordering::Greater)),
            (Vote::new_committed(1, 1), Vote::new_committed(1, 1), Some(Ordering::Equal)),
            (Vote::new_committed(1, 1), Vote::new_committed(1, 2), None),
            (Vote::new_committed(1, 9), Vote::new(2, 1), Some(Ordering::Less)),
            (Vote::new(3, 1), Vote::new_committed(2, 9), Some(Ordering::Greater)),
        ];
        for (a, b, expected) in table {
            assert_eq!(a.partial_cmp(&b), expected, "{a} against {b}");
            assert_eq!(b.partial_cmp(&a), expected.map(Ordering::reverse), "{b} against {a}");
        }
    }

    #[test]
    fn the_default_vote_is_below_every_vote_ever_cast() {
        assert!(Vote::<u64>::default() < Vote::new(1, 0));
        assert!(Vote::<u64>::default() < Vote::new_committed(1, 7));
    }
}
