//! What a leader waits for. For each write, its log store reports a flush, and each follower's task reports
//! an answer. The leader needs only some of these to commit and apply the write. A driver may leave the
//! others in its queue until something else wakes it.

use super::Engine;
use super::state::{Leader, Role};
use crate::{LogIdOptionExt, Node, NodeId};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether [`handle_log_flushed`](Self::handle_log_flushed) could emit any command. It cannot while this
    /// node is the leader and needs a follower's report before it can commit or apply anything more.
    #[deprecated(note = "delaying flushes gains too little: pass each one to the engine when it arrives")]
    pub fn awaits_flush(&self) -> bool {
        let Role::Leader(leader) = &self.state.role else { return true };
        let lane = &self.state.lane;
        let committed = self.state.committed.next_index();
        leader.outvoted
            || !self.state.waiting_replies.is_empty()
            || self.state.apply_ordered.next_index() < committed
            || (lane.flushed() < lane.submitted()
                && self.end_on_quorum(leader, self.state.log.last().next_index()) > Some(committed))
    }

    /// Whether a caller or a membership change may be waiting for
    /// [`handle_replication_report`](Self::handle_replication_report). Nothing is if this node is the leader,
    /// its last entry is a committed proposal, and no read, membership change or transfer is in progress.
    /// Reports still reveal higher votes and what can be purged, so a driver must not delay them for longer
    /// than a heartbeat interval.
    #[deprecated(note = "delaying reports gains too little: pass each one to the engine when it arrives")]
    pub fn awaits_reports(&self) -> bool {
        let Role::Leader(leader) = &self.state.role else { return true };
        let last = self.state.log.last();
        let stored = self.membership();
        self.state.committed < last
            || last == Some(leader.first_own)
            || last == stored.log_id
            || stored.membership.has_learner_to_promote()
            || self.has_operation_under_way(leader)
    }

    /// Whether this leader needs its followers' replies for something other than a write: a read, a membership
    /// change, the removal of a node, a transfer, or a renewal of its leadership.
    pub(super) fn has_operation_under_way(&self, leader: &Leader<NID, N>) -> bool {
        !leader.reads.is_empty()
            || leader.asked.is_some()
            || leader.change.is_some()
            || !self.timing.leader.leaving.is_empty()
            || leader.transfer.is_some()
            || leader.outvoted
    }
}
