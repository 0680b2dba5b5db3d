//! The log of one group: puts writes into the queue, and reads entries from the files.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::engine::{LogIdOptionExt, SavedVote};
use openraft_adapters::{
    EntryBatch, EntryRange, IdsOf, IoFlushed, LogIdOf, LogState, RaftLogReader, RaftLogStorage,
    RaftTypeConfig, ReadError, SavedVoteOf, StorageError, StoredMembershipOf,
};

use crate::entries;
use crate::error::ReadFailure;
use crate::extents::Location;
use crate::group::{Group, Work};
use crate::mark::Mark;
use crate::queue::Submission;
use crate::store::{OpenStore, ReadOnly};
use crate::system::{blocking, retry_for_descriptor};

/// The durable log of one group, returned by [`LogStore::log`](crate::LogStore::log). The store stays open as
/// long as this value exists.
///
/// A truncation of purged entries, or an append that would leave a gap, is refused. After that, this log accepts
/// no more writes until the store is reopened or the log is removed. Other groups are not affected.
#[doc(alias("WAL", "write-ahead log"))]
pub struct GroupLog<C: RaftTypeConfig> {
    handle: Arc<OpenStore<IdsOf<C>>>,
    group: Arc<Group<IdsOf<C>>>,
}

impl<C: RaftTypeConfig> fmt::Debug for GroupLog<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GroupLog({})", self.group.id)
    }
}

impl<C: RaftTypeConfig> GroupLog<C> {
    pub(crate) fn new(handle: Arc<OpenStore<IdsOf<C>>>, group: Arc<Group<IdsOf<C>>>) -> Self {
        Self { handle, group }
    }

    pub(crate) fn submit(&self, work: Work<IdsOf<C>>, flushed: Option<IoFlushed>) {
        if let Some(ReadOnly { refusal, .. }) = &self.handle.read_only {
            if let Some(flushed) = flushed {
                flushed.done(Err(refusal.clone()));
            }
            return;
        }
        if let Work::Mark(Mark::RolledBack) = work {
            // The other groups must learn of this without waiting for the disk.
            self.handle.shared.publish_mark(Mark::RolledBack);
        }
        self.handle.shared.queue.submit(Submission { group: self.group.clone(), work, flushed });
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogStorage<C> for GroupLog<C> {
    async fn log_state(&self) -> Result<LogState<C>, StorageError> {
        self.handle.shared.queue.wait_until_visible(&self.group).await?;
        let state = self.group.state.lock().to_log_state();
        let state = state.map_err(|reason| StorageError::message("decoding a membership", reason))?;
        let vote = match self.handle.shared.mark() {
            // A contradicted log may be the only correct copy, so the mark of the store does not replace its
            // vote.
            _ if state.vote.is_contradicted() => state.vote,
            Mark::None => state.vote,
            Mark::LostVotes => SavedVote::lost(state.vote.vote),
            Mark::RolledBack => SavedVote::set_back(state.vote.vote),
        };
        Ok(LogState { vote, ..state.cast() })
    }

    fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        Arc::new(Reader { handle: self.handle.clone(), group: self.group.clone() })
    }

    fn save_vote(&self, mut vote: SavedVoteOf<C>, flushed: IoFlushed) {
        if vote.is_set_back() {
            // The mark belongs to the store: it applies to all groups, and a disaster recovery clears it for all.
            self.submit(Work::Mark(Mark::RolledBack), None);
            vote = vote.vote.into();
        }
        self.submit(Work::Vote(vote), Some(flushed));
    }

    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.submit(Work::Append(Box::new(entries)), Some(flushed));
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        self.submit(Work::Truncate(since), Some(flushed));
    }

    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed) {
        self.submit(Work::Purge(upto), Some(flushed));
    }

    fn save_committed(&self, committed: LogIdOf<C>) {
        self.submit(Work::Committed(committed), None);
    }

    fn last_membership(&self) -> Option<StoredMembershipOf<C>> {
        self.group.state.lock().last_membership()
    }

    fn start_nonce(&self) -> Option<u64> {
        openraft_adapters::system::random().ok().map(u64::from_le_bytes)
    }

    fn is_on_disk(&self) -> bool {
        true
    }

    fn is_set_back(&self) -> bool {
        self.handle.shared.mark() == Mark::RolledBack
    }

    fn damaged(&self) -> Vec<Range<u64>> {
        self.group.index.lock().corrupt.to_vec()
    }

    fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.submit(Work::Repair(Box::new(entries)), Some(flushed));
    }
}

struct Reader<C: RaftTypeConfig> {
    handle: Arc<OpenStore<IdsOf<C>>>,
    group: Arc<Group<IdsOf<C>>>,
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for Reader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        if indexes.is_empty() {
            return Ok(EntryRange::empty());
        }
        self.handle.shared.queue.wait_until_visible(&self.group).await?;
        // The semaphore is never closed.
        let _permit = self.handle.shared.reads.acquire().await;
        // The thread must not wait for a file descriptor after this future is dropped, or it would block the
        // runtime's shutdown.
        let alive = Arc::new(());
        let group = self.group.clone();
        let caller = Arc::downgrade(&alive);
        blocking(move || read::<C>(&group, indexes, max_bytes, || caller.strong_count() > 0)).await?
    }
}

/// The maximum number of bytes that are decoded in one piece.
const DECODED_BYTES: u64 = 1 << 20;

/// If the process is out of file descriptors, this waits for one as long as the result `is_wanted`.
pub(crate) fn read<C: RaftTypeConfig>(
    group: &Group<IdsOf<C>>,
    indexes: Range<u64>,
    max_bytes: u64,
    is_wanted: impl Fn() -> bool,
) -> Result<EntryRange<C>, ReadError> {
    let mut run = EntryRange::<C>::empty();
    let mut next = indexes.start;
    let mut weight = 0;
    let mut truncations = None;
    while next < indexes.end && weight <= max_bytes {
        let wanted = next..indexes.end;
        let (location, moves) = {
            let index = group.index.lock();
            if truncations.replace(index.truncations).is_some_and(|before| before != index.truncations) {
                // What was read so far may have been replaced.
                run = EntryRange::empty();
                next = indexes.start;
                weight = 0;
            }
            let first = index.purged.next_index();
            if next < first {
                return Err(ReadError::Compacted { wanted: indexes.start, first });
            }
            if indexes.end > index.next {
                let reason = format!("the log only contains entries {first}..{}", index.next);
                return Err(StorageError::message(reading(group.id, &wanted), reason).into());
            }
            let Some(location) = index.extents.find(next) else {
                return Err(StorageError::message(reading(group.id, &wanted), "they are missing").into());
            };
            (location, index.moves)
        };
        let entries = match read_at(group.id, &location, next..indexes.end, max_bytes - weight, &is_wanted) {
            Ok(entries) => entries,
            Err(FailedRead { corrupt, error }) => {
                let mut index = group.index.lock();
                let is_in_place = moves == index.moves && next >= index.purged.next_index();
                if truncations == Some(index.truncations) && is_in_place {
                    index.corrupt.add(corrupt);
                    return Err(error.into());
                }
                // The entries were replaced, repaired or purged meanwhile.
                continue;
            }
        };
        weight += entries.weight();
        next = entries.end_index().unwrap_or(indexes.end);
        run.push(entries);
    }
    Ok(if weight > max_bytes { run.limit(max_bytes) } else { run })
}

fn reading(group: u64, indexes: &Range<u64>) -> String {
    format!("reading entries {}..{} of group {group}", indexes.start, indexes.end)
}

struct FailedRead {
    /// The entries that turned out to be corrupt. Empty if the read failed for another reason.
    corrupt: Range<u64>,
    error: StorageError,
}

impl From<StorageError> for FailedRead {
    fn from(error: StorageError) -> Self {
        Self { corrupt: 0..0, error }
    }
}

/// Reads the entry `indexes.start`, and those after it that `location` leads to.
fn read_at<C: RaftTypeConfig>(
    group: u64,
    location: &Location,
    indexes: Range<u64>,
    max_bytes: u64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<EntryRange<C>, FailedRead> {
    let mut bytes = Vec::new();
    let max_bytes = max_bytes.clamp(1, DECODED_BYTES) as usize;
    let read = retry_for_descriptor(
        || {
            bytes.clear();
            entries::read(group, location, indexes.start, indexes.end, max_bytes, &mut bytes)
        },
        |failure| match failure {
            ReadFailure::Io { source, .. } if is_wanted() => Some(source),
            _ => None,
        },
    );
    let end = read.map_err(|failure| {
        let corrupt = match &failure {
            ReadFailure::Lost { entries, .. } => entries.clone(),
            ReadFailure::Corrupt(_) => indexes.start..location.end.min(indexes.end),
            ReadFailure::Io { .. } => 0..0,
        };
        FailedRead { corrupt, error: StorageError::new(reading(group, &indexes), &failure) }
    })?;
    let batch = EntryBatch::<C>::decode(bytes.into());
    let batch = batch.map_err(|e| StorageError::new(reading(group, &indexes), &e))?;
    let entries = EntryRange::from_batch(batch);
    if entries.first_index() != Some(indexes.start) || entries.end_index() != Some(end) {
        let reason = format!("found {entries:?} instead");
        return Err(StorageError::message(reading(group, &indexes), reason).into());
    }
    Ok(entries)
}
