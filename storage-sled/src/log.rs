//! The log of one group, in the segments beside sled.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::engine::{RaftEntry, SavedVote};
use openraft_adapters::{
    EntryRange, IdsOf, IoFlushed, LogIdOf, LogState, RaftLogReader, RaftLogStorage, RaftTypeConfig,
    ReadError, SavedVoteOf, StorageError, StoredMembershipOf,
};
use openraft_log_store::GroupLog;

use crate::db::queue::{Submission, Work};
use crate::handle::Handle;

/// The durable log of one group, returned by [`SledStore::log`](crate::SledStore::log). The store stays open
/// as long as this value exists.
///
/// One write and one `fdatasync` make the queued writes of all groups durable. Truncating purged entries is
/// refused, and so is an append that would leave a gap. Either stops all writes to this log until the store is
/// reopened. The logs of other groups are not affected.
#[doc(alias("WAL", "write-ahead log"))]
pub struct SledLog<C: RaftTypeConfig> {
    // Dropped before the handle, which unlocks the directory.
    log: Arc<GroupLog<C>>,
    handle: Arc<Handle<IdsOf<C>>>,
    group: u64,
}

impl<C: RaftTypeConfig> fmt::Debug for SledLog<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SledLog(group {} in {})", self.group, self.handle.shared.dir.display())
    }
}

impl<C: RaftTypeConfig> SledLog<C> {
    pub(crate) fn new(handle: Arc<Handle<IdsOf<C>>>, group: u64) -> Self {
        Self { log: handle.logs.cast().log(group), handle, group }
    }

    /// Submits a write with `submit`. In a frozen store, the write goes to sled's writer instead, which decides
    /// when to refuse it.
    fn write(&self, flushed: IoFlushed, submit: impl FnOnce(IoFlushed)) {
        let shared = &self.handle.shared;
        match shared.frozen {
            None => submit(flushed),
            Some(_) => {
                shared.queue.submit(Submission { work: Work::Keys(Vec::new()), flushed: Some(flushed) })
            }
        }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogStorage<C> for SledLog<C> {
    async fn log_state(&self) -> Result<LogState<C>, StorageError> {
        let mut state = self.log.log_state().await?;
        if self.handle.is_rolled_back() && !state.vote.is_contradicted() {
            state.vote = SavedVote::set_back(state.vote.vote);
        }
        Ok(state)
    }

    fn reader(&self) -> Arc<dyn RaftLogReader<C>> {
        Arc::new(Reader { reader: self.log.reader(), _handle: self.handle.clone() })
    }

    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed) {
        self.write(flushed, |flushed| self.log.save_vote(vote, flushed));
    }

    fn append(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        let versions = entries.runs().filter_map(|run| run.membership().map(|stated| stated.version()));
        let version = versions.max();
        self.write(flushed, |flushed| {
            // This only writes a file if the cluster version rises beyond what the marker allows, which is rare.
            match version.map_or(Ok(()), |version| self.handle.shared.prepare_for(version)) {
                Ok(()) => self.log.append(entries, flushed),
                Err(error) => flushed.done(Err(error)),
            }
        });
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        self.write(flushed, |flushed| self.log.truncate(since, flushed));
    }

    fn purge(&self, upto: LogIdOf<C>, flushed: IoFlushed) {
        self.write(flushed, |flushed| self.log.purge(upto, flushed));
    }

    fn save_committed(&self, committed: LogIdOf<C>) {
        if self.handle.shared.frozen.is_none() {
            self.log.save_committed(committed);
        }
    }

    fn start_nonce(&self) -> Option<u64> {
        self.log.start_nonce()
    }

    fn is_on_disk(&self) -> bool {
        true
    }

    fn is_set_back(&self) -> bool {
        self.handle.is_rolled_back()
    }

    fn last_membership(&self) -> Option<StoredMembershipOf<C>> {
        self.log.last_membership()
    }

    fn damaged(&self) -> Vec<Range<u64>> {
        self.log.damaged()
    }

    fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.write(flushed, |flushed| self.log.repair(entries, flushed));
    }
}

struct Reader<C: RaftTypeConfig> {
    reader: Arc<dyn RaftLogReader<C>>,
    _handle: Arc<Handle<IdsOf<C>>>,
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for Reader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        self.reader.read(indexes, max_bytes).await
    }
}
