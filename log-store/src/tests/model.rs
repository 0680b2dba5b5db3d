//! What a log must hold, kept in the simplest way.

use openraft_adapters::DefaultIds;
use openraft_adapters::engine::{LogId, Vote};
use openraft_adapters::{Entry, EntryBatch, EntryPayload, EntryRange};

use crate::group::{Group, Work};

openraft_adapters::declare_raft_types!(
    /// Proposals of bytes.
    pub(crate) T: D = bytes::Bytes
);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) term: u64,
    pub(crate) committed: Option<LogId<u64>>,
    pub(crate) purged: Option<LogId<u64>>,
    /// Log ids and proposals.
    pub(crate) entries: Vec<(LogId<u64>, Vec<u8>)>,
}

impl Model {
    pub(crate) fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }

    pub(crate) fn next(&self) -> u64 {
        self.first() + self.entries.len() as u64
    }

    pub(crate) fn change(&mut self, work: &Work<DefaultIds>) {
        match work {
            Work::Vote(vote) => self.term = vote.vote.term,
            Work::Committed(committed) => self.committed = Some(*committed),
            Work::Append(entries) if entries.indexes().is_none() => {}
            Work::Append(entries) => {
                let batch = EntryBatch::<T>::decode(entries.encoded().concat().into()).unwrap();
                self.entries.extend(batch.entries().iter().map(content));
            }
            Work::Repair(_) | Work::Mark(_) | Work::Shrink(_) => {}
            Work::Remove => *self = Self::default(),
            Work::Truncate(since) => self.entries.retain(|(log_id, _)| log_id.index < *since),
            Work::Purge(upto) => {
                if upto.index >= self.first() {
                    self.entries.retain(|(log_id, _)| log_id.index > upto.index);
                    self.purged = Some(*upto);
                }
            }
        }
    }

    /// Up to `count` of the entries, after the first `skip`.
    pub(crate) fn copy(&self, skip: usize, count: usize) -> EntryRange<T> {
        let entry =
            |(log_id, data): &(_, Vec<u8>)| Entry::new(*log_id, EntryPayload::Normal(data.clone().into()));
        EntryRange::from_entries(self.entries.iter().skip(skip).take(count).map(entry).collect())
    }

    /// What `group` holds.
    pub(crate) fn of(group: &Group<DefaultIds>) -> Self {
        let state = group.state.lock().to_log_state().unwrap();
        let first = state.purged.map_or(0, |purged| purged.index + 1);
        let next = state.last_log_id.map_or(0, |last| last.index + 1);
        let entries = if first < next {
            // A log that cannot be read is like no model.
            crate::log::read::<T>(group, first..next, u64::MAX, || true)
                .unwrap_or_else(|_| entries(99, first..next, 0))
        } else {
            EntryRange::empty()
        };
        let entries: Vec<_> = entries.iter().map(content).collect();
        let last = entries.last().map(|(log_id, _)| *log_id).or(state.purged);
        assert!(last == state.last_log_id || last.is_some_and(|last| last.leader_id.term == 99));
        Self { term: state.vote.vote.term, committed: state.committed, purged: state.purged, entries }
    }
}

fn content(entry: &Entry<T>) -> (LogId<u64>, Vec<u8>) {
    (entry.log_id, proposal(entry))
}

pub(crate) fn proposal(entry: &Entry<T>) -> Vec<u8> {
    match &entry.payload {
        EntryPayload::Normal(data) => data.to_vec(),
        _ => Vec::new(),
    }
}

/// Entries of the leader of `term`, each with `bytes` bytes.
pub(crate) fn entries(term: u64, indexes: std::ops::Range<u64>, bytes: usize) -> EntryRange<T> {
    let entry = |index| {
        Entry::new(LogId::new(term, 1, index), EntryPayload::Normal(vec![(term + index) as u8; bytes].into()))
    };
    EntryRange::from_entries(indexes.map(entry).collect())
}

pub(crate) fn vote(term: u64) -> Work<DefaultIds> {
    Work::Vote(Vote::new(term, 1).into())
}
