//! The follower's side of replication: heartbeats, appends, conflicts and acknowledgements.

use std::cmp::Ordering;

use super::state::{Role, WaitingKind};
use super::{Engine, is_plausible};
use crate::promise::Promise;
use crate::{
    AppendHeader, AppendResult, Command, HeartbeatRequest, LogId, LogIdOptionExt, Node, NodeId, RaftEntry,
    Replica, StoreId, StoredMembership, Timestamp, Vote,
};

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Handles a heartbeat. Answers [`Reply::Heartbeat`](crate::Reply::Heartbeat) when the leader's vote is
    /// durable here.
    pub fn handle_heartbeat(&mut self, now: Timestamp, token: u64, request: HeartbeatRequest<NID>) {
        self.enter("handle_heartbeat");
        let sender = Envelope { from: request.from, admitted: request.admitted, to: request.to };
        if !self.accept_leader(now, &sender, request.vote) {
            return self.send_heartbeat_reply(token, request.position, None);
        }
        if let Some(committed) = &request.committed
            && self.state.installing.is_none()
            && !self.matches(committed)
        {
            self.disagree_at(now, committed.index);
            return self.send_heartbeat_reply(token, request.position, None);
        }
        let asked = Promise::decode(request.promise);
        let promised = self.give_promise(now, asked.time());
        // The leader only reports as committed what this node has acknowledged. The commit index does not
        // advance during a snapshot installation, but a later heartbeat repeats the value.
        if self.state.installing.is_none() {
            self.advance_commit(request.committed.filter(|committed| self.state.log.holds(committed)));
        }
        let promised = self.consider_quiescing(now, asked, request.committed, promised);
        self.respond_when_durable(
            self.state.vote_io,
            token,
            WaitingKind::Heartbeat { position: request.position, promised },
        );
    }

    /// Handles an append. Accepts the entries after `header.prev_log_id`, truncates conflicting ones, and
    /// answers [`Reply::Append`](crate::Reply::Append). A match is answered only when the entries and the
    /// vote are durable.
    ///
    /// The driver keeps the entries, and [`Command::AppendInputEntries`] identifies the accepted ones. The whole
    /// message is refused if its entries do not follow `prev_log_id` without a gap, have a greater leader id
    /// than the vote, contain an invalid membership, contradict an entry that is committed here, or reveal a
    /// second leader in one of this log's terms.
    pub fn handle_append<E: RaftEntry<NID, N>>(
        &mut self,
        now: Timestamp,
        token: u64,
        header: AppendHeader<NID>,
        entries: impl Iterator<Item = E> + Clone,
    ) {
        self.enter("handle_append");
        let position = header.position;
        let sender = Envelope::of_append(&header);
        if !self.accepts_envelope(&sender) {
            return self.refuse_append(token, position, AppendResult::Refused);
        }
        if !well_formed(&header, entries.clone()) {
            return self.refuse_append(token, position, AppendResult::Refused);
        }
        if !self.accept_leader(now, &sender, header.vote) {
            return self.refuse_append(token, position, AppendResult::HigherVote);
        }
        let promised = self.give_promise(now, header.promise);
        if self.state.installing.is_some() {
            let promised = self.immediate_promise(promised);
            return self.send_append_reply(token, position, AppendResult::Busy, promised);
        }
        let log = &self.state.log;
        let reveals_second_leader = header.prev_log_id.is_some_and(|prev| log.has_rival_of(&prev))
            || entries.clone().any(|run| log.has_rival_of(&run.log_id()));
        if reveals_second_leader {
            self.quarantine_as_contradicted(now);
            return self.refuse_append(token, position, AppendResult::Refused);
        }
        if let Some(prev) = header.prev_log_id
            && !self.matches(&prev)
        {
            if prev.index < self.state.committed.next_index() {
                return self.refuse_contradiction(now, token, &header, prev.index);
            }
            let hint = self.state.log.conflict_hint(prev);
            return self.respond_when_durable(
                self.state.vote_io,
                token,
                WaitingKind::Conflict { position, hint, promised },
            );
        }
        let matched = entries.clone().last().map(|last| last.last_log_id()).or(header.prev_log_id);
        if let Err(index) = self.take_entries(entries) {
            return self.refuse_contradiction(now, token, &header, index);
        }
        self.settle_election_deadline(now);
        if let Some(matched) = matched {
            // Commit only up to the entries that this message has matched. Later ones may differ from the
            // leader's.
            let upto = header.committed.map(|committed| committed.min(matched));
            self.advance_commit(upto.filter(|upto| self.state.log.holds(upto)));
        }
        let durable = matched.next_index() <= self.state.lane.durable();
        let io = if durable { self.state.vote_io } else { self.state.lane.submitted() };
        self.respond_when_durable(io, token, WaitingKind::Append { position, matched, promised });
    }

    /// Refuses an append whose leader has a different entry at `index` than the one that is committed here. If
    /// the leader has committed its entry too, the two histories have diverged. Otherwise the leader may just
    /// be stale: a snapshot that this node fetched may have been committed under a vote that this node has not
    /// seen (paper, figure 8).
    fn refuse_contradiction(&mut self, now: Timestamp, token: u64, header: &AppendHeader<NID>, index: u64) {
        if index < header.committed.next_index() {
            self.disagree_at(now, index);
        }
        self.refuse_append(token, header.position, AppendResult::Refused);
    }

    /// Handles an append for whose entries the driver has no memory. The message still counts as contact with
    /// the leader. Answers "busy".
    pub fn handle_append_refused_busy(&mut self, now: Timestamp, token: u64, header: AppendHeader<NID>) {
        self.enter("handle_append_refused_busy");
        let sender = Envelope::of_append(&header);
        if !self.accepts_envelope(&sender) {
            return self.refuse_append(token, header.position, AppendResult::Refused);
        }
        if !self.accept_leader(now, &sender, header.vote) {
            return self.refuse_append(token, header.position, AppendResult::HigherVote);
        }
        let promised = self.give_promise(now, header.promise);
        let promised = self.immediate_promise(promised);
        self.send_append_reply(token, header.position, AppendResult::Busy, promised);
    }

    /// Whether a leader's message is meant for this store, and comes from a store that this node's membership
    /// allows.
    ///
    /// A node that is not in a cluster yet also accepts the message, and becomes a member through its entries:
    /// a leader that addresses this store has admitted it. A wiped node has a new store, which no leader knows.
    pub(super) fn accepts_envelope(&mut self, sender: &Envelope<NID>) -> bool {
        self.check_addressee(sender);
        sender.to == self.config.replica.store_id
            && !self.contradicts(&sender.from, sender.admitted)
            && !self.state.quarantined
    }

    /// Follows the leader with this vote, unless the vote is invalid or outdated. Returns whether this node
    /// follows it.
    pub(super) fn accept_leader(&mut self, now: Timestamp, sender: &Envelope<NID>, vote: Vote<NID>) -> bool {
        if !vote.committed
            || vote.node_id != sender.from.node_id
            || vote.node_id == self.id()
            || !is_plausible(&vote)
            || !self.accepts_envelope(sender)
        {
            return false;
        }
        // A fetched snapshot can contain entries of a later term than this node's vote.
        if self.state.committed.is_some_and(|committed| vote.term < committed.leader_id.term) {
            return false;
        }
        match vote.partial_cmp(&self.state.vote) {
            // This cancels any pre-vote that this node has started against the leader.
            Some(Ordering::Equal) => self.state.role = Role::Follower,
            Some(Ordering::Greater) => {
                self.become_follower(now);
                self.save_vote(vote);
            }
            // Both votes are committed, in one term, for different nodes.
            None => {
                self.on_second_leader(now);
                return false;
            }
            _ => return false,
        }
        self.timing.leader_contact = Some(now);
        self.timing.preferred = None;
        self.state.quiescent = false;
        self.state.leader_forgotten = false;
        // A leader sends only to members, so this node may have been admitted again.
        self.state.removed = false;
        self.state.forgotten_by = Box::default();
        self.update_watches(now);
        self.timing.election = None;
        if self.is_voter() {
            self.timing.arm_first_election(&self.config, now);
        }
        true
    }

    /// Whether this log has the entry `log_id`, or has purged it.
    pub(super) fn matches(&self, log_id: &LogId<NID>) -> bool {
        // Purged entries were committed, so every leader has them (paper, 5.4.3). The log id of the last
        // purged one is still compared, so that nothing is appended after a different entry.
        self.state.log.may_have_purged(log_id) || self.state.log.holds(log_id)
    }

    /// Skips the entries that the log has, truncates conflicting ones, and appends the rest. If they
    /// contradict a committed entry, changes nothing and returns its index.
    fn take_entries<E: RaftEntry<NID, N>>(
        &mut self,
        entries: impl Iterator<Item = E> + Clone,
    ) -> Result<(), u64> {
        let held_runs = entries.clone().take_while(|run| self.matching_prefix(run) == run.count());
        let whole = held_runs.count();
        let mut new = entries.skip(whole);
        let Some(first) = new.next() else { return Ok(()) };
        let mut skipped = self.matching_prefix(&first);
        let since = first.log_id().index + skipped;
        if since < self.state.log.last().next_index() {
            if since < self.state.committed.next_index() {
                return Err(since);
            }
            self.truncate(since);
        }
        let mut last = first.log_id();
        let mut count = 0;
        let mut bytes = 0u64;
        for run in std::iter::once(first).chain(new) {
            last = run.last_log_id();
            let added = run.count() - std::mem::take(&mut skipped);
            self.state.log.extend(last, added);
            count += added;
            // If the log already has part of the run, assume that all of its entries have the same size.
            let share = u128::from(run.size()) * u128::from(added) / u128::from(run.count());
            bytes = bytes.saturating_add(u64::try_from(share).unwrap_or(u64::MAX));
            if let Some(membership) = run.membership() {
                self.state.memberships.push(StoredMembership::new(last, membership.clone()));
            }
        }
        self.update_was_member();
        self.sizes.append(count, bytes);
        let io = self.state.lane.submit(last.index + 1);
        self.push(Command::AppendInputEntries { io, first: since, last });
        Ok(())
    }

    /// How many of the first entries of `run` this log already has.
    fn matching_prefix(&self, run: &impl RaftEntry<NID, N>) -> u64 {
        self.state.log.matching(run.log_id(), run.count())
    }

    /// Drops the log from `since` on, including any memberships in that range.
    pub(super) fn truncate(&mut self, since: u64) {
        debug_assert!(matches!(self.state.role, Role::Follower), "only a follower truncates");
        self.state.log.truncate(since);
        self.sizes.truncate(since);
        self.state.lane.truncate(since);
        self.forget_corruption_outside(0, since);
        let memberships = &mut self.state.memberships;
        let stay = memberships.partition_point(|stored| stored.log_id.next_index() <= since).max(1);
        memberships.truncate(stay);
        let io = self.state.lane.submit(since);
        self.push(Command::TruncateLog { io, since });
    }
}

/// The sender of a leader's message, and the store for which the message is meant.
pub(super) struct Envelope<NID> {
    pub(super) from: Replica<NID>,
    pub(super) admitted: Option<LogId<NID>>,
    pub(super) to: StoreId,
}

impl<NID: Copy> Envelope<NID> {
    fn of_append(header: &AppendHeader<NID>) -> Self {
        Self { from: header.from, admitted: header.admitted, to: header.to }
    }
}

/// Whether the entries follow `prev_log_id` without a gap, their leader ids neither decrease nor exceed the
/// vote's, and their memberships are valid.
fn well_formed<NID: NodeId, N: Node, E: RaftEntry<NID, N>>(
    header: &AppendHeader<NID>,
    entries: impl Iterator<Item = E>,
) -> bool {
    let mut prev = header.prev_log_id;
    for entry in entries {
        let log_id = entry.log_id();
        if log_id.index != prev.next_index() || prev.is_some_and(|prev| log_id.leader_id < prev.leader_id) {
            return false;
        }
        if entry.membership().is_some_and(|membership| membership.validate().is_err()) {
            return false;
        }
        prev = Some(entry.last_log_id());
    }
    prev.is_none_or(|last| last.leader_id <= header.vote.leader_id())
}
