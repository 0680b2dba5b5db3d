//! Elections: campaigns, granting votes and counting them (paper, 5.2 and 5.4.1; thesis 3.4).

use std::collections::BTreeMap;
use std::time::Duration;

use super::state::{Candidate, PreCandidate, Role, WaitingKind};
use super::{Engine, NUMBER_MAX, is_plausible};
use crate::quorum::{self, VoteResult};
use crate::{Command, LogId, LogIdOptionExt, Node, NodeId, Replica, Timestamp, Vote, VoteReply, VoteRequest};

/// Which of the two rounds of an election a request belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Round {
    /// Asks whether the vote would be granted, and changes nothing.
    PreVote,
    Vote,
}

/// What a voter answers a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteAnswer {
    Granted,
    Refused,
    /// Refused, because the candidate is no longer a member.
    Removed,
    /// Refused, because the candidate is not a member, and the entry that admitted it is not in this history.
    NeverAdmitted,
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Called when this node has heard from no leader for an election timeout. Asks the other voters if it
    /// would win a campaign (pre-vote, thesis 9.6). Campaigns immediately if it is the only voter or pre-vote is
    /// off.
    ///
    /// A pre-vote promises nothing and writes nothing, so a node that cannot win does not raise anybody's term.
    pub(super) fn seek_election(&mut self, now: Timestamp) {
        if !self.config.pre_vote || self.is_lone_voter() {
            return self.campaign(now, None);
        }
        let Some(vote) = self.next_vote(now) else { return };
        self.state.role =
            Role::PreCandidate(PreCandidate { vote, answers: BTreeMap::from([(self.id(), true)]) });
        self.send_vote_requests(vote, Round::PreVote, None);
    }

    /// Acts as if the election timeout had expired. Only the wait is skipped: pre-vote, promises and the log
    /// comparison apply as usual, so a healthy leader is not replaced. If this node has given a promise to a
    /// leader, it campaigns when the promise expires, unless the leader sends another message first. Returns
    /// whether this node may campaign at all, that is, whether it is a voter and not the leader.
    pub fn trigger_elect(&mut self, now: Timestamp) -> bool {
        self.enter("trigger_elect");
        let may_campaign = self.is_voter() && !self.is_leader();
        if may_campaign {
            self.seek_election(now);
        }
        may_campaign
    }

    /// Whether this node has waited long enough for a leader: [`handle_deadline`](Self::handle_deadline)
    /// would now begin a campaign. A driver of many groups may [delay](Self::delay_election) it.
    pub fn wants_to_campaign(&self, now: Timestamp) -> bool {
        !matches!(self.state.role, Role::Leader(_)) && self.timing.election.is_some_and(|due| due <= now)
    }

    /// When this node will want to campaign. Every message from a leader and every vote for another node moves
    /// this deadline. `None` if this node is the leader or may not campaign.
    pub fn election_deadline(&self) -> Option<Timestamp> {
        if self.is_leader() { None } else { self.timing.election }
    }

    /// Postpones the campaign by `time`, if this node [wants to campaign](Self::wants_to_campaign). Messages
    /// still move its election deadline as usual.
    pub fn delay_election(&mut self, now: Timestamp, time: Duration) {
        self.enter("delay_election");
        if self.wants_to_campaign(now) {
            self.timing.election = Some(now + time);
        }
    }

    /// Whether this engine has received a message from a leader since it was created.
    pub fn has_heard_a_leader(&self) -> bool {
        self.timing.leader_contact.is_some()
    }

    /// Makes [`leader`](Self::leader) return `None` until a leader sends another message, so that callers are
    /// not redirected to the current one. This node's promise, vote and election deadline are unaffected.
    /// Returns whether this node knew another node as the leader. A leader does not forget itself.
    pub fn forget_leader(&mut self) -> bool {
        self.enter("forget_leader");
        let forgets = matches!(self.state.role, Role::Follower) && self.leader().is_some();
        self.state.leader_forgotten |= forgets;
        forgets
    }

    /// Begins an election: this node votes for itself in a new term, and sets a new election deadline.
    ///
    /// The vote requests are sent only once the vote is durable. Log writes complete in order, so every entry
    /// that the requests advertise is durable by then too. `deposes` is the vote of the leader that requested
    /// this campaign, if any.
    pub(super) fn campaign(&mut self, now: Timestamp, deposes: Option<Vote<NID>>) {
        let Some(vote) = self.next_vote(now) else { return };
        self.timing.terms_to_skip = 0;
        self.state.role = Role::Candidate(Candidate { asked: false, deposes, answers: BTreeMap::new() });
        self.save_vote(vote);
    }

    /// The vote for the next campaign; `None` if this node may not campaign now. Sets the deadline of the
    /// next attempt.
    fn next_vote(&mut self, now: Timestamp) -> Option<Vote<NID>> {
        self.timing.election = None;
        if !self.is_voter() {
            return None;
        }
        self.timing.arm_election(&self.config, now);
        if self.promise_stands(now) {
            // This happens only after `trigger_elect`, or in the quiet period after a restart.
            self.timing.election = self.timing.promise_end;
            return None;
        }
        self.update_watches(now);
        if self.stalled(now).is_some() {
            // A node with a stalled disk or state machine could not work as leader.
            return None;
        }
        if self.lacking().is_some() {
            // It could neither apply the corrupt entry nor send it to others.
            return None;
        }
        if self.state.state_lost {
            // It could neither apply entries nor send a snapshot.
            return None;
        }
        if self.state.installing.is_some() {
            // A snapshot is about to replace the log, so the request would advertise the wrong last entry.
            return None;
        }
        if self.state.lane.flushed() < self.state.vote_io {
            // The last vote is not durable yet. A campaign in progress sends its requests as soon as it is.
            // Starting another would only let a node with a faulty disk raise everybody's term.
            return None;
        }
        // After a crash, the store may have a leader's snapshot, but not the vote under which it came. So the
        // term of the last entry counts too.
        let logged = self.state.log.last().map_or(0, |last| last.leader_id.term);
        let term = self.state.vote.term.max(self.state.seen_term).max(logged) + 1;
        (term <= NUMBER_MAX).then(|| Vote::new((term + self.timing.terms_to_skip).min(NUMBER_MAX), self.id()))
    }

    /// Called when log writes have become durable. If this node's own vote is among them, counts it and asks
    /// the other voters.
    pub(super) fn ask_for_votes(&mut self, now: Timestamp) {
        let durable = self.state.lane.flushed() >= self.state.vote_io;
        let me = self.id();
        let Role::Candidate(candidate) = &mut self.state.role else { return };
        if candidate.asked || !durable {
            return;
        }
        candidate.asked = true;
        candidate.answers.insert(me, true);
        let deposes = candidate.deposes;
        self.send_vote_requests(self.state.vote, Round::Vote, deposes);
        self.count_votes(now);
    }

    fn send_vote_requests(&mut self, vote: Vote<NID>, round: Round, deposes: Option<Vote<NID>>) {
        let request = VoteRequest {
            from: self.config.replica,
            admitted: self.admitted(),
            pre_vote: round == Round::PreVote,
            vote,
            last_log_id: self.state.log.last(),
            deposes,
        };
        let me = self.id();
        let membership = &self.state.membership().membership;
        let voters = membership.voter_ids();
        let requests: Vec<_> = voters
            .into_iter()
            .filter(|id| *id != me)
            .map(|to| Command::SendVote { to, node: membership.nodes()[&to].node.clone(), request })
            .collect();
        self.commands.extend(requests);
    }

    /// Grants or refuses a vote. Answers [`Reply::Vote`](crate::Reply::Vote), with a grant only when it is
    /// durable.
    ///
    /// This node grants the vote if it is greater than its own, and the candidate's log is at least as
    /// up to date as its own. So it grants at most one vote per term. A node that is not in a cluster grants
    /// none. A candidate is also refused if this node's membership has a different store for it, unless the
    /// candidate's store was admitted later.
    ///
    /// A removed candidate may be unable to learn of its removal from its own log: even if it has the entry, it
    /// may not know that the entry is committed, and no leader replicates to it any more. So the reply reports
    /// the removal, if the committed membership does not contain the candidate and its log does not extend past
    /// this node's commit index. If its log is longer, the cluster may need it (thesis 4.2.2), or it may contain
    /// a later admission, so the request is handled as usual.
    ///
    /// This node refuses every request, and keeps its vote, while its promise to a leader lasts, or while it is
    /// the leader and a quorum responds. The exception is a campaign that this very leader requested. A
    /// pre-vote follows the same rules, but changes nothing.
    pub fn handle_vote_request(&mut self, now: Timestamp, token: u64, request: VoteRequest<NID>) {
        self.enter("handle_vote_request");
        let round = if request.pre_vote { Round::PreVote } else { Round::Vote };
        let may_vote = self.is_initialized()
            && !self.contradicts(&request.from, request.admitted)
            && !self.state.quarantined;
        let is_well_formed = is_plausible(&request.vote)
            && !request.vote.committed
            && request.vote.node_id == request.from.node_id
            && request.vote.node_id != self.id();
        if !may_vote || !is_well_formed {
            return self.send_vote_reply(token, round, VoteAnswer::Refused);
        }
        if self.has_removed(&request) {
            let answer = if self.lacks_admission(request.admitted) {
                VoteAnswer::NeverAdmitted
            } else {
                VoteAnswer::Removed
            };
            return self.send_vote_reply(token, round, answer);
        }
        self.check_non_member_log(now, &request);
        // A quiescent leader has not heard from its followers for a while. Its next heartbeat shows whether it
        // still has a quorum.
        self.wake(now);
        let bound = self.is_bound(now, request.deposes) || self.refuses_while_quiescent(now, &request);
        let newer = request.vote > self.state.vote;
        if request.last_log_id < self.state.log.last() {
            self.on_candidate_behind(now, request.from.node_id);
        }
        if request.pre_vote {
            let granted = newer && !bound && request.last_log_id >= self.state.log.last();
            let answer = if granted { VoteAnswer::Granted } else { VoteAnswer::Refused };
            return self.send_vote_reply(token, round, answer);
        }
        if request.vote == self.state.vote {
            // Granted before: the request was repeated.
            return self.respond_when_durable(self.state.vote_io, token, WaitingKind::Vote);
        }
        if !newer || bound || request.last_log_id < self.state.log.last() {
            self.state.seen_term = self.state.seen_term.max(request.vote.term);
            return self.send_vote_reply(token, round, VoteAnswer::Refused);
        }
        // If there is a promise, its leader has released this node from it.
        self.waive_promise();
        self.become_follower(now);
        self.save_vote(request.vote);
        self.respond_when_durable(self.state.vote_io, token, WaitingKind::Vote);
    }

    /// Counts the answer to a vote request. `asked` is the vote that the request asked for.
    pub fn handle_vote_reply(&mut self, now: Timestamp, asked: Vote<NID>, reply: VoteReply<NID>) {
        self.enter("handle_vote_reply");
        if !self.membership().membership.knows(&reply.from) {
            return;
        }
        // A committed vote is incomparable only to that of another leader of its term.
        if reply.vote.committed && reply.vote.partial_cmp(&self.state.vote).is_none() {
            if !self.state.quarantined {
                self.on_second_leader(now);
            }
            return;
        }
        if is_plausible(&reply.vote) {
            self.state.seen_term = self.state.seen_term.max(reply.vote.term);
            self.skip_terms(&reply);
        }
        let admitted = self.admitted();
        let answers = match &mut self.state.role {
            Role::PreCandidate(pre) if reply.pre_vote && asked == pre.vote => &mut pre.answers,
            Role::Candidate(candidate) if !reply.pre_vote && asked == self.state.vote => {
                &mut candidate.answers
            }
            _ => return,
        };
        if reply.removed {
            // Only a rollback can erase a committed admission.
            let is_admitted = admitted.is_some() && admitted <= self.state.committed;
            return match reply.last_log_id {
                None if is_admitted => self.record_forgotten_by(now, reply.from.node_id),
                _ => self.on_removed(),
            };
        }
        // A grant carries the vote that was granted. A pre-vote reply carries the voter's own, unchanged vote.
        let granted = reply.granted && (reply.pre_vote || reply.vote.same_candidate(&asked));
        // A voter cannot take back a grant, whatever a later answer says.
        let answer = answers.entry(reply.from.node_id).or_insert(granted);
        *answer |= granted;
        self.count_votes(now);
    }

    fn count_votes(&mut self, now: Timestamp) {
        let (answers, pre_vote, deposes) = match &self.state.role {
            Role::PreCandidate(pre) => (&pre.answers, true, None),
            Role::Candidate(candidate) => (&candidate.answers, false, candidate.deposes),
            Role::Follower | Role::Leader(_) => return,
        };
        let voters = self.state.membership().membership.voters();
        match quorum::vote_result(voters, |id| answers.get(id).copied()) {
            VoteResult::Won if pre_vote => self.campaign(now, None),
            // Some voter has a greater vote, and could not follow this node in this term. The others have just
            // voted and will not campaign before another timeout, so this node can still win a later term.
            VoteResult::Won if deposes.is_some() && self.state.seen_term > self.state.vote.term => {
                self.campaign(now, deposes);
            }
            VoteResult::Won => self.become_leader(now),
            // This node tries again at its election deadline.
            VoteResult::Lost | VoteResult::Pending => {}
        }
    }

    /// Replaces this node's vote with a greater one, and emits the write. The caller sets the role.
    pub(super) fn save_vote(&mut self, vote: Vote<NID>) {
        assert!(
            vote > self.state.vote,
            "a new vote must be greater than the one before: {vote} after {}",
            self.state.vote
        );
        self.state.vote = vote;
        self.state.quiescent = false;
        self.state.leader_forgotten = false;
        self.state.seen_term = self.state.seen_term.max(vote.term);
        let io = self.state.lane.submit(self.state.log.last().next_index());
        self.state.vote_io = io;
        self.state.promise_cap = self.config.election_timeout_min;
        self.push(Command::SaveVote { io, vote, promise_cap: self.state.promise_cap });
        self.withdraw_replies();
    }

    /// Makes this node a follower. Ends its leadership or its campaign, and sets a new election deadline.
    pub(super) fn become_follower(&mut self, now: Timestamp) {
        if matches!(self.state.role, Role::Leader(_)) {
            self.give_up_leadership();
        }
        self.state.role = Role::Follower;
        self.timing.election = None;
        if self.is_voter() {
            self.timing.arm_election(&self.config, now);
        }
    }

    /// Whether this log contradicts `replica`: it has a different store for that node id, and the store of
    /// `replica` was not admitted later. A node changes its store only by being removed and added again, and
    /// this log may not have those entries yet.
    pub(super) fn contradicts(&self, replica: &Replica<NID>, admitted: Option<LogId<NID>>) -> bool {
        let member = self.membership().membership.nodes().get(&replica.node_id);
        member.is_some_and(|known| known.store_id != replica.store_id && admitted <= Some(known.admitted))
    }

    /// Whether the candidate was removed: the committed membership does not contain it, and its log has
    /// nothing after the last entry that is known to be committed. So an admission in its log is older than
    /// this membership, or was never committed.
    ///
    /// The later memberships must not contain it either. After a restart, this node knows only its snapshot's
    /// membership and the last two in its log, so it may be missing a committed one that added the candidate.
    fn has_removed(&self, request: &VoteRequest<NID>) -> bool {
        let memberships = &self.state.memberships;
        let committed = memberships.first().filter(|stored| stored.log_id <= self.state.committed);
        let is_member =
            memberships.iter().any(|stored| stored.membership.nodes().contains_key(&request.from.node_id));
        committed.is_some_and(|stored| {
            !stored.membership.is_empty() && !is_member && request.last_log_id <= self.state.committed
        })
    }

    /// Called when a member replies that this node was removed. Campaigning would only disturb the others, so
    /// this node stops until a leader contacts it. The caller ignores replies to earlier requests, because this
    /// node's log may have grown since those.
    fn on_removed(&mut self) {
        self.state.removed = true;
        self.state.role = Role::Follower;
        self.timing.election = None;
    }
}
