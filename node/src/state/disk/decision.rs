//! Decides at startup whether the state on disk can be used, by comparing it with the log and the stored
//! snapshot. The offline tools use the same rules. There is no I/O here.
//!
//! A state is used only if the log continues from it without a gap, and no committed entry contradicts it.

use openraft_adapters::LogState;
use openraft_engine::{LogId, LogIdOptionExt, LogIds};

use crate::base::requirements::NodeTypeConfig;

/// The id of a last entry, or `None` if there are no entries.
type Id = Option<LogId<u64>>;

/// What a replica's store contains apart from the state.
pub(crate) struct StoreContents {
    pub(crate) log: LogIds<u64>,
    purged: Id,
    /// The last entry that the log has recorded as committed. This is only a hint.
    committed: Id,
    /// The last entry that the stored snapshot covers.
    snapshot_last: Id,
    /// `None` if there is no stored snapshot.
    snapshot_kind: Option<Kind>,
}

/// What a stored snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// No data: it only says how far the state on disk is durable.
    Checkpoint,
    /// A full state, written by a restore, a recovery, or an in-memory application.
    Whole,
    /// It has the length of a checkpoint, but its content cannot be read.
    Unreadable,
}

/// What to do with the state at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartupDecision {
    /// Use the state and the stored checkpoint as they are.
    Continue,
    /// Use the state, but first sync it and write a checkpoint, because the stored one does not describe it.
    Checkpoint,
    /// Sync and use the state. It is older than its checkpoint, but the log has every entry that it lacks.
    CatchUp,
    /// Restore the state from the stored snapshot.
    Import,
    /// Create an empty state, because the log has every entry.
    Create,
    /// Fetch the state from another member, because this node lacks some entries.
    Lost,
    /// Refuse to start, because committed log entries contradict the state.
    Foreign,
}

impl StoreContents {
    /// `snapshot` is the last entry and the kind of the stored snapshot, if there is one.
    pub(crate) fn new<C: NodeTypeConfig>(log: &LogState<C>, snapshot: Option<(Id, Kind)>) -> Self {
        Self {
            log: LogIds::new(log.purged, log.leader_starts.clone(), log.last_log_id),
            purged: log.purged,
            committed: log.committed,
            snapshot_last: snapshot.and_then(|(last, _)| last),
            snapshot_kind: snapshot.map(|(_, kind)| kind),
        }
    }

    /// `state` is the state's last applied entry: `Some(None)` for an empty state, and `None` if the state is
    /// missing or corrupt.
    pub(crate) fn decide(&self, state: Option<Id>) -> StartupDecision {
        let Some(applied) = state else { return self.judge_missing_state() };
        if applied.next_index() < self.snapshot_last.next_index() {
            self.judge_state_behind_snapshot(applied)
        } else {
            self.judge_state_at_or_after_snapshot(applied)
        }
    }

    fn judge_missing_state(&self) -> StartupDecision {
        if self.snapshot_kind == Some(Kind::Whole) {
            StartupDecision::Import
        } else if self.can_replay_to_snapshot(None) {
            StartupDecision::Create
        } else {
            StartupDecision::Lost
        }
    }

    fn judge_state_behind_snapshot(&self, applied: Id) -> StartupDecision {
        if self.snapshot_kind == Some(Kind::Whole) {
            StartupDecision::Import
        } else if self.can_replay_to_snapshot(applied) {
            StartupDecision::CatchUp
        } else {
            StartupDecision::Lost
        }
    }

    fn judge_state_at_or_after_snapshot(&self, applied: Id) -> StartupDecision {
        if self.is_purged_beyond(applied) {
            StartupDecision::Lost
        } else if !self.agrees_with_committed_entries(applied) {
            StartupDecision::Foreign
        } else if self.is_checkpoint_valid_for(applied) {
            StartupDecision::Continue
        } else {
            StartupDecision::Checkpoint
        }
    }

    /// Whether the log has all entries from `applied` up to the stored snapshot. If it lacks the snapshot's last
    /// entry, that snapshot came from another member, and only the installed state had its last entries.
    fn can_replay_to_snapshot(&self, applied: Id) -> bool {
        !self.is_purged_beyond(applied) && self.log_contains(self.snapshot_last)
    }

    /// Whether the entry after `applied` has been purged.
    fn is_purged_beyond(&self, applied: Id) -> bool {
        self.purged.next_index() > applied.next_index()
    }

    /// Whether the state can belong to the log's history. If the log lacks the state's last entry, that entry
    /// must follow all that are known to be committed, by log id and by index, as after a snapshot is installed.
    fn agrees_with_committed_entries(&self, applied: Id) -> bool {
        let committed = self.committed.filter(|hint| self.log.holds(hint)).max(self.purged);
        self.log_contains(applied) || (applied > committed && applied.next_index() > committed.next_index())
    }

    /// Whether the stored checkpoint covers all purged entries, and the log connects it to the state. A log that
    /// was never purged needs no checkpoint.
    fn is_checkpoint_valid_for(&self, applied: Id) -> bool {
        matches!(self.snapshot_kind, None | Some(Kind::Checkpoint))
            && self.purged <= self.snapshot_last
            && (applied == self.snapshot_last || self.log_contains(applied))
    }

    /// Whether a state is ahead of both the log and the stored snapshot. Only durable entries are applied, so
    /// unless the state was just installed, the log has lost entries.
    pub(crate) fn is_outrun_by(&self, applied: Id) -> bool {
        !self.log_contains(applied) && applied > self.snapshot_last
    }

    fn log_contains(&self, id: Id) -> bool {
        id.is_none_or(|id| self.log.holds(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::{Unreadable, Whole};
    use super::StartupDecision::*;
    use super::*;

    fn id(index: u64) -> Id {
        Some(LogId::new(2, 1, index))
    }

    /// Uses a log with a single leader that ends at entry 30, and is committed up to entry 25.
    fn decide(purged: Id, stored: Option<(Id, Kind)>, state: Option<Id>) -> StartupDecision {
        let log = LogIds::new(purged, id(purged.next_index()).into_iter().collect(), id(30));
        let snapshot_last = stored.and_then(|(last, _)| last);
        let snapshot_kind = stored.map(|(_, kind)| kind);
        StoreContents { log, purged, committed: id(25), snapshot_last, snapshot_kind }.decide(state)
    }

    #[test]
    fn a_complete_log_can_rebuild_any_state() {
        let checkpoint = Some((id(20), Kind::Checkpoint));
        assert_eq!(decide(None, None, None), Create);
        assert_eq!(decide(None, checkpoint, None), Create);
        assert_eq!(decide(None, None, Some(None)), Continue);
        assert_eq!(decide(None, None, Some(id(7))), Continue);
        assert_eq!(decide(None, checkpoint, Some(None)), CatchUp);
        assert_eq!(decide(None, Some((id(40), Kind::Checkpoint)), None), Lost, "only the state had 31 to 40");
    }

    #[test]
    fn a_state_must_reach_the_beginning_of_a_purged_log() {
        let checkpoint = Some((id(20), Kind::Checkpoint));
        for (state, decision) in [
            (None, Lost),
            (Some(id(9)), Lost),
            (Some(id(10)), CatchUp),
            (Some(id(20)), Continue),
            (Some(id(30)), Continue),
        ] {
            assert_eq!(decide(id(10), checkpoint, state), decision, "{state:?}");
        }
    }

    #[test]
    fn a_missing_or_outdated_checkpoint_is_rewritten() {
        assert_eq!(decide(id(10), None, Some(id(22))), Checkpoint);
        assert_eq!(decide(id(10), Some((id(20), Unreadable)), Some(id(22))), Checkpoint);
        for installed in [id(40), Some(LogId::new(3, 2, 28))] {
            assert_eq!(decide(id(10), Some((id(20), Kind::Checkpoint)), Some(installed)), Checkpoint);
        }
    }

    #[test]
    fn a_state_from_another_history_gets_no_checkpoint() {
        for foreign in [LogId::new(3, 2, 22), LogId::new(1, 1, 40)] {
            assert_eq!(decide(id(10), Some((id(20), Kind::Checkpoint)), Some(Some(foreign))), Foreign);
        }
    }

    #[test]
    fn a_full_snapshot_is_restored_unless_the_state_includes_it() {
        let whole = Some((id(20), Whole));
        assert_eq!(decide(id(20), whole, None), Import);
        assert_eq!(decide(id(10), whole, Some(id(15))), Import);
        assert_eq!(decide(id(20), whole, Some(id(20))), Checkpoint);
        assert_eq!(decide(id(20), Some((id(20), Unreadable)), None), Lost);
    }
}
