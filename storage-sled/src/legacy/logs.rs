//! Logs in sled, where formats 3 and 4 of the directory keep them. This release reads them when it moves them
//! into segments, and writes them only to go back to an earlier release.
//!
//! A group's entries are stored in *records*. One small value per group, the *head*, determines which of them
//! belong to the log: those after the purged entry, up to the last one. A crash may have left others, which are
//! ignored.

use std::ops::Range;

use litemap::LiteMap;
use openraft_adapters::engine::{LogIdOptionExt, RaftEntry};
use openraft_adapters::{EntryRange, LogIdOf, LogState, RaftTypeConfig, SavedVoteOf};
use serde::{Deserialize, Serialize};

use super::record::{self, RecordError};
use crate::db::format::{self, Corruption};
use crate::db::shared::Limits;
use crate::db::tree::Tree;

/// What a group's log holds besides its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Head<C: RaftTypeConfig> {
    pub(crate) vote: SavedVoteOf<C>,
    pub(crate) purged: Option<LogIdOf<C>>,
    /// The last entry, or `purged` if there is none after it.
    pub(crate) last: Option<LogIdOf<C>>,
    pub(crate) committed: Option<LogIdOf<C>>,
    /// The approximate weight of all entries.
    pub(crate) log_bytes: u64,
}

impl<C: RaftTypeConfig> Default for Head<C> {
    fn default() -> Self {
        Self::of(&LogState::default())
    }
}

impl<C: RaftTypeConfig> Head<C> {
    pub(crate) fn of(state: &LogState<C>) -> Self {
        let LogState { vote, purged, last_log_id: last, committed, log_bytes, .. } = *state;
        Self { vote, purged, last, committed, log_bytes }
    }

    /// The indexes of the entries.
    pub(crate) fn indexes(&self) -> Range<u64> {
        self.purged.next_index()..self.last.next_index()
    }
}

/// Why logs in sled cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OldLogError {
    #[error("the log header of group {group}: {corruption}")]
    Head { group: u64, corruption: Corruption },
    #[error("the log of group {group}: {source}")]
    Record { group: u64, source: RecordError },
    #[error("the log of group {group}: entry {index} is missing")]
    Missing { group: u64, index: u64 },
    #[error("database error: {0}")]
    Sled(#[from] sled::Error),
}

/// The heads of all groups.
pub(crate) fn heads<C: RaftTypeConfig>(db: &Tree) -> Result<LiteMap<u64, Head<C>>, OldLogError> {
    let mut heads = LiteMap::new();
    for item in db.scan_prefix(format::head_prefix()) {
        let (key, value) = item?;
        let group = format::number(&key, 0).unwrap_or(u64::MAX);
        let head = format::unseal_value(&key, &value);
        heads.insert(group, head.map_err(|corruption| OldLogError::Head { group, corruption })?);
    }
    match record::find_unlisted_group(db, &heads)? {
        Some(group) => Err(OldLogError::Head { group, corruption: Corruption::Missing }),
        None => Ok(heads),
    }
}

/// The approximate total size of all logs in bytes, or 0 if they cannot be read.
pub(crate) fn bytes<C: RaftTypeConfig>(db: &Tree) -> u64 {
    heads::<C>(db).map_or(0, |heads| heads.values().map(|head| head.log_bytes).fold(0, u64::saturating_add))
}

/// Reads the entry `indexes.start`, and any further entries of `indexes` that are in the same record.
pub(crate) fn read<C: RaftTypeConfig>(
    db: &Tree,
    group: u64,
    indexes: Range<u64>,
) -> Result<EntryRange<C>, OldLogError> {
    let failed = |source| OldLogError::Record { group, source };
    let missing = OldLogError::Missing { group, index: indexes.start };
    let Some(first) = record::locate(db, group, indexes.start)? else { return Err(missing) };
    let record = record::load(db, group, first).map_err(failed)?;
    if record.end() <= indexes.start {
        return Err(missing);
    }
    Ok(record.decode::<C>().map_err(failed)?.slice(indexes))
}

/// Turns the log of a group into the keys and values of sled.
pub(crate) struct OldLog<C: RaftTypeConfig> {
    group: u64,
    part_bytes: usize,
    /// The first log id of the previous entry's leader.
    leader: Option<LogIdOf<C>>,
    /// Entries that are not in a record yet.
    run: Run,
}

#[derive(Default)]
struct Run {
    first: u64,
    count: u32,
    bytes: Vec<u8>,
}

impl<C: RaftTypeConfig> OldLog<C> {
    pub(crate) fn new(group: u64, limits: &Limits) -> Self {
        Self { group, part_bytes: limits.part_bytes, leader: None, run: Run::default() }
    }

    /// Adds the next consecutive entries, and passes the keys and values to write to `put`.
    pub(crate) fn add(&mut self, entries: &EntryRange<C>, put: &mut impl FnMut(Vec<u8>, Vec<u8>)) {
        let group = self.group;
        for entry in entries.iter() {
            let log_id = entry.log_id;
            if self.leader.is_none_or(|leader| leader.leader_id != log_id.leader_id) {
                self.leader = Some(log_id);
                let key = format::leader_start(group, log_id.index);
                let value = format::seal_value(&key, &log_id);
                put(key, value);
            }
            if let Some(membership) = entry.membership() {
                let encoded = format::encode(&(log_id, membership));
                let parts = format::seal_parts(&encoded, self.part_bytes, |part| {
                    format::membership(group, log_id.index, part)
                });
                for (key, value) in parts {
                    put(key, value);
                }
            }
        }
        let mut index = entries.first_index().unwrap_or(0);
        for piece in entries.encoded() {
            let mut rest = &piece[..];
            while let Some(len) = record::entry_len(rest) {
                let (entry, next) = rest.split_at(len);
                if self.run.bytes.len() + entry.len() > self.part_bytes {
                    self.finish(put);
                }
                if self.run.count == 0 {
                    self.run.first = index;
                }
                self.run.bytes.extend_from_slice(entry);
                self.run.count += 1;
                index += 1;
                rest = next;
            }
        }
    }

    /// Passes the pending entries to `put`, as one record.
    pub(crate) fn finish(&mut self, put: &mut impl FnMut(Vec<u8>, Vec<u8>)) {
        let Run { first, count, bytes } = std::mem::take(&mut self.run);
        for (key, value) in record::encode(self.group, first, count, &bytes, self.part_bytes) {
            put(key, value);
        }
    }
}
