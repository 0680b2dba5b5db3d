//! A node of a [`World`](super::World): an engine, and all that it needs. `arrivals` handles messages from
//! others, `execute` the commands of the engine, `machine` the work of the state machine.

mod arrivals;
mod execute;
mod machine;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_engine::{
    ChangePrecondition, Engine, EngineConfig, LogId, LogIdOptionExt, MembershipChange, ReadIndexRequest,
    Replica, RestartState, ServerState, SnapshotMeta, StoreId, Timestamp, Vote,
};

use super::canon::fingerprint;
use super::disk::{Disk, Image};
use super::entry::{Address, Entry, Members, Payload};
use super::message::{Envelope, Message, Stamp, place};
use super::settings::Settings;
use super::task::Task;

/// A snapshot: all entries that were applied up to its last one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// Its description.
    pub meta: SnapshotMeta<u64, Address>,
    /// Its content.
    pub content: Vec<Arc<Entry>>,
}

/// Work of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum MachineWork {
    Apply(Vec<Arc<Entry>>),
    Build,
    Install(Snapshot),
}

/// Who gets the answer to a call of the engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Caller {
    Peer(u64, Stamp),
    Candidate(u64, Vote<u64>),
    Leader(u64),
    /// A read, with the number of entries that were known to be committed when it began.
    Read(String, u64),
    /// A follower that has asked for a read index, with the number of its request.
    Reader(u64, u64),
    Transfer,
    Change,
    Initialize,
}

/// The volatile state of a node, which a crash loses.
#[derive(Clone, Debug)]
struct Running {
    engine: Engine<u64, Address>,
    tasks: BTreeMap<u64, Task>,
    work: VecDeque<MachineWork>,
    callers: BTreeMap<u64, Caller>,
    /// The writes that were proposed here and have no answer yet.
    writes: BTreeMap<u64, Arc<Entry>>,
    /// For each leader, the last append that arrived in the order of its stream.
    streams: BTreeMap<u64, Stamp>,
    /// The reads that wait for the leader's read index, by the number of the request.
    questions: BTreeMap<u64, (String, u64)>,
    /// The number of read index requests so far.
    asked: u64,
    /// What the engine has told the replication tasks to send in this turn.
    replicate: Option<Replicate>,
    /// The last known state of the engine. Each change from it is written to the notes.
    seen: NotedState,
    /// The membership in force, and the one before if the last step has changed it.
    in_force: Arc<Members>,
    was_in_force: Option<Arc<Members>>,
}

/// What the replication tasks are to send: a heartbeat, if there is a position, and all new entries.
#[derive(Clone, Copy, Debug, Default)]
struct Replicate {
    heartbeat: Option<u64>,
}

/// No node sends more read index requests than this between two starts.
const ASKED_MAX: u64 = 1_000_000;
/// How long followers rest if the leader asks them to.
const REST: Duration = Duration::from_secs(120);

/// A node.
#[derive(Clone, Debug)]
pub struct Node {
    /// The id.
    pub id: u64,
    pub(super) store_id: StoreId,
    settings: Settings,
    pub(super) disk: Disk,
    /// The current snapshot, which is durable.
    pub(super) snapshot: Option<Snapshot>,
    /// The state in memory: all applied entries from index 0 on.
    pub(super) machine: Vec<Arc<Entry>>,
    /// The number of starts.
    pub(super) life: u64,
    /// The time of its own clock.
    pub(super) now: Timestamp,
    running: Option<Running>,
    /// The entries and the snapshot that belong to the present call.
    hand: Vec<Arc<Entry>>,
    content: Vec<Arc<Entry>>,
    pub(super) out: Vec<Envelope>,
    /// The hash of all that a search compares, if it was needed since the last change.
    fingerprint: OnceLock<u64>,
}

/// The part of the state whose changes are written to the notes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct NotedState {
    role: Option<ServerState>,
    vote: Vote<u64>,
    leader: Option<u64>,
    committed: Option<LogId<u64>>,
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        let running = match (&self.running, &other.running) {
            (Some(a), Some(b)) => {
                a.engine.protocol_state() == b.engine.protocol_state()
                    && (&a.tasks, &a.work, &a.callers, &a.writes, &a.streams)
                        == (&b.tasks, &b.work, &b.callers, &b.writes, &b.streams)
                    && (&a.questions, a.asked) == (&b.questions, b.asked)
            }
            (a, b) => a.is_none() && b.is_none(),
        };
        running
            && (self.id, self.store_id, self.life) == (other.id, other.store_id, other.life)
            && (&self.disk, &self.snapshot, &self.machine) == (&other.disk, &other.snapshot, &other.machine)
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.id, self.store_id, self.life, &self.disk, &self.snapshot, &self.machine).hash(state);
        if let Some(running) = &self.running {
            running.engine.protocol_state().hash(state);
            let Running { tasks, work, callers, writes, streams, questions, asked, .. } = running;
            (tasks, work, callers, writes, streams, questions, asked).hash(state);
        }
    }
}

impl Node {
    /// A node that does not run, with a store that has this content.
    pub(super) fn holding(
        id: u64,
        store_id: StoreId,
        now: Timestamp,
        settings: Settings,
        image: Image,
    ) -> Self {
        Self {
            id,
            store_id,
            settings,
            disk: Disk::holding(image),
            snapshot: None,
            machine: Vec::new(),
            life: 0,
            now,
            running: None,
            hand: Vec::new(),
            content: Vec::new(),
            out: Vec::new(),
            fingerprint: OnceLock::new(),
        }
    }

    /// Call this before the node changes.
    pub(super) fn touch(&mut self) {
        self.fingerprint.take();
    }

    /// A hash that is the same for equal nodes.
    pub fn fingerprint(&self) -> u64 {
        *self.fingerprint.get_or_init(|| fingerprint(self))
    }

    /// The memberships that may have decided the last step: the one in force, and the one before if it has
    /// changed.
    pub(super) fn decided_by(&self) -> impl Iterator<Item = &Members> {
        let running = self.running.iter();
        running.flat_map(|running| [Some(&*running.in_force), running.was_in_force.as_deref()]).flatten()
    }

    /// The node's id with its store id.
    pub fn replica(&self) -> Replica<u64> {
        Replica { node_id: self.id, store_id: self.store_id }
    }

    /// The engine, if the node runs.
    pub fn engine(&self) -> Option<&Engine<u64, Address>> {
        self.running.as_ref().map(|running| &running.engine)
    }

    /// The replication tasks, by follower.
    pub fn tasks(&self) -> impl Iterator<Item = (u64, &Task)> {
        self.running.iter().flat_map(|running| running.tasks.iter().map(|(id, task)| (*id, task)))
    }

    /// The numbers of the read index requests that wait for the leader's answer.
    pub(super) fn questions(&self) -> impl Iterator<Item = u64> {
        self.running.iter().flat_map(|running| running.questions.keys().copied())
    }

    /// The number of calls of the engine that have no answer yet.
    pub fn unanswered(&self) -> usize {
        self.running.as_ref().map_or(0, |running| running.callers.len())
    }

    /// The time of its clock.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The log store.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// All applied entries, from index 0 on.
    pub fn machine(&self) -> &[Arc<Entry>] {
        &self.machine
    }

    /// The current snapshot.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// The work that the state machine has yet to do, as text.
    pub fn work(&self) -> Vec<String> {
        let work = self.running.iter().flat_map(|running| &running.work);
        work.map(|work| match work {
            MachineWork::Apply(entries) => {
                format!("apply up to {}", place(entries.last().map(|entry| entry.log_id)))
            }
            MachineWork::Build => "build a snapshot".to_owned(),
            MachineWork::Install(snapshot) => {
                format!("install the snapshot up to {}", place(snapshot.meta.last_log_id))
            }
        })
        .collect()
    }

    /// Whether this entry would survive a crash.
    pub fn is_durable(&self, log_id: LogId<u64>) -> bool {
        let covered = self.snapshot.as_ref().map(|snapshot| snapshot.meta.last_log_id.next_index());
        covered.is_some_and(|end| log_id.index < end)
            || self.disk.durable.entries.get(&log_id.index).is_some_and(|entry| entry.log_id == log_id)
    }

    /// Starts the engine with what the store has.
    pub(super) fn start(&mut self) {
        self.life += 1;
        self.machine = self.snapshot.as_ref().map(|snapshot| snapshot.content.clone()).unwrap_or_default();
        let meta = self.snapshot.as_ref().map(|snapshot| snapshot.meta.clone());
        let found = RestartState {
            applied: meta.as_ref().and_then(|meta| meta.last_log_id),
            snapshot: meta,
            ..self.disk.durable.found()
        };
        let config: EngineConfig<u64> = self.settings.engine(self.replica(), self.life);
        let mut engine = Engine::new(config, self.now, found).expect("a sound configuration");
        engine.allow_rest(self.settings.rest.then_some(REST));
        let seen = seen(&engine);
        let in_force = Arc::new(engine.membership().membership.clone());
        self.running = Some(Running {
            engine,
            tasks: BTreeMap::new(),
            work: VecDeque::new(),
            callers: BTreeMap::new(),
            writes: BTreeMap::new(),
            streams: BTreeMap::new(),
            questions: BTreeMap::new(),
            asked: self.life * ASKED_MAX,
            was_in_force: None,
            in_force,
            replicate: None,
            seen,
        });
    }

    /// Loses everything in memory, and all unflushed writes but the `kept` oldest.
    pub(super) fn crash(&mut self, kept: usize) {
        self.disk.crash(kept);
        if self.settings.forgetful {
            self.disk.forget_vote();
        }
        self.running = None;
        self.machine.clear();
    }

    fn caller(&mut self, caller: Caller) -> u64 {
        // Use the smallest free number. Otherwise the number of earlier calls would count when worlds are
        // compared.
        let callers = &mut self.running().callers;
        let token = (1..).find(|token| !callers.contains_key(token)).expect("there are enough numbers");
        callers.insert(token, caller);
        token
    }

    fn running(&mut self) -> &mut Running {
        self.running.as_mut().expect("a node that runs")
    }

    /// Calls the engine of a running node.
    pub(super) fn with<T>(&mut self, call: impl FnOnce(&mut Engine<u64, Address>, Timestamp) -> T) -> T {
        let now = self.now;
        call(&mut self.running().engine, now)
    }

    pub(super) fn initialize(&mut self, nodes: &BTreeMap<u64, (StoreId, Address)>) {
        let token = self.caller(Caller::Initialize);
        self.with(|engine, now| engine.initialize(now, token, nodes.clone()));
    }

    /// Proposes writes. Returns the log id of the last one, or why they were refused.
    pub(super) fn propose(&mut self, texts: &[String]) -> Result<LogId<u64>, String> {
        let bytes = texts.iter().map(|text| text.len().max(1) as u64).sum();
        let proposed = match self.with(|engine, _| engine.propose(texts.len() as u64, bytes)) {
            Ok(proposed) => proposed,
            Err(refused) => return Err(format!("{refused:?}")),
        };
        let entries = texts.iter().zip(proposed.first_index..).map(|(text, index)| {
            let log_id = LogId { leader_id: proposed.leader_id, index };
            Arc::new(Entry { log_id, payload: Payload::Write(text.clone()) })
        });
        self.hand = entries.collect();
        let hand = self.hand.clone();
        self.running().writes.extend(hand.into_iter().map(|entry| (entry.log_id.index, entry)));
        Ok(self.hand.last().expect("at least one").log_id)
    }

    /// Begins a linearizable read. `floor` entries are known to be committed. A follower asks its leader.
    pub(super) fn read(&mut self, name: String, floor: u64) {
        let id = self.id;
        let running = self.running();
        if let Some(leader) = running.engine.leader().filter(|leader| *leader != id) {
            running.asked += 1;
            let number = running.asked;
            running.questions.insert(number, (name, floor));
            let message = Message::ReadIndex(number, ReadIndexRequest { from: self.replica() });
            return self.out.push(Envelope::new(id, leader, message));
        }
        let token = self.caller(Caller::Read(name, floor));
        self.with(|engine, now| engine.read_index(now, vec![token]));
    }

    /// Begins a lease read.
    pub(super) fn read_lease(&mut self, name: String, floor: u64) {
        let token = self.caller(Caller::Read(name, floor));
        self.with(|engine, now| engine.read_lease(now, vec![token]));
    }

    pub(super) fn transfer(&mut self, to: Option<u64>) {
        let token = self.caller(Caller::Transfer);
        self.with(|engine, now| engine.transfer_leader(now, token, to));
    }

    pub(super) fn change(
        &mut self,
        change: &MembershipChange<u64, Address>,
        preconditions: &[ChangePrecondition<u64>],
        force: bool,
    ) {
        let token = self.caller(Caller::Change);
        self.with(|engine, now| match force {
            true => engine.force_membership_change(now, token, change, preconditions),
            false => engine.change_membership(now, token, change, preconditions),
        });
    }

    pub(super) fn flush(&mut self, count: usize) {
        let io = self.disk.flush(count);
        self.with(|engine, now| engine.handle_log_flushed(now, io));
    }

    /// The next deadline of the engine or of a replication task.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let running = self.running.as_ref()?;
        let tasks = running.tasks.values().filter_map(Task::next_deadline);
        tasks.chain(running.engine.next_deadline()).min()
    }

    /// Handles the deadlines that have passed.
    pub(super) fn expire(&mut self) {
        let now = self.now;
        let running = self.running();
        let mut reports = Vec::new();
        for task in running.tasks.values_mut() {
            task.expire(now);
            reports.push(task.report());
        }
        for report in reports {
            running.engine.handle_replication_report(now, report);
        }
        running.engine.handle_deadline(now);
    }

    /// Ends the pauses of the task for `to`. Returns whether there were any.
    pub(super) fn end_pause(&mut self, to: u64) -> bool {
        let task = self.running().tasks.get_mut(&to).filter(|task| task.has_pause());
        task.map(Task::end_pauses).is_some()
    }

    /// Whether the state machine has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.running.as_ref().is_none_or(|running| running.work.is_empty())
    }

    /// Gives up all messages under way to `to`.
    pub(super) fn lose_everything(&mut self, to: u64) -> bool {
        let now = self.now;
        let running = self.running();
        let Some(task) = running.tasks.get_mut(&to) else { return false };
        task.lose_everything(now);
        let report = task.report();
        running.engine.handle_replication_report(now, report);
        true
    }
}

fn seen(engine: &Engine<u64, Address>) -> NotedState {
    NotedState {
        role: Some(engine.role()),
        vote: engine.vote(),
        leader: engine.leader(),
        committed: engine.committed(),
    }
}
