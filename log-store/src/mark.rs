//! `Mark`: how a store remembers that it has lost writes.

use crate::draft::{Draft, SmallBytes};
use crate::record::{Head, Kind};

/// What a store has lost. A mark applies to all groups. Every later segment begins with it, until a disaster
/// recovery clears it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    #[default]
    None,
    /// A round is corrupt, and has no intact outline. It may have held votes, and may have been acknowledged.
    LostVotes,
    /// Acknowledged writes are lost, or there is no way left to prove that they are not.
    RolledBack,
}

impl Mark {
    /// The record for this mark. Release 0.2.0 ignores `first`, so it reads both marks as lost votes.
    pub(crate) fn draft<'a>(self) -> Draft<&'a [u8]> {
        let (count, first) = match self {
            Self::None => (0, 0),
            Self::LostVotes => (1, 0),
            Self::RolledBack => (1, 1),
        };
        Draft::repeated(Kind::Mark, 0, first, count, SmallBytes::new())
    }

    /// The mark in a record of this kind.
    pub(crate) fn of(head: &Head) -> Self {
        match (head.count, head.first) {
            (0, _) => Self::None,
            (_, 0) => Self::LostVotes,
            _ => Self::RolledBack,
        }
    }
}
