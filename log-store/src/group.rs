//! A group in the store: its state, and the locations of its entries.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use openraft_adapters::engine::LogIdOptionExt;
use openraft_adapters::{LogIdOf, RaftTypeConfig, SavedVoteOf, StorageError};
use parking_lot::Mutex;
use serde::Serialize;

use crate::batch::Batch;
use crate::corrupt_ranges::CorruptRanges;
use crate::draft::{Draft, SmallBytes, encode_to};
use crate::extents::{Extents, Written};
use crate::mark::Mark;
use crate::record::Kind;
use crate::state::GroupState;

/// Only the writer changes a group. Readers use `index`.
pub(crate) struct Group<C: RaftTypeConfig> {
    pub(crate) id: u64,
    pub(crate) state: Mutex<GroupState<C>>,
    pub(crate) index: Mutex<Index<C>>,
    /// The sequence number of this group's last submitted write. The queue numbers the writes of all groups.
    pub(crate) submitted: AtomicU64,
    /// Why this log accepts no more writes: one was refused, and later ones may depend on it.
    refused: Mutex<Option<StorageError>>,
}

// Programs of 0.2.0 may pass a `GroupLog` to `catch_unwind`.
impl<C: RaftTypeConfig> RefUnwindSafe for Group<C> {}

/// The readers' view of a group. It is updated after the state, once a write can be read.
pub(crate) struct Index<C: RaftTypeConfig> {
    pub(crate) purged: Option<LogIdOf<C>>,
    /// The index after the last entry.
    pub(crate) next: u64,
    pub(crate) extents: Extents,
    /// The entries whose stored copies are known to be corrupt.
    pub(crate) corrupt: CorruptRanges,
    /// The number of truncations. If it changes during a read, the reader starts over.
    pub(crate) truncations: u64,
    /// How often entries were relocated. If it changes during a read, a failure does not prove corruption.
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
    /// Entries that the log already has, but whose stored copies are corrupt.
    Repair(Box<dyn Batch<C>>),
    /// Replaces the mark of the whole store.
    Mark(Mark),
    /// Frees unused space in the whole store, by copying up to this many bytes of entries.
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

    /// Whether this changes the vote, or what the node may do with it. Such a write waits until the high-water
    /// mark files are synced.
    pub(crate) fn concerns_vote(&self) -> bool {
        matches!(self, Work::Vote(_) | Work::Mark(_) | Work::Remove)
    }

    /// Whether segments may become free for recycling after this write.
    pub(crate) fn may_free_segments(&self) -> bool {
        matches!(self, Work::Purge(_) | Work::Truncate(_) | Work::Remove | Work::Mark(_) | Work::Shrink(_))
    }

    /// The record of this write to the log of `group`, or `None` if there is nothing to write.
    pub(crate) fn draft(&self, group: u64) -> Option<Draft<&[u8]>> {
        match self {
            Work::Vote(vote) => Some(Draft::repeated(Kind::Vote, group, 0, 0, encode_small(vote))),
            Work::Truncate(since) => {
                Some(Draft::repeated(Kind::Truncate, group, *since, 0, SmallBytes::new()))
            }
            Work::Purge(upto) => Some(Draft::repeated(Kind::Purge, group, upto.index, 0, encode_small(upto))),
            Work::Committed(committed) => {
                Some(Draft::repeated(Kind::Committed, group, committed.index, 0, encode_small(committed)))
            }
            Work::Mark(mark) => Some(mark.draft()),
            Work::Shrink(_) => None,
            Work::Remove => Some(Draft::repeated(Kind::Remove, group, 0, 0, SmallBytes::new())),
            Work::Append(entries) => {
                let runs = encode_small(&&entries.runs()[..]);
                entries_draft(Kind::Entries, group, &**entries, runs)
            }
            Work::Repair(entries) => entries_draft(Kind::Moved, group, &**entries, SmallBytes::new()),
        }
    }
}

fn encode_small(value: &impl Serialize) -> SmallBytes {
    encode_to(SmallBytes::new(), value)
}

/// The record for `entries`, or `None` if there are none. `repeated` goes into the round's outline.
fn entries_draft<C: RaftTypeConfig>(
    kind: Kind,
    group: u64,
    entries: &dyn Batch<C>,
    repeated: SmallBytes,
) -> Option<Draft<&[u8]>> {
    let indexes = entries.indexes()?;
    let count = (indexes.end - indexes.start) as u32;
    Some(Draft { kind, group, first: indexes.start, count, parts: entries.encoded(), repeated })
}

impl<C: RaftTypeConfig> Group<C> {
    pub(crate) fn new(id: u64) -> Arc<Self> {
        Self::with(id, GroupState::default(), Extents::default())
    }

    pub(crate) fn with(id: u64, state: GroupState<C>, extents: Extents) -> Arc<Self> {
        let purged = state.purged();
        let next = state.end_index();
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

    /// Applies `work` to the state. Returns whether it needs to be written.
    ///
    /// # Errors
    /// If the log cannot be changed in this way.
    pub(crate) fn change(&self, work: &Work<C>) -> Result<bool, StorageError> {
        let mut state = self.state.lock();
        match work {
            Work::Mark(_) | Work::Shrink(_) => {}
            Work::Vote(vote) => state.save_vote(*vote),
            Work::Committed(committed) => return Ok(state.save_committed(*committed)),
            Work::Append(entries) => {
                state
                    .append(entries.runs())
                    .map_err(|reason| self.refusal(format!("appending {entries:?}"), reason))?;
            }
            Work::Truncate(since) => {
                let truncated = state.truncate(*since);
                return truncated
                    .map_err(|reason| self.refusal(format!("truncating at index {since}"), reason));
            }
            Work::Purge(upto) => return Ok(state.purge(*upto)),
            Work::Repair(entries) => {
                // A purge may have overtaken the repair.
                let first = state.first_index();
                let mut kept = entries.log_ids().into_iter().filter(|id| id.index >= first);
                if let Some(other) = kept.find(|id| state.log_id_at(id.index) != Some(*id)) {
                    let reason = format!("the log has {:?} instead of {other}", state.log_id_at(other.index));
                    return Err(self.refusal(format!("repairing {entries:?}"), reason));
                }
                return Ok(entries.indexes().is_some_and(|indexes| indexes.end > first));
            }
            Work::Remove => return Ok(!std::mem::take(&mut *state).is_new()),
        }
        Ok(true)
    }

    fn refusal(&self, action: String, reason: String) -> StorageError {
        StorageError::message(format!("{action} in the log of group {}", self.id), reason)
    }
}

impl<C: RaftTypeConfig> Index<C> {
    /// Makes appended entries visible to readers. Returns how many points this added.
    pub(crate) fn append(&mut self, written: &Written<'_>) -> u64 {
        self.next = written.end;
        self.extents.append(written)
    }

    /// Points readers to the new location of rewritten entries. Returns how many points this added.
    pub(crate) fn moved(&mut self, written: &Written<'_>) -> u64 {
        self.corrupt.remove(written.first..written.end);
        self.moves += 1;
        let points = self.extents.moved(written);
        self.extents.purge(self.purged.next_index());
        points
    }

    /// Makes `work` visible to readers, once its record is written. Returns how many points this added.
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
                self.purged = None;
                self.next = 0;
                self.extents = Extents::default();
                self.corrupt = CorruptRanges::default();
                self.truncations += 1;
            }
            Work::Repair(_) => return self.moved(written),
            Work::Vote(_) | Work::Committed(_) | Work::Mark(_) | Work::Shrink(_) => {}
        }
        0
    }
}
