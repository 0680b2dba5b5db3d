//! Reads the entries for a message, from memory or from the log store, and checks that they may be sent under
//! the task's vote.

use std::sync::Arc;

use openraft_adapters::engine::{AppendPlan, LeaderId, LogIdOptionExt};
use openraft_adapters::{EntryRange, LogIdOf, RaftLogReader, RaftTypeConfig, ReadError, StorageError};

use crate::TailReader;

/// The entries of one message, and the log id before them.
pub(crate) struct Load<C: RaftTypeConfig> {
    pub(crate) prev: Option<LogIdOf<C>>,
    pub(crate) entries: EntryRange<C>,
}

impl<C: RaftTypeConfig> Load<C> {
    /// The follower's last log id after it has accepted the message.
    pub(crate) fn last(&self) -> Option<LogIdOf<C>> {
        self.entries.last_log_id().or(self.prev)
    }
}

/// The result of a read.
pub(crate) enum Fetched<C: RaftTypeConfig> {
    /// The message that was planned.
    Load(Load<C>),
    /// The entries were purged. The log begins at `first`.
    Compacted { first: u64 },
    /// The probe should begin at `next`.
    ProbeAt { next: u64 },
}

/// Why there is nothing to send.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    /// The log store failed. A later read may succeed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The log has entries that may not be sent under the task's vote.
    #[error("the log does not belong to this leader: {0}")]
    NotOurs(String),
}

/// The source of entries. None of them may have a leader id greater than `leader_id`.
pub(crate) struct LogSource<C: RaftTypeConfig> {
    pub(crate) tail: Arc<dyn TailReader<C>>,
    pub(crate) log: Arc<dyn RaftLogReader<C>>,
    pub(crate) leader_id: LeaderId<C::NodeId>,
}

impl<C: RaftTypeConfig> Clone for LogSource<C> {
    fn clone(&self) -> Self {
        Self { tail: self.tail.clone(), log: self.log.clone(), leader_id: self.leader_id }
    }
}

impl<C: RaftTypeConfig> LogSource<C> {
    /// Builds the planned message, if everything for it is in memory.
    pub(crate) fn load_now(&self, plan: &AppendPlan<C::NodeId>) -> Option<Result<Load<C>, FetchError>> {
        let prev = match plan.prev_log_id {
            Some(prev) => prev,
            None => self.prev_in_memory(plan.entries.start)?,
        };
        let entries = self.entries_in_memory(plan)?;
        let load = Load { prev, entries };
        Some(self.check(&load, plan).map(|()| load))
    }

    /// Builds the planned message, and reads from the log store what is not in memory.
    pub(crate) async fn load(self, plan: AppendPlan<C::NodeId>) -> Result<Fetched<C>, FetchError> {
        let prev = match plan.prev_log_id.or_else(|| self.prev_in_memory(plan.entries.start)) {
            Some(prev) => prev,
            None => match self.read_log_id(plan.entries.start - 1).await {
                Ok(prev) => Some(prev),
                // The entry was purged. If it is the last purged one, its id is still in memory.
                Err(LogIdReadError::Compacted { first }) => match self.prev_in_memory(plan.entries.start) {
                    Some(prev) => prev,
                    None => return Ok(Fetched::Compacted { first }),
                },
                Err(LogIdReadError::Failed(error)) => return Err(error),
            },
        };
        let entries = match self.entries_in_memory(&plan) {
            Some(entries) => entries,
            None => match self.log.read(plan.entries.clone(), plan.max_bytes).await {
                Ok(entries) => entries,
                Err(ReadError::Compacted { first, .. }) => return Ok(Fetched::Compacted { first }),
                Err(ReadError::Storage(error)) => return Err(error.into()),
                // `ReadError` may get new variants. Each means that the entries cannot be read.
                Err(error) => return Err(StorageError::new("reading the log", &error).into()),
            },
        };
        let load = Load { prev, entries };
        self.check(&load, &plan)?;
        self.check_each(&load)?;
        Ok(Fetched::Load(load))
    }

    /// Whether the entry before `next` has a leader id of at most `limit`, so that the task can probe there.
    /// `None` if that entry is not in memory.
    pub(crate) fn probe_is_low_enough(&self, next: u64, limit: Option<LeaderId<C::NodeId>>) -> Option<bool> {
        let prev = self.prev_in_memory(next)?;
        Some(prev.map(|id| id.leader_id) <= limit)
    }

    /// Finds where to probe: after the last entry in `low - 1..high` with a leader id of at most `limit`, or
    /// at `low`, if there is none. Leader ids never decrease along a log, so a binary search finds it with
    /// few reads. Purged entries count as low enough, because only a probe there shows whether the follower
    /// needs a snapshot.
    pub(crate) async fn probe_at(
        self,
        mut low: u64,
        mut high: u64,
        limit: Option<LeaderId<C::NodeId>>,
    ) -> Result<Fetched<C>, FetchError> {
        while low < high {
            let middle = low + (high - low) / 2;
            let found = match self.tail.log_id_at(middle) {
                Some(id) => Ok(id),
                None => self.read_log_id(middle).await,
            };
            let low_enough = match found {
                Ok(id) => Some(id.leader_id) <= limit,
                Err(LogIdReadError::Compacted { .. }) => true,
                Err(LogIdReadError::Failed(error)) => return Err(error),
            };
            if low_enough {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(Fetched::ProbeAt { next: low })
    }

    /// The log id before `next`. `Some(None)` if `next` is the first entry, `None` if the id is not in
    /// memory.
    fn prev_in_memory(&self, next: u64) -> Option<Option<LogIdOf<C>>> {
        match next.checked_sub(1) {
            None => Some(None),
            Some(index) => self.tail.log_id_at(index).map(Some),
        }
    }

    fn entries_in_memory(&self, plan: &AppendPlan<C::NodeId>) -> Option<EntryRange<C>> {
        if plan.entries.is_empty() {
            return Some(EntryRange::empty());
        }
        self.tail.read(plan.entries.clone(), plan.max_bytes)
    }

    async fn read_log_id(&self, index: u64) -> Result<LogIdOf<C>, LogIdReadError> {
        match self.log.read(index..index + 1, 1).await {
            Ok(entries) => match entries.first_log_id() {
                Some(id) if id.index == index => Ok(id),
                found => {
                    Err(LogIdReadError::Failed(FetchError::NotOurs(format!("{found:?} at index {index}"))))
                }
            },
            Err(ReadError::Compacted { first, .. }) => Err(LogIdReadError::Compacted { first }),
            Err(ReadError::Storage(error)) => Err(LogIdReadError::Failed(error.into())),
            // See `load`.
            Err(error) => Err(LogIdReadError::Failed(StorageError::new("reading the log", &error).into())),
        }
    }

    /// Checks that these are the planned entries, that they follow `prev`, and that no leader id is greater
    /// than ours. Once this node has lost its leadership, a later leader may replace entries while this task is
    /// still reading them.
    fn check(&self, load: &Load<C>, plan: &AppendPlan<C::NodeId>) -> Result<(), FetchError> {
        let Some(mismatch) = self.find_mismatch(load, plan) else { return Ok(()) };
        let first = load.entries.first_log_id();
        let last = load.entries.last_log_id();
        Err(FetchError::NotOurs(format!(
            "{mismatch}: {first:?} to {last:?} after {:?}, under leader id {}, for indexes {:?}",
            load.prev, self.leader_id, plan.entries
        )))
    }

    /// The first reason why `load` fails [`check`](Self::check), if there is one.
    fn find_mismatch(&self, load: &Load<C>, plan: &AppendPlan<C::NodeId>) -> Option<&'static str> {
        if load.prev.next_index() != plan.entries.start {
            return Some("the previous log id does not precede the first entry");
        }
        if load.last().is_some_and(|last| last.leader_id > self.leader_id)
            || load.prev.is_some_and(|prev| prev.leader_id > self.leader_id)
        {
            return Some("a later leader wrote it");
        }
        if plan.entries.is_empty() {
            return if load.entries.is_empty() { None } else { Some("no entries were requested") };
        }
        let Some((first, end)) = load.entries.first_log_id().zip(load.entries.end_index()) else {
            return Some("there are no entries");
        };
        if first.index != plan.entries.start || end > plan.entries.end {
            return Some("the entries differ from those requested");
        }
        if load.prev.is_some_and(|prev| first.leader_id < prev.leader_id) {
            return Some("leader ids decrease");
        }
        None
    }

    /// Checks each entry that the log store returned. Entries in memory were checked when the core accepted
    /// them.
    fn check_each(&self, load: &Load<C>) -> Result<(), FetchError> {
        let mut before = load.prev;
        for entry in load.entries.iter() {
            let id = entry.log_id;
            if id.index != before.next_index() || Some(id.leader_id) < before.map(|id| id.leader_id) {
                return Err(FetchError::NotOurs(format!("{id} follows {before:?}")));
            }
            before = Some(id);
        }
        Ok(())
    }
}

/// Why the log id of an entry was not read.
enum LogIdReadError {
    Compacted { first: u64 },
    Failed(FetchError),
}
