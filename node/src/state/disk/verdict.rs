//! What a start does with the state that it finds, given the log and the stored snapshot. Without I/O.

use openraft_adapters::LogState;
use openraft_engine::{LogId, LogIdOptionExt, LogIds};

use crate::base::requirements::NodeTypeConfig;

type Id = Option<LogId<u64>>;

/// What the store has besides the state.
pub(crate) struct Surroundings {
    pub(crate) log: LogIds<u64>,
    purged: Id,
    /// The last entry that the log knows to be committed.
    committed: Id,
    /// The last entry that the stored snapshot covers, and what that is.
    stored: Option<(Id, Kind)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Checkpoint,
    /// A snapshot with a state in it: from a backup, a recovery, or an application in memory.
    Whole,
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The state and the stored checkpoint are used as they are.
    Continue,
    /// The state is used. It is synced and gets a checkpoint first, because the stored one does not describe it.
    Checkpoint,
    /// The state is older than its checkpoint, and the log has all that it lacks. It is synced and used.
    CatchUp,
    /// The stored snapshot is restored.
    Import,
    /// An empty state is made, because the log has every entry.
    Create,
    /// Only another member has what is missing.
    Lost,
    /// Committed entries of the log contradict the state.
    Foreign,
}

impl Surroundings {
    pub(crate) fn new<C: NodeTypeConfig>(log: &LogState<C>, stored: Option<(Id, Kind)>) -> Self {
        let ids = LogIds::new(log.purged, log.leader_starts.clone(), log.last_log_id);
        Self { log: ids, purged: log.purged, committed: log.committed, stored }
    }

    /// `state` is the last applied entry of a state that can be used, if there is one.
    pub(crate) fn judge(&self, state: Option<Id>) -> Verdict {
        let covered = self.stored.and_then(|(covered, _)| covered);
        let kind = self.stored.map(|(_, kind)| kind);
        let is_behind = state.is_none_or(|applied| applied.next_index() < covered.next_index());
        if is_behind && kind == Some(Kind::Whole) {
            return Verdict::Import;
        }
        // If the log does not lead to the stored snapshot, that was installed, and alone had its last entries.
        let reaches_back = self.purged.next_index() <= state.flatten().next_index();
        if !reaches_back || (is_behind && !self.leads_to(covered)) {
            return Verdict::Lost;
        }
        let Some(applied) = state else { return Verdict::Create };
        if is_behind {
            return Verdict::CatchUp;
        }
        let is_described = matches!(kind, None | Some(Kind::Checkpoint))
            && self.purged <= covered
            && (applied == covered || self.leads_to(applied));
        let committed = self.committed.filter(|hint| self.log.holds(hint)).max(self.purged);
        let may_be_true =
            self.leads_to(applied) || (applied > committed && applied.next_index() > committed.next_index());
        match (may_be_true, is_described) {
            (false, _) => Verdict::Foreign,
            (true, false) => Verdict::Checkpoint,
            (true, true) => Verdict::Continue,
        }
    }

    /// Whether neither the log nor the stored snapshot reaches as far as a state. Unless that was just installed,
    /// they have lost entries: only durable ones are applied.
    pub(crate) fn is_outrun_by(&self, applied: Id) -> bool {
        !self.leads_to(applied) && applied > self.stored.and_then(|(covered, _)| covered)
    }

    fn leads_to(&self, id: Id) -> bool {
        id.is_none_or(|id| self.log.holds(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::{Unreadable, Whole};
    use super::Verdict::*;
    use super::*;

    fn at(index: u64) -> Id {
        Some(LogId::new(2, 1, index))
    }

    /// A log of one leader up to the entry 30, which is committed up to 25.
    fn judge(purged: Id, stored: Option<(Id, Kind)>, state: Option<Id>) -> Verdict {
        let log = LogIds::new(purged, at(purged.next_index()).into_iter().collect(), at(30));
        Surroundings { log, purged, committed: at(25), stored }.judge(state)
    }

    #[test]
    fn a_log_that_has_every_entry_makes_up_for_any_state() {
        let checkpoint = Some((at(20), Kind::Checkpoint));
        assert_eq!(judge(None, None, None), Create);
        assert_eq!(judge(None, checkpoint, None), Create);
        assert_eq!(judge(None, None, Some(None)), Continue);
        assert_eq!(judge(None, None, Some(at(7))), Continue);
        assert_eq!(judge(None, checkpoint, Some(None)), CatchUp);
        assert_eq!(judge(None, Some((at(40), Kind::Checkpoint)), None), Lost, "only the state had 31 to 40");
    }

    #[test]
    fn a_state_must_reach_the_beginning_of_a_purged_log() {
        let checkpoint = Some((at(20), Kind::Checkpoint));
        for (state, verdict) in [
            (None, Lost),
            (Some(at(9)), Lost),
            (Some(at(10)), CatchUp),
            (Some(at(20)), Continue),
            (Some(at(30)), Continue),
        ] {
            assert_eq!(judge(at(10), checkpoint, state), verdict, "{state:?}");
        }
    }

    #[test]
    fn a_state_gets_a_checkpoint_if_that_is_lost_or_a_crash_came_before_it() {
        assert_eq!(judge(at(10), None, Some(at(22))), Checkpoint);
        assert_eq!(judge(at(10), Some((at(20), Unreadable)), Some(at(22))), Checkpoint);
        for installed in [at(40), Some(LogId::new(3, 2, 28))] {
            assert_eq!(judge(at(10), Some((at(20), Kind::Checkpoint)), Some(installed)), Checkpoint);
        }
    }

    #[test]
    fn a_state_of_another_history_gets_no_checkpoint() {
        for foreign in [LogId::new(3, 2, 22), LogId::new(1, 1, 40)] {
            assert_eq!(judge(at(10), Some((at(20), Kind::Checkpoint)), Some(Some(foreign))), Foreign);
        }
    }

    #[test]
    fn a_whole_snapshot_is_restored_unless_the_state_has_it() {
        let whole = Some((at(20), Whole));
        assert_eq!(judge(at(20), whole, None), Import);
        assert_eq!(judge(at(10), whole, Some(at(15))), Import);
        assert_eq!(judge(at(20), whole, Some(at(20))), Checkpoint);
        assert_eq!(judge(at(20), Some((at(20), Unreadable)), None), Lost);
    }
}
