//! `Engine`: the Raft protocol of one node.

mod append;
mod apply;
mod awaited;
mod candidate_behind;
mod change;
#[cfg_attr(not(debug_assertions), path = "check_off.rs")]
mod check;
mod corruption;
mod draw_times;
mod election;
mod headers;
mod history;
mod leader;
mod lease;
mod lifecycle;
mod promise;
mod quarantine;
mod quiescence;
mod reads;
mod renewal;
mod replies;
mod sign_of_life;
mod slow_disk;
mod snapshot;
mod space;
mod spare_followers;
mod starvation;
mod state;
mod timing;
mod transfer;
mod watchdog;

#[cfg(test)]
mod tests;

pub use leader::{NotProposed, Proposed};
pub use quarantine::Misfit;
pub use state::RestartState;
use state::{Role, State};
use timing::Timing;
pub use watchdog::{Stall, StepDown};

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::Hash;

use crate::log_sizes::LogSizes;
use crate::{Command, EngineConfig, LogId, LogIdOptionExt, Node, NodeId, StoredMembership, Timestamp, Vote};

/// The Raft protocol of one node. It only computes: it has no clock and no I/O, and its random numbers come
/// from its seed.
///
/// Methods are of four kinds.
///
/// - *Getters* ([`role`](Engine::role), [`vote`](Engine::vote), [`committed`](Engine::committed), …) change
///   nothing.
/// - *Events*, `handle_*`: peers' messages and replies, I/O completions, and
///   [`handle_deadline`](Engine::handle_deadline).
/// - *Requests*: [`initialize`](Engine::initialize), [`propose`](Engine::propose),
///   [`change_membership`](Engine::change_membership),
///   [`force_membership_change`](Engine::force_membership_change), [`raise_version`](Engine::raise_version),
///   [`raise_agreed_version`](Engine::raise_agreed_version),
///   [`set_token_required`](Engine::set_token_required), [`transfer_leader`](Engine::transfer_leader),
///   [`read_index`](Engine::read_index), [`read_lease`](Engine::read_lease),
///   [`await_applied`](Engine::await_applied), [`forget_leader`](Engine::forget_leader),
///   [`trigger_elect`](Engine::trigger_elect), [`trigger_heartbeat`](Engine::trigger_heartbeat),
///   [`trigger_snapshot`](Engine::trigger_snapshot).
/// - [`next_deadline`](Engine::next_deadline) and [`take_commands`](Engine::take_commands).
///
/// A driver repeats these steps. It waits until something arrives or the next deadline comes, and reads its
/// clock. It calls the method for what has happened. Then it carries out the commands that
/// [`take_commands`](Engine::take_commands) returns, each lane in order ([`Command`]). There is no tick. The
/// same calls with the same seed give the same commands. [`guide::driving`](crate::guide::driving) explains
/// all of this.
///
/// A call that expects an answer has a token, a number that the caller chooses. The engine answers each token
/// with exactly one [`Command::Respond`], immediately or later, unless the node stops first.
#[derive(Clone, Debug)]
pub struct Engine<NID: NodeId, N: Node> {
    config: EngineConfig<NID>,
    state: State<NID, N>,
    timing: Timing<NID>,
    /// Decides when snapshots are built and how long a purge waits. Not part of `State`: whether two states
    /// are equal must not depend on how the entries were divided into appends.
    sizes: LogSizes,
    commands: Vec<Command<NID, N>>,
    /// The leader's side of quiescence.
    quiescence: quiescence::Quiescence<NID>,
    /// See [`Engine::avoid_as_leaders`].
    avoided: BTreeSet<NID>,
    /// Remembers earlier values, with which the invariants are checked if debug assertions are on.
    checker: check::Checker<NID>,
}

/// The greatest term and the greatest index. Only a corrupt message or a faulty peer can exceed it, and the
/// engine rejects such values so that its arithmetic never overflows. With a new term every nanosecond, it
/// would take about 290 years to get here.
const NUMBER_MAX: u64 = u64::MAX >> 1;

/// Whether a peer's vote could come from an election, whose terms range from 1 to `NUMBER_MAX`.
fn is_plausible<NID>(vote: &Vote<NID>) -> bool {
    (1..=NUMBER_MAX).contains(&vote.term)
}

/// The current role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerState {
    /// Receives the log and does not vote, because it is in no voter set. Also a node that is not in a
    /// cluster yet.
    Learner,
    /// A voter that follows a leader, or waits for one.
    Follower,
    /// Asks whether it would get votes.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
}

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// This node's current role.
    pub fn role(&self) -> ServerState {
        match &self.state.role {
            Role::Leader(_) => ServerState::Leader,
            Role::PreCandidate(_) => ServerState::PreCandidate,
            Role::Candidate(_) => ServerState::Candidate,
            Role::Follower if self.is_voter() => ServerState::Follower,
            Role::Follower => ServerState::Learner,
        }
    }

    /// Whether this node leads. This is faster than [`role`](Engine::role), which also finds out whether a
    /// follower votes.
    pub fn is_leader(&self) -> bool {
        matches!(self.state.role, Role::Leader(_))
    }

    /// This node's vote, which may not be durable yet.
    pub fn vote(&self) -> Vote<NID> {
        self.state.vote
    }

    /// The leader, if this node knows it.
    pub fn leader(&self) -> Option<NID> {
        match self.state.role {
            Role::Leader(_) => Some(self.id()),
            Role::Follower if self.state.leader_forgotten => None,
            // A node that has stepped down still has the committed vote for itself.
            Role::Follower if self.state.vote.committed && self.state.vote.node_id != self.id() => {
                Some(self.state.vote.node_id)
            }
            _ => None,
        }
    }

    /// Whether this node belongs to a cluster, that is, whether its log or snapshot contains a membership.
    pub fn is_initialized(&self) -> bool {
        !self.membership().membership.is_empty()
    }

    /// The effective membership, committed or not.
    pub fn membership(&self) -> &StoredMembership<NID, N> {
        self.state.membership()
    }

    /// The last committed membership, if it is known, and all later ones.
    pub fn memberships(&self) -> &[StoredMembership<NID, N>] {
        &self.state.memberships
    }

    /// The last entry of the log, durable or not.
    pub fn last_log_id(&self) -> Option<LogId<NID>> {
        self.state.log.last()
    }

    /// The last entry known to be durable here.
    pub fn flushed(&self) -> Option<LogId<NID>> {
        let durable = self.state.lane.durable().min(self.last_log_id().next_index());
        durable.checked_sub(1).and_then(|index| self.state.log.get(index))
    }

    /// The last entry known to be committed.
    pub fn committed(&self) -> Option<LogId<NID>> {
        self.state.committed
    }

    /// The last entry known to be applied here.
    pub fn applied(&self) -> Option<LogId<NID>> {
        self.state.applied
    }

    /// The last entry that was handed to the state machine to be applied.
    pub fn apply_ordered(&self) -> Option<LogId<NID>> {
        self.state.apply_ordered
    }

    /// The last entry that the durable snapshot covers.
    pub fn snapshot(&self) -> Option<LogId<NID>> {
        self.state.snapshot
    }

    /// The approximate size of the log in bytes. It is exact until a truncation or a purge splits a run of
    /// entries of which only the total size is known, such as the entries found at startup.
    pub fn log_bytes(&self) -> u64 {
        self.log_bytes_from(0)
    }

    /// Like [`log_bytes`](Self::log_bytes), for the entries from index `first` on.
    pub fn log_bytes_from(&self, first: u64) -> u64 {
        self.sizes.weight(first..u64::MAX)
    }

    /// The last entry dropped from the front of the log.
    pub fn purged(&self) -> Option<LogId<NID>> {
        self.state.log.purged()
    }

    /// The log id at `index`, if the log has this entry or it is the last purged one.
    pub fn log_id_at(&self, index: u64) -> Option<LogId<NID>> {
        self.state.log.get(index)
    }

    /// What this leader knows of each follower: the last entry that is durable there, and whether it answers.
    /// Empty if this node does not lead.
    pub fn followers(&self) -> impl Iterator<Item = (NID, Option<LogId<NID>>, bool)> {
        let followers = match &self.state.role {
            Role::Leader(leader) => Some(&leader.followers),
            _ => None,
        };
        followers.into_iter().flatten().map(|(id, follower)| (*id, follower.matched, follower.reachable))
    }

    /// The protocol's state without clocks, deadlines and random numbers. The exhaustive search compares and
    /// hashes it, and lets any deadline fire at any time.
    ///
    /// Counters whose absolute value does not matter are normalized. Log writes are counted from the last
    /// durable one. A non-leader's position is omitted, because its next positions will go to new replication
    /// tasks. Engines with equal states behave the same from then on.
    pub fn protocol_state(&self) -> impl Clone + Eq + Hash + Debug + use<NID, N> {
        self.state.renumbered()
    }

    /// When to call [`handle_deadline`](Engine::handle_deadline) next; `None` if the engine waits for no
    /// deadline.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let of_role =
            if self.is_leader() { self.timing.leader.next_deadline() } else { self.timing.election };
        Timestamp::earliest([of_role, self.timing.snapshot])
    }

    /// The commands since the last call, in order.
    pub fn take_commands(&mut self) -> Vec<Command<NID, N>> {
        let mut commands = Vec::new();
        self.take_commands_into(&mut commands);
        commands
    }

    /// Whether there are commands to take.
    pub fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Like [`take_commands`](Engine::take_commands), but reuses the memory of the given vector.
    ///
    /// # Panics
    /// If `commands` is not empty.
    pub fn take_commands_into(&mut self, commands: &mut Vec<Command<NID, N>>) {
        assert!(
            commands.is_empty(),
            "carry out the commands, and empty the vector, before you take the next ones"
        );
        self.check_commands();
        std::mem::swap(&mut self.commands, commands);
    }

    /// Frees unused memory, for a driver that will not call the engine for a long time.
    ///
    /// # Panics
    /// If there are commands that were not taken.
    pub fn shrink(&mut self) {
        self.enter("shrink");
        assert!(self.commands.is_empty(), "take the commands first");
        self.commands = Vec::new();
        let state = &mut self.state;
        state.waiting_replies.shrink_to_fit();
        state.confirmed_reads.shrink_to_fit();
        state.memberships.shrink_to_fit();
        state.log.shrink();
        self.timing.leader.drawn.shrink();
        self.sizes.shrink();
    }

    /// Does whatever is due at `now`, if anything. A leader sends a heartbeat, or steps down if no quorum
    /// responds. It also times out transfers, voter liveness checks and replication to removed nodes, and sends
    /// [spare followers](Engine::replicates_to_all) the entries that they lack. Any other voter starts a
    /// pre-vote or a campaign. Any node may request a snapshot.
    pub fn handle_deadline(&mut self, now: Timestamp) {
        self.enter("handle_deadline");
        self.quiesce_or_wake(now);
        if self.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        self.snapshot_if_due(now);
        match self.state.role {
            Role::Leader(_) => {
                self.expire_transfer(now);
                self.expire_asked_change(now);
                self.expire_leaving(now);
                self.replicate_to_spare_if_due(now);
                self.heartbeat_if_due(now);
            }
            _ if self.timing.election.is_some_and(|deadline| deadline <= now) => self.seek_election(now),
            _ => {}
        }
    }

    /// The driver reports that write `io` of the log lane, and all writes before it, are durable.
    ///
    /// # Panics
    /// If write `io` was never emitted.
    pub fn handle_log_flushed(&mut self, now: Timestamp, io: u64) {
        self.enter("handle_log_flushed");
        #[expect(deprecated, reason = "drivers may still rely on it")]
        let unawaited = cfg!(debug_assertions) && !self.awaits_flush();
        let commands_before = self.commands.len();
        self.state.lane.flushed_through(io);
        self.release_replies();
        match self.state.role {
            Role::Candidate(_) => self.ask_for_votes(now),
            Role::Leader(_) => self.advance_leader_commit(now),
            Role::Follower | Role::PreCandidate(_) => {}
        }
        self.schedule_apply();
        self.renew_leadership(now);
        debug_assert!(
            !unawaited || self.commands.len() == commands_before,
            "`awaits_flush` was false, but the flush of write {io} has ordered commands"
        );
    }

    /// The entry that admitted this node's store to the cluster, according to its own log; `None` if this
    /// node is not a member.
    ///
    /// If only an uncommitted membership excludes this node, it is still a member, and may have to lead. Its
    /// messages must then carry this entry, or a follower whose log has an earlier store for this node would
    /// refuse them.
    pub fn admitted(&self) -> Option<LogId<NID>> {
        let me = &self.config.replica;
        let known = self.state.memberships.iter().rev().find(|stored| stored.membership.knows(me))?;
        known.membership.nodes().get(&me.node_id).map(|me| me.admitted)
    }

    fn id(&self) -> NID {
        self.config.replica.node_id
    }

    /// Whether this node may campaign. It must be a voter, with its current store, in the effective membership
    /// or in an earlier one that a truncation could bring back. If only an uncommitted membership excludes a
    /// voter, the cluster may need its log (thesis 4.2.2). A removed or quarantined node may not campaign.
    fn is_voter(&self) -> bool {
        !self.state.removed
            && !self.state.quarantined
            && self.state.memberships.iter().any(|stored| self.votes_in(stored))
    }

    /// Whether this node, with its current store, is a voter in `stored`.
    fn votes_in(&self, stored: &StoredMembership<NID, N>) -> bool {
        stored.membership.is_voter(&self.id()) && stored.membership.knows(&self.config.replica)
    }

    /// Whether this node is the only voter, which is elected without asking anyone.
    fn is_lone_voter(&self) -> bool {
        matches!(self.membership().membership.voters(), [voters] if voters.len() == 1 && voters.contains(&self.id()))
    }

    /// Whether this node knows that it was removed from its cluster: either the committed membership does not
    /// contain it with its store although an earlier one did, or a member has reported the removal. A new node
    /// that has not yet received the membership that admits it does not count as removed.
    pub fn is_removed(&self) -> bool {
        let stored = self.membership();
        let excludes = self.state.was_member
            && self.state.memberships.len() == 1
            && stored.log_id <= self.state.committed
            && !stored.membership.knows(&self.config.replica);
        self.state.removed || excludes
    }

    /// Updates the election deadline after the membership may have changed: every voter that does not lead
    /// has one, and no other node.
    fn settle_election_deadline(&mut self, now: Timestamp) {
        if !self.is_voter() {
            self.timing.election = None;
        } else if self.timing.election.is_none() && !matches!(self.state.role, Role::Leader(_)) {
            self.timing.arm_first_election(&self.config, now);
        }
    }

    fn push(&mut self, command: Command<NID, N>) {
        self.commands.push(command);
    }

    /// Remembers whether a membership has ever named this node with its store.
    fn update_was_member(&mut self) {
        let me = &self.config.replica;
        if !self.state.was_member {
            self.state.was_member = self.state.memberships.iter().any(|stored| stored.membership.knows(me));
        }
    }
}
