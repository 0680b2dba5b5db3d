//! Quarantine: a member whose directory is not the one that its cluster relies on neither votes nor
//! acknowledges. `Misfit` gives the reason.

use std::ops::Range;
use std::time::Duration;

use super::Engine;
use super::append::Envelope;
use super::state::Role;
use crate::{Command, LogIdOptionExt, Node, NodeId, Timestamp, Vote, vote};

/// Why a member is quarantined: its directory is not the one that the cluster relies on. It grants no votes,
/// acknowledges nothing and does not campaign. Except for [`OtherStore`](Misfit::OtherStore), the reason is
/// stored with the vote and survives restarts.
///
/// To recover, have the other members commit the node's removal, and let it rejoin with a new store. Keep the
/// old directory until the cluster is serving without it.
#[doc(alias("quarantine", "fenced"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Misfit {
    /// This store was rolled back, and has lost writes that it had acknowledged: the directory was restored
    /// from an older copy, or its log has become shorter. Either a leader's message or the store itself
    /// revealed this. Other nodes may have relied on the lost writes.
    #[doc(alias("rolled back", "lost writes"))]
    SetBack,
    /// This store has lost its last vote, because its log is corrupt. The node may have helped to elect a leader
    /// that it has since forgotten.
    LostVote,
    /// The leader's messages are addressed to a different store: the directory belongs to an earlier cluster, or
    /// was replaced.
    OtherStore,
    /// The logs have diverged: a leader has different entries where this node has committed ones, or was elected
    /// in a term that already had another leader. This node may be the one with the correct log, so compare its
    /// directory with the others before you replace it.
    #[doc(alias("diverged", "split brain"))]
    Contradicted,
}

/// How many terms a node skips after a restart. The minimum is more than it is likely to have forgotten. The
/// maximum keeps terms far below the microsecond clock to which a recovery jumps.
const SKIPPED_AFTER_RESTART: Range<u64> = 1 << 10..1 << 16;

/// The reason for a quarantine that a stored promise cap stands for.
pub(super) fn stored_quarantine(promise_cap: Duration) -> Option<Misfit> {
    match promise_cap {
        vote::LOST => Some(Misfit::LostVote),
        vote::ROLLED_BACK => Some(Misfit::SetBack),
        vote::CONTRADICTED => Some(Misfit::Contradicted),
        _ => None,
    }
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Why this node is quarantined; `None` if it is not.
    #[doc(alias = "quarantine")]
    pub fn misfit(&self) -> Option<Misfit> {
        if self.state.quarantined {
            stored_quarantine(self.state.promise_cap).or(Some(Misfit::SetBack))
        } else if self.timing.other_store {
            Some(Misfit::OtherStore)
        } else {
            None
        }
    }

    /// The driver reports that the store was rolled back and has lost acknowledged writes, perhaps in another
    /// group, and that the store remembers this. From now on this node is quarantined ([`Misfit::SetBack`]).
    /// A leader steps down.
    #[doc(alias = "rolled back")]
    pub fn handle_set_back(&mut self, now: Timestamp) {
        self.enter("handle_set_back");
        self.quarantine(now);
    }

    /// The driver reports that a confirmed leader's history [lacks](Self::lacks) an entry that is committed
    /// here. This node is quarantined as [`Misfit::Contradicted`], and keeps its log.
    pub fn handle_contradiction(&mut self, now: Timestamp) {
        self.enter("handle_contradiction");
        if !self.state.quarantined {
            self.quarantine_as_contradicted(now);
        }
    }

    /// Makes this node's next campaign skip some terms. Call it after a restart, with a new `random` number
    /// each time.
    ///
    /// A node that was restored from a volume snapshot could otherwise win a term that it has won before. It
    /// would then give different entries the same log ids, and no comparison of logs could tell the histories
    /// apart.
    pub fn avoid_forgotten_terms(&mut self, random: u64) {
        self.enter("avoid_forgotten_terms");
        let Range { start, end } = SKIPPED_AFTER_RESTART;
        self.timing.terms_to_skip = start + random % (end - start);
    }

    /// Until when the driver should hold proposals back, if this new leader has not yet emitted
    /// [`Command::SaveCommitted`] for its first entry.
    ///
    /// The commit hint then reaches the disk with the first write of the term. If a rolled-back voter later
    /// helps to erase that term, this node can prove it even after a power failure.
    pub fn awaits_first_commit_until(&self) -> Option<Timestamp> {
        let Role::Leader(leader) = &self.state.role else { return None };
        (self.state.apply_ordered < Some(leader.first_own))
            .then(|| self.timing.leader.began + self.config.election_timeout_min)
    }

    /// Called when a leader's message shows that this log lacks the committed entry at `index`, or has
    /// another one there.
    pub(super) fn disagree_at(&mut self, now: Timestamp, index: u64) {
        let contradicted = index < self.state.committed.next_index();
        self.quarantine_durably(now, if contradicted { vote::CONTRADICTED } else { vote::ROLLED_BACK });
    }

    /// Called when a message names a leader of a term that this node knows another node to have won. No delay,
    /// crash or reordering can cause that (paper, 5.2): a voter has forgotten its vote. The first leader may have
    /// acknowledged any entry of this log, whether or not this node knows it to be committed, so the log is kept.
    ///
    /// A node whose own leader is still active only refuses the message. Otherwise one late message from the
    /// leader that has lost its quorum could stop the majority. That leader steps down, and then it and its
    /// followers raise the alarm.
    pub(super) fn on_second_leader(&mut self, now: Timestamp) {
        // A quiescent leader's next heartbeat shows whether it still has a quorum.
        self.wake(now);
        let is_quiescent = self.state.quiescent && now < self.timing.quiescent_until;
        let is_led = is_quiescent || self.is_bound(now, None);
        if !is_led && self.is_initialized() {
            self.quarantine_durably(now, vote::CONTRADICTED);
        }
    }

    /// Called when a peer's log ids prove that its history has diverged from this log. This node's entries
    /// may be the only copy of acknowledged writes, even if a restart has made it forget that they are committed.
    pub(super) fn quarantine_as_contradicted(&mut self, now: Timestamp) {
        self.quarantine_durably(now, vote::CONTRADICTED);
    }

    /// The vote that this node puts into a vote reply. A contradicted node has already raised the alarm, so it
    /// does not present its leader as elected. That would quarantine every candidate on the other side.
    pub(super) fn stated_vote(&self) -> Vote<NID> {
        let is_contradicted = self.state.promise_cap == vote::CONTRADICTED;
        Vote { committed: self.state.vote.committed && !is_contradicted, ..self.state.vote }
    }

    /// Saves the reason for the quarantine with the vote. After a restart, the node could otherwise help to elect
    /// a leader that lacks committed entries.
    fn quarantine_durably(&mut self, now: Timestamp, reason: Duration) {
        self.quarantine(now);
        self.state.promise_cap = reason;
        let io = self.state.lane.submit(self.state.log.last().next_index());
        self.push(Command::SaveVote { io, vote: self.state.vote, promise_cap: self.state.promise_cap });
    }

    /// From now on, this node is quarantined.
    pub(super) fn quarantine(&mut self, now: Timestamp) {
        self.state.quarantined = true;
        self.become_follower(now);
    }

    /// Records whether a leader's message is addressed to a different store of this node. A leader ignores this:
    /// it was elected with its store, so the message comes from a split-brain duplicate of the cluster, and no
    /// later message would clear the flag.
    pub(super) fn check_addressee(&mut self, sender: &Envelope<NID>) {
        self.timing.other_store =
            self.is_initialized() && !self.is_leader() && sender.to != self.config.replica.store_id;
    }
}
