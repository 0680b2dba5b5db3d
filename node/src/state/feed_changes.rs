//! `FeedChanges`: which feeds the latest batches of a replica have written.

use std::collections::VecDeque;

use crate::plan::stored::messages::ChangedFeeds;

/// A node that asks less often than this many feeds are written must read all of its feeds again.
const MAX_REMEMBERED: usize = 4_096;

/// An *end* is the index after the last applied entry.
#[derive(Default)]
pub(crate) struct FeedChanges {
    end: u64,
    /// `recent` has every change after this end.
    known_from: u64,
    /// The ids of written feeds, each with the end of its batch, in order.
    recent: VecDeque<(u64, u64)>,
    /// Most groups have no consumers, and remember nothing.
    is_watched: bool,
}

impl FeedChanges {
    /// Records that the state has reached `end`.
    pub(super) fn record(&mut self, end: u64, feeds: ChangedFeeds) {
        let is_batch = end > self.end;
        self.end = end;
        match feeds {
            ChangedFeeds::Only(ids) if self.is_watched && is_batch => self.remember(ids),
            ChangedFeeds::Only(_) | ChangedFeeds::All => {
                self.recent.clear();
                self.known_from = end;
            }
        }
    }

    fn remember(&mut self, ids: Vec<u64>) {
        for id in ids {
            if self.recent.len() == MAX_REMEMBERED {
                let (forgotten_end, _) = self.recent.pop_front().expect("it is full");
                self.known_from = forgotten_end;
            }
            self.recent.push_back((self.end, id));
        }
    }

    /// Returns the current end, and the feeds that may have changed since the end `seen`. That may come from another replica,
    /// whose batches were divided differently.
    pub(super) fn since(&mut self, seen: Option<u64>) -> (u64, ChangedFeeds) {
        self.is_watched = true;
        let Some(seen) = seen.filter(|seen| *seen >= self.known_from) else {
            return (self.end, ChangedFeeds::All);
        };
        let newer = self.recent.iter().rev().take_while(|(end, _)| *end > seen);
        let mut ids: Vec<u64> = newer.map(|(_, id)| *id).collect();
        ids.sort_unstable();
        ids.dedup();
        (self.end, ChangedFeeds::Only(ids))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stored::messages::ChangedFeeds::{All, Only};

    #[test]
    fn it_names_the_feeds_of_later_batches_or_all_if_it_does_not_know_them() {
        let mut changes = FeedChanges::default();
        changes.record(5, Only(vec![1]));
        assert_eq!(changes.since(Some(4)), (5, All));
        changes.record(8, Only(vec![2, 3]));
        changes.record(9, Only(vec![2]));
        assert_eq!(changes.since(None), (9, All));
        assert_eq!(changes.since(Some(7)), (9, Only(vec![2, 3])));
        assert_eq!(changes.since(Some(8)), (9, Only(vec![2])));
        assert_eq!(changes.since(Some(12)), (9, Only(vec![])));

        changes.record(10, Only((0..=MAX_REMEMBERED as u64).collect()));
        assert_eq!(changes.since(Some(9)), (10, All));
        assert_eq!(changes.since(Some(10)), (10, Only(vec![])));
        changes.record(20, All);
        assert_eq!(changes.since(Some(19)), (20, All));
    }
}
