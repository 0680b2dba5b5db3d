//! The nodes of one run: they start, crash, pause, lose their disks, and restart with what their disks have
//! kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft_adapters::simulation::{Chance, NodeClock, Process, sleep, start};
use openraft_adapters::{Env, RaftTypeConfig};
use openraft_core::{Fatal, Raft, RaftParts, ServerState, SharedBudget, Sleepers, StartError};
use openraft_engine::{BasicNode, InitialNodes, Replica, StoreId};
use rand::Rng;
use tokio::sync::Notify;

use super::coverage::Reached;
use super::disk::SimDisk;
use super::invariants::Stated;
use super::machine::Machine;
use super::network::Network;
use super::observer::Observer;
use super::settings::Settings;
use super::subject::Subject;
use crate::survival::survives;

/// How long a starting node may wait for another member's snapshot, in virtual time. After that its start is
/// aborted, and it is started again later.
const LONGEST_START: Duration = Duration::from_secs(5);

/// The handle of a running node, with its state, for clients.
pub(super) type Door<S> = (Raft<<S as Subject>::Types>, <S as Subject>::View);

/// All running nodes. The clients share this list.
pub(super) type Doors<S> = Arc<Mutex<Vec<Door<S>>>>;

/// A node, running or not.
struct Node<S: Subject> {
    log: SimDisk<S::Types>,
    disk: S::Disk,
    /// How many disks it has lost.
    wipes: u64,
    /// The last known membership of the node.
    membership: Option<Stated>,
    life: Option<Life<S>>,
}

/// What a node has only while it runs.
struct Life<S: Subject> {
    raft: Raft<S::Types>,
    process: Process<Observer>,
    clock: NodeClock,
    view: S::View,
}

pub(super) struct Cluster<S: Subject> {
    subject: Arc<S>,
    nodes: BTreeMap<u64, Node<S>>,
    pub(super) network: Network<S::Types>,
    pub(super) chance: Chance,
    pub(super) observer: Observer,
    pub(super) settings: Settings,
    pub(super) doors: Doors<S>,
    /// Notified when a process dies by itself.
    pub(super) died: Arc<Notify>,
    /// The number of membership changes that have been requested and not answered.
    pub(super) changing: Arc<AtomicUsize>,
    /// The lost stores. A lost store is never used again.
    destroyed: BTreeSet<Replica<u64>>,
}

impl<S: Subject> Cluster<S> {
    pub(super) fn new(subject: Arc<S>, settings: Settings, chance: Chance, observer: Observer) -> Self {
        let network = Network::new(chance.clone(), observer.clone(), settings.weather);
        let ids = 1..=settings.nodes + settings.spares;
        let mut cluster = Self {
            subject,
            nodes: BTreeMap::new(),
            network,
            chance,
            observer,
            settings,
            doors: Doors::<S>::default(),
            died: Arc::default(),
            changing: Arc::default(),
            destroyed: BTreeSet::new(),
        };
        for id in ids {
            let node = cluster.empty(id, 0);
            cluster.nodes.insert(id, node);
        }
        cluster
    }

    fn empty(&self, id: u64, wipes: u64) -> Node<S> {
        let replica = replica(id, wipes);
        let log = SimDisk::new(replica, self.chance.clone(), self.observer.clone());
        Node { log, disk: S::Disk::default(), wipes, membership: None, life: None }
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// A node with the store that it has now.
    pub(super) fn replica(&self, id: u64) -> Replica<u64> {
        replica(id, self.nodes[&id].wipes)
    }

    pub(super) fn disk(&self, id: u64) -> &SimDisk<S::Types> {
        &self.nodes[&id].log
    }

    /// The handle of a node, if it runs.
    pub(super) fn raft(&self, id: u64) -> Option<Raft<S::Types>> {
        self.nodes[&id].life.as_ref().map(|life| life.raft.clone())
    }

    pub(super) fn process(&self, id: u64) -> Option<&Process<Observer>> {
        self.nodes[&id].life.as_ref().map(|life| &life.process)
    }

    pub(super) fn is_up(&self, id: u64) -> bool {
        self.nodes[&id].life.is_some()
    }

    pub(super) fn up(&self) -> Vec<u64> {
        self.ids().into_iter().filter(|id| self.is_up(*id)).collect()
    }

    pub(super) fn down(&self) -> Vec<u64> {
        self.ids().into_iter().filter(|id| !self.is_up(*id)).collect()
    }

    /// The leader of the latest term, if a running node says that it leads.
    pub(super) fn leader(&self) -> Option<u64> {
        let metrics =
            self.up().into_iter().filter_map(|id| Some((id, self.raft(id)?.metrics().borrow().clone())));
        let leaders = metrics.filter(|(_, metrics)| metrics.state == ServerState::Leader);
        leaders.max_by_key(|(_, metrics)| metrics.vote.term).map(|(id, _)| id)
    }

    /// Whether the store of a node is lost.
    pub(super) fn is_destroyed(&self, id: u64) -> bool {
        self.destroyed.contains(&self.replica(id))
    }

    /// All lost stores.
    pub(super) fn destroyed(&self) -> &BTreeSet<Replica<u64>> {
        &self.destroyed
    }

    /// The lost stores, and those with a damaged record, which may count as lost.
    pub(super) fn impaired(&self) -> BTreeSet<Replica<u64>> {
        let rotten = self.nodes.iter().filter(|(_, node)| node.log.is_rotten());
        self.destroyed.iter().copied().chain(rotten.map(|(id, node)| replica(*id, node.wipes))).collect()
    }

    /// The membership in force on each node, running or not. Nodes that never run again or no longer take
    /// part are left out: the last membership that they know may come from a deposed leader, and no leader
    /// will ever correct it.
    pub(super) fn memberships(&mut self) -> Vec<Stated> {
        for (id, node) in &mut self.nodes {
            if node.life.is_some() {
                node.membership =
                    self.observer.membership(replica(*id, node.wipes)).or(node.membership.take());
            }
        }
        let takes_part = |id| self.raft(id).is_none_or(|raft| raft.metrics().borrow().misfit.is_none());
        let returns = |(id, node): &(&u64, &Node<S>)| match node.life {
            Some(_) => takes_part(**id),
            None => !self.is_destroyed(**id),
        };
        self.nodes
            .iter()
            .filter(returns)
            .filter_map(|(_, node)| node.membership.clone())
            .filter(|m| m.log_id.is_some())
            .collect()
    }

    /// The latest of the memberships that are in force on any node.
    pub(super) fn newest_membership(&mut self) -> Option<Stated> {
        self.memberships().into_iter().max_by_key(|stated| stated.log_id)
    }

    /// Whether the cluster may lose the store of this node.
    ///
    /// The library promises that no committed entry is lost while each voter set loses less than a majority
    /// of its stores: the next leader needs the votes of the others, and one of those has the entry. So a
    /// store may be lost if all lost stores together are a minority of each voter set. This must hold for
    /// each membership that is in force on any node, and for those that follow from it when learners are
    /// promoted. No membership change may be under way.
    pub(super) fn may_destroy(&mut self, id: u64) -> bool {
        let open = self.observer.invariants(|invariants| invariants.change_is_open());
        if open || self.changing.load(Ordering::Relaxed) > 0 {
            return false;
        }
        let mut lost = self.impaired();
        lost.insert(self.replica(id));
        self.memberships().iter().all(|stated| survives(&stated.membership, &lost))
    }

    /// Damages the snapshot of this node. Returns whether it had one.
    pub(super) fn rot_snapshot(&self, id: u64) -> bool {
        let node = &self.nodes[&id];
        let rotten = self.subject.damage_snapshot(&node.disk);
        if rotten {
            node.log.snapshot_rots();
            self.observer.count(Reached::SnapshotDamaged);
            self.observer.note(format!("n{id}: the snapshot is damaged"));
        }
        rotten
    }

    /// Notes that the store of this node is lost.
    pub(super) fn mark_destroyed(&mut self, id: u64) {
        let replica = self.replica(id);
        self.destroyed.insert(replica);
    }

    /// Updates the list of nodes that clients may use.
    fn publish(&self) {
        let lives = self.nodes.values().filter_map(|node| node.life.as_ref());
        let up = lives.map(|life| (life.raft.clone(), life.view.clone()));
        *self.doors.lock().unwrap_or_else(PoisonError::into_inner) = up.collect();
    }

    /// The initial members, the same on all nodes.
    fn initial(&self) -> InitialNodes<u64, BasicNode> {
        let first = |id: u64| StoreId(u128::from(id));
        (1..=self.settings.nodes).map(|id| (id, (first(id), BasicNode::new(format!("n{id}"))))).collect()
    }

    /// Starts a node with its present disk, and forms the cluster if the disk is empty. If the disk cannot be
    /// read, the node does not start.
    pub(super) async fn start(&mut self, id: u64) {
        let replica = self.replica(id);
        let process = Process::new(
            self.chance.clone(),
            self.observer.clone(),
            self.settings.yield_one_in,
            self.died.clone(),
        );
        let (offset, rate, config) = self.chance.draw(|rng| {
            let offset = rng.random_range(0..3_600_000_000_000);
            (offset, self.settings.clock_rate(rng), self.settings.config(rng))
        });
        let clock = self.observer.clock(id, offset, rate);
        let env = Env { clock: Arc::new(clock.clone()), spawner: Arc::new(process.clone()) };
        let node = &self.nodes[&id];
        let log = node.log.open(&env);
        let (machine, view) = self.subject.open(&node.disk);
        let machine =
            Machine::new(machine, replica, self.observer.clone(), self.chance.clone(), node.log.clone());
        self.observer.note(format!("n{id} starts as {replica}, its clock at {rate} millionths"));
        let network = self.network.of(id, env.clone());
        let parts = RaftParts { config, replica, env, network, log, state_machine: Box::new(machine) };
        let starting = async {
            match parts.config.rest_ms {
                Some(_) => start_group(parts, self.settings.heartbeats_per_second).await,
                None => Raft::start(parts).await,
            }
        };
        let was_damaged = self.disk(id).has_damaged_snapshot();
        let Ok(started) = Env::tokio().timeout(LONGEST_START, starting).await else {
            process.kill();
            self.observer.note(format!("n{id} does not start: no other member has sent a snapshot in time"));
            if !was_damaged {
                self.observer.fail(format!("{replica} does not start within {LONGEST_START:?}"));
            }
            return;
        };
        if was_damaged && started.is_ok() {
            self.observer.count(Reached::SnapshotRestored);
        }
        let raft = match started {
            Ok(raft) => raft,
            Err(error) => {
                process.kill();
                // A full disk has no room for the snapshot of another member.
                let expected = self.destroyed.contains(&replica) || was_damaged && self.disk(id).is_full();
                self.observer.note(format!("n{id} does not start: {error}"));
                if !expected {
                    self.observer.fail(format!("{replica} does not start: {error}"));
                }
                return;
            }
        };
        self.observer.watch(replica, raft.metrics());
        let log = self.disk(id);
        if log.is_full() {
            self.observer.expect_failure(replica);
        }
        self.network.register(id, 0, Arc::new(raft.clone()));
        let forms = !raft.is_initialized() && id <= self.settings.nodes && self.nodes[&id].wipes == 0;
        let nodes = self.initial();
        let forming = raft.clone();
        if forms {
            // If the node crashes before this is durable, its next start tries again.
            start(&self.observer, async move { drop(forming.initialize(nodes).await) });
        }
        let life = Life { raft, process, clock, view };
        self.nodes.get_mut(&id).expect("a node of the cluster").life = Some(life);
        self.publish();
    }

    /// A node loses power. The oldest of its unflushed writes may survive.
    pub(super) async fn crash(&mut self, id: u64) {
        let replica = self.replica(id);
        let node = self.nodes.get_mut(&id).expect("a node of the cluster");
        let Some(life) = node.life.take() else { return };
        self.network.unregister(id);
        life.process.kill();
        node.membership = self.observer.unwatch(replica).or(node.membership.take());
        let (kept, of) = node.log.crash();
        self.observer.note(format!("n{id} is down; of {of} unflushed writes it keeps {kept}"));
        drop(life);
        self.publish();
        // The runtime drops the tasks that were ended when it runs next.
        tokio::task::yield_now().await;
    }

    /// A node loses its disk and restarts with an empty one.
    pub(super) async fn wipe(&mut self, id: u64) {
        self.crash(id).await;
        self.mark_destroyed(id);
        let wipes = self.nodes[&id].wipes + 1;
        self.observer.note(format!("n{id} has lost its disk"));
        let node = self.empty(id, wipes);
        self.nodes.insert(id, node);
        self.start(id).await;
    }

    /// Notes which nodes have ended by themselves. Half of them restart at once.
    pub(super) async fn tend(&mut self) {
        for id in self.bury().await {
            if self.chance.one_in(2) {
                self.start(id).await;
            }
        }
    }

    /// Crashes the nodes that have ended by themselves, and returns them.
    pub(super) async fn bury(&mut self) -> Vec<u64> {
        let mut buried = Vec::new();
        for id in self.up() {
            let dead = self.process(id).is_some_and(Process::is_dead);
            let fatal = self.raft(id).is_some_and(|raft| {
                matches!(raft.metrics().borrow().fatal, Some(Fatal::Storage(_) | Fatal::Panicked(_)))
            });
            if !dead && !fatal {
                continue;
            }
            if dead {
                self.observer.count(Reached::CrashAnywhere);
            }
            self.crash(id).await;
            buried.push(id);
        }
        buried
    }

    /// Pauses a node, or suspends it together with its clock.
    pub(super) fn pause(&self, id: u64, duration: Duration, clock_too: bool) {
        let Some(life) = &self.nodes[&id].life else { return };
        if life.process.is_paused() {
            return;
        }
        life.process.pause();
        let (process, clock) = (life.process.clone(), life.clock.clone());
        start(&self.observer, async move {
            sleep(duration).await;
            if clock_too {
                clock.stand_still(duration);
            }
            process.resume();
        });
    }
}

/// Starts a core that sleeps while it has nothing to do.
async fn start_group<C: RaftTypeConfig>(
    parts: RaftParts<C>,
    heartbeats_per_second: u32,
) -> Result<Raft<C>, StartError<C>> {
    let budget = SharedBudget::new(parts.config.memory_budget_bytes);
    // The node has only one campaign ticket, so a core that leaked it could never lead again.
    let sleepers = Sleepers::with_limits(parts.env.clone(), 1, heartbeats_per_second);
    Raft::start_group(parts, &budget, &sleepers).await
}

fn replica(id: u64, wipes: u64) -> Replica<u64> {
    Replica { node_id: id, store_id: StoreId(u128::from(wipes) << 64 | u128::from(id)) }
}
