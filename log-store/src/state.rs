//! What recovery needs to know about a group besides its entries, and how each write changes it.

use std::collections::VecDeque;

use openraft_adapters::engine::{LogIdOptionExt, RaftEntry};
use openraft_adapters::{LogIdOf, LogState, MembershipOf, RaftTypeConfig, SavedVoteOf, StoredMembershipOf};
use serde::{Deserialize, Serialize};

use crate::packed::Packed;

/// The state of a group's log. Each segment begins with the states of all groups.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct GroupState<C: RaftTypeConfig> {
    vote: SavedVoteOf<C>,
    purged: Option<LogIdOf<C>>,
    /// The last entry, or `purged` if there is none after it.
    last: Option<LogIdOf<C>>,
    committed: Option<LogIdOf<C>>,
    /// The approximate size of the entries. A truncation or a purge reduces it in proportion to the number of
    /// entries, so that they need not be read.
    weight: u64,
    /// The first entry of each leader id in the log.
    starts: VecDeque<LogIdOf<C>>,
    /// All memberships in the log, because a truncation may make older ones the last two; and before them the
    /// last one that was purged.
    memberships: VecDeque<(LogIdOf<C>, Packed<MembershipOf<C>>)>,
}

impl<C: RaftTypeConfig> Default for GroupState<C> {
    fn default() -> Self {
        Self {
            vote: SavedVoteOf::<C>::default(),
            purged: None,
            last: None,
            committed: None,
            weight: 0,
            starts: VecDeque::new(),
            memberships: VecDeque::new(),
        }
    }
}

impl<C: RaftTypeConfig> GroupState<C> {
    /// The index of the first entry that is not purged, and the index after the last entry.
    pub(crate) fn bounds(&self) -> (u64, u64) {
        (self.first_index(), self.end_index())
    }

    /// The index of the first entry that is not purged.
    pub(crate) fn first_index(&self) -> u64 {
        self.purged.next_index()
    }

    /// The index after the last entry.
    pub(crate) fn end_index(&self) -> u64 {
        self.last.next_index()
    }

    pub(crate) fn purged(&self) -> Option<LogIdOf<C>> {
        self.purged
    }

    /// The log id of an entry that the log has.
    pub(crate) fn log_id_at(&self, index: u64) -> Option<LogIdOf<C>> {
        let (first, end) = self.bounds();
        let starts = self.starts.partition_point(|start| start.index <= index);
        let start = starts.checked_sub(1).and_then(|last| self.starts.get(last))?;
        (first..end).contains(&index).then_some(LogIdOf::<C> { index, ..*start })
    }

    /// Whether nothing was ever written.
    pub(crate) fn is_new(&self) -> bool {
        self.last.is_none() && self.committed.is_none() && self.vote == SavedVoteOf::<C>::default()
    }

    pub(crate) fn save_vote(&mut self, vote: SavedVoteOf<C>) {
        self.vote = vote;
    }

    /// Returns whether the hint has changed.
    pub(crate) fn save_committed(&mut self, committed: LogIdOf<C>) -> bool {
        self.committed.replace(committed) != Some(committed)
    }

    /// Appends entries, or a run of them.
    ///
    /// # Errors
    /// If they do not follow the last one.
    pub(crate) fn append(
        &mut self,
        entries: impl IntoIterator<Item = impl RaftEntry<C::NodeId, C::Node>>,
    ) -> Result<(), String> {
        for run in entries {
            let log_id = run.log_id();
            let next = self.end_index();
            if log_id.index != next {
                return Err(format!("the next entry must have index {next}"));
            }
            if run.count() == 0 || next.checked_add(run.count()).is_none() {
                return Err(format!("{} entries cannot begin at index {next}", run.count()));
            }
            if self.starts.back().is_none_or(|last| last.leader_id != log_id.leader_id) {
                self.starts.push_back(log_id);
            }
            if let Some(membership) = run.membership() {
                self.memberships.push_back((log_id, Packed::new(membership)));
            }
            self.last = Some(run.last_log_id());
            self.weight = self.weight.saturating_add(run.size());
        }
        Ok(())
    }

    /// Returns whether this changed anything.
    ///
    /// # Errors
    /// If it would remove purged entries.
    pub(crate) fn truncate(&mut self, since: u64) -> Result<bool, String> {
        let (first, end) = self.bounds();
        if since < first {
            return Err(format!("entries before index {first} have been purged"));
        }
        if since >= end {
            return Ok(false);
        }
        self.keep_share(since - first);
        while self.starts.back().is_some_and(|start| start.index >= since) {
            self.starts.pop_back();
        }
        while self.memberships.back().is_some_and(|(log_id, _)| log_id.index >= since) {
            self.memberships.pop_back();
        }
        self.last = match self.starts.back() {
            // Every entry has the leader id of the last start before it.
            Some(start) => Some(LogIdOf::<C> { index: since - 1, ..*start }),
            None => self.purged,
        };
        Ok(true)
    }

    /// Returns whether this changed anything.
    pub(crate) fn purge(&mut self, upto: LogIdOf<C>) -> bool {
        let (first, end) = self.bounds();
        let next = upto.index.saturating_add(1);
        if next <= first {
            return false;
        }
        while self.memberships.get(1).is_some_and(|(log_id, _)| log_id.index < next) {
            self.memberships.pop_front();
        }
        if next < end {
            self.keep_share(end - next);
            // If the leader's first entry is purged, the first one that remains takes its place.
            while self.starts.get(1).is_some_and(|second| second.index <= next) {
                self.starts.pop_front();
            }
            if let Some(start) = self.starts.front_mut() {
                start.index = start.index.max(next);
            }
        } else {
            self.starts.clear();
            self.last = Some(upto);
            self.weight = 0;
        }
        self.purged = Some(upto);
        true
    }

    fn keep_share(&mut self, kept: u64) {
        let (first, end) = self.bounds();
        self.weight = (u128::from(self.weight) * u128::from(kept) / u128::from((end - first).max(1))) as u64;
    }

    /// The last membership that was appended, even if it has been purged.
    pub(crate) fn last_membership(&self) -> Option<StoredMembershipOf<C>> {
        let (log_id, membership) = self.memberships.back()?;
        Some(StoredMembershipOf::<C>::new(*log_id, membership.unpack().ok()?))
    }

    /// # Errors
    /// If the application's node type cannot decode what it has encoded.
    #[inline(never)]
    pub(crate) fn to_log_state(&self) -> Result<LogState<C>, String> {
        let first = self.first_index();
        let in_log: Vec<_> = self.memberships.iter().filter(|(log_id, _)| log_id.index >= first).collect();
        let last_two = &in_log[in_log.len().saturating_sub(2)..];
        let mut memberships = Vec::new();
        for (log_id, membership) in last_two {
            memberships.push(StoredMembershipOf::<C>::new(*log_id, membership.unpack()?));
        }
        Ok(LogState {
            vote: self.vote,
            purged: self.purged,
            last_log_id: self.last,
            leader_starts: self.starts.iter().copied().collect(),
            memberships,
            committed: self.committed,
            log_bytes: self.weight,
        })
    }
}
