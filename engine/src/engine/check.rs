//! The invariants of one node, checked after every call if debug assertions are on.
//!
//! Every method that changes the engine begins with [`Engine::enter`]. It checks the state that the previous
//! call left behind, and panics with that call's name if an invariant is broken. [`Engine::take_commands`]
//! runs the same checks. Without debug assertions, none of this is compiled.
//!
//! A check takes the same time however long the log and the queues are. Values that a call may change are
//! compared with those of the previous check. Followers and waiting replies are checked a few at a time, round
//! robin. All followers are checked only when the set of followers has changed.

mod leader;

use std::collections::VecDeque;

use super::Engine;
use super::state::Role;
use crate::{Command, LogId, LogIdOptionExt, Node, NodeId, Vote};

/// How many entries of a queue, and how many followers, are checked at a time.
const CHECKED_AT_A_TIME: usize = 8;

/// What is remembered from one check to the next. Not part of the protocol's state.
#[derive(Clone, Debug)]
pub(super) struct Checker<NID> {
    /// The call whose result is checked next.
    call: &'static str,
    seen: Option<LastCheck<NID>>,
    /// How many of the commands that wait to be taken were checked already.
    commands: usize,
    /// The number of the last write that was emitted.
    io: u64,
    /// Where the round-robin checks continue.
    queue_turn: usize,
    follower_turn: Option<NID>,
}

impl<NID> Default for Checker<NID> {
    fn default() -> Self {
        Self { call: "new", seen: None, commands: 0, io: 0, queue_turn: 0, follower_turn: None }
    }
}

/// The state at the last check: values that must never decrease, and what decides how others may change.
#[derive(Clone, Debug)]
struct LastCheck<NID> {
    vote: Vote<NID>,
    committed: Option<LogId<NID>>,
    apply_ordered: Option<LogId<NID>>,
    applied: Option<LogId<NID>>,
    snapshot: Option<LogId<NID>>,
    purged: Option<LogId<NID>>,
    last: Option<LogId<NID>>,
    durable: u64,
    /// Position, session, greatest term seen, writes submitted, writes flushed.
    counters: [u64; 5],
    leads: bool,
    installs: bool,
    followers: SameFollowers<NID>,
}

/// The log id of the membership, the newest session, and the number of followers. If these three are
/// unchanged, so are the followers.
type SameFollowers<NID> = (Option<LogId<NID>>, u64, usize);

/// An assertion whose message names the call that broke it.
macro_rules! holds {
    ($call:expr, $condition:expr, $($words:tt)+) => {
        assert!($condition, "broken by `{}`: {}", $call, format_args!($($words)+))
    };
}
use holds;

impl<NID: NodeId, N: Node> Engine<NID, N> {
    /// Begins a call by checking the state that the previous call left behind.
    ///
    /// # Panics
    /// If that call has broken an invariant. The message has the values.
    pub(super) fn enter(&mut self, call: &'static str) {
        self.check();
        self.checker.call = call;
    }

    fn check(&mut self) {
        let mut checker = std::mem::take(&mut self.checker);
        checker.check(self);
        self.checker = checker;
    }

    /// Checks the state before the commands are taken.
    ///
    /// # Panics
    /// As [`enter`](Self::enter).
    pub(super) fn check_commands(&mut self) {
        self.check();
        self.checker.commands = 0;
    }
}

impl<NID: NodeId> Checker<NID> {
    fn check<N: Node>(&mut self, engine: &Engine<NID, N>) {
        self.check_commands(&engine.commands);
        self.check_log(engine);
        self.check_timers(engine);
        self.check_promise(engine);
        self.check_queues(engine);
        if let Some(before) = &self.seen {
            self.check_against_last(before, engine);
        }
        let followers = match &engine.state.role {
            Role::Leader(leader) => self.check_leader(engine, leader),
            Role::Candidate(candidate) => {
                let vote = engine.state.vote;
                holds!(self.call, !vote.committed && vote.node_id == engine.id(), "campaigns under {vote}");
                let durable = engine.state.lane.flushed() >= engine.state.vote_io;
                holds!(self.call, durable || !candidate.asked, "asks for a vote that is not durable here");
                let ordered = candidate.deposes.is_none_or(|deposed| deposed.committed && deposed < vote);
                holds!(self.call, ordered, "deposes {:?} by {vote}", candidate.deposes);
                Default::default()
            }
            Role::PreCandidate(pre) => {
                let vote = engine.state.vote;
                holds!(self.call, pre.vote > vote, "would ask for {} under {vote}", pre.vote);
                Default::default()
            }
            Role::Follower => Default::default(),
        };
        self.remember(engine, followers);
    }

    /// Writes must be numbered in the order of their commands, without a gap.
    fn check_commands<N: Node>(&mut self, commands: &[Command<NID, N>]) {
        for command in &commands[self.commands..] {
            if let Some(io) = command.io() {
                holds!(self.call, io == self.io + 1, "write {io} is ordered after write {}", self.io);
                self.io = io;
            }
        }
        self.commands = commands.len();
    }

    /// `applied <= apply_ordered <= min(committed, durable)`, all within the log, and
    /// `purged <= snapshot <= apply_ordered`.
    fn check_log<N: Node>(&self, engine: &Engine<NID, N>) {
        let call = self.call;
        let state = &engine.state;
        let end = state.log.last().next_index();
        let durable = state.lane.durable();
        holds!(
            call,
            state.committed.next_index() <= end,
            "{:?} committed, of {end} entries",
            state.committed
        );
        holds!(call, durable <= end, "{durable} entries durable of {end}");
        let ordered = state.apply_ordered;
        holds!(call, state.applied <= ordered, "{:?} applied, ordered {ordered:?}", state.applied);
        holds!(
            call,
            ordered <= state.committed,
            "{ordered:?} to be applied, committed {:?}",
            state.committed
        );
        holds!(call, ordered.next_index() <= durable, "{ordered:?} to be applied, {durable} entries durable");
        let purged = state.log.purged();
        let snapshot = state.snapshot;
        holds!(call, purged <= snapshot, "{purged:?} purged, the durable snapshot covers {snapshot:?}");
        holds!(call, snapshot <= ordered, "the snapshot covers {snapshot:?}, to be applied was {ordered:?}");
        holds!(call, state.vote_io <= state.lane.submitted(), "the vote's write was never ordered");
        holds!(
            call,
            state.vote.term <= state.seen_term,
            "this node's term is greater than the greatest seen"
        );
        holds!(
            call,
            self.io == state.lane.submitted(),
            "{} writes ordered, not {}",
            self.io,
            state.lane.submitted()
        );

        let stated = state.membership().log_id;
        holds!(
            call,
            stated <= state.log.last().max(snapshot),
            "the membership of {stated:?} is not in the log"
        );
        if let [.., before, _] = &state.memberships[..] {
            holds!(
                call,
                before.log_id < stated,
                "the membership of {stated:?} after that of {:?}",
                before.log_id
            );
        }
    }

    /// There must be a deadline for each thing that waits, and no other deadline.
    fn check_timers<N: Node>(&self, engine: &Engine<NID, N>) {
        let timing = &engine.timing;
        let (leads, transfers, asks) = match &engine.state.role {
            Role::Leader(leader) => (true, leader.transfer.is_some(), leader.asked.is_some()),
            _ => (false, false, false),
        };
        let heartbeat = timing.leader.heartbeat;
        holds!(self.call, heartbeat.is_some() == leads, "leads: {leads}, next heartbeat: {heartbeat:?}");
        holds!(
            self.call,
            timing.leader.transfer.is_some() == transfers,
            "hands over: {transfers}, deadline: {:?}",
            timing.leader.transfer
        );
        holds!(
            self.call,
            timing.leader.asked.is_some() == asks,
            "asks voters: {asks}, deadline: {:?}",
            timing.leader.asked
        );
        let leaving = &timing.leader.leaving;
        holds!(
            self.call,
            leads || leaving.is_empty(),
            "does not lead, but waits for removed nodes: {leaving:?}"
        );
        holds!(
            self.call,
            leads || !engine.is_voter() || timing.election.is_some(),
            "a voter that does not lead has no election deadline"
        );
    }

    /// A node that has given a promise to a leader must neither campaign nor lead.
    fn check_promise<N: Node>(&self, engine: &Engine<NID, N>) {
        let state = &engine.state;
        if !state.promised {
            return;
        }
        let follows = matches!(state.role, Role::Follower);
        holds!(self.call, follows, "campaigns or leads with a promise to another given under {}", state.vote);
        holds!(self.call, engine.timing.promise_end.is_some(), "a promise without an end");
    }

    /// Waiting answers and reads must be in order, and must not wait for something that has already happened.
    fn check_queues<N: Node>(&mut self, engine: &Engine<NID, N>) {
        let call = self.call;
        let state = &engine.state;
        self.queue_turn += CHECKED_AT_A_TIME;
        let replies = &state.waiting_replies;
        let flushed = state.lane.flushed();
        let late = replies.front().is_some_and(|first| first.io <= flushed);
        holds!(call, !late, "an answer waits for a write that is durable");
        let turn = self.queue_turn;
        holds!(
            call,
            ascends(replies, turn, |reply| reply.io),
            "answers wait out of their order: {replies:?}"
        );
        let reads = &state.confirmed_reads;
        let late = reads.front().is_some_and(|first| first.log_id.index < state.applied.next_index());
        holds!(call, !late, "a read waits for an entry that is applied");
        holds!(
            call,
            ascends(reads, turn, |read| read.log_id.index),
            "reads wait out of their order: {reads:?}"
        );
    }

    /// Compares with the state before the call.
    fn check_against_last<N: Node>(&self, before: &LastCheck<NID>, engine: &Engine<NID, N>) {
        let call = self.call;
        let state = &engine.state;
        let grew = state.vote >= before.vote;
        holds!(call, grew, "the vote went from {} to {}", before.vote, state.vote);
        for (name, then, now) in [
            ("committed", before.committed, state.committed),
            ("ordered to be applied", before.apply_ordered, state.apply_ordered),
            ("applied", before.applied, state.applied),
            ("snapshot", before.snapshot, state.snapshot),
            ("purged", before.purged, state.log.purged()),
        ] {
            holds!(
                call,
                then <= now && then.next_index() <= now.next_index(),
                "{name} fell from {then:?} to {now:?}"
            );
        }
        let counters = counters(engine);
        let grew = before.counters.iter().zip(&counters).all(|(then, now)| then <= now);
        holds!(call, grew, "a counter fell, of {:?} to {counters:?}", before.counters);
        // State machine safety (paper, figure 3) needs this: a committed entry stays in the log until it is
        // purged.
        if let Some(committed) = before.committed {
            let there = committed.index < state.log.purged().next_index() || state.log.holds(&committed);
            holds!(call, there, "{committed} was committed, but the log no longer has it");
        }
        let kept = before.durable.min(before.committed.next_index());
        let durable = state.lane.durable();
        holds!(call, durable >= kept, "{kept} committed entries were durable, {durable} are");
        if before.installs && state.installing.is_some() {
            let moved = state.log.last() != before.last || state.committed != before.committed;
            holds!(call, !moved, "the log or the commit changed while a snapshot is being installed");
        }
        if before.leads && matches!(state.role, Role::Leader(_)) && before.vote == state.vote {
            // Leader append-only (paper, figure 3).
            holds!(call, before.last <= state.log.last(), "a leader's log fell to {:?}", state.log.last());
            let is_own =
                state.committed.is_some_and(|committed| committed.leader_id == state.vote.leader_id());
            let is_legal = state.committed == before.committed || is_own;
            holds!(call, is_legal, "{:?} committed by counting an earlier leader's entry", state.committed);
        }
    }

    fn remember<N: Node>(&mut self, engine: &Engine<NID, N>, followers: SameFollowers<NID>) {
        let state = &engine.state;
        self.seen = Some(LastCheck {
            vote: state.vote,
            committed: state.committed,
            apply_ordered: state.apply_ordered,
            applied: state.applied,
            snapshot: state.snapshot,
            purged: state.log.purged(),
            last: state.log.last(),
            durable: state.lane.durable(),
            counters: counters(engine),
            leads: matches!(state.role, Role::Leader(_)),
            installs: state.installing.is_some(),
            followers,
        });
    }
}

fn counters<NID: NodeId, N: Node>(engine: &Engine<NID, N>) -> [u64; 5] {
    let state = &engine.state;
    [state.position, state.session, state.seen_term, state.lane.submitted(), state.lane.flushed()]
}

/// Whether a few neighbouring items of the queue are in order. `turn` decides which ones.
fn ascends<T, K: PartialOrd>(queue: &VecDeque<T>, turn: usize, key: impl Fn(&T) -> K) -> bool {
    let Some(pairs) = queue.len().checked_sub(1).filter(|pairs| *pairs > 0) else { return true };
    let begin = turn % pairs;
    (begin..pairs.min(begin + CHECKED_AT_A_TIME)).all(|i| key(&queue[i]) <= key(&queue[i + 1]))
}
