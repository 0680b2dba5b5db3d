//! `Mark`: what a store remembers of writes that it has lost. Such a store is set back (rolled back).

use crate::draft::{Draft, SmallBytes};
use crate::record::{Head, Kind};

/// What a store has lost. A mark holds for all groups. Every later segment begins with it, until a recovery
/// takes it away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    #[default]
    None,
    /// A round is damaged beyond its outline. It may have held votes, and may have been acknowledged.
    LostVotes,
    /// Writes are lost that were acknowledged, or nothing shows any more that none is.
    RolledBack,
}

impl Mark {
    /// Its record. Release 0.2.0 ignores `first`, so it takes both marks for lost votes.
    pub(crate) fn draft<'a>(self) -> Draft<&'a [u8]> {
        let (first, count) = (u64::from(self == Self::RolledBack), u32::from(self != Self::None));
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
