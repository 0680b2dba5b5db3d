//! Linearizable reads. The reads of one turn share a position. On a follower, they share a read index request
//! to the leader.

use openraft_adapters::{NetworkError, RaftTypeConfig};
use openraft_engine::{ReadIndexReply, ReadIndexRequest, ReadRefused, Timestamp};

use super::RaftCore;
use super::respond::Responder;
use super::wake::Timer;
use crate::Fatal;
use crate::inbox::message::{PeerCall, RaftMsg, ReadFailure};

/// Reads on a follower (thesis 6.4). The follower requests a read index from the leader, with one request in
/// flight at a time. The reply serves all reads that arrived before the request was sent. Later reads wait
/// for the next request, because the reply may be older than they are.
#[derive(Debug)]
pub(super) struct FollowerReads<NID> {
    /// Reads for which no request has been sent yet.
    waiting: Vec<u64>,
    /// The request in flight.
    asked: Option<Asked<NID>>,
}

#[derive(Debug)]
struct Asked<NID> {
    number: u64,
    leader: NID,
    tokens: Vec<u64>,
}

impl<NID> Default for FollowerReads<NID> {
    fn default() -> Self {
        Self { waiting: Vec::new(), asked: None }
    }
}

impl<NID> FollowerReads<NID> {
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.asked.as_ref().map_or(0, |asked| asked.tokens.len())
    }
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Requests one position for all reads of this turn or, on a follower, the leader's read index. Reads
    /// that the lease serves need neither.
    pub(super) fn handle_reads(&mut self, now: Timestamp) -> Result<(), Fatal> {
        if self.turn.reads.is_empty()
            && self.turn.lease_reads.is_empty()
            && self.awake.follower_reads.is_empty()
        {
            return Ok(());
        }
        let mut tokens = std::mem::take(&mut self.turn.reads);
        tokens.extend(self.ask_leader());
        let leased = std::mem::take(&mut self.turn.lease_reads);
        if tokens.is_empty() && leased.is_empty() {
            return Ok(());
        }
        if !leased.is_empty() {
            self.engine.read_lease(now, leased);
        }
        if !tokens.is_empty() {
            self.engine.read_index(now, tokens);
        }
        self.execute(None)
    }

    /// Handles another member's request for the read index.
    ///
    /// A learner gets its answer only once this node has applied that entry. Until some voter has, an operator may still
    /// skip the command, so a learner that has run it must not show its effects.
    pub(super) fn handle_read_index(
        &mut self,
        now: Timestamp,
        request: ReadIndexRequest<C::NodeId>,
        call: PeerCall<ReadIndexReply<C::NodeId>>,
    ) {
        if self.engine.membership().membership.is_voter(&request.from.node_id) {
            let token = self.token(Responder::ReadIndex(call));
            self.engine.handle_read_index(now, token, request);
        } else if self.engine.is_apply_held() {
            call.answer(ReadIndexReply { from: self.me, result: Err(ReadRefused::Overloaded) });
        } else {
            let deadline = now + self.request_timeout();
            let token = self.token(Responder::LearnerRead(call, deadline));
            self.awake.timers.set_if_earlier(Timer::Calls, deadline);
            self.engine.read_index(now, vec![token]);
        }
        self.awake.notices.follower_reads(now);
    }

    /// Call this when a hold begins. These reads would be answered after the skip, with an index from before it.
    pub(super) fn refuse_learner_reads(&mut self) {
        let mut tokens = Vec::new();
        for (token, responder) in self.awake.responders.iter() {
            if matches!(responder, Responder::LearnerRead(..)) {
                tokens.push(token);
            }
        }
        for token in tokens {
            self.fail_read(token, ReadFailure::TimedOut);
        }
    }

    /// A read that any node may serve.
    pub(super) fn take_follower_read(&mut self, token: u64) {
        if self.awake.follower_reads.len() >= self.config.max_waiting_reads {
            return self.fail_read(token, ReadFailure::Refused(ReadRefused::Overloaded));
        }
        self.awake.follower_reads.waiting.push(token);
    }

    /// Sends the next read index request, if reads are waiting and none is in flight. Returns the reads that
    /// need no request, because this node is the leader.
    fn ask_leader(&mut self) -> Vec<u64> {
        let leader = self.engine.leader();
        let reads = &mut self.awake.follower_reads;
        if let Some(asked) = reads.asked.take_if(|asked| Some(asked.leader) != leader) {
            // The node that was asked no longer leads. Ask the new leader instead of waiting for its answer.
            reads.waiting.extend(asked.tokens);
        }
        if reads.waiting.is_empty() || reads.asked.is_some() {
            return Vec::new();
        }
        let tokens = std::mem::take(&mut reads.waiting);
        if leader == Some(self.me.node_id) {
            return tokens;
        }
        let nodes = self.engine.membership().membership.nodes();
        let Some((leader, node)) = leader.and_then(|id| Some((id, nodes.get(&id)?.node.clone()))) else {
            for token in tokens {
                self.fail_read(token, ReadFailure::Refused(ReadRefused::NotLeader { leader: None }));
            }
            return Vec::new();
        };
        self.send_read_index(leader, &node, tokens);
        Vec::new()
    }

    /// Asks the leader. The time limit is an election timeout: a leader that takes longer is probably being
    /// replaced.
    fn send_read_index(&mut self, leader: C::NodeId, node: &C::Node, tokens: Vec<u64>) {
        let number = self.kept.serial.next_number();
        self.awake.follower_reads.asked = Some(Asked { number, leader, tokens });
        let network = self.network(leader, node);
        let inbox = self.inbox.clone();
        let request = ReadIndexRequest { from: self.me };
        let timeout = self.request_timeout();
        self.env.spawn("read-index", async move {
            let answer = network.read_index(request, timeout).await;
            // Sending fails only if the core has ended.
            let _ = inbox.send(RaftMsg::ReadIndexAnswered { number, answer });
        });
    }

    /// Handles the leader's answer. Its reads then wait for the state machine, or get an error.
    pub(super) fn handle_read_index_answer(
        &mut self,
        number: u64,
        answer: Result<ReadIndexReply<C::NodeId>, NetworkError>,
    ) {
        let reads = &mut self.awake.follower_reads;
        // Ignore the reply to an abandoned request.
        let Some(Asked { leader, tokens, .. }) = reads.asked.take_if(|asked| asked.number == number) else {
            return;
        };
        // Another group with the same number may have a replica on that node.
        let members = &self.engine.membership().membership;
        let failure = match answer {
            Ok(reply) if reply.from.node_id != leader || !members.knows(&reply.from) => {
                let reason = format!("{} answered instead", reply.from);
                let error = NetworkError::unreachable_because(leader, reason);
                ReadFailure::Unanswered { leader, error }
            }
            Ok(ReadIndexReply { result: Ok(log_id), .. }) => {
                return self.engine.await_applied(tokens, log_id);
            }
            Ok(ReadIndexReply { result: Err(refused), .. }) => ReadFailure::Refused(refused),
            Err(error) => ReadFailure::Unanswered { leader, error },
        };
        for token in tokens {
            self.fail_read(token, failure.clone());
        }
    }
}
