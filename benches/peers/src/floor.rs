//! The floor: the bare algorithm of the `raft` crate in a synchronous loop, without tasks, channels or locks
//! to wait for.
//!
//! There are no client tasks. Each turn proposes one write for each client in a single message, and delivers
//! messages between the three nodes until the writes are applied.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use openraft_bench::cell::{Cell, Measured};
use openraft_bench::groups::{Groups, STRIDE, WRITE_BYTES};
use openraft_bench::load::Outcome;
use openraft_bench::raw_file::RawLogs;
use openraft_bench::usage;
use raft::eraftpb::{Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode, StateRole};

struct Node {
    raft: RawNode<MemStorage>,
    /// Writes that were applied, the count of the state machine.
    applied_writes: u64,
    /// The log is purged each time so many entries were applied; `None`: never.
    purge_every: Option<u64>,
    purged: u64,
}

impl Node {
    fn new(id: u64, nodes: u64, purges: bool) -> Self {
        let ours = openraft_core::Config::default();
        let voters: Vec<u64> = (1..=nodes).collect();
        let config = Config {
            id,
            max_size_per_msg: u64::MAX,
            max_inflight_msgs: 1_024,
            batch_append: true,
            ..Config::default()
        };
        let storage = MemStorage::new_with_conf_state((voters, Vec::new()));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        Self {
            raft: RawNode::new(&config, storage, &logger).expect("the configuration holds together"),
            applied_writes: 0,
            purge_every: ours.snapshot_every_entries.filter(|_| purges),
            purged: 0,
        }
    }

    /// Writes to the log and applies whatever is ready, and adds to `sent` what is to be sent.
    fn work(&mut self, sent: &mut Vec<Message>) {
        if !self.raft.has_ready() {
            return;
        }
        let mut ready = self.raft.ready();
        sent.extend(ready.take_messages());
        self.apply(&ready.take_committed_entries());
        {
            let mut log = self.raft.store().wl();
            log.append(ready.entries()).expect("entries follow one another");
            if let Some(state) = ready.hs() {
                log.set_hardstate(state.clone());
            }
        }
        sent.extend(ready.take_persisted_messages());
        let mut rest = self.raft.advance(ready);
        sent.extend(rest.take_messages());
        self.apply(&rest.take_committed_entries());
        self.raft.advance_apply();
    }

    fn apply(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        // An entry without a context is the one that a leader begins with.
        self.applied_writes += entries.iter().filter(|entry| !entry.context.is_empty()).count() as u64;
        if self.purge_every.is_some_and(|every| last.index >= self.purged + every) {
            self.purged = last.index - openraft_core::Config::default().snapshot_keep_entries;
            self.raft.store().wl().compact(self.purged).expect("it is applied");
        }
    }
}

struct Cluster {
    nodes: Vec<Node>,
    messages: Vec<Message>,
}

impl Cluster {
    /// A cluster that the first node leads.
    fn new(nodes: u64, purges: bool) -> Self {
        Self::led_by(0, nodes, purges)
    }

    /// A cluster whose leader is at this place in `nodes`.
    fn led_by(leader: usize, nodes: u64, purges: bool) -> Self {
        let nodes = (1..=nodes).map(|id| Node::new(id, nodes, purges)).collect();
        let mut cluster = Self { nodes, messages: Vec::new() };
        cluster.nodes[leader].raft.campaign().expect("nobody leads yet");
        cluster.settle();
        assert_eq!(cluster.nodes[leader].raft.raft.state, StateRole::Leader);
        cluster
    }

    /// Delivers messages until none is left.
    fn settle(&mut self) {
        loop {
            for node in &mut self.nodes {
                node.work(&mut self.messages);
            }
            if self.messages.is_empty() {
                return;
            }
            for message in self.messages.drain(..) {
                let to = message.to as usize - 1;
                self.nodes[to].raft.step(message).expect("a message of this cluster");
            }
        }
    }

    /// Writes `count` proposals of `payload` bytes and returns when the leader has applied them.
    fn write(&mut self, count: usize, payload: usize) {
        let entry = || Entry { data: vec![0; payload].into(), context: vec![1].into(), ..Entry::default() };
        let mut message = Message { from: 1, to: 1, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries((0..count).map(|_| entry()).collect());
        let expected = self.nodes[0].applied_writes + count as u64;
        self.nodes[0].raft.step(message).expect("it leads");
        self.settle();
        assert_eq!(self.nodes[0].applied_writes, expected, "a write was lost");
    }
}

/// The nodes of a cluster in which the one at the place `leader` was elected, and nothing is under way.
pub(crate) fn elected(nodes: u64, leader: usize) -> impl Iterator<Item = RawNode<MemStorage>> {
    Cluster::led_by(leader, nodes, false).nodes.into_iter().map(|node| node.raft)
}

/// Measures one cell: in memory the algorithm, in this thread; on disk, raw files.
pub(crate) fn measure(cell: &Cell) -> Measured {
    if let Some(disk) = &cell.disk {
        let logs = RawLogs::create(disk, cell.nodes, cell.payload.max(1) * cell.batch);
        let outcome = cell.flavour.runtime().block_on(logs.expect("the disk works").measure(cell.load()));
        return cell.measured(&Outcome { operations: outcome.operations * cell.batch as u64, ..outcome });
    }
    let mut cluster = Cluster::new(cell.nodes, cell.snapshots);
    let writes = cell.clients * cell.batch;
    let mut run = |duration: Duration| {
        let mut nanos = Histogram::<u64>::new(3).expect("three digits are a valid precision");
        let (began, cpu, mut operations) = (Instant::now(), usage::cpu_time(), 0);
        let mut turn_began = began;
        while turn_began - began < duration {
            cluster.write(writes, cell.payload);
            operations += writes as u64;
            let now = Instant::now();
            nanos.record((now - turn_began).as_nanos() as u64).expect("it grows as it must");
            turn_began = now;
        }
        Outcome { operations, elapsed: turn_began - began, cpu: usage::cpu_time() - cpu, nanos }
    };
    let load = cell.load();
    run(load.warm_up);
    cell.measured(&run(load.measured))
}

/// The writes in a second that the algorithm takes in many groups, with one write in each batch. Each of two
/// threads has half of the groups, and writes to one after the other. There is no disk and no heartbeat.
pub(crate) fn measure_groups(groups: &Groups) -> f64 {
    const THREADS: u64 = 2;
    let measured = Duration::from_millis(groups.measured_ms);
    let write_to_own = || {
        let own = groups.groups.div_ceil(THREADS);
        let mut clusters: Vec<_> = (0..own).map(|_| Cluster::new(groups.nodes, true)).collect();
        let (began, mut writes) = (Instant::now(), 0);
        while began.elapsed() < measured {
            let at = writes * STRIDE % clusters.len();
            clusters[at].write(1, WRITE_BYTES);
            writes += 1;
        }
        writes as f64 / began.elapsed().as_secs_f64()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(write_to_own)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no write is lost")).sum()
    })
}
