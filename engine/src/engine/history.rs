//! Checks whether a node outside the membership belongs to this history.
//!
//! Leaders send nothing to such a node, so the checks of appends and snapshots never see its log. Usually it was
//! removed. But a rolled-back majority can also forget its admission, and it may then hold the only copy of
//! acknowledged writes.

use super::Engine;
use crate::quorum::{self, VoteResult};
use crate::{Lineage, LogId, Node, NodeId, SnapshotMeta, Timestamp, VoteRequest};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether `log_id` is certainly not in this node's log, nor among the entries that it has purged. Of
    /// those, it knows only the current snapshot's [`Lineage`].
    ///
    /// If a quorum has confirmed this leader since the entry was committed, `true` proves a rollback.
    pub fn lacks(&self, log_id: &LogId<NID>) -> bool {
        let log = &self.state.log;
        // The first membership is in every history, even where a restore has left no entry for it.
        if log_id.index == 0 || log.holds(log_id) {
            return false;
        }
        !log.may_have_purged(log_id) || Lineage::diverge(&self.state.lineage, &[*log_id])
    }

    /// Remembers the [`Lineage`] of a snapshot that this node has built, for [`lacks`](Self::lacks).
    pub fn note_lineage(&mut self, snapshot: &SnapshotMeta<NID, N>) {
        self.enter("note_lineage");
        self.keep_lineage(snapshot);
    }

    pub(super) fn keep_lineage(&mut self, snapshot: &SnapshotMeta<NID, N>) {
        let lineage = Lineage::of(snapshot);
        self.state.lineage =
            lineage.log_ids().split_last().map(|(_, earlier)| earlier.into()).unwrap_or_default();
    }

    /// Whether this history certainly lacks the membership entry that admitted a candidate.
    pub(super) fn lacks_admission(&self, admitted: Option<LogId<NID>>) -> bool {
        admitted.is_some_and(|entry| {
            (entry.index > 0 && admitted > self.membership().log_id) || self.lacks(&entry)
        })
    }

    /// Called when a voter's history lacks this node's committed admission. If the other voters can still elect
    /// a leader, that leader will quarantine the voter. Otherwise nobody would ever compare the histories, so
    /// this node raises the alarm.
    pub(super) fn record_forgotten_by(&mut self, now: Timestamp, voter: NID) {
        let others = self.state.forgotten_by.iter().copied().filter(|id| *id != voter);
        self.state.forgotten_by = others.chain([voter]).collect();
        let voters = self.membership().membership.voters();
        let result = quorum::vote_result(voters, |id| self.state.forgotten_by.contains(id).then_some(false));
        if result == VoteResult::Lost {
            self.quarantine_as_contradicted(now);
        }
    }

    /// Steps down if a candidate outside the membership has entries of a later leader. Normally this leader
    /// was replaced already. After a rollback it was not, and the histories are compared only once the
    /// candidate, or a node with a still later term, has been elected.
    pub(super) fn check_non_member_log(&mut self, now: Timestamp, request: &VoteRequest<NID>) {
        let Some(LogId { leader_id, .. }) = request.last_log_id else { return };
        let is_later = leader_id > self.state.vote.leader_id() && leader_id.term < request.vote.term;
        if is_later && !self.membership().membership.knows(&request.from) {
            self.state.seen_term = self.state.seen_term.max(leader_id.term);
            if self.is_leader() {
                self.become_follower(now);
            }
        }
    }
}
