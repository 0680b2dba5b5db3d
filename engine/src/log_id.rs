//! `LeaderId` and `LogId`: which leader proposed an entry, and at which index it is.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The leader that proposed an entry. The initial membership at index 0 was proposed by no leader: its leader
/// id is `(0, NodeId::default())`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaderId<NID> {
    /// The term the leader was elected in.
    pub term: u64,
    /// The leader. A term has at most one leader, so the term alone decides the order of the entries in one
    /// log.
    pub node_id: NID,
}

impl<NID: PartialEq> LeaderId<NID> {
    /// Whether one log can have an entry of this leader before an entry of `later`. Two leaders of one term
    /// belong to different histories, whatever the order of their node ids.
    pub(crate) fn may_precede(&self, later: &Self) -> bool {
        self.term < later.term || self == later
    }
}

/// The index of an entry, and the leader that proposed it. Log ids are ordered by leader id, then by index.
/// In this order, a voter compares the candidate's log with its own (paper, 5.4.1).
///
/// `Option<LogId>::None` means "before the first entry".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId<NID> {
    /// The leader that proposed the entry.
    pub leader_id: LeaderId<NID>,
    /// The index of the entry in the log, from 0.
    pub index: u64,
}

impl<NID> LogId<NID> {
    /// The entry at `index` proposed by `node_id` as leader of `term`.
    pub fn new(term: u64, node_id: NID, index: u64) -> Self {
        Self { leader_id: LeaderId { term, node_id }, index }
    }
}

impl<NID: fmt::Display> fmt::Display for LeaderId<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-N{}", self.term, self.node_id)
    }
}

impl<NID: fmt::Display> fmt::Display for LogId<NID> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.leader_id, self.index)
    }
}

/// Parses the form that `Display` writes, such as `T2-N1-57`.
impl FromStr for LogId<u64> {
    type Err = InvalidLogId;

    fn from_str(text: &str) -> Result<Self, InvalidLogId> {
        parse_log_id(text.trim()).ok_or_else(|| InvalidLogId(text.to_owned()))
    }
}

fn parse_log_id(text: &str) -> Option<LogId<u64>> {
    let (term, rest) = text.strip_prefix('T')?.split_once("-N")?;
    let (node_id, index) = rest.split_once('-')?;
    Some(LogId::new(term.parse().ok()?, node_id.parse().ok()?, index.parse().ok()?))
}

/// A text that is not a [`LogId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a log id: write its term, leader and index, as in T2-N1-57")]
pub struct InvalidLogId(String);

/// Index arithmetic on `Option<LogId>`, where `None` is "before the first".
pub trait LogIdOptionExt {
    /// The index, `None` before the first entry.
    fn index(&self) -> Option<u64>;

    /// The index after this one; 0 for `None`.
    fn next_index(&self) -> u64;
}

impl<NID> LogIdOptionExt for Option<LogId<NID>> {
    fn index(&self) -> Option<u64> {
        self.as_ref().map(|id| id.index)
    }

    fn next_index(&self) -> u64 {
        // A peer may send any index, including `u64::MAX`, which has no successor. The engine rejects entries
        // with such an index (`NUMBER_MAX`).
        self.as_ref().map_or(0, |id| id.index.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn a_log_id_parses_from_its_text_and_from_no_part_that_lacks_the_index() {
        for seed in 0..100 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let [term, node_id, index] = [(); 3].map(|()| rng.random::<u64>() >> rng.random_range(0..64));
            let log_id = LogId::new(term, node_id, index);
            let text = log_id.to_string();
            assert_eq!(text.parse(), Ok(log_id), "seed {seed}");
            for length in 0..=text.rfind('-').unwrap() + 1 {
                assert!(text[..length].parse::<LogId<u64>>().is_err(), "{}", &text[..length]);
            }
        }
        for text in ["57", "2-1-57", "T2-N1-57-1", "T2-N1--57", "T2-N1-18446744073709551616"] {
            assert_eq!(text.parse::<LogId<u64>>(), Err(InvalidLogId(text.to_owned())));
        }
    }
}
