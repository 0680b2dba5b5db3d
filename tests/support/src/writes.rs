//! A model of the groups that a client or a node writes to: their sessions, their slots, and what goes wrong on the way.
//!
//! Each [`Call`] has a unique command, and a script that says what happens to each of its attempts. A test passes every
//! attempt to [`Groups::handle`], and every result to [`Groups::finish`]. [`Groups::check`] then fails unless:
//!
//! - No command took effect twice, and no sequence number was used for two commands.
//! - A command that was reported as applied took effect, and its caller got the right reply.
//! - A command that was reported as having no effect never took effect, not even after its call had returned.
//! - No session was used in another group, after a recovery, or after its lifetime.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::seeds::Situations;

/// How long a group keeps an idle session.
pub const SESSION_LIFETIME: Duration = Duration::from_secs(3_600);

/// The situations that every test of this model must reach.
pub const SITUATIONS: [&str; 12] = [
    "a retry gets the reply of an earlier attempt",
    "a delayed attempt takes effect after its call has ended",
    "a delayed attempt is superseded",
    "the session of a cancelled call is reused",
    "a session ends while its write is in doubt",
    "a write continues in a new session",
    "a write that was in doubt follows its slot",
    "a group is recovered while a write is in doubt",
    "reported: applied",
    "reported: applied without a reply",
    "reported: no effect",
    "reported: unknown",
];

/// What happens to one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The group decides, and the caller gets the answer.
    Serve,
    /// The same, but something else happens first.
    ServeAfter(Event),
    /// A node refuses the attempt without proposing it.
    Refuse(Refusal),
    /// The caller does not learn what became of the attempt.
    Obscure(Fate, Silence),
}

/// A change in the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The slot moves to the next group.
    Move,
    /// The slot is frozen for the next two writes.
    Freeze,
    /// All sessions are evicted.
    EvictSessions,
    /// All sessions forget their replies.
    DropReplies,
    /// All delayed attempts arrive.
    DeliverDelayed,
    /// A recovery gives the cluster and its groups new ids.
    Recover,
}

/// Why a node does not propose an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It knows no leader.
    NoLeader,
    /// Its plan names another group. That says nothing about earlier attempts.
    Misrouted,
    /// The leader is overloaded.
    Overloaded,
    /// Every node would refuse it.
    Invalid,
    /// It does not support sessions.
    NoSessions,
}

/// What really becomes of an obscured attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It never reaches the group.
    Lost,
    /// It reaches the group now.
    Delivered,
    /// It reaches the group later, possibly after its call has ended.
    Delayed,
}

/// What the caller gets instead of the group's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// The node says that the outcome is unknown.
    Admitted,
    /// A proxy responds with an error.
    Proxy,
    /// Something other than a member responds with a success.
    Impostor,
    /// The stream is reset.
    Reset,
    /// No response ever comes.
    Hang,
}

impl Step {
    /// Every possible step.
    pub fn all() -> Vec<Self> {
        use Event::*;
        use Refusal::*;
        let mut steps = vec![Self::Serve];
        steps.extend(
            [Move, Freeze, EvictSessions, DropReplies, DeliverDelayed, Recover].map(Self::ServeAfter),
        );
        steps.extend([NoLeader, Misrouted, Overloaded, Invalid, NoSessions].map(Self::Refuse));
        for fate in [Fate::Lost, Fate::Delivered, Fate::Delayed] {
            for silence in
                [Silence::Admitted, Silence::Proxy, Silence::Impostor, Silence::Reset, Silence::Hang]
            {
                steps.push(Self::Obscure(fate, silence));
            }
        }
        steps
    }

    /// Every sequence of two steps. The second meets each state that a call can be in: with or without an attempt in
    /// doubt, and with each fate of that attempt.
    pub fn all_pairs() -> Vec<[Self; 2]> {
        let steps = Self::all();
        let mut pairs = Vec::new();
        for first in &steps {
            for second in &steps {
                pairs.push([*first, *second]);
            }
        }
        pairs
    }

    /// Whether no earlier session can be used after this step.
    pub fn ends_sessions(self) -> bool {
        matches!(self, Self::ServeAfter(Event::EvictSessions | Event::Recover))
    }

    /// Whether a write in a session must succeed in spite of this step, if it has enough time.
    pub fn is_transient(self) -> bool {
        match self {
            Self::Serve => true,
            Self::ServeAfter(event) => matches!(event, Event::Move | Event::Freeze | Event::DeliverDelayed),
            Self::Refuse(refusal) => matches!(refusal, Refusal::NoLeader | Refusal::Misrouted),
            Self::Obscure(_, silence) => silence != Silence::Hang,
        }
    }
}

/// One write, as its caller makes it.
#[derive(Clone, Debug)]
pub struct Call {
    /// The slot of its key.
    pub slot: u16,
    /// What happens to its first attempts. Later ones are served.
    pub script: VecDeque<Step>,
    /// Its timeout.
    pub within: Duration,
    /// When the caller drops it, if it does.
    pub cancelled_after: Option<Duration>,
    /// The only group that may get it, if the caller names one.
    pub named_group: Option<u64>,
    /// The caller has seen this [generation](Groups::generation), so no earlier one may get the write.
    pub least_generation: u64,
}

impl Call {
    /// A call that has plenty of time and is not cancelled.
    pub fn patient(slot: u16, script: &[Step]) -> Self {
        Self {
            slot,
            script: script.iter().copied().collect(),
            within: Duration::from_secs(5),
            cancelled_after: None,
            named_group: None,
            least_generation: 0,
        }
    }

    /// Draws a call for one of `slots`. The timeouts lie on both sides of the limits that decide about a retry.
    pub fn draw(rng: &mut SmallRng, slots: &[u16]) -> Self {
        let steps = Step::all();
        let mut call = Self::patient(*slots.choose(rng).unwrap(), &[]);
        for _ in 0..rng.random_range(0..6) {
            call.script.push_back(*steps.choose(rng).unwrap());
        }
        call.within = Duration::from_millis(*[10, 60, 150, 400, 1_200, 3_000, 5_000].choose(rng).unwrap());
        if rng.random_ratio(1, 4) {
            call.cancelled_after =
                Some(Duration::from_millis(*[0, 5, 30, 70, 200, 700].choose(rng).unwrap()));
        }
        call
    }
}

/// Draws a pause between calls, on both sides of the times for which callers and groups remember things.
pub fn draw_pause(rng: &mut SmallRng) -> Duration {
    Duration::from_secs(*[0, 0, 0, 1, 11, 61, 1_790, 1_810, 3_610].choose(rng).unwrap())
}

/// One attempt, as it arrives at a node.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// The command, from [`Groups::begin`].
    pub command: u64,
    /// The group that it is addressed to.
    pub group: u64,
    /// The generation that it is addressed to, if it names one.
    pub generation: Option<u64>,
    /// Its place in a session, if it has one.
    pub numbered: Option<Numbered>,
}

/// A session and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Numbered {
    /// The id, from [`Groups::open_session`].
    pub session: u64,
    /// The sequence number.
    pub sequence: u64,
}

/// What a group makes of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The command has taken effect, now or earlier, with this reply.
    Applied(u64),
    /// It took effect earlier, and the reply is gone.
    ReplyDropped,
    /// The group does not serve the slot. In a session, this holds for all attempts with the same number.
    Moved,
    /// The session is gone, or has had a later write.
    SessionOver,
}

/// What the caller gets for an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// The group's own answer.
    Decided(Decision),
    /// A node's refusal.
    Refused(Refusal),
    /// A refusal, because the attempt names a generation that a recovery has replaced.
    Outdated,
    /// Nothing useful.
    Obscured(Silence),
}

/// What a call has told its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The command took effect, with this reply.
    Applied(u64),
    /// The command took effect.
    AppliedWithoutReply,
    /// The command has not taken effect, and never will.
    NoEffect,
    /// The outcome is unknown.
    Unknown,
    /// Nothing, because the caller dropped it.
    Cancelled,
}

#[derive(Debug)]
struct Session {
    group: u64,
    generation: u64,
    is_evicted: bool,
    has_outlived: bool,
    /// The latest sequence number that the group has decided, and its decision.
    last: Option<(u64, Decision)>,
}

#[derive(Debug)]
struct Record {
    call: Call,
    attempts: Vec<(Attempt, Step)>,
    /// One reply for each time that the command took effect.
    replies: Vec<u64>,
    report: Option<Report>,
}

impl Record {
    fn was_in_doubt(&self) -> bool {
        self.attempts.iter().any(|(_, step)| matches!(step, Step::Obscure(..)))
    }
}

/// The groups, and everything that has happened to each call.
pub struct Groups {
    numbers: Vec<u64>,
    owners: BTreeMap<u16, u64>,
    /// For each frozen slot, how many more writes are refused.
    frozen: BTreeMap<u16, u32>,
    generation: u64,
    sessions: Vec<Session>,
    /// The command that has used each sequence number.
    commands: BTreeMap<Numbered, u64>,
    delayed: Vec<Attempt>,
    /// Indexed by command.
    records: Vec<Record>,
    last_reply: u64,
    /// Attempts arrive in the tasks of a server, where a panic would only reset a connection.
    violations: Vec<String>,
    situations: Situations,
}

impl Groups {
    /// Creates the groups with these `numbers`, and deals out the `slots` among them.
    pub fn new(numbers: &[u64], slots: &[u16], situations: &Situations) -> Self {
        Self {
            numbers: numbers.to_vec(),
            owners: slots.iter().copied().zip(numbers.iter().copied().cycle()).collect(),
            frozen: BTreeMap::new(),
            generation: 1,
            sessions: Vec::new(),
            commands: BTreeMap::new(),
            delayed: Vec::new(),
            records: Vec::new(),
            last_reply: 0,
            violations: Vec::new(),
            situations: situations.clone(),
        }
    }

    /// The group of each slot.
    pub fn owners(&self) -> &BTreeMap<u16, u64> {
        &self.owners
    }

    /// Stands for the ids of the cluster and its groups. It starts at 1, and rises with each recovery.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// How many sessions have been opened.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Opens a session in `group`, and returns its id.
    pub fn open_session(&mut self, group: u64) -> u64 {
        let generation = self.generation;
        self.sessions.push(Session { group, generation, is_evicted: false, has_outlived: false, last: None });
        self.sessions.len() as u64 - 1
    }

    /// Notes that no call has run for this long.
    pub fn note_pause(&mut self, pause: Duration) {
        if pause >= SESSION_LIFETIME {
            for session in &mut self.sessions {
                session.has_outlived = true;
            }
        }
    }

    /// Registers a call, and returns its command.
    pub fn begin(&mut self, call: Call) -> u64 {
        self.records.push(Record { call, attempts: Vec::new(), replies: Vec::new(), report: None });
        self.records.len() as u64 - 1
    }

    /// Records what the call of `command` has reported.
    pub fn finish(&mut self, command: u64, report: Report) {
        self.records[command as usize].report = Some(report);
    }

    /// Whether some attempt of `command` was obscured.
    pub fn was_in_doubt(&self, command: u64) -> bool {
        self.records[command as usize].was_in_doubt()
    }

    /// Whether some attempt of `command` has arrived without a session.
    pub fn was_sent_without_session(&self, command: u64) -> bool {
        self.records[command as usize].attempts.iter().any(|(attempt, _)| attempt.numbered.is_none())
    }

    /// Takes the next step in the script of the attempt's call.
    pub fn handle(&mut self, attempt: Attempt) -> Response {
        self.check_address(attempt);
        if attempt.generation.is_some_and(|generation| generation != self.generation) {
            return Response::Outdated;
        }
        self.check_session(attempt);
        let record = &mut self.records[attempt.command as usize];
        let step = record.call.script.pop_front().unwrap_or(Step::Serve);
        record.attempts.push((attempt, step));
        match step {
            Step::Serve => Response::Decided(self.decide(attempt)),
            Step::ServeAfter(event) => {
                self.cause(event, attempt.command);
                if event == Event::Recover {
                    Response::Outdated
                } else {
                    Response::Decided(self.decide(attempt))
                }
            }
            Step::Refuse(refusal) => Response::Refused(refusal),
            Step::Obscure(fate, silence) => {
                match fate {
                    Fate::Lost => {}
                    Fate::Delivered => _ = self.decide(attempt),
                    Fate::Delayed => self.delayed.push(attempt),
                }
                Response::Obscured(silence)
            }
        }
    }

    fn check_address(&mut self, attempt: Attempt) {
        let call = &self.records[attempt.command as usize].call;
        if call.named_group.is_some_and(|named| named != attempt.group) {
            self.violations.push(format!("{attempt:?} went to a group that its caller did not name"));
        }
        if attempt.generation.is_some_and(|generation| generation < call.least_generation) {
            self.violations.push(format!("{attempt:?} went to a group that its caller knows to be replaced"));
        }
    }

    fn check_session(&mut self, attempt: Attempt) {
        let Some(numbered) = attempt.numbered else { return };
        let session = &self.sessions[numbered.session as usize];
        if session.group != attempt.group || session.generation != self.generation || session.has_outlived {
            self.violations.push(format!("{attempt:?} must not use {session:?}"));
        }
        if numbered.sequence == 0 {
            self.violations.push(format!("{attempt:?} has the sequence number that opens a session"));
        }
        let first_user = *self.commands.entry(numbered).or_insert(attempt.command);
        if first_user != attempt.command {
            self.violations.push(format!("{attempt:?} reuses the sequence number of command {first_user}"));
        }
        let previous = Numbered { sequence: numbered.sequence.saturating_sub(1), ..numbered };
        if let Some(previous_user) = self.commands.get(&previous)
            && self.records[*previous_user as usize].report == Some(Report::Cancelled)
        {
            self.situations.reach("the session of a cancelled call is reused");
        }
    }

    fn cause(&mut self, event: Event, command: u64) {
        let slot = self.records[command as usize].call.slot;
        match event {
            Event::Move => {
                let position = self.numbers.iter().position(|group| *group == self.owners[&slot]).unwrap();
                self.owners.insert(slot, self.numbers[(position + 1) % self.numbers.len()]);
            }
            // Without a second group, no move can begin.
            Event::Freeze if self.numbers.len() == 1 => {}
            Event::Freeze => _ = self.frozen.insert(slot, 2),
            Event::EvictSessions => {
                for session in &mut self.sessions {
                    session.is_evicted = true;
                }
            }
            Event::DropReplies => {
                for session in &mut self.sessions {
                    if let Some((_, decision @ Decision::Applied(_))) = &mut session.last {
                        *decision = Decision::ReplyDropped;
                    }
                }
            }
            Event::DeliverDelayed => self.deliver_delayed(),
            Event::Recover => {
                self.generation += 1;
                self.delayed.clear();
                if self.was_in_doubt(command) {
                    self.situations.reach("a group is recovered while a write is in doubt");
                }
            }
        }
    }

    /// Lets all delayed attempts reach their groups.
    pub fn deliver_delayed(&mut self) {
        for attempt in std::mem::take(&mut self.delayed) {
            self.decide(attempt);
        }
    }

    /// The group consults the session before the slot, and the session remembers a refusal like a reply.
    fn decide(&mut self, attempt: Attempt) -> Decision {
        let Some(numbered) = attempt.numbered else { return self.execute(attempt) };
        let session = &self.sessions[numbered.session as usize];
        if session.is_evicted {
            let record = &self.records[attempt.command as usize];
            if record.report.is_none() && record.was_in_doubt() {
                self.situations.reach("a session ends while its write is in doubt");
            }
            return Decision::SessionOver;
        }
        match session.last {
            Some((sequence, _)) if sequence > numbered.sequence => {
                self.situations.reach("a delayed attempt is superseded");
                Decision::SessionOver
            }
            Some((sequence, decision)) if sequence == numbered.sequence => {
                if matches!(decision, Decision::Applied(_)) {
                    self.situations.reach("a retry gets the reply of an earlier attempt");
                }
                decision
            }
            _ => {
                let decision = self.execute(attempt);
                self.sessions[numbered.session as usize].last = Some((numbered.sequence, decision));
                decision
            }
        }
    }

    fn execute(&mut self, attempt: Attempt) -> Decision {
        let record = &mut self.records[attempt.command as usize];
        if self.owners[&record.call.slot] != attempt.group {
            return Decision::Moved;
        }
        if let Some(refusals @ 1..) = self.frozen.get_mut(&record.call.slot) {
            *refusals -= 1;
            return Decision::Moved;
        }
        self.last_reply += 1;
        record.replies.push(self.last_reply);
        if record.report.is_some() {
            self.situations.reach("a delayed attempt takes effect after its call has ended");
        }
        for (earlier, step) in &record.attempts {
            if earlier.group != attempt.group && matches!(step, Step::Obscure(..)) {
                self.situations.reach("a write that was in doubt follows its slot");
            }
            if earlier.group == attempt.group && *step == Step::ServeAfter(Event::EvictSessions) {
                self.situations.reach("a write continues in a new session");
            }
        }
        Decision::Applied(self.last_reply)
    }

    /// Delivers the remaining attempts, and panics unless the rules of this module hold. All calls must have finished.
    pub fn check(&mut self) {
        self.deliver_delayed();
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
        for record in &self.records {
            assert!(record.replies.len() <= 1, "a command took effect twice: {record:#?}");
            let (situation, is_true) = match record.report.expect("a call has not finished") {
                Report::Applied(reply) => ("reported: applied", record.replies == [reply]),
                Report::AppliedWithoutReply => {
                    ("reported: applied without a reply", record.replies.len() == 1)
                }
                Report::NoEffect => ("reported: no effect", record.replies.is_empty()),
                Report::Unknown => ("reported: unknown", true),
                Report::Cancelled => continue,
            };
            assert!(is_true, "a call reported the wrong outcome: {record:#?}");
            self.situations.reach(situation);
        }
    }
}
