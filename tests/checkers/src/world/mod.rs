//! A world: some real engines with their real `Progress` values, each with a store, a state machine and a
//! clock, and the messages under way between them. There is no I/O: nothing happens without a [`Step`], and
//! no step waits for anything.
//!
//! Scripts drive a world command by command ([`crate::script`]), and a search drives it through all possible
//! steps. When two worlds are compared, clocks and deadlines do not count, because any deadline may expire at
//! any time ([`Step::Fire`]).
//!
//! # Layout
//!
//! - [`Node`]: an engine, and what carries out its commands. [`Task`]: replicates to one follower. [`Disk`]:
//!   the log store.
//! - [`Message`], [`Envelope`]: the messages under way. [`Entry`]: the log entries.
//! - [`History`], [`Invariant`]: the rules that are checked after every step.

mod canon;
mod disk;
mod entry;
mod invariants;
mod message;
mod node;
mod settings;
mod step;
mod task;
mod time;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_engine::{
    ChangePrecondition, LeaderId, LogId, MembershipChange, NewNode, StoreId, Timestamp, Vote,
};

pub use canon::Live;
pub use disk::{Disk, Image, Write};
pub use entry::{Address, Entry, Members, Payload};
pub use invariants::{Broken, Goal, History, Invariant};
pub use message::{Envelope, KINDS, Message, Stamp, place};
pub use node::{Node, Snapshot};
pub use settings::Settings;
pub use step::Step;
pub use task::{RETRY_AFTER, RPC_TIMEOUT, SNAPSHOT_TIMEOUT, Task};

/// The nodes, the messages under way, and the history.
///
/// A clone shares all parts that do not change later, because a search keeps millions of worlds.
#[derive(Clone, Debug)]
pub struct World {
    settings: Settings,
    nodes: BTreeMap<u64, Arc<Node>>,
    network: Vec<Arc<Envelope>>,
    /// The number of messages that were ever sent.
    sent: u64,
    /// For each link, the latest message that has arrived, by its number.
    arrived: BTreeMap<(u64, u64), u64>,
    history: Arc<History>,
}

/// The most deadlines of a node that may expire while its clock is advanced once.
const DEADLINES_MAX: usize = 10_000;

/// The initial time of all clocks.
const START: Timestamp = Timestamp::from_nanos(1_000_000_000);

/// Returns a node for changing: copies it if another world shares it, and clears its cached hash.
fn open(nodes: &mut BTreeMap<u64, Arc<Node>>, id: u64) -> Option<&mut Node> {
    let node = Arc::make_mut(nodes.get_mut(&id)?);
    node.touch();
    Some(node)
}

/// The store id of a node that has lost `count` disks.
fn store(id: u64, count: u64) -> StoreId {
    StoreId(u128::from(id) * 100 + u128::from(count))
}

impl World {
    /// Creates a cluster. All `voters` have the initial membership on their disks, and there is no leader
    /// yet.
    pub fn formed(voters: &[u64], settings: Settings) -> Self {
        let mut world = Self {
            settings,
            nodes: BTreeMap::new(),
            network: Vec::new(),
            sent: 0,
            arrived: BTreeMap::new(),
            history: Arc::default(),
        };
        let list = voters.iter().map(|id| (*id, (store(*id, 0), Self::address(*id)))).collect();
        for id in voters {
            world.add_empty(*id);
            open(&mut world.nodes, *id).expect("just added").initialize(&list);
            world.settle(*id);
            world.flush(*id, usize::MAX);
            while world.work(*id) {}
        }
        world
    }

    /// Keeps notes from now on.
    pub fn tell(&mut self) {
        Arc::make_mut(&mut self.history).tell();
    }

    /// Keeps no notes from now on, and drops those that were not taken.
    pub fn hush(&mut self) {
        Arc::make_mut(&mut self.history).hush();
    }

    /// Returns the notes since the last call, if [`tell`](Self::tell) was called.
    pub fn take_notes(&mut self) -> Vec<String> {
        Arc::make_mut(&mut self.history).take_notes()
    }

    /// The nodes, by id.
    pub fn nodes(&self) -> &BTreeMap<u64, Arc<Node>> {
        &self.nodes
    }

    /// The messages under way, in the order in which they were sent.
    pub fn messages(&self) -> &[Arc<Envelope>] {
        &self.network
    }

    /// The history.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Notes that a step has panicked, which means that an assertion of the engine or of this world has
    /// failed.
    pub fn panicked(&mut self, detail: String) {
        Arc::make_mut(&mut self.history).panicked(detail);
    }

    /// Checks that no invariant was broken.
    ///
    /// # Errors
    /// The first broken invariant.
    pub fn check(&self) -> Result<(), Broken> {
        self.history.broken().cloned().map_or(Ok(()), Err)
    }

    /// Adds a node with an empty store. It belongs to no cluster.
    pub fn add_empty(&mut self, id: u64) {
        let mut node = Node::holding(id, store(id, 0), START, self.settings, Image::default());
        node.start();
        self.nodes.insert(id, Arc::new(node));
        self.settle(id);
    }

    /// Gives a member of a formed cluster a log with entries of these terms after the initial membership, and
    /// restarts it. Its vote is that of the last entry, or for the leader of `term`.
    pub fn plant(&mut self, id: u64, terms: &[u64], term: Option<u64>) {
        let voters: Vec<u64> = self.nodes.keys().copied().collect();
        let leader = |term: u64| voters[(term as usize - 1) % voters.len()];
        let node = open(&mut self.nodes, id).expect("a node of the cluster");
        let mut image = node.disk.durable.clone();
        for (index, term) in (1..).zip(terms) {
            let log_id = LogId { leader_id: LeaderId { term: *term, node_id: leader(*term) }, index };
            let entry = Entry { log_id, payload: Payload::Write(format!("{term}.{index}")) };
            Arc::make_mut(&mut self.history).led(*term, leader(*term));
            image.carry_out(Write::Append(vec![Arc::new(entry)]));
        }
        if let Some(last) = terms.last() {
            image.carry_out(Write::Vote(Vote::new_committed(*last, leader(*last)).into()));
        }
        if let Some(term) = term {
            image.carry_out(Write::Vote(Vote::new_committed(term, leader(term)).into()));
        }
        *node = Node::holding(id, node.store_id, START, self.settings, image);
        node.start();
        self.settle(id);
    }

    /// Carries out the commands of a node's engine, and checks the invariants.
    fn settle(&mut self, id: u64) {
        let Some(node) = open(&mut self.nodes, id) else { return };
        let history = Arc::make_mut(&mut self.history);
        if node.engine().is_some() {
            node.turn(history);
        }
        for mut envelope in node.out.drain(..) {
            self.sent += 1;
            envelope.number = self.sent;
            self.network.push(Arc::new(envelope));
        }
        history.check_step(&self.nodes, id);
    }

    fn running(&mut self, id: u64) -> Option<&mut Node> {
        self.nodes.get(&id)?.engine()?;
        open(&mut self.nodes, id)
    }

    /// Delivers message `at` of [`messages`](Self::messages), and returns it. If its receiver does not run,
    /// the message is lost.
    ///
    /// # Panics
    /// If there is no such message.
    pub fn deliver(&mut self, at: usize) -> Arc<Envelope> {
        let envelope = self.network.remove(at);
        let (from, to) = (envelope.from, envelope.to);
        let arrived = self.arrived.entry((from, to)).or_default();
        *arrived = envelope.number.max(*arrived);
        if self.nodes.get(&to).is_some_and(|node| node.engine().is_some()) {
            let node = open(&mut self.nodes, to).expect("just seen");
            node.receive(from, envelope.message.clone(), Arc::make_mut(&mut self.history));
            self.settle(to);
        }
        envelope
    }

    /// Loses message `at`.
    ///
    /// # Panics
    /// If there is no such message.
    pub fn lose(&mut self, at: usize) -> Arc<Envelope> {
        self.network.remove(at)
    }

    /// Sends message `at` again, after all others.
    ///
    /// # Panics
    /// If there is no such message.
    pub fn repeat(&mut self, at: usize) -> Arc<Envelope> {
        self.sent += 1;
        self.network.push(Arc::new(self.network[at].numbered(self.sent)));
        Arc::clone(&self.network[at])
    }

    /// Completes the `count` oldest writes of a node, or all if there are fewer. Returns whether there was
    /// one.
    pub fn flush(&mut self, id: u64, count: usize) -> bool {
        let Some(pending) = self.nodes.get(&id).filter(|node| node.engine().is_some()) else { return false };
        let count = count.min(pending.disk.pending().len());
        if count > 0 {
            open(&mut self.nodes, id).expect("just seen").flush(count);
            self.settle(id);
        }
        count > 0
    }

    /// Lets the state machine of a node do its next piece of work. Returns whether there was one.
    pub fn work(&mut self, id: u64) -> bool {
        if self.nodes.get(&id).is_none_or(|node| node.engine().is_none() || node.is_idle()) {
            return false;
        }
        let node = open(&mut self.nodes, id).expect("just seen");
        let worked = node.do_work(Arc::make_mut(&mut self.history));
        if worked {
            self.settle(id);
        }
        worked
    }

    /// Sets the clock of a node to its next deadline, which expires. Returns whether there was one.
    pub fn fire(&mut self, id: u64) -> bool {
        let Some(node) = self.running(id) else { return false };
        let Some(deadline) = node.next_deadline() else { return false };
        node.now = node.now.max(deadline);
        node.expire();
        self.settle(id);
        true
    }

    /// Like [`fire`](Self::fire), but for the next deadline of the engine. The replication tasks do not
    /// notice theirs.
    pub fn due(&mut self, id: u64) -> bool {
        let Some(node) = self.running(id) else { return false };
        let Some(deadline) = node.engine().and_then(|engine| engine.next_deadline()) else { return false };
        node.now = node.now.max(deadline);
        node.with(|engine, now| engine.handle_deadline(now));
        self.settle(id);
        true
    }

    /// Advances the clock of a node that does nothing meanwhile, like a suspended machine. It notices no
    /// deadline yet.
    pub fn sleep(&mut self, id: u64, time: Duration) {
        if let Some(node) = self.running(id) {
            node.now = node.now + time;
        }
    }

    /// Ends the pause after a failure: `from` replicates to `to` again. Returns whether there was a pause.
    pub fn retry(&mut self, from: u64, to: u64) -> bool {
        let ended = self.running(from).is_some_and(|node| node.end_pause(to));
        self.settle(from);
        ended
    }

    /// Advances the clock of a node. All deadlines expire on the way.
    ///
    /// # Panics
    /// If a deadline stays after it has expired.
    pub fn pass(&mut self, id: u64, time: Duration) {
        let Some(node) = self.running(id) else { return };
        let until = node.now + time;
        let mut fired = 0;
        while self.nodes[&id].next_deadline().is_some_and(|deadline| deadline <= until) {
            self.fire(id);
            fired += 1;
            assert!(fired < DEADLINES_MAX, "{id} has a deadline that does not go away when it comes");
        }
        if let Some(node) = self.running(id) {
            node.now = until;
        }
    }

    /// Makes `from` give up all that is under way to `to`. Returns whether it replicates there.
    pub fn give_up(&mut self, from: u64, to: u64) -> bool {
        let given_up = self.running(from).is_some_and(|node| node.lose_everything(to));
        self.settle(from);
        given_up
    }

    /// Crashes a node. The `kept` oldest of its unflushed writes survive.
    pub fn crash(&mut self, id: u64, kept: usize) {
        if let Some(node) = self.running(id) {
            let kept = kept.min(node.disk.pending().len());
            node.crash(kept);
        }
    }

    /// Restarts a node. Returns whether it was down.
    pub fn restart(&mut self, id: u64) -> bool {
        if self.nodes.get(&id).is_none_or(|node| node.engine().is_some()) {
            return false;
        }
        open(&mut self.nodes, id).expect("just seen").start();
        self.settle(id);
        true
    }

    /// Replaces the disk of a node by an empty one, and restarts the node with a new store id.
    pub fn wipe(&mut self, id: u64) {
        let Some(node) = self.nodes.get(&id) else { return };
        let next = StoreId(node.store_id.0 + 1);
        let (now, life) = (node.now, node.life);
        let mut node = Node::holding(id, next, now, self.settings, Image::default());
        node.life = life;
        node.start();
        self.nodes.insert(id, Arc::new(node));
        Arc::make_mut(&mut self.history).wiped(id);
        self.settle(id);
    }

    /// Proposes writes to a node. Returns the log id of the last one.
    ///
    /// # Errors
    /// Why the node does not accept them.
    pub fn propose(&mut self, id: u64, texts: &[String]) -> Result<LogId<u64>, String> {
        let Some(node) = self.running(id) else { return Err(format!("{id} is down")) };
        let proposed = node.propose(texts);
        self.settle(id);
        proposed
    }

    /// Asks a node for a linearizable read.
    pub fn read(&mut self, id: u64, name: &str) {
        let floor = self.history.committed_end();
        if let Some(node) = self.running(id) {
            node.read(name.to_owned(), floor);
            self.settle(id);
        }
    }

    /// Asks a node for a lease read. If it has no lease, this is an ordinary linearizable read.
    pub fn read_lease(&mut self, id: u64, name: &str) {
        let floor = self.history.committed_end();
        if let Some(node) = self.running(id) {
            node.read_lease(name.to_owned(), floor);
            self.settle(id);
        }
    }

    /// Asks a node to campaign now. Returns whether it may.
    pub fn trigger_elect(&mut self, id: u64) -> bool {
        let may = self.running(id).is_some_and(|node| node.with(|engine, now| engine.trigger_elect(now)));
        self.settle(id);
        may
    }

    /// Makes a node forget its leader. Returns whether it knew one.
    pub fn forget_leader(&mut self, id: u64) -> bool {
        let forgot = self.running(id).is_some_and(|node| node.with(|engine, _| engine.forget_leader()));
        self.settle(id);
        forgot
    }

    /// Tells a node that its leader may have failed, which ends its rest.
    pub fn doubt_leader(&mut self, id: u64) {
        if let Some(node) = self.running(id) {
            node.with(|engine, now| engine.doubt_leader(now));
        }
        self.settle(id);
    }

    /// Asks a leader to hand over.
    pub fn transfer(&mut self, id: u64, to: Option<u64>) {
        if let Some(node) = self.running(id) {
            node.transfer(to);
            self.settle(id);
        }
    }

    /// Asks a node to change the membership, if the preconditions hold. With `force`, voters are not asked
    /// first whether they answer.
    pub fn change(
        &mut self,
        id: u64,
        change: &MembershipChange<u64, Address>,
        preconditions: &[ChangePrecondition<u64>],
        force: bool,
    ) {
        if let Some(node) = self.running(id) {
            node.change(change, preconditions, force);
            self.settle(id);
        }
    }

    /// The node `id` as a membership change needs it, with its usual address and its present store.
    pub fn new_node(&self, id: u64, promote: bool) -> NewNode<Address> {
        let store_id = self.nodes.get(&id).map_or(store(id, 0), |node| node.store_id);
        NewNode { store_id, node: Self::address(id), promote }
    }

    /// Asks a node to build a snapshot. Returns whether it will.
    pub fn snapshot(&mut self, id: u64) -> bool {
        let ordered = self.running(id).is_some_and(|node| node.with(|engine, _| engine.trigger_snapshot()));
        self.settle(id);
        ordered
    }

    /// The usual address of the node `id`.
    pub fn address(id: u64) -> Address {
        format!("host-{id}")
    }
}
