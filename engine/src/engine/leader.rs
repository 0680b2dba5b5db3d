//! The leader's side: proposals, followers' reports, commit, heartbeats, and stepping down.

use litemap::LiteMap;

use super::state::{Leader, Role, Transfer};
use super::timing::LeaderTiming;
use super::watchdog::StepDown;
use super::{Engine, is_plausible};
use crate::{
    ChangeRefused, Command, LeaderId, LogId, LogIdOptionExt, Node, NodeId, OwnPayload, ReadRefused,
    ReplicationReport, ReplicationTarget, Reply, Timestamp, TransferRefused, quorum,
};

/// The log ids that one call of [`Engine::propose`] assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed<NID> {
    /// The leader id of all these entries: this node in its term.
    pub leader_id: LeaderId<NID>,
    /// The index of the first entry. The others follow without a gap.
    pub first_index: u64,
}

/// Why [`Engine::propose`] refused. The proposals are certainly in no log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotProposed<NID> {
    /// This node does not lead.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NID>,
    },
    /// This node is handing leadership over and takes no proposals meanwhile; see
    /// [`Engine::holds_proposals`].
    Transferring {
        /// The node that leadership is being handed to.
        to: NID,
    },
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// The log id that the next proposal gets. `None` if this node takes no proposals now: it does not lead,
    /// or it is handing leadership over.
    pub fn next_proposal(&self) -> Option<LogId<NID>> {
        match &self.state.role {
            Role::Leader(leader) if leader.transfer.is_none() => Some(LogId {
                leader_id: self.state.vote.leader_id(),
                index: self.state.log.last().next_index(),
            }),
            _ => None,
        }
    }

    /// Appends `count` proposals to the log, if this node leads. Their sizes
    /// ([`RaftEntry::size`](crate::RaftEntry::size)) add up to `bytes`. The driver keeps the entries
    /// themselves, and gets their log ids from the [`Command::AppendInputEntries`] that this call emits.
    ///
    /// # Errors
    /// [`NotProposed`]: nothing was appended.
    ///
    /// # Panics
    /// If `count` is zero.
    pub fn propose(&mut self, count: u64, bytes: u64) -> Result<Proposed<NID>, NotProposed<NID>> {
        self.enter("propose");
        assert!(count > 0, "a proposal has at least one entry");
        match &self.state.role {
            Role::Leader(leader) => {
                if let Some(transfer) = &leader.transfer {
                    return Err(NotProposed::Transferring { to: transfer.to });
                }
            }
            _ => return Err(NotProposed::NotLeader { leader: self.leader() }),
        }
        self.record_use();
        let leader_id = self.state.vote.leader_id();
        let first = self.state.log.last().next_index();
        let last = LogId { leader_id, index: first + count - 1 };
        self.state.log.extend(last, count);
        self.sizes.append(count, bytes);
        self.timing.leader.spare_followers.record_proposal(bytes);
        let io = self.state.lane.submit(last.index + 1);
        self.push(Command::AppendInputEntries { io, first, last });
        self.push(Command::ReplicateInputEntries { last });
        Ok(Proposed { leader_id, first_index: first })
    }

    /// Called when a quorum has granted this node's vote. The new leader first appends a blank entry. When
    /// that entry is committed, all entries before it are committed too (paper, 5.4.2 and 8).
    pub(super) fn become_leader(&mut self, now: Timestamp) {
        self.timing.election = None;
        self.timing.leader = LeaderTiming::begin(&self.config, now);
        self.timing.stepped_down = None;
        self.timing.other_store = false;
        self.begin_awake(now);
        let vote = self.state.vote.commit();
        let first_own = LogId { leader_id: vote.leader_id(), index: self.state.log.last().next_index() };
        let membership = self.membership().membership.clone();
        self.state.role = Role::Leader(Box::new(Leader {
            first_own,
            followers: LiteMap::with_capacity(membership.nodes().len()),
            asked: None,
            change: None,
            transfer: None,
            released: false,
            outvoted: false,
            reads: Default::default(),
        }));
        self.save_vote(vote);
        self.update_replications(now, &membership);
        self.append_own(first_own, OwnPayload::Blank);
        self.push(Command::ReplicateInputEntries { last: first_own });
        self.send_heartbeat(now);
    }

    /// Draws a new position, and records the time.
    pub(super) fn draw_position(&mut self, now: Timestamp) -> u64 {
        self.state.position += 1;
        // Spare followers get it with the next entries. Otherwise they would need a heartbeat.
        self.timing.leader.spare_followers.include_next_time();
        let confirmed = match &self.state.role {
            Role::Leader(leader) => leader.followers.values().map(|follower| follower.confirmed).min(),
            _ => None,
        };
        self.timing.leader.drawn.record(self.state.position, now, confirmed.unwrap_or(self.state.position));
        self.state.position
    }

    pub(super) fn send_heartbeat(&mut self, now: Timestamp) {
        let position = self.draw_position(now);
        self.timing.leader.last_heartbeat = now;
        self.push(Command::SendHeartbeat { position });
    }

    /// Returns the position to send with new entries, and draws a fresh one if the newest is old. Call this
    /// after [`propose`](Self::propose): followers that confirm the position in time need no heartbeat.
    pub fn refresh_position(&mut self, now: Timestamp) -> u64 {
        self.enter("refresh_position");
        let newest = self.timing.leader.drawn.of(self.state.position).unwrap_or(Timestamp::ZERO);
        if matches!(self.state.role, Role::Leader(_))
            && now.since(newest) >= self.config.heartbeat_interval / 2
        {
            self.draw_position(now);
        }
        self.state.position
    }

    /// The time to which the heartbeat that is due can be postponed, if any. It can be if the leader is in use,
    /// and every follower has just confirmed a position that came with entries or reads. An occasional heartbeat
    /// is sent anyway, because only heartbeats carry the state hash.
    fn later_heartbeat(&self, now: Timestamp) -> Option<Timestamp> {
        let Role::Leader(leader) = &self.state.role else { return None };
        let timing = &self.timing.leader;
        let all_confirmed_at =
            leader.followers.keys().map(|id| timing.confirmed_at.get(id).copied()).min().flatten()?;
        let due = all_confirmed_at + self.config.heartbeat_interval;
        let is_in_use = self.quiescence.is_used_since(all_confirmed_at);
        let has_recent_heartbeat = now.since(timing.last_heartbeat) < self.config.election_timeout_max;
        (is_in_use && now < due && has_recent_heartbeat).then_some(due)
    }

    /// Sends a heartbeat if this node is the leader, and returns whether it is. The regular heartbeats keep
    /// their schedule. If the leader was quiescent, they resume.
    pub fn trigger_heartbeat(&mut self, now: Timestamp) -> bool {
        self.enter("trigger_heartbeat");
        let leads = matches!(self.state.role, Role::Leader(_));
        if leads {
            self.wake(now);
            self.send_heartbeat(now);
        }
        leads
    }

    /// Sends a heartbeat if one is due and needed. The leader steps down instead if no quorum has answered
    /// for the longest election timeout (check-quorum, thesis 6.2), or if the watchdog finds no progress
    /// (`watchdog.rs`). It hands over if only its own disk is slow (`slow_disk.rs`).
    pub(super) fn heartbeat_if_due(&mut self, now: Timestamp) {
        if self.timing.leader.heartbeat.is_none_or(|deadline| now < deadline) {
            return;
        }
        self.quiescence_is_over(now);
        let quorum_contact = self.last_quorum_contact(now);
        self.update_watches(now);
        if now.since(quorum_contact) > self.extended(self.config.election_timeout_max) {
            return self.step_down(now, StepDown::NoQuorum);
        }
        if let Some(stall) = self.stalled(now) {
            return self.step_down(now, StepDown::Stalled(stall));
        }
        self.transfer_if_disk_lags(now);
        if let Some(later) = self.later_heartbeat(now) {
            self.timing.leader.heartbeat = Some(later);
            return;
        }
        self.timing.leader.heartbeat = Some(now + self.config.heartbeat_interval);
        self.ask_to_quiesce_if_idle(now, self.state.position + 1);
        self.send_heartbeat(now);
    }

    /// The latest instant at which a quorum certainly still followed this leader. A follower's reply proves this
    /// for the instant at which the leader drew the position that it confirms. The result is never before the
    /// start of this leadership or the end of its last quiescence, because a quiescent leader polls nobody.
    pub(super) fn last_quorum_contact(&self, now: Timestamp) -> Timestamp {
        let me = self.id();
        let confirmed = &self.timing.leader.confirmed_at;
        quorum::committed(self.membership().membership.voters(), now, |id| {
            if *id == me { Some(now) } else { confirmed.get(id).copied() }
        })
        .unwrap_or(Timestamp::ZERO)
        .max(self.timing.leader.began)
        .max(self.quiescence.awake_since)
    }

    /// Handles a report from a replication task. Ignores it if that task has since been replaced.
    pub fn handle_replication_report(&mut self, now: Timestamp, report: ReplicationReport<NID>) {
        self.enter("handle_replication_report");
        let Role::Leader(leader) = &mut self.state.role else { return };
        let Some(follower) = leader.followers.get_mut(&report.target.node_id) else { return };
        if follower.session != report.session {
            return;
        }
        if let Some(higher) = report.higher_vote
            && higher > self.state.vote
            && is_plausible(&higher)
        {
            return self.on_greater_vote(now, higher);
        }
        // Only count a match that this log confirms. A follower cannot have entries that the leader never sent,
        // so a peer that claims them is faulty.
        let matched = report.matched.filter(|matched| self.state.log.holds(matched));
        let catches_up = matched > follower.matched;
        follower.matched = follower.matched.max(matched);
        // Ignore a position that was not drawn yet: no message has carried it.
        let confirmed = if report.confirmed <= self.state.position { report.confirmed } else { 0 };
        follower.confirmed = follower.confirmed.max(confirmed);
        // A new task does not know yet what earlier tasks have learned: the follower needs nothing up to its
        // last match.
        follower.needed = report.needed.max(follower.matched.next_index());
        let transfers = &mut self.timing.leader.transferred_at;
        let target = report.target.node_id;
        if catches_up && transfers.remove(&target).is_some() && follower.matched < self.state.snapshot {
            transfers.insert(target, now);
        }
        if follower.after_snapshot && catches_up {
            // It counts as caught up once its lag is well within the usual retention limit.
            let lag = follower.needed..self.state.applied.next_index().max(follower.needed);
            follower.after_snapshot = self.sizes.weight(lag) > self.config.purge_pin_bytes / 2;
        }
        let is_back = report.reachable && !follower.reachable;
        let is_lost = follower.reachable && !report.reachable;
        follower.reachable = report.reachable;
        if is_lost {
            self.replace_if_needed(now, report.target.node_id);
        }
        if is_back {
            // It has not agreed to quiesce.
            self.wake(now);
        }
        if let Some(at) = self.timing.leader.drawn.of(confirmed) {
            let latest = self.timing.leader.confirmed_at.entry(report.target.node_id).or_insert(at);
            *latest = at.max(*latest);
        }
        if let Some(promised) = report.promised {
            self.record_promise(report.target.node_id, promised);
        }
        self.record_quiescence_reply(now, report.target.node_id, report.promised);
        if catches_up {
            self.record_follower_progress(now, report.target.node_id);
        }
        self.update_catch_up_round(now, report.target.node_id);
        self.advance_leader_commit(now);
        self.stop_replicating_to_removed(now);
        self.begin_answered_change(now);
        self.consider_promotion(now);
        self.confirm_reads();
        self.consider_purge(now);
        self.hand_over_if_preferred(now, report.target.node_id);
        self.send_timeout_now_if_ready();
        self.renew_leadership(now);
    }

    /// The replication tasks that this leader needs, for a driver that stopped them all while [there was nothing
    /// to send](Self::is_at_rest). The old tasks cannot report any more, so the sessions stay the same.
    /// Continue with [`Sender::resume`](crate::Sender::resume) for a follower that was responding, and with
    /// [`Sender::retry`](crate::Sender::retry) for one that was not.
    pub fn replications(&self) -> Vec<ReplicationTarget<NID, N>> {
        let Role::Leader(leader) = &self.state.role else { return Vec::new() };
        let nodes = self.membership().membership.nodes();
        let followers = leader.followers.iter().filter_map(|(id, follower)| {
            Some(super::change::target(*id, nodes.get(id)?, follower.session, self.state.log.last()))
        });
        followers.collect()
    }

    /// Reports that the replication task of `session` has exited without being stopped. If this node is still
    /// the leader and `target` is still a member, the engine starts a new task.
    pub fn handle_replication_ended(&mut self, target: NID, session: u64) {
        self.enter("handle_replication_ended");
        let last = self.state.log.last();
        let membership = self.membership().membership.clone();
        let next_session = self.state.session + 1;
        let Role::Leader(leader) = &mut self.state.role else { return };
        let Some(follower) = leader.followers.get_mut(&target).filter(|follower| follower.session == session)
        else {
            return;
        };
        let Some(member) = membership.nodes().get(&target) else { return };
        follower.session = next_session;
        self.state.session = next_session;
        let start = super::change::target(target, member, next_session, last);
        self.push(Command::RebuildReplications { start: vec![start], stop: vec![session] });
    }

    /// Commits the entries that are durable on a quorum, if the last of them is of this leadership (paper,
    /// 5.4.2: a leader never commits entries of an earlier term by counting them).
    pub(super) fn advance_leader_commit(&mut self, now: Timestamp) {
        let Role::Leader(leader) = &self.state.role else { return };
        if self.state.committed == self.state.log.last() {
            return;
        }
        let own = self.held();
        let end = self.end_on_quorum(leader, own);
        let Some(index) = end.and_then(|end| end.checked_sub(1)) else { return };
        if index < leader.first_own.index {
            return;
        }
        if Some(index) <= self.state.committed.index() {
            // No new commit: the steps after the last one were already taken.
            return;
        }
        self.advance_commit(self.state.log.get(index));
        self.choose_needed_followers();
        self.settle_change(now);
    }

    /// The index before which a quorum has all entries, assuming that this node has those before `own_end`.
    pub(super) fn end_on_quorum(&self, leader: &Leader<NID, N>, own_end: u64) -> Option<u64> {
        let me = self.id();
        quorum::committed(
            self.membership().membership.voters(),
            self.state.log.last().next_index(),
            |voter_id| {
                if *voter_id == me {
                    Some(own_end)
                } else {
                    leader.followers.get(voter_id).map(|follower| follower.matched.next_index())
                }
            },
        )
    }

    /// Ends the leadership. The replication tasks stop. The next leader decides about writes that are not
    /// committed. Waiting reads, membership changes and transfers are answered.
    pub(super) fn give_up_leadership(&mut self) {
        let Role::Leader(leader) = std::mem::replace(&mut self.state.role, Role::Follower) else { return };
        self.timing.leader = LeaderTiming::default();
        self.end_quiescence();
        if let Some(token) = leader.asked.and_then(|asked| asked.token) {
            self.respond(token, Reply::Membership(Err(ChangeRefused::NotLeader { leader: None })));
        }
        if let Some(token) = leader.change {
            self.respond(token, Reply::Membership(Err(ChangeRefused::LeadershipLost)));
        }
        if let Some(Transfer { token: Some(token), timeout_now_sent, .. }) = leader.transfer {
            // A target that was never told to campaign cannot be what ended this leadership, so in that case
            // the transfer has failed.
            let result =
                if timeout_now_sent { Ok(()) } else { Err(TransferRefused::NotLeader { leader: None }) };
            self.respond(token, Reply::Transfer(result));
        }
        let stop = leader.followers.values().map(|follower| follower.session).collect();
        self.push(Command::RebuildReplications { start: Vec::new(), stop });
        self.push(Command::AbandonWrites { since: self.state.committed.next_index() });
        for read in leader.reads {
            self.refuse_read(read.readers, ReadRefused::NotLeader { leader: None });
        }
    }
}
