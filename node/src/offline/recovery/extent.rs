//! How far the data of one examined replica reaches, and which of it can be read. Everything here is a pure function.
//!
//! Usually the log leads up to the snapshot and continues after it. But a follower makes a received snapshot durable
//! before it purges its log, so a crash can leave a *replaced log*: one that ends before the snapshot, or conflicts
//! with it. Only the snapshot counts then, along with those entries that are known to precede it.

use openraft_engine::{LogId, LogIdOptionExt, LogIds};

use crate::offline::examination::group::GroupExamination;

impl GroupExamination {
    /// The last entry of the log or snapshot, whether or not it can be read.
    pub(super) fn reach(&self) -> Option<LogId<u64>> {
        self.replacing_snapshot().or(self.last_log_id.max(self.snapshot))
    }

    /// The last entry that can be read, from the log or as part of the snapshot.
    pub(super) fn last_readable(&self) -> Option<LogId<u64>> {
        let snapshot = self.intact_snapshot();
        let in_store = if snapshot.is_some() && self.replacing_snapshot().is_some() {
            snapshot
        } else {
            self.last_readable_in_log().max(snapshot)
        };
        // A snapshot that the application stores elsewhere covers the purged entries.
        if self.has_own_snapshot { in_store.max(self.purged) } else { in_store }
    }

    /// The last valid entry of the log, or the entry before the corruption with which the log ends.
    fn last_readable_in_log(&self) -> Option<LogId<u64>> {
        let end = self.valid_log_end();
        let corrupt_tail = self.damaged_entries.iter().find(|range| range.start < end && end <= range.end);
        let readable_end = corrupt_tail.map_or(end, |range| range.start);
        let index = readable_end.checked_sub(1)?;
        if self.can_read(index) { self.log_id_at(index) } else { None }
    }

    /// If the snapshot has replaced the log: the last entry of that snapshot, whether or not it is intact.
    pub(super) fn replacing_snapshot(&self) -> Option<LogId<u64>> {
        self.snapshot
            .filter(|covered| covered.index >= self.purged.next_index() && !self.log_ids().holds(covered))
    }

    /// The index after the last valid entry of the log. That is the log's end, unless the log was replaced.
    ///
    /// A replaced log is only known to agree with the snapshot up to the last entry that the replica knew to be
    /// committed, and up to its last entry from the snapshot's last leader. After both, it may differ anywhere.
    pub(super) fn valid_log_end(&self) -> u64 {
        let Some(covered) = self.replacing_snapshot() else { return self.last_log_id.next_index() };
        let committed = self.committed.filter(|hint| self.log_ids().holds(hint));
        let committed_end = committed.max(self.purged).next_index();
        let same_leader_end = self.end_of_same_leader(covered).unwrap_or(0);
        committed_end.max(same_leader_end).min(covered.index)
    }

    /// The index after the last entry that this log has from the leader of `log_id`, if it has any.
    fn end_of_same_leader(&self, log_id: LogId<u64>) -> Option<u64> {
        let position = self.leader_starts.iter().position(|start| start.leader_id == log_id.leader_id)?;
        let next_leader_start = self.leader_starts.get(position + 1);
        Some(next_leader_start.map_or(self.last_log_id.next_index(), |start| start.index))
    }

    /// The ids of all entries in the log, including corrupt entries and those of a replaced log.
    pub(super) fn log_ids(&self) -> LogIds<u64> {
        LogIds::new(self.purged, self.leader_starts.clone(), self.last_log_id)
    }

    /// The log id at `index`, if the log has that entry, or the snapshot or the purged entries end there.
    pub(super) fn log_id_at(&self, index: u64) -> Option<LogId<u64>> {
        self.snapshot.filter(|covered| covered.index == index).or_else(|| self.log_ids().get(index))
    }

    /// Whether the replica knows `log_id` to be part of its history. The entry itself may be unreadable.
    pub(super) fn holds(&self, log_id: LogId<u64>) -> bool {
        self.log_id_at(log_id.index) == Some(log_id)
    }

    /// Whether the log has an intact entry at `index`.
    pub(super) fn can_read(&self, index: u64) -> bool {
        let is_in_log = (self.purged.next_index()..self.last_log_id.next_index()).contains(&index);
        let ranges_before = self.damaged_entries.partition_point(|range| range.end <= index);
        let is_corrupt = self.damaged_entries.get(ranges_before).is_some_and(|range| range.contains(&index));
        is_in_log && !is_corrupt
    }

    /// The last entry of the snapshot, if a recovery can copy that snapshot to another directory.
    ///
    /// The checkpoint of a state on disk contains no data, and only the application can copy the state itself. So
    /// either the application must have read the state, or the store must hold a whole snapshot of it.
    pub(super) fn copyable_snapshot(&self) -> Option<LogId<u64>> {
        let has_data = self.state.as_ref().is_none_or(|state| state.is_used || state.is_stored_whole);
        if has_data { self.intact_snapshot() } else { None }
    }

    fn intact_snapshot(&self) -> Option<LogId<u64>> {
        if self.snapshot_is_damaged { None } else { self.snapshot }
    }
}
