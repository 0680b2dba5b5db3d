//! The watchdog: commit, log writes and the state machine must make progress while work is waiting. A leader
//! with a faulty disk still gets answers to its heartbeats, so check-quorum does not notice the fault. The
//! watchdog notices it: the leader steps down, and another node can lead.
//!
//! The watchdog has no deadline of its own. A leader updates it with every heartbeat, other nodes with every
//! message of their leader and before they campaign. So it may notice a fault a little late, but never too
//! early.
//!
//! A leader that steps down because nothing is committed lets the other nodes campaign first. If it is
//! re-elected, its timeout for commit doubles: on a slow link, one large message may take longer than the stall
//! timeout.

use std::time::Duration;

use super::Engine;
use super::state::Role;
use crate::{LogIdOptionExt, Node, NodeId, Timestamp};

/// Something that makes no progress although work is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// No entry is committed, although the log has entries that are not.
    Commit,
    /// This node's disk completes no write.
    Flush,
    /// This node's state machine applies nothing.
    Apply,
}

/// Why a leader stepped down voluntarily, rather than because of a greater vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepDown {
    /// No quorum has answered for an election timeout: check-quorum (thesis 6.2).
    #[doc(alias("check quorum", "CheckQuorum"))]
    NoQuorum,
    /// Something has made no progress for too long. Another node can lead.
    Stalled(Stall),
    /// The committed membership does not name this node as a voter.
    Removed,
}

/// Tracks the progress of commit, flush or apply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Watch {
    /// How far it was at the last update.
    reached: u64,
    /// Since when it has been stuck there with work waiting. `None` if no work is waiting.
    since: Option<Timestamp>,
}

impl Watch {
    fn update(&mut self, now: Timestamp, reached: u64, end: u64) {
        if reached >= end {
            self.since = None;
        } else if self.since.is_none() || reached != self.reached {
            self.since = Some(now);
        }
        self.reached = reached;
    }

    /// Whether it has made no progress for `time`, although work is waiting.
    pub(super) fn is_stalled_for(&self, now: Timestamp, time: Duration) -> bool {
        self.since.is_some_and(|since| now.since(since) >= time)
    }
}

/// The longest wait for commit is the stall timeout times two to the power of this.
const COMMIT_DOUBLINGS_MAX: u32 = 6;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    pub(super) fn step_down(&mut self, now: Timestamp, reason: StepDown) {
        self.timing.stepped_down = Some(reason);
        self.become_follower(now);
        if reason == StepDown::Stalled(Stall::Commit) {
            self.timing.commit_stalls = (self.state.committed.next_index(), self.commit_stalls() + 1);
            self.timing.election = self.timing.election.map(|at| at + self.config.election_timeout_max);
        }
    }

    /// How often this node has stepped down because nothing was committed, since the last commit.
    fn commit_stalls(&self) -> u32 {
        let (committed, times) = self.timing.commit_stalls;
        if committed == self.state.committed.next_index() { times } else { 0 }
    }

    /// Why this node stepped down from its last leadership. `None` if it has never led, leads now, or was
    /// deposed by a greater vote.
    pub fn stepped_down(&self) -> Option<StepDown> {
        self.timing.stepped_down
    }

    /// What has made no progress for [`stall_timeout`](crate::EngineConfig::stall_timeout), as of the last
    /// update.
    ///
    /// A leader whose copy of an uncommitted entry is corrupt waits only one election timeout for commit. If no
    /// other node has the entry, it can be neither repaired nor committed, and only a new leader can continue.
    pub(super) fn stalled(&self, now: Timestamp) -> Option<Stall> {
        let commit_watch = &self.timing.leader.commit_watch;
        let lacks_uncommitted =
            self.lacking().is_some_and(|index| index >= self.state.committed.next_index());
        if lacks_uncommitted && commit_watch.is_stalled_for(now, self.config.election_timeout_max) {
            return Some(Stall::Commit);
        }
        let timeout = self.extended(self.config.stall_timeout?);
        let commit_timeout = timeout.saturating_mul(1 << self.commit_stalls().min(COMMIT_DOUBLINGS_MAX));
        if self.timing.flush_watch.is_stalled_for(now, timeout) {
            Some(Stall::Flush)
        } else if self.timing.apply_watch.is_stalled_for(now, timeout) {
            Some(Stall::Apply)
        } else if commit_watch.is_stalled_for(now, commit_timeout) {
            Some(Stall::Commit)
        } else {
            None
        }
    }

    /// The follower of `session` has received or stored more of a snapshot. The next commit may need the
    /// acknowledgement of this follower, so the watchdog counts this as progress of commit.
    pub fn handle_snapshot_progress(&mut self, now: Timestamp, target: NID, session: u64) {
        self.enter("handle_snapshot_progress");
        let Role::Leader(leader) = &mut self.state.role else { return };
        if let Some(follower) = leader.followers.get_mut(&target).filter(|known| known.session == session) {
            follower.after_snapshot = self.state.keeps_for_transfers;
            self.timing.leader.transferred_at.insert(target, now);
            self.record_follower_progress(now, target);
        }
    }

    /// A follower has received more of the log or of a snapshot. If it is a voter, this counts as progress of
    /// commit.
    pub(super) fn record_follower_progress(&mut self, now: Timestamp, id: NID) {
        if self.membership().membership.is_voter(&id)
            && let Some(since) = &mut self.timing.leader.commit_watch.since
        {
            *since = now;
        }
    }

    /// Reports that the state machine is waiting for a decision that the group has yet to commit. Meanwhile, this node
    /// may campaign and lead although it applies nothing.
    pub fn begin_hold(&mut self) {
        self.enter("begin_hold");
        self.timing.is_apply_held = true;
    }

    /// Reports that the state machine is no longer waiting for a decision.
    pub fn end_hold(&mut self) {
        self.enter("end_hold");
        self.timing.is_apply_held = false;
    }

    /// See [`begin_hold`](Self::begin_hold).
    pub fn is_apply_held(&self) -> bool {
        self.timing.is_apply_held
    }

    /// Records the current progress of flush, apply and commit.
    pub(super) fn update_watches(&mut self, now: Timestamp) {
        let state = &self.state;
        let timing = &mut self.timing;
        timing.flush_watch.update(now, state.lane.flushed(), state.lane.submitted());
        let expected = if timing.is_apply_held { state.applied } else { state.apply_ordered };
        timing.apply_watch.update(now, state.applied.next_index(), expected.next_index());
        // Only a leader decides what is committed.
        if matches!(state.role, Role::Leader(_)) {
            timing.leader.commit_watch.update(
                now,
                state.committed.next_index(),
                state.log.last().next_index(),
            );
        }
        self.check_disk(now);
    }
}
