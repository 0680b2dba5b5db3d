//! Transfer of leadership (thesis 3.10): the leader waits until the target has the whole log, and tells it to
//! campaign. If the target does not take over in time, the leader continues.

use std::collections::BTreeSet;

use super::Engine;
use super::state::{Role, Transfer};
use crate::{
    Command, LogIdOptionExt, Node, NodeId, Reply, TimeoutNowReply, TimeoutNowRequest, Timestamp,
    TransferRefused,
};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Whether the driver must keep proposals in its queue, because leadership is being handed over. This
    /// takes at most the shortest election timeout. Reads and heartbeats continue.
    pub fn holds_proposals(&self) -> bool {
        matches!(&self.state.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// Sets the nodes that should not become the leader, for example because nobody can connect to them.
    /// Initially there are none. This node does not hand over to them because of their priority, and
    /// [`transfer_leader`](Self::transfer_leader) chooses one only if no other voter responds. They can still be
    /// elected, or given as an explicit target.
    ///
    /// It is enough to call this before `transfer_leader`, and before a report from a node that this one
    /// [`prefers`](Self::prefers).
    pub fn avoid_as_leaders(&mut self, nodes: BTreeSet<NID>) {
        self.enter("avoid_as_leaders");
        self.avoided = nodes;
    }

    /// Transfers leadership to the voter `to`. If it is `None`, the target is the most up-to-date voter that is
    /// responding, with [avoided](Self::avoid_as_leaders) ones last. Answers [`Reply::Transfer`], with `Ok` once
    /// this node is no longer the leader.
    ///
    /// The leader waits until the target has the whole log. Then it tells the target to campaign, without a
    /// pre-vote. If this node still leads after the shortest election timeout, it takes proposals again, and
    /// the answer is [`TransferRefused::TimedOut`].
    pub fn transfer_leader(&mut self, now: Timestamp, token: u64, to: Option<NID>) {
        self.enter("transfer_leader");
        let target = self.transfer_target(to);
        let Role::Leader(leader) = &self.state.role else {
            let leader = self.leader();
            return self.respond(token, Reply::Transfer(Err(TransferRefused::NotLeader { leader })));
        };
        if let Some(Transfer { to, .. }) = leader.transfer {
            return self.respond(token, Reply::Transfer(Err(TransferRefused::InProgress { to })));
        }
        let Some(to) = target else {
            return self.respond(token, Reply::Transfer(Err(TransferRefused::NoTarget)));
        };
        self.begin_transfer(now, Some(token), to);
    }

    /// Begins a transfer. None may be under way.
    pub(super) fn begin_transfer(&mut self, now: Timestamp, token: Option<u64>, to: NID) {
        let Role::Leader(leader) = &mut self.state.role else { return };
        leader.transfer = Some(Transfer { to, token, timeout_now_sent: false });
        self.timing.leader.transfer = Some(now + self.config.election_timeout_min);
        self.timing.leader.spare_followers.include_now(now);
        self.send_timeout_now_if_ready();
    }

    /// The `wanted` voter, or else the most up-to-date one, preferring those that are not avoided. It must be
    /// reachable.
    pub(super) fn transfer_target(&self, wanted: Option<NID>) -> Option<NID> {
        let Role::Leader(leader) = &self.state.role else { return None };
        let membership = &self.membership().membership;
        let candidates = leader
            .followers
            .iter()
            .filter(|(id, _)| membership.is_voter(id) && wanted.is_none_or(|wanted| wanted == **id))
            .filter(|(_, follower)| follower.reachable);
        candidates
            .max_by_key(|(id, follower)| (!self.avoided.contains(*id), follower.matched.next_index()))
            .map(|(id, _)| *id)
    }

    /// Tells the target to campaign, once, when it has the whole log.
    pub(super) fn send_timeout_now_if_ready(&mut self) {
        let last_log_id = self.state.log.last();
        let Role::Leader(leader) = &mut self.state.role else { return };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent) else {
            return;
        };
        let to = transfer.to;
        if leader.followers.get(&to).is_none_or(|follower| follower.matched != last_log_id) {
            return;
        }
        let membership = self.state.memberships.last().map(|stored| &stored.membership);
        // A target that was removed meanwhile is not told. Then the transfer ends at its deadline.
        let Some(member) = membership.and_then(|membership| membership.nodes().get(&to)) else { return };
        let node = member.node.clone();
        transfer.timeout_now_sent = true;
        leader.released = true;
        let request = TimeoutNowRequest {
            from: self.config.replica,
            admitted: self.admitted(),
            vote: self.state.vote,
            last_log_id,
        };
        self.push(Command::SendTimeoutNow { to, node, request });
    }

    /// Ends the transfer if the target took too long. This node continues to lead. If the target is still
    /// elected later, this node learns of it as of any other election.
    pub(super) fn expire_transfer(&mut self, now: Timestamp) {
        if self.timing.leader.transfer.is_none_or(|deadline| now < deadline) {
            return;
        }
        self.timing.leader.transfer = None;
        let Role::Leader(leader) = &mut self.state.role else { return };
        if let Some(Transfer { to, token: Some(token), .. }) = leader.transfer.take() {
            self.respond(token, Reply::Transfer(Err(TransferRefused::TimedOut { to })));
        }
    }

    /// Handles a leader's request to take over. This node campaigns immediately if it follows exactly this
    /// leader and its log is as up to date as the leader's, despite its promise to that leader. Answers
    /// [`Reply::TimeoutNow`].
    pub fn handle_timeout_now(&mut self, now: Timestamp, token: u64, request: TimeoutNowRequest<NID>) {
        self.enter("handle_timeout_now");
        let follows = request.vote == self.state.vote
            && request.vote.committed
            && request.vote.node_id == request.from.node_id
            && request.vote.node_id != self.id()
            && !self.contradicts(&request.from, request.admitted)
            && !matches!(self.state.role, Role::Leader(_) | Role::Candidate(_));
        let is_up_to_date = self.state.log.last() >= request.last_log_id && !self.cannot_apply();
        let accepted = follows && self.is_voter() && is_up_to_date;
        let reply = TimeoutNowReply { from: self.config.replica, vote: self.state.vote, accepted };
        self.respond(token, Reply::TimeoutNow(reply));
        if accepted {
            // The leader to which this node gave its promise wants this campaign.
            self.waive_promise();
            self.campaign(now, Some(request.vote));
        }
    }
}
