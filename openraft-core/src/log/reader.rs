//! `LogReader`: reads the log, and tells the core when it meets damaged entries.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{EntryRange, RaftLogReader, RaftLogStorage, RaftTypeConfig, ReadError};

use crate::inbox::Inbox;
use crate::inbox::message::Notification;

/// Every task of a node reads the log through this value.
pub(crate) struct LogReader<C: RaftTypeConfig> {
    reader: Arc<dyn RaftLogReader<C>>,
    log: Arc<dyn RaftLogStorage<C>>,
    inbox: Arc<Inbox<C>>,
}

/// What a read of intact entries has found.
pub(crate) enum Intact<C: RaftTypeConfig> {
    /// Entries from the first index on.
    Entries(EntryRange<C>),
    /// The stored copy of the first entry is damaged.
    Damaged,
}

impl<C: RaftTypeConfig> LogReader<C> {
    pub(crate) fn new(log: Arc<dyn RaftLogStorage<C>>, inbox: Arc<Inbox<C>>) -> Self {
        Self { reader: log.reader(), log, inbox }
    }

    /// Reads the entries before the first damaged one.
    pub(crate) async fn read_intact(
        &self,
        indexes: Range<u64>,
        max_bytes: u64,
    ) -> Result<Intact<C>, ReadError> {
        let error = match self.read(indexes.clone(), max_bytes).await {
            Ok(entries) => return Ok(Intact::Entries(entries)),
            Err(error) => error,
        };
        match self.first_damaged(&indexes) {
            None => Err(error),
            Some(first) if first == indexes.start => Ok(Intact::Damaged),
            Some(first) => self.read(indexes.start..first, max_bytes).await.map(Intact::Entries),
        }
    }

    fn first_damaged(&self, indexes: &Range<u64>) -> Option<u64> {
        let damaged = self.log.damaged().into_iter().find(|damaged| damaged.end > indexes.start)?;
        (damaged.start < indexes.end).then_some(damaged.start.max(indexes.start))
    }
}

#[async_trait]
impl<C: RaftTypeConfig> RaftLogReader<C> for LogReader<C> {
    async fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<EntryRange<C>, ReadError> {
        let read = self.reader.read(indexes.clone(), max_bytes).await;
        if let Err(ReadError::Storage(error)) = &read
            && self.first_damaged(&indexes).is_some()
        {
            self.inbox.notify(Notification::EntriesDamaged { error: error.clone() });
        }
        read
    }
}
