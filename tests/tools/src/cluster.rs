//! A cluster in memory for tests: real cores over a router, on tokio's clock, which a test may pause.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_adapters::memory::{MemApp, MemDisk, MemRouter, MemSnapshots, MemStateMachine, MemStateReader};
use openraft_adapters::{Env, LogIdOf, Spawn, TaskHandle};
use openraft_core::{Config, Raft, RaftParts, ServerState, SharedBudget, Sleepers};
use openraft_engine::{BasicNode, InitialNodes, Replica, StoreId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::brake::{Brake, Braked};

openraft_adapters::declare_raft_types!(
    /// Each write is a name. Its reply is the number of names written before it.
    pub Names: D = String, R = u64
);

/// The list of names written.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct List(pub Vec<String>);

static DICE: AtomicU64 = AtomicU64::new(0);

impl MemApp<Names> for List {
    fn apply(&mut self, _log_id: LogIdOf<Names>, name: &String) -> u64 {
        assert_ne!(name, "panic", "a write that the application does not survive");
        if name == "dice" {
            // Deliberately not deterministic, so that the nodes' states differ.
            self.0.push(format!("dice {}", DICE.fetch_add(1, Ordering::Relaxed)));
        } else {
            self.0.push(name.clone());
        }
        self.0.len() as u64 - 1
    }

    fn state_hash(&self) -> Option<u64> {
        let bytes = self.0.iter().flat_map(|name| name.bytes().chain([0]));
        Some(bytes.fold(0, |hash: u64, byte| hash.wrapping_mul(0x100_0000_01b3).wrapping_add(byte.into())))
    }
}

/// One node: its durable data, and its core while it runs.
pub struct Node {
    /// Its log.
    pub disk: MemDisk<Names>,
    /// Its snapshots.
    pub snapshots: MemSnapshots<Names>,
    /// Its state since its last start.
    pub state: MemStateReader<Names, List>,
    /// Holds up the state machine of its last start.
    pub brake: Brake,
    /// The tasks of its last start.
    pub tasks: Tasks,
    /// Where its core sleeps, if the configuration lets it rest.
    pub sleepers: Sleepers,
    /// The handle.
    pub raft: Raft<Names>,
}

/// The tasks of one start of a node.
#[derive(Clone)]
pub struct Tasks {
    spawner: Arc<dyn Spawn>,
    running: Arc<Mutex<Vec<&'static str>>>,
}

impl Tasks {
    /// The names of those that have not ended.
    pub fn running(&self) -> Vec<&'static str> {
        self.running.lock().clone()
    }
}

impl Spawn for Tasks {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.running.lock().push(name);
        let ends = TaskGuard { name, tasks: self.clone() };
        self.spawner.spawn(
            name,
            Box::pin(async move {
                let _ends = ends;
                task.await;
            }),
        )
    }
}

/// Removes a task from the list when it ends, panics or is aborted.
struct TaskGuard {
    name: &'static str,
    tasks: Tasks,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        let mut running = self.tasks.running.lock();
        let at = running.iter().position(|name| *name == self.name).expect("it was noted when it started");
        running.swap_remove(at);
    }
}

/// Nodes 1 to n.
pub struct Cluster {
    /// Their network.
    pub router: MemRouter<Names>,
    /// The nodes.
    pub nodes: BTreeMap<u64, Node>,
    config: Config,
}

impl Cluster {
    /// A formed cluster with a leader. Must run within a tokio runtime.
    pub async fn start(size: u64, config: Config) -> Self {
        let mut cluster = Self { router: MemRouter::new(), nodes: BTreeMap::new(), config };
        for id in 1..=size {
            cluster.boot(replica(id), MemDisk::new(), MemSnapshots::new()).await;
        }
        for node in cluster.nodes.values() {
            node.raft.initialize(initial(size)).await.expect("an empty node");
        }
        cluster.leader().await;
        cluster
    }

    /// Starts an empty node on its store, in no cluster: a leader whose log names that store will reach it.
    pub async fn start_empty(&mut self, replica: Replica<u64>) {
        self.boot(replica, MemDisk::new(), MemSnapshots::new()).await;
    }

    /// Boxed here, so that the core and all that a node is made of are compiled in this library and not in
    /// every program that waits for it.
    fn boot(
        &mut self,
        replica: Replica<u64>,
        disk: MemDisk<Names>,
        snapshots: MemSnapshots<Names>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let id = replica.node_id;
            let machine = MemStateMachine::<Names, List>::open(snapshots.clone()).keeping_sessions();
            let state = machine.reader();
            let brake = Brake::default();
            let Env { clock, spawner } = Env::tokio();
            let tasks = Tasks { spawner, running: Arc::default() };
            let env = Env { clock, spawner: Arc::new(tasks.clone()) };
            let sleepers = Sleepers::new(env.clone());
            let parts = RaftParts {
                config: self.config.clone(),
                replica,
                env: env.clone(),
                network: Arc::new(self.router.factory(id, env)),
                log: disk.open(),
                state_machine: Box::new(Braked { machine, brake: brake.clone() }),
            };
            let raft = match self.config.rest_ms {
                Some(_) => start_group(parts, sleepers.clone()).await,
                None => start_core(parts).await,
            };
            self.router.register(id, Arc::new(raft.clone()));
            self.nodes.insert(id, Node { disk, snapshots, state, brake, tasks, sleepers, raft });
        })
    }

    /// Stops a node and forgets its process.
    pub async fn stop(&mut self, id: u64) {
        self.router.unregister(id);
        self.nodes[&id].raft.shutdown().await.expect("a node that ran");
    }

    /// Starts a stopped node with its stored data.
    pub async fn restart(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("a node that was started before");
        self.boot(node.raft.replica(), node.disk, node.snapshots).await;
    }

    /// The handle of a node.
    pub fn raft(&self, id: u64) -> &Raft<Names> {
        &self.nodes[&id].raft
    }

    /// What a node has applied.
    pub fn names(&self, id: u64) -> Vec<String> {
        self.nodes[&id].state.with(|list| list.0.clone())
    }

    /// Waits until some node leads and has committed an entry of its own.
    pub async fn leader(&self) -> u64 {
        self.leader_among(&self.nodes.keys().copied().collect::<Vec<_>>()).await
    }

    /// As [`leader`](Cluster::leader), among some of the nodes.
    pub async fn leader_among(&self, ids: &[u64]) -> u64 {
        let waits = ids.iter().map(|id| {
            let wait = self.raft(*id).wait(Some(Duration::from_secs(60)));
            Box::pin(wait.metrics(
                |m| {
                    m.state == ServerState::Leader
                        && m.committed.is_some_and(|committed| committed.leader_id == m.vote.leader_id())
                },
                "a leader",
            ))
        });
        let (metrics, _) = futures::future::select_ok(waits).await.expect("somebody leads");
        metrics.id
    }

    /// Waits until a node has applied everything up to `index`.
    pub async fn applied(&self, id: u64, index: u64) {
        let wait = self.raft(id).wait(Some(Duration::from_secs(60)));
        wait.applied(index).await.expect("it is applied in time");
    }

    /// Nodes other than `id`.
    pub fn others(&self, id: u64) -> Vec<u64> {
        self.nodes.keys().copied().filter(|other| *other != id).collect()
    }
}

/// Starts a core on a store that is sound. Boxed, so that the core is compiled in this library and not in
/// every program that calls it.
pub fn start_core(parts: RaftParts<Names>) -> BoxFuture<'static, Raft<Names>> {
    Box::pin(async { Raft::start(parts).await.expect("a store that a node left behind") })
}

/// A group of one node, in no cluster yet. It shares its node with other groups.
pub async fn lone_group(disk: &MemDisk<Names>, sleepers: &Sleepers) -> Raft<Names> {
    let env = Env::tokio();
    let parts = RaftParts {
        config: Config { rest_ms: Some(40_000), ..Config::default() },
        replica: replica(1),
        env: env.clone(),
        network: Arc::new(MemRouter::new().factory(1, env)),
        log: disk.open(),
        state_machine: Box::new(MemStateMachine::<Names, List>::open(MemSnapshots::new())),
    };
    start_group(parts, sleepers.clone()).await
}

/// Like [`start_core`], for a core that may sleep.
fn start_group(parts: RaftParts<Names>, sleepers: Sleepers) -> BoxFuture<'static, Raft<Names>> {
    Box::pin(async move {
        let budget = SharedBudget::new(parts.config.memory_budget_bytes);
        Raft::start_group(parts, &budget, &sleepers).await.expect("a store that a node left behind")
    })
}

/// A node on its store.
pub fn replica(id: u64) -> Replica<u64> {
    Replica { node_id: id, store_id: StoreId(u128::from(id)) }
}

/// The initial list of nodes 1 to `size`.
pub fn initial(size: u64) -> InitialNodes<u64, BasicNode> {
    (1..=size).map(|id| (id, (replica(id).store_id, BasicNode::new(format!("node {id}"))))).collect()
}
