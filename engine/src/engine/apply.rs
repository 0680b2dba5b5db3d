//! From commit to the state machine: advances the commit index, and hands committed entries over to be applied.

use super::Engine;
use super::state::Role;
use crate::{Command, LogId, LogIdOptionExt, Node, NodeId, Timestamp};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Commits the entries up to `upto`, which the log must have, and schedules them to be applied. Does nothing
    /// if they are already committed.
    pub(super) fn advance_commit(&mut self, upto: Option<LogId<NID>>) {
        let Some(upto) = upto.filter(|upto| Some(*upto) > self.state.committed) else { return };
        debug_assert!(self.state.log.holds(&upto), "{upto} is to be committed but is not in the log");
        self.state.committed = Some(upto);
        self.settle_memberships();
        if matches!(self.state.role, Role::Leader(_)) {
            self.push(Command::ReplicateCommitted { committed: upto });
            self.confirm_reads();
        }
        self.schedule_apply();
    }

    /// Forgets the memberships before the last committed one, because no truncation can bring them back.
    pub(super) fn settle_memberships(&mut self) {
        let committed = self.state.committed;
        let memberships = &mut self.state.memberships;
        if memberships.len() == 1 {
            return;
        }
        let settled = memberships.iter().rposition(|stored| stored.log_id <= committed).unwrap_or(0);
        memberships.drain(..settled);
    }

    /// Hands the entries that are committed and locally durable to the state machine, as far as
    /// [`max_unapplied_bytes`](crate::EngineConfig::max_unapplied_bytes) allows.
    pub(super) fn schedule_apply(&mut self) {
        if self.state.installing.is_some() {
            return;
        }
        let since = self.state.apply_ordered.next_index();
        if self.state.committed.next_index() <= since {
            return;
        }
        let applied = self.state.applied.next_index();
        // If nothing else is being applied, a single entry may be of any size.
        let min_end = if applied == since { since + 1 } else { since };
        let fitting = self.sizes.fitting(applied, self.config.max_unapplied_bytes).unwrap_or(u64::MAX);
        let end = self.state.committed.next_index().min(self.state.lane.durable()).min(fitting.max(min_end));
        if end <= since {
            return;
        }
        let upto = self.state.log.get(end - 1).expect("what is committed and not applied is in the log");
        self.state.apply_ordered = Some(upto);
        self.push(Command::SaveCommitted { committed: upto });
        self.push(match self.state.role {
            Role::Leader(_) => Command::LeaderCommit { since, upto },
            _ => Command::FollowerCommit { since, upto },
        });
    }

    /// The driver reports that the state machine has applied everything up to `log_id`.
    ///
    /// # Panics
    /// If the engine has not asked for `log_id` to be applied.
    pub fn handle_applied(&mut self, now: Timestamp, log_id: LogId<NID>) {
        self.enter("handle_applied");
        if Some(log_id) <= self.state.applied {
            return;
        }
        assert!(Some(log_id) <= self.state.apply_ordered, "{log_id} is applied but was not ordered to be");
        self.state.applied = Some(log_id);
        self.release_reads();
        self.consider_snapshot();
        self.arm_snapshot(now);
        self.consider_purge(now);
        self.schedule_apply();
    }
}
