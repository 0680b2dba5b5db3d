//! Answers callers: finds them by their tokens, and answers writes and reads whose deadline has passed.

use openraft_adapters::{LogIdOf, RaftTypeConfig, SnapshotReplyOf};
use openraft_engine::{
    AppendReply, ChangeRefused, HeartbeatReply, InitializeError, LogIdOptionExt, ReadIndexReply, ReadRefused,
    Reply, TimeoutNowReply, Timestamp, TransferRefused, VoteReply,
};
use tokio::sync::oneshot;

use super::RaftCore;
use super::wake::Timer;
use crate::inbox::message::{PeerCall, RaftMsg, ReadFailure, ReadResult};
use crate::{Fatal, ForwardToLeader, WriteError};

/// A caller that waits for the engine's answer. If the caller has given up, the answer is dropped.
pub(super) enum Responder<C: RaftTypeConfig> {
    Append(PeerCall<AppendReply<C::NodeId>>),
    Heartbeat(PeerCall<HeartbeatReply<C::NodeId>>),
    TimeoutNow(PeerCall<TimeoutNowReply<C::NodeId>>),
    Membership(oneshot::Sender<Result<LogIdOf<C>, ChangeRefused<C::NodeId>>>),
    Transfer(oneshot::Sender<Result<(), TransferRefused<C::NodeId>>>),
    ReadIndex(PeerCall<ReadIndexReply<C::NodeId>>),
    /// A learner's request for the read index, which is served like a read on this node.
    LearnerRead(PeerCall<ReadIndexReply<C::NodeId>>, Timestamp),
    Vote(PeerCall<VoteReply<C::NodeId>>),
    Snapshot(PeerCall<SnapshotReplyOf<C>>),
    Initialize(oneshot::Sender<Result<(), InitializeError<C::NodeId>>>),
    Read(oneshot::Sender<ReadResult<C>>, Timestamp),
}

impl<C: RaftTypeConfig> Responder<C> {
    /// When to stop waiting, if this is a read.
    fn read_deadline(&self) -> Option<Timestamp> {
        match self {
            Self::Read(_, deadline) | Self::LearnerRead(_, deadline) => Some(*deadline),
            _ => None,
        }
    }
}

/// Why the outcome is unknown for a write that was proposed, but not committed, before leadership was lost.
pub(super) const LEADERSHIP_LOST: &str = "the node lost leadership after proposing the write";

/// Sends the answer. Does nothing if the caller no longer waits.
fn answer<T>(tx: oneshot::Sender<T>, reply: T) {
    let _ = tx.send(reply);
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Stores a caller and returns its token.
    pub(super) fn token(&mut self, responder: Responder<C>) -> u64 {
        self.awake.responders.add(self.kept.serial.next_number(), responder)
    }

    /// Sends the engine's answer to the caller of `token`.
    pub(super) fn respond(&mut self, token: u64, reply: Reply<C::NodeId>) {
        // A read whose deadline has passed was already answered and removed.
        let Some(responder) = self.awake.responders.take(token) else { return };
        match (responder, reply) {
            (Responder::Append(call), Reply::Append(reply)) => call.answer(reply),
            (Responder::Heartbeat(call), Reply::Heartbeat(reply)) => call.answer(reply),
            (Responder::TimeoutNow(call), Reply::TimeoutNow(reply)) => call.answer(reply),
            (Responder::Membership(tx), Reply::Membership(result)) => answer(tx, result),
            (Responder::Transfer(tx), Reply::Transfer(result)) => answer(tx, result),
            (Responder::ReadIndex(call), Reply::ReadIndex(reply)) => call.answer(reply),
            (Responder::LearnerRead(call, _), Reply::Read(result)) => {
                call.answer(ReadIndexReply { from: self.me, result });
            }
            (Responder::Vote(call), Reply::Vote(reply)) => call.answer(reply),
            (Responder::Snapshot(call), Reply::Snapshot(reply)) => call.answer(reply),
            (Responder::Initialize(tx), Reply::Initialize(result)) => answer(tx, result),
            (Responder::Read(tx, _), Reply::Read(result)) => answer(tx, result.map_err(ReadFailure::Refused)),
            (_, reply) => {
                panic!(
                    "the engine answered token {token} with {reply:?}, which is the answer to another kind of call"
                )
            }
        }
    }

    /// Call this after the metrics were published, so that a caller finds its change in them.
    pub(super) fn answer_changes(&mut self) {
        if self.turn.changes.is_empty() {
            return;
        }
        for (token, reply) in std::mem::take(&mut self.turn.changes) {
            self.respond(token, reply);
        }
    }

    /// Answers a read with an error, unless it was already answered.
    pub(super) fn fail_read(&mut self, token: u64, failure: ReadFailure<C::NodeId>) {
        match self.awake.responders.take(token) {
            Some(Responder::Read(tx, _)) => answer(tx, Err(failure)),
            Some(Responder::LearnerRead(call, _)) => {
                call.answer(ReadIndexReply { from: self.me, result: Err(ReadRefused::Overloaded) });
            }
            _ => {}
        }
    }

    /// The leader with its address, for an error to a caller.
    pub(super) fn forward_to(&self, leader: Option<C::NodeId>) -> ForwardToLeader<C> {
        ForwardToLeader::of(&self.engine.membership().membership, leader)
    }

    /// Called when this node has lost leadership, so that the next leader decides the fate of the writes from
    /// index `since` on. They wait for that decision for as long as an election may take.
    pub(super) fn abandon_writes(&mut self, since: u64, now: Timestamp) {
        let deadline = now + self.config.election_timeout_max();
        if self.kept.pending.limit_from(since, deadline) {
            self.awake.timers.set_if_earlier(Timer::Calls, deadline);
        }
    }

    /// Answers writes and reads whose deadline has passed. It checks all that wait, but only when the
    /// earliest deadline has passed. This costs less than a timer for each call.
    pub(super) fn expire(&mut self, now: Timestamp) {
        if !self.awake.timers.is_due(Timer::Calls, now) {
            return;
        }
        let next_write = self.expire_writes(now);
        let next_read = self.expire_reads(now);
        self.awake.timers.set(Timer::Calls, next_write.into_iter().chain(next_read).min());
    }

    /// Returns the earliest deadline of the remaining writes.
    fn expire_writes(&mut self, now: Timestamp) -> Option<Timestamp> {
        let (late, next_deadline) = self.kept.pending.take_late(now);
        let undecided = if self.engine.is_leader() { u64::MAX } else { self.engine.committed().next_index() };
        for write in late {
            let reason = if write.log_id.index < undecided {
                "its deadline passed after it was proposed and before it was applied"
            } else {
                LEADERSHIP_LOST
            };
            write.unknown(reason);
        }
        next_deadline
    }

    /// Returns the earliest deadline of the remaining reads.
    fn expire_reads(&mut self, now: Timestamp) -> Option<Timestamp> {
        let late: Vec<u64> = self
            .awake
            .responders
            .iter()
            .filter(|(_, responder)| responder.read_deadline().is_some_and(|deadline| deadline <= now))
            .map(|(token, _)| token)
            .collect();
        for token in late {
            self.fail_read(token, ReadFailure::TimedOut);
        }
        self.awake.responders.iter().filter_map(|(_, responder)| responder.read_deadline()).min()
    }

    /// Publishes why the core has ended, and answers the writes that still wait.
    pub(super) fn publish_end(&mut self, fatal: &Fatal) {
        self.hooks.end();
        self.publish_last_metrics(fatal);
        self.answer_changes();
        // What was taken from the inbox is older than what is still in it.
        let taken = std::mem::take(&mut self.awake.taken);
        let queued = self.inbox.close();
        for message in taken.messages.iter().chain(&queued.messages) {
            if let RaftMsg::AppendEntries { request, .. } = message {
                self.budget.release(request.entries.weight());
            }
        }
        for write in taken.writes.into_iter().chain(queued.writes) {
            let error = match fatal {
                Fatal::Stopped => self.redirect_error(),
                cause => WriteError::Fatal(cause.clone()),
            };
            self.refuse_write(write, error);
        }
        for write in self.kept.pending.take_all() {
            match fatal {
                Fatal::Stopped => write.unknown("the node stopped after proposing the write"),
                cause => write.answer(Err(WriteError::Fatal(cause.clone()))),
            }
        }
    }
}
