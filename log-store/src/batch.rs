//! `Batch`: entries that wait to be written, without the type of their proposals.

use std::fmt::Debug;
use std::ops::Range;

use openraft_adapters::engine::RaftEntry;
use openraft_adapters::{EntryRange, IdsOf, LogIdOf, RaftTypeConfig};
use smallvec::SmallVec;

use crate::outline::Run;

/// What the writer needs from an [`EntryRange`]. The entries are encoded on demand, on the writer's thread.
pub(crate) trait Batch<C: RaftTypeConfig>: Debug + Send + Sync {
    fn weight(&self) -> u64;

    /// `None` if there are no entries.
    fn indexes(&self) -> Option<Range<u64>>;

    fn log_ids(&self) -> Vec<LogIdOf<C>>;

    fn runs(&self) -> SmallVec<Run<C>, 1>;

    fn encoded(&self) -> SmallVec<&[u8], 1>;
}

impl<C: RaftTypeConfig> Batch<IdsOf<C>> for EntryRange<C> {
    fn weight(&self) -> u64 {
        EntryRange::weight(self)
    }

    fn indexes(&self) -> Option<Range<u64>> {
        Some(self.first_index()?..self.end_index()?)
    }

    fn log_ids(&self) -> Vec<LogIdOf<C>> {
        let mut log_ids = Vec::new();
        for entry in self.iter() {
            log_ids.push(entry.log_id);
        }
        log_ids
    }

    fn runs(&self) -> SmallVec<Run<IdsOf<C>>, 1> {
        let mut runs = SmallVec::new();
        for run in EntryRange::runs(self) {
            let log_id = run.log_id();
            let membership = run.membership().cloned();
            runs.push(Run { log_id, count: run.count(), size: run.size(), membership });
        }
        runs
    }

    fn encoded(&self) -> SmallVec<&[u8], 1> {
        self.encoded_slices().collect()
    }
}
