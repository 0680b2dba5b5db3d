//! Quorums of voter sets. This module does not depend on the rest of Raft.
//!
//! There is usually one voter set, and there are two while a membership change is under way (thesis 4.3). A
//! decision needs a majority of *every* set. [`committed`] and [`vote_result`] never panic. An empty set
//! agrees to everything, and so does an empty list of sets. The engine never activates an empty set.

use std::collections::BTreeSet;

/// The result of an election, as far as the answers decide it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteResult {
    /// A majority of every set has granted its vote.
    Won,
    /// In at least one set, so many voters have refused that a majority is no longer possible.
    Lost,
    /// More answers are needed.
    Pending,
}

/// The number of voters that are a majority of `n`.
pub const fn majority(n: usize) -> usize {
    n / 2 + 1
}

/// The greatest value that a majority of every set has reached. `reached` returns the value that a voter has
/// reached.
///
/// The result is `None` if in some set no majority has reached any value yet. It is never greater than `top`,
/// and it is `top` if there are no voters.
pub fn committed<NID: Ord, T: Ord + Copy>(
    sets: &[BTreeSet<NID>],
    top: T,
    mut reached: impl FnMut(&NID) -> Option<T>,
) -> Option<T> {
    let mut lowest = Some(top);
    for set in sets.iter().filter(|set| !set.is_empty()) {
        // This runs for every acknowledgement, so it allocates memory only if a set has more than seven
        // voters.
        let mut few = [None; 7];
        let mut many = Vec::new();
        let values = match few.get_mut(..set.len()) {
            Some(few) => few,
            None => {
                many.resize(set.len(), None);
                &mut many[..]
            }
        };
        for (value, voter) in values.iter_mut().zip(set) {
            *value = reached(voter);
        }
        values.sort_unstable();
        // The values are in ascending order. So the value at n - majority(n), and those after it, are a
        // majority that has reached at least this value.
        lowest = lowest.min(values[values.len() - majority(values.len())]);
    }
    lowest
}

/// The result of an election. `answer` returns a voter's reply: granted, refused, or none yet.
pub fn vote_result<NID: Ord>(
    sets: &[BTreeSet<NID>],
    mut answer: impl FnMut(&NID) -> Option<bool>,
) -> VoteResult {
    let mut result = VoteResult::Won;
    for set in sets.iter().filter(|set| !set.is_empty()) {
        let mut granted = 0;
        let mut refused = 0;
        for voter in set {
            match answer(voter) {
                Some(true) => granted += 1,
                Some(false) => refused += 1,
                None => {}
            }
        }
        let needed = majority(set.len());
        if set.len() - refused < needed {
            return VoteResult::Lost;
        }
        if granted < needed {
            result = VoteResult::Pending;
        }
    }
    result
}

#[cfg(test)]
mod tests {
    //! Compares both functions with slow and simple versions. The tables are in `tests/tables`.

    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// More than the sets for which `committed` needs no memory of its own.
    const VOTERS: u8 = 11;

    fn sets() -> impl Strategy<Value = Vec<BTreeSet<u8>>> {
        prop::collection::vec(prop::collection::btree_set(0u8..VOTERS, 0..=usize::from(VOTERS)), 0..3)
    }

    /// The simple version: tries every value, and counts the voters that have reached it.
    fn committed_by_counting(sets: &[BTreeSet<u8>], top: u64, reached: &BTreeMap<u8, u64>) -> Option<u64> {
        (0..=top).rev().find(|value| {
            sets.iter().all(|set| {
                set.is_empty()
                    || set.iter().filter(|id| reached.get(id).is_some_and(|r| r >= value)).count() * 2
                        > set.len()
            })
        })
    }

    /// The simple version: the election is decided if the missing answers cannot change the result.
    fn vote_by_trying_all(sets: &[BTreeSet<u8>], answers: &BTreeMap<u8, bool>) -> VoteResult {
        let won = |missing: bool| {
            sets.iter().all(|set| {
                set.is_empty()
                    || set.iter().filter(|id| *answers.get(id).unwrap_or(&missing)).count() * 2 > set.len()
            })
        };
        match (won(false), won(true)) {
            (true, _) => VoteResult::Won,
            (false, true) => VoteResult::Pending,
            (false, false) => VoteResult::Lost,
        }
    }

    proptest! {
        #[test]
        fn committed_agrees_with_counting(
            sets in sets(),
            reached in prop::collection::btree_map(0u8..VOTERS, 0u64..12, 0..=usize::from(VOTERS)),
        ) {
            prop_assert_eq!(
                committed(&sets, 12, |id| reached.get(id).copied()),
                committed_by_counting(&sets, 12, &reached)
            );
        }

        #[test]
        fn vote_result_agrees_with_trying_all(
            sets in sets(),
            answers in prop::collection::btree_map(0u8..VOTERS, any::<bool>(), 0..=usize::from(VOTERS)),
        ) {
            prop_assert_eq!(
                vote_result(&sets, |id| answers.get(id).copied()),
                vote_by_trying_all(&sets, &answers)
            );
        }
    }
}
