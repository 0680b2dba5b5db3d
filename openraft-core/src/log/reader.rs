//! `LogReader`: reads the log, and tells the core when it meets damaged entries.
//!
//! A store's error does not say whether it is damage: [`RaftLogStorage::damaged`] does. But a read ends on another
//! thread, and a repair may take the entry off that list before the error is looked at. So an error counts as a
//! failure of the disk only if no repair can have overlapped the read. Otherwise the entries are read again. This
//! needs nothing of the store, and so holds for those of applications too.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use openraft_adapters::{
    EntryRange, IoFlushed, RaftLogReader, RaftLogStorage, RaftTypeConfig, ReadError, StorageError,
};

use crate::inbox::Inbox;
use crate::inbox::message::Notification;

/// Every task of a node reads the log through this value.
pub(crate) struct LogReader<C: RaftTypeConfig> {
    reader: Arc<dyn RaftLogReader<C>>,
    log: Arc<dyn RaftLogStorage<C>>,
    inbox: Arc<Inbox<C>>,
    /// How many repairs were submitted.
    repairs: AtomicU64,
}

/// What a read of intact entries has found.
pub(crate) enum Intact<C: RaftTypeConfig> {
    /// Entries from the first index on.
    Entries(EntryRange<C>),
    /// The stored copy of the first entry is damaged, or was when it was read.
    Corrupt(StorageError),
}

/// Why a read has returned no entries.
enum Failure {
    /// `first` is the first damaged entry of those that were asked for.
    Corruption {
        first: u64,
        error: StorageError,
    },
    Other(ReadError),
}

impl<C: RaftTypeConfig> LogReader<C> {
    pub(crate) fn new(log: Arc<dyn RaftLogStorage<C>>, inbox: Arc<Inbox<C>>) -> Self {
        Self { reader: log.reader(), log, inbox, repairs: AtomicU64::new(0) }
    }

    /// Submits a repair. Every repair must go through this call, so that reads can tell that they have met one.
    pub(crate) fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.repairs.fetch_add(1, Ordering::SeqCst);
        self.log.repair(entries, flushed);
    }

    /// Reads the entries before the first damaged one.
    pub(crate) async fn read_intact(
        &self,
        mut indexes: Range<u64>,
        max_bytes: u64,
    ) -> Result<Intact<C>, ReadError> {
        loop {
            match self.read_or_locate_corruption(&indexes, max_bytes).await {
                Ok(entries) => return Ok(Intact::Entries(entries)),
                Err(Failure::Corruption { first, .. }) if first > indexes.start => indexes.end = first,
                Err(Failure::Corruption { error, .. }) => return Ok(Intact::Corrupt(error)),
                Err(Failure::Other(error)) => return Err(error),
            }
        }
    }

    async fn read_or_locate_corruption(
        &self,
        indexes: &Range<u64>,
        max_bytes: u64,
    ) -> Result<EntryRange<C>, Failure> {
        loop {
            let before = self.repair_state();
            let error = match self.reader.read(indexes.clone(), max_bytes).await {
                Err(ReadError::Storage(error)) => error,
                read => return read.map_err(Failure::Other),
            };
            let damaged = self.log.damaged();
            let met =
                damaged.iter().find(|damaged| damaged.end > indexes.start && damaged.start < indexes.end);
            if let Some(first) = met.map(|damaged| damaged.start.max(indexes.start)) {
                self.inbox.notify(Notification::EntriesCorrupt { error: error.clone() });
                return Err(Failure::Corruption { first, error });
            }
            if before == self.repair_state() {
                return Err(Failure::Other(error.into()));
            }
        }
    }

    /// If this is the same before and after a read, no repair has ended in between: one that was submitted earlier
    /// would have shortened the list, and a later one would have raised the count.
    fn repair_state(&self) -> (u64, Vec<Range<u64>>) {
        (self.repairs.load(Ordering::SeqCst), self.log.damaged())
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for LogReader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        self.read_or_locate_corruption(&indexes, max_bytes).await.map_err(|failure| match failure {
            Failure::Corruption { error, .. } => error.into(),
            Failure::Other(error) => error,
        })
    }
}
