//! A group of the store: its state, and where its entries lie.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_adapters::{LogIdOf, RaftTypeConfig, SavedVoteOf, StorageError};
use parking_lot::Mutex;

use crate::batch::Batch;
use crate::corrupt_ranges::CorruptRanges;
use crate::draft::{Draft, SmallBytes, encode_to};
use crate::extents::{Extents, Written};
use crate::mark::Mark;
use crate::record::Kind;
use crate::state::GroupState;

/// Only the writer changes a group. Readers look at `index`.
pub(crate) struct Group<C: RaftTypeConfig> {
    pub(crate) id: u64,
    pub(crate) state: Mutex<GroupState<C>>,
    pub(crate) index: Mutex<Index<C>>,
    /// The number of the last write that was submitted, as the queue counts those of all groups.
    pub(crate) submitted: AtomicU64,
    /// Why nothing more is written to this log: a write was refused, and later ones may rest on it.
    refused: Mutex<Option<StorageError>>,
}

/// What readers need: it changes when a write can be read, which is after the state has changed.
pub(crate) struct Index<C: RaftTypeConfig> {
    pub(crate) purged: Option<LogIdOf<C>>,
    /// The index after the last entry.
    pub(crate) next: u64,
    pub(crate) extents: Extents,
    /// The entries whose stored copies are known to be damaged.
    pub(crate) corrupt: CorruptRanges,
    /// The number of truncations. If it changes during a read, the reader begins again.
    pub(crate) truncations: u64,
    /// How often entries have got another place. If it changes during a read, a failure says nothing about them.
    pub(crate) moves: u64,
}

/// A write to the log of a group.
pub(crate) enum Work<C: RaftTypeConfig> {
    Vote(SavedVoteOf<C>),
    Append(Box<dyn Batch<C>>),
    Truncate(u64),
    Purge(LogIdOf<C>),
    /// A commit hint. It is written with the next write of another kind, or alone if none comes soon.
    Committed(LogIdOf<C>),
    /// Entries that the log has already, but whose stored copies are damaged.
    Repair(Box<dyn Batch<C>>),
    /// Replaces the mark of the whole store.
    Mark(Mark),
    /// Frees the unused space of the whole store, by copying up to so many bytes of entries.
    Shrink(u64),
    /// Removes everything, the vote included.
    Remove,
}

impl<C: RaftTypeConfig> Work<C> {
    /// About how many bytes this writes.
    pub(crate) fn weight(&self) -> u64 {
        match self {
            Work::Append(entries) | Work::Repair(entries) => entries.weight(),
            _ => 64,
        }
    }

    /// Whether this changes the vote, or what the node may do with it. Such a write waits for the files of the
    /// evidence.
    pub(crate) fn concerns_vote(&self) -> bool {
        matches!(self, Work::Vote(_) | Work::Mark(_) | Work::Remove)
    }

    /// The record of this write to the log of `group`, or `None` if there is nothing to write.
    pub(crate) fn draft(&self, group: u64) -> Option<Draft<&[u8]>> {
        let small = |kind, first, body| Some(Draft::repeated(kind, group, first, 0, body));
        match self {
            Work::Vote(vote) => small(Kind::Vote, 0, encode_to(SmallBytes::new(), vote)),
            Work::Truncate(since) => small(Kind::Truncate, *since, SmallBytes::new()),
            Work::Purge(upto) => small(Kind::Purge, upto.index, encode_to(SmallBytes::new(), upto)),
            Work::Committed(committed) => {
                small(Kind::Committed, committed.index, encode_to(SmallBytes::new(), committed))
            }
            Work::Mark(mark) => Some(mark.draft()),
            Work::Shrink(_) => None,
            Work::Remove => small(Kind::Remove, 0, SmallBytes::new()),
            Work::Append(entries) | Work::Repair(entries) => {
                let (kind, repeated) = match self {
                    Work::Append(_) => (Kind::Entries, encode_to(SmallBytes::new(), &&entries.runs()[..])),
                    _ => (Kind::Moved, SmallBytes::new()),
                };
                entries.indexes().map(|indexes| Draft {
                    kind,
                    group,
                    first: indexes.start,
                    count: (indexes.end - indexes.start) as u32,
                    parts: entries.encoded(),
                    repeated,
                })
            }
        }
    }
}

impl<C: RaftTypeConfig> Group<C> {
    pub(crate) fn new(id: u64) -> Arc<Self> {
        Self::with(id, GroupState::default(), Extents::default())
    }

    pub(crate) fn with(id: u64, state: GroupState<C>, extents: Extents) -> Arc<Self> {
        let (purged, next) = (state.purged(), state.bounds().1);
        Arc::new(Self {
            id,
            state: Mutex::new(state),
            index: Mutex::new(Index {
                purged,
                next,
                extents,
                corrupt: CorruptRanges::default(),
                truncations: 0,
                moves: 0,
            }),
            submitted: AtomicU64::new(0),
            refused: Mutex::new(None),
        })
    }

    /// Like [`change`](Self::change), but after an error, every later write is refused for the same reason,
    /// until the log is removed.
    pub(crate) fn change_or_refuse(&self, work: &Work<C>) -> Result<bool, StorageError> {
        let mut refused = self.refused.lock();
        match (work, &*refused) {
            (Work::Mark(_) | Work::Shrink(_), _) => return Ok(true),
            (Work::Remove, _) | (_, None) => {}
            (_, Some(cause)) => return Err(cause.clone()),
        }
        let changed = self.change(work);
        *refused = changed.as_ref().err().cloned();
        changed
    }

    /// Changes the state as `work` does. Returns whether it must be written.
    ///
    /// # Errors
    /// If the log cannot be changed in this way.
    pub(crate) fn change(&self, work: &Work<C>) -> Result<bool, StorageError> {
        let mut state = self.state.lock();
        let refused = |what: String, reason: String| {
            StorageError::message(format!("{what} in the log of group {}", self.id), reason)
        };
        match work {
            Work::Mark(_) | Work::Shrink(_) => {}
            Work::Vote(vote) => state.save_vote(*vote),
            Work::Committed(committed) => return Ok(state.save_committed(*committed)),
            Work::Append(entries) => {
                state
                    .append(entries.runs())
                    .map_err(|reason| refused(format!("appending {entries:?}"), reason))?;
            }
            Work::Truncate(since) => {
                let truncated = state.truncate(*since);
                return truncated.map_err(|reason| refused(format!("truncating at index {since}"), reason));
            }
            Work::Purge(upto) => return Ok(state.purge(*upto)),
            Work::Repair(entries) => {
                // A purge may have overtaken the repair.
                let first = state.bounds().0;
                let mut kept = entries.log_ids().into_iter().filter(|id| id.index >= first);
                if let Some(other) = kept.find(|id| state.log_id_at(id.index) != Some(*id)) {
                    let reason = format!("the log has {:?} instead of {other}", state.log_id_at(other.index));
                    return Err(refused(format!("repairing {entries:?}"), reason));
                }
                return Ok(entries.indexes().is_some_and(|indexes| indexes.end > first));
            }
            Work::Remove => return Ok(!std::mem::take(&mut *state).is_new()),
        }
        Ok(true)
    }
}

impl<C: RaftTypeConfig> Index<C> {
    /// Shows readers entries that were appended. Returns how many points this added.
    pub(crate) fn append(&mut self, written: &Written<'_>) -> u64 {
        self.next = written.end;
        self.extents.append(written)
    }

    /// Shows readers entries that were written again. Returns how many points this added.
    pub(crate) fn moved(&mut self, written: &Written<'_>) -> u64 {
        self.corrupt.remove(written.first..written.end);
        self.moves += 1;
        let points = self.extents.moved(written);
        self.extents.purge(self.purged.next_index());
        points
    }

    /// Shows readers what `work` did, once its record was written. Returns how many points this added.
    pub(crate) fn publish(&mut self, work: &Work<C>, written: &Written<'_>) -> u64 {
        match work {
            Work::Append(_) => return self.append(written),
            Work::Truncate(since) => {
                self.next = self.next.min(*since);
                self.extents.truncate(*since);
                self.corrupt.remove(*since..u64::MAX);
                self.truncations += 1;
            }
            Work::Purge(upto) => {
                self.purged = Some(*upto);
                self.next = self.next.max(self.purged.next_index());
                self.extents.purge(self.purged.next_index());
                self.corrupt.remove(0..self.purged.next_index());
            }
            Work::Remove => {
                (self.purged, self.next, self.extents) = (None, 0, Extents::default());
                self.corrupt = CorruptRanges::default();
                self.truncations += 1;
            }
            Work::Repair(_) => return self.moved(written),
            Work::Vote(_) | Work::Committed(_) | Work::Mark(_) | Work::Shrink(_) => {}
        }
        0
    }
}
