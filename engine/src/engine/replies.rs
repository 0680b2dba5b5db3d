//! Replies to calls and to peers' requests. A reply that claims durability waits here for its write, and turns
//! into a refusal if this node first votes for another candidate or in another term.

use std::time::Duration;

use super::Engine;
use super::election::{Round, VoteAnswer};
use super::state::{WaitingKind, WaitingReply};
use crate::promise::Promise;
use crate::{
    AppendReply, AppendResult, Command, HeartbeatReply, LogIdOptionExt, Node, NodeId, Reply, SnapshotReply,
    VoteReply,
};

/// Why a reply has stopped waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitEnd {
    /// Its write is durable.
    Durable,
    /// This node has voted for another candidate or in another term.
    Withdrawn,
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    pub(super) fn respond(&mut self, token: u64, reply: Reply<NID>) {
        self.push(Command::Respond { token, reply });
    }

    /// Replies when write `io` is durable, or immediately if it already is.
    pub(super) fn respond_when_durable(&mut self, io: u64, token: u64, kind: WaitingKind<NID>) {
        let waiting = WaitingReply { io, token, vote: self.state.vote, kind };
        if io <= self.state.lane.flushed() {
            return self.send_reply(waiting, WaitEnd::Durable);
        }
        let at = self.state.waiting_replies.partition_point(|earlier| earlier.io <= io);
        self.state.waiting_replies.insert(at, waiting);
    }

    /// Sends the answers whose writes are durable.
    pub(super) fn release_replies(&mut self) {
        let flushed = self.state.lane.flushed();
        while self.state.waiting_replies.front().is_some_and(|waiting| waiting.io <= flushed) {
            let waiting = self.state.waiting_replies.pop_front().expect("the queue is not empty");
            self.send_reply(waiting, WaitEnd::Durable);
        }
    }

    /// Called when the vote has changed. Refuses the requests whose answers still wait under the earlier
    /// vote, because this node no longer follows that vote.
    pub(super) fn withdraw_replies(&mut self) {
        let vote = self.state.vote;
        for waiting in std::mem::take(&mut self.state.waiting_replies) {
            // The initial membership was written under no vote.
            if waiting.vote.same_candidate(&vote) || matches!(waiting.kind, WaitingKind::Initialize) {
                self.state.waiting_replies.push_back(waiting);
            } else {
                self.send_reply(waiting, WaitEnd::Withdrawn);
            }
        }
    }

    fn send_reply(&mut self, waiting: WaitingReply<NID>, end: WaitEnd) {
        let WaitingReply { token, kind, .. } = waiting;
        // The node may have learned since the request that it is quarantined.
        let holds = end == WaitEnd::Durable && !self.state.quarantined;
        match kind {
            WaitingKind::Vote => {
                let answer = if holds { VoteAnswer::Granted } else { VoteAnswer::Refused };
                self.send_vote_reply(token, Round::Vote, answer);
            }
            WaitingKind::Heartbeat { position, promised } => {
                self.send_heartbeat_reply(token, position, holds.then_some(promised));
            }
            WaitingKind::Append { position, matched, promised } => {
                // A leader never replaces entries that it has sent. If they are gone from the log, a peer is
                // faulty.
                let intact = matched.is_none_or(|matched| self.matches(&matched));
                let is_withheld = self.first_withheld().is_some_and(|first| first < matched.next_index());
                let result = match (holds, intact) {
                    (true, true) if is_withheld => AppendResult::Busy,
                    (true, true) => AppendResult::Matched(matched),
                    (true, false) => AppendResult::Conflict { hint: self.state.log.last() },
                    (false, _) => AppendResult::HigherVote,
                };
                self.send_append_reply(
                    token,
                    position,
                    result,
                    if holds { promised } else { Duration::ZERO },
                );
            }
            WaitingKind::Conflict { position, hint, promised } => {
                if holds {
                    self.send_append_reply(token, position, AppendResult::Conflict { hint }, promised);
                } else {
                    self.refuse_append(token, position, AppendResult::HigherVote);
                }
            }
            WaitingKind::Snapshot { position, matched } => {
                let result =
                    if holds { AppendResult::Matched(Some(matched)) } else { AppendResult::HigherVote };
                self.send_snapshot_reply(token, position, result);
            }
            WaitingKind::Initialize => self.respond(token, Reply::Initialize(Ok(()))),
        }
    }

    pub(super) fn send_vote_reply(&mut self, token: u64, round: Round, answer: VoteAnswer) {
        let reply = VoteReply {
            pre_vote: round == Round::PreVote,
            from: self.config.replica,
            vote: self.stated_vote(),
            granted: answer == VoteAnswer::Granted,
            last_log_id: if answer == VoteAnswer::NeverAdmitted { None } else { self.state.log.last() },
            removed: matches!(answer, VoteAnswer::Removed | VoteAnswer::NeverAdmitted),
        };
        self.respond(token, Reply::Vote(reply));
    }

    /// Answers a heartbeat with the promise that this node gives; `None` refuses the heartbeat.
    pub(super) fn send_heartbeat_reply(&mut self, token: u64, position: u64, promised: Option<Promise>) {
        let reply = HeartbeatReply {
            from: self.config.replica,
            vote: self.state.vote,
            position,
            accepted: promised.is_some(),
            promised: promised.map_or(Duration::ZERO, Promise::encode),
        };
        self.respond(token, Reply::Heartbeat(reply));
    }

    /// Answers an append without a promise.
    pub(super) fn refuse_append(&mut self, token: u64, position: u64, result: AppendResult<NID>) {
        self.send_append_reply(token, position, result, Duration::ZERO);
    }

    pub(super) fn send_append_reply(
        &mut self,
        token: u64,
        position: u64,
        result: AppendResult<NID>,
        promised: Duration,
    ) {
        let reply =
            AppendReply { from: self.config.replica, vote: self.state.vote, position, result, promised };
        self.respond(token, Reply::Append(reply));
    }

    pub(super) fn send_snapshot_reply(&mut self, token: u64, position: u64, result: AppendResult<NID>) {
        let reply = SnapshotReply { from: self.config.replica, vote: self.state.vote, position, result };
        self.respond(token, Reply::Snapshot(reply));
    }
}
