//! `LogReader`: reads the log, and notifies the core when it hits corrupt entries.
//!
//! A store's error does not say whether corruption caused it: [`RaftLogStorage::damaged`] does. But a read
//! completes on another thread, and a repair may remove the entry from that list before the error is
//! examined. So an error counts as a disk failure only if no repair can have overlapped the read. Otherwise
//! the read is retried. This needs no support from the store, so it also works for custom stores.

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
    /// The stored copy of the first entry is corrupt, or was when it was read.
    Corrupt(StorageError),
}

/// Why a read has returned no entries.
enum Failure {
    /// `first` is the first corrupt entry in the requested range.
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

    /// Submits a repair. Every repair must go through this call, so that reads can detect an overlapping one.
    pub(crate) fn repair(&self, entries: EntryRange<C>, flushed: IoFlushed) {
        self.repairs.fetch_add(1, Ordering::SeqCst);
        self.log.repair(entries, flushed);
    }

    /// Reads the entries before the first corrupt one.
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
            let corrupt = self.log.damaged();
            let hit = corrupt.iter().find(|range| range.end > indexes.start && range.start < indexes.end);
            if let Some(first) = hit.map(|range| range.start.max(indexes.start)) {
                self.inbox.notify(Notification::EntriesCorrupt { error: error.clone() });
                return Err(Failure::Corruption { first, error });
            }
            if before == self.repair_state() {
                return Err(Failure::Other(error.into()));
            }
        }
    }

    /// If this is the same before and after a read, no repair has completed in between: one that was
    /// submitted earlier would have shortened the list, and a later one would have raised the count.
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
