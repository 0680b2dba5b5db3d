//! Picks the replica that a group continues from. Both group recovery and full-cluster recovery use this ranking.
//!
//! Within one group id, this is Raft's own rule: the highest last log id wins, so the term counts before the index. The
//! result does not depend on the order of the candidates, so nodes that see the same reports pick the same replica.

use std::cmp::Reverse;

use openraft_engine::LogId;

/// What a recovery can keep of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// Orders the ids that the group has had: a later id has a higher generation.
    pub(crate) generation: usize,
    /// The last entry up to which everything is readable.
    pub(crate) last: LogId<u64>,
    /// False if it has only a prefix of its group's log, because it is a new learner or is corrupt.
    pub(crate) has_caught_up: bool,
}

impl Candidate {
    /// A candidate among replicas that all have the same group id, so that only `last` matters.
    pub(crate) fn up_to(last: LogId<u64>) -> Self {
        Self { generation: 0, last, has_caught_up: true }
    }
}

/// Candidates are compared by these fields, in this order. The greatest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<K> {
    /// The candidate's generation, capped at the latest one in which a replica has caught up.
    capped_generation: usize,
    last: LogId<u64>,
    generation: usize,
    key: Reverse<K>,
}

/// The key and last log id of the best replica. Among equal replicas, the lowest key wins.
///
/// A later generation beats a higher log id, because a group that restarted empty has a shorter log than before. But that
/// holds only once a replica of the later generation has caught up. Until then, a replica of an earlier generation may have
/// everything that the later ones have, and more.
pub(crate) fn best<K: Copy + Ord>(
    candidates: impl IntoIterator<Item = (K, Candidate)>,
) -> Option<(K, LogId<u64>)> {
    let candidates = Vec::from_iter(candidates);
    let latest_caught_up = candidates
        .iter()
        .filter(|(_, candidate)| candidate.has_caught_up)
        .map(|(_, candidate)| candidate.generation)
        .max()
        .unwrap_or(0);
    let (key, winner) = candidates.into_iter().max_by_key(|(key, candidate)| Rank {
        capped_generation: candidate.generation.min(latest_caught_up),
        last: candidate.last,
        generation: candidate.generation,
        key: Reverse(*key),
    })?;
    debug_assert!(
        winner.generation >= latest_caught_up,
        "{winner:?} won, although generation {latest_caught_up} has caught up"
    );
    Some((key, winner.last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_rank_by_the_latest_generation_that_has_caught_up_and_then_by_last_log_id() {
        // Each replica is (generation, last term, last index, has caught up).
        type Replicas = &'static [(usize, u64, u64, bool)];
        let cases: [(&str, Replicas, Option<usize>); 8] = [
            ("nothing is left", &[], None),
            ("the longer log", &[(1, 2, 40, true), (1, 2, 41, true)], Some(1)),
            ("the later term", &[(1, 2, 90, true), (1, 3, 50, true)], Some(1)),
            ("the first of equal ones", &[(1, 2, 40, true), (1, 2, 40, true)], Some(0)),
            ("a group that was emptied", &[(1, 5, 90, true), (2, 1, 4, true)], Some(1)),
            ("a learner with a part", &[(1, 2, 54, true), (2, 2, 15, false)], Some(0)),
            ("a learner with more", &[(1, 2, 54, true), (2, 3, 60, false)], Some(1)),
            ("emptied, then recovered", &[(1, 5, 90, true), (2, 1, 9, true), (3, 1, 4, false)], Some(1)),
        ];
        for (case, replicas, expected) in cases {
            let candidates = replicas.iter().map(|&(generation, term, index, has_caught_up)| Candidate {
                generation,
                last: LogId::new(term, 1, index),
                has_caught_up,
            });
            assert_eq!(best(candidates.enumerate()).map(|(position, _)| position), expected, "{case}");
        }
    }
}
