//! How a sender handles replies, lost messages and timeouts.

use std::time::Duration;

use super::{Sender, SnapshotStep};
use crate::promise::Promise;
use crate::{
    AppendReply, AppendResult, HeartbeatReply, LogIdOptionExt, NodeId, Replica, ReplyEffect, SnapshotReply,
    Timestamp, UntruthfulReply,
};

/// Why an answer was ignored. Its message counts as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Disbelieved<NID: NodeId> {
    /// Another store answered. It may not know what the follower promised.
    #[error("the reply came from {from}, which is not the replica in the membership")]
    OtherReplica {
        /// Who answered.
        from: Replica<NID>,
    },
    /// The answer contradicts what was sent, or an earlier answer.
    #[error(transparent)]
    Untruthful(UntruthfulReply<NID>),
}

/// Which messages count as lost because no answer came in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// All unanswered heartbeats.
    pub heartbeats: bool,
    /// All unanswered appends: the driver must close the stream.
    pub appends: bool,
}

impl<NID: NodeId> Sender<NID> {
    /// Handles the reply to the `nth` outstanding heartbeat, where 0 is the oldest. Earlier ones no longer need
    /// a reply.
    ///
    /// # Errors
    /// If the reply is rejected. All outstanding heartbeats then count as lost.
    ///
    /// # Panics
    /// If there is no such outstanding heartbeat.
    pub fn on_heartbeat_reply(
        &mut self,
        now: Timestamp,
        nth: usize,
        reply: &HeartbeatReply<NID>,
    ) -> Result<(), Disbelieved<NID>> {
        if let Err(error) = self.is_from_target(reply.from) {
            self.on_heartbeat_lost(now);
            return Err(error);
        }
        let position = self.state.heartbeats[nth];
        self.state.heartbeats.drain(..=nth);
        self.timing.heartbeats.drain(..=nth);
        self.timing.heartbeat_pause.clear();
        self.on_reached(now);
        let own_vote = self.config.leadership.vote;
        if self.state.report.observe_vote(own_vote, reply.vote) && reply.accepted {
            self.confirm(position, reply.position, reply.promised);
            if self.state.appends.is_empty() {
                // The follower answers again, so its appends need not wait for the whole pause.
                self.timing.data_pause.shorten(now);
            }
        }
        Ok(())
    }

    /// A heartbeat failed. All unanswered ones count as lost, and another is sent after a pause.
    pub fn on_heartbeat_lost(&mut self, now: Timestamp) {
        self.state.heartbeats.clear();
        self.timing.heartbeats.clear();
        self.state.leader.heartbeat = true;
        self.state.commit_sent = None;
        self.state.report.reachable = false;
        self.timing.heartbeat_pause.fail(now, &mut self.timing.rng);
    }

    /// The oldest unanswered append was answered.
    ///
    /// # Errors
    /// If the reply is rejected. The stream then counts as broken, as after
    /// [`on_broken`](Self::on_broken).
    pub fn on_append_reply(
        &mut self,
        now: Timestamp,
        reply: &AppendReply<NID>,
    ) -> Result<(), Disbelieved<NID>> {
        if let Err(error) = self.is_from_target(reply.from) {
            self.on_broken(now);
            return Err(error);
        }
        let Some(position) = self.state.appends.pop_front() else { return Ok(()) };
        self.timing.appends.pop_front();
        self.timing.last_append_reply = now;
        self.on_reached(now);
        // A reply under a different vote says nothing about this leader's log.
        let is_own_vote = self.state.report.observe_vote(self.config.leadership.vote, reply.vote);
        let result = if is_own_vote { reply.result } else { AppendResult::HigherVote };
        if !matches!(result, AppendResult::HigherVote | AppendResult::Refused) {
            self.confirm(position, reply.position, reply.promised);
        }
        match self.state.progress.on_reply(result) {
            Ok(ReplyEffect::Matched) => {
                self.resume_data();
                // If the follower took only a part, the next message begins earlier than the one that is
                // being read.
                let next = self.state.progress.next();
                self.state.reading = self.state.reading.filter(|start| *start == next);
            }
            Ok(ReplyEffect::Conflict { hint }) => {
                self.state.reading = None;
                self.state.probe_limit = Some(hint.map(|hint| hint.leader_id));
            }
            Ok(ReplyEffect::Paused) => {
                self.state.reading = None;
                match result {
                    AppendResult::Refused | AppendResult::HigherVote => self.pause_after_failure(now),
                    _ => self.timing.data_pause.begin_shortest(now),
                }
            }
            Ok(ReplyEffect::Stale) => {}
            Err(error) => {
                self.on_broken(now);
                return Err(Disbelieved::Untruthful(error));
            }
        }
        Ok(())
    }

    /// The stream of appends broke: what was on it counts as lost. The follower is probed after a pause.
    pub fn on_broken(&mut self, now: Timestamp) {
        self.state.appends.clear();
        self.timing.appends.clear();
        self.state.reading = None;
        self.state.probe_limit = None;
        self.state.progress.on_broken();
        self.state.report.reachable = false;
        self.pause_after_failure(now);
    }

    /// The follower has answered the snapshot. Returns whether it has installed it. If not, another attempt
    /// follows after a pause.
    ///
    /// # Errors
    /// If the reply is rejected. The snapshot then counts as lost.
    pub fn on_snapshot_reply(
        &mut self,
        now: Timestamp,
        reply: &SnapshotReply<NID>,
    ) -> Result<bool, Disbelieved<NID>> {
        if let Err(error) = self.is_from_target(reply.from) {
            self.on_snapshot_lost(now);
            return Err(error);
        }
        let SnapshotStep::Sent { last, position } = self.state.snapshot else { return Ok(false) };
        self.on_reached(now);
        let is_own_vote = self.state.report.observe_vote(self.config.leadership.vote, reply.vote);
        let is_refusal = matches!(reply.result, AppendResult::HigherVote | AppendResult::Refused);
        if is_own_vote && !is_refusal {
            self.confirm(position, reply.position, Duration::ZERO);
        }
        let installed = match reply.result {
            // If the follower reports more than the snapshot, only the snapshot's part counts.
            AppendResult::Matched(matched) => {
                is_own_vote && (matched == last || matched.next_index() > last.next_index())
            }
            _ => false,
        };
        if installed {
            self.state.snapshot = SnapshotStep::None;
            self.state.progress.on_snapshot_done(last);
            self.resume_data();
        } else {
            self.on_snapshot_failed(now);
        }
        Ok(installed)
    }

    /// The snapshot did not arrive, or its answer did not. Another attempt follows after a pause.
    pub fn on_snapshot_lost(&mut self, now: Timestamp) {
        self.state.report.reachable = false;
        self.on_snapshot_failed(now);
    }

    /// There is no snapshot to send. Another attempt follows after a pause.
    pub fn on_snapshot_failed(&mut self, now: Timestamp) {
        self.state.snapshot = SnapshotStep::None;
        self.state.progress.on_snapshot_failed();
        self.pause_after_failure(now);
    }

    /// Ends the pauses that have elapsed, and times out overdue messages. Returns which messages were lost.
    pub fn expire(&mut self, now: Timestamp) -> Lost {
        self.timing.heartbeat_pause.expire(now);
        if self.timing.data_pause.expire(now) {
            self.state.progress.resume();
        }
        let lost = Lost {
            heartbeats: self.heartbeat_lost_at().is_some_and(|deadline| deadline <= now),
            appends: self.append_lost_at().is_some_and(|deadline| deadline <= now),
        };
        if lost.heartbeats {
            self.on_heartbeat_lost(now);
        }
        if lost.appends {
            self.on_broken(now);
        }
        lost
    }

    /// Ends every pause immediately, so that the follower is tried again.
    pub fn end_pauses(&mut self) {
        self.timing.heartbeat_pause.end();
        self.resume_data();
    }

    /// Sends the next heartbeat after the shortest pause at the latest, because a caller is waiting for this
    /// follower. A reply also shortens the pause of the appends. After a failure, the backoff continues
    /// unchanged.
    pub fn retry_soon(&mut self, now: Timestamp) {
        self.timing.heartbeat_pause.shorten(now);
    }

    /// The follower takes data again.
    fn resume_data(&mut self) {
        self.timing.data_pause.clear();
        self.state.progress.resume();
    }

    pub(super) fn pause_after_failure(&mut self, now: Timestamp) {
        self.timing.data_pause.fail(now, &mut self.timing.rng);
    }

    /// Only the store that the membership names counts.
    fn is_from_target(&self, from: Replica<NID>) -> Result<(), Disbelieved<NID>> {
        if from == self.config.target { Ok(()) } else { Err(Disbelieved::OtherReplica { from }) }
    }

    /// An answer under the leader's vote confirms the position of the message that it answers, and no other.
    /// A follower cannot promise more than it was asked for.
    fn confirm(&mut self, sent: u64, answered: u64, promised: Duration) {
        if sent == answered {
            let believed = Promise::decode(promised).at_most(self.config.leadership.promise);
            self.state.report.confirm(sent, believed.encode());
        }
    }

    fn on_reached(&mut self, now: Timestamp) {
        self.state.report.reachable = true;
        // The follower is up, so a heartbeat that is backing off after a lost one need not wait so long.
        self.timing.heartbeat_pause.shorten(now);
    }
}
