//! The nodes: processes that die, and start again with what their store has.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use openraft_adapters::memory::{MemGroups, MemRouter, MemStateMachine, MemStateReader};
use openraft_adapters::simulation::{Chance, Process, sleep};
use openraft_adapters::{Env, GroupReply, GroupRequest, GroupServer, GroupStore, MailboxMap, RaftServer};
use openraft_engine::{BasicNode, ClusterVersion};
use openraft_multi::{GroupReplica, MultiParts, MultiRaft};
use rand::Rng;
use tokio::sync::{Notify, oneshot};

use super::super::observer::Observer;
use super::{GROUPS, Numbers, Types};

/// How long the start of a node may take.
const START: Duration = Duration::from_secs(60);

pub(super) struct Nodes {
    pub(super) chance: Chance,
    pub(super) observer: Observer,
    pub(super) router: MemRouter<Types>,
    stores: BTreeMap<u64, MemGroups<Types>>,
    lives: Mutex<BTreeMap<u64, Life>>,
    /// Held while a node is started, or the store of a stopped one is changed.
    workshop: tokio::sync::Mutex<()>,
    /// Whether the nodes know the whole cluster. Then they ask each other before they create a group, and when they have
    /// lost touch with one.
    pub(super) asks_members: bool,
}

/// The states that a node has opened last, by group.
type States = Arc<Mutex<BTreeMap<u64, MemStateReader<Types, Numbers>>>>;

struct Life {
    env: Env,
    process: Process<Observer>,
    multi: MultiRaft<Types>,
    states: States,
}

pub(super) fn address(id: u64) -> BasicNode {
    BasicNode::new(format!("n{id}"))
}

/// Answers requests in a task of the node that was asked. Otherwise the node could answer after its death, in
/// a task of the node that asks.
struct OfProcess {
    mailboxes: Arc<dyn MailboxMap<Types>>,
    env: Env,
}

impl MailboxMap<Types> for OfProcess {
    fn open(&self, group: u64, replica: Arc<dyn RaftServer<Types>>) {
        self.mailboxes.open(group, replica);
    }

    fn close(&self, group: u64) {
        self.mailboxes.close(group);
    }

    fn answer_by(&self, server: Arc<dyn GroupServer<Types>>) {
        self.mailboxes.answer_by(Arc::new(Answers { server, env: self.env.clone() }));
    }
}

struct Answers {
    server: Arc<dyn GroupServer<Types>>,
    env: Env,
}

#[async_trait]
impl GroupServer<Types> for Answers {
    async fn answer(&self, request: GroupRequest<u64, BasicNode>) -> GroupReply<BasicNode> {
        let (server, (tell, told)) = (self.server.clone(), oneshot::channel());
        self.env.spawn("answer", async move { drop(tell.send(server.answer(request).await)) });
        match told.await {
            Ok(answer) => answer,
            // The node has died.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Nodes {
    pub(super) fn new(chance: Chance, observer: Observer) -> Self {
        let count = chance.draw(|rng| rng.random_range(3..=5));
        let stores: BTreeMap<_, _> = (1..=count).map(|id| (id, MemGroups::new(id))).collect();
        // Half of the replicas take a snapshot and purge their whole log when they are idle.
        for store in stores.values() {
            let old = GROUPS.filter(|_| chance.draw(Rng::random));
            old.for_each(|group| store.mark_old(group, u64::MAX));
        }
        let ((lives, workshop), asks_members) = (Default::default(), chance.one_in(2));
        Self { chance, observer, router: MemRouter::new(), stores, lives, workshop, asks_members }
    }

    fn lives(&self) -> MutexGuard<'_, BTreeMap<u64, Life>> {
        self.lives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.stores.keys().copied().collect()
    }

    pub(super) fn store(&self, id: u64) -> &MemGroups<Types> {
        &self.stores[&id]
    }

    pub(super) fn multi(&self, id: u64) -> Option<MultiRaft<Types>> {
        self.lives().get(&id).map(|life| life.multi.clone())
    }

    pub(super) fn replica(&self, id: u64, group: u64) -> Option<GroupReplica<Types>> {
        self.multi(id)?.replica(group)
    }

    /// The state of the replica that runs on this node.
    pub(super) fn state(&self, id: u64, group: u64) -> Option<MemStateReader<Types, Numbers>> {
        let states = self.lives().get(&id)?.states.clone();
        states.lock().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    /// Stops a node, deletes the data of a group from its store, and starts it again.
    pub(super) async fn wipe(&self, id: u64, group: u64) {
        let _workshop = self.workshop.lock().await;
        self.stop(id).await;
        self.observer.note(format!("n{id} loses the group {group}"));
        let store = self.store(id);
        store
            .clear(group)
            .await
            .and(store.record(group, None).await)
            .expect("a store in memory does not fail");
        self.start(id, true).await;
    }

    /// Starts a node. If it is `mortal`, it may die at any point from now on.
    pub(super) async fn start(&self, id: u64, mortal: bool) {
        let yields = self.chance.draw(|rng| rng.random_range(2..20));
        let process =
            Process::new(self.chance.clone(), self.observer.clone(), yields, Arc::new(Notify::new()));
        if mortal {
            process.light_fuse(self.chance.draw(|rng| {
                // Many nodes die during their start.
                let longest = if rng.random_ratio(1, 4) { 200 } else { 200_000 };
                rng.random_range(0..longest)
            }));
        }
        let offset = self.chance.draw(|rng| rng.random_range(0..3_600_000_000_000));
        let clock = Arc::new(self.observer.clock(id, offset, 1_000_000));
        let env = Env { clock, spawner: Arc::new(process.clone()) };
        let (store, network) =
            (Arc::new(self.stores[&id].clone()), Arc::new(self.router.factory(id, env.clone())));
        let states = States::default();
        let opened = states.clone();
        let mut parts = MultiParts::new(
            id,
            address(id),
            store.clone(),
            network,
            Arc::new(OfProcess { mailboxes: self.router.mailboxes(id, address(id)), env: env.clone() }),
            Box::new(move |group, _| {
                let machine = MemStateMachine::<Types, Numbers>::open(store.mem_snapshots(group));
                opened.lock().unwrap_or_else(PoisonError::into_inner).insert(group, machine.reader());
                Box::new(machine)
            }),
        );
        if self.asks_members {
            let ids = self.ids();
            parts.members = Arc::new(move || Some(ids.iter().map(|id| (*id, address(*id))).collect()));
        }
        (parts.env, parts.spread_leaders) = (env.clone(), true);
        // There are fewer campaign tickets than groups, so that some groups always wait to campaign.
        parts.campaigns_at_once = 1 + (id % 2) as usize;
        // Some nodes always exceed their limit on heartbeats, some now and then, and some never.
        parts.heartbeats_per_second = [1, 25, 1_000][(offset % 3) as usize];
        parts.version = Arc::new(|| ClusterVersion::NEWEST);
        (parts.config.seed, parts.config.snapshot_every_entries) = (self.chance.draw(Rng::random), None);
        self.observer.note(format!("n{id} starts"));
        let (tell, told) = oneshot::channel();
        env.spawn("start", async move { drop(tell.send(MultiRaft::start(parts).await)) });
        match Env::tokio().timeout(START, told).await {
            Ok(Ok(Ok(multi))) => drop(self.lives().insert(id, Life { env, process, multi, states })),
            Ok(Ok(Err(error))) => self.observer.fail(format!("node {id} does not start: {error}")),
            _ => {
                if !process.is_dead() {
                    self.observer.fail(format!("node {id} does not start within {START:?}"));
                }
                self.bury(id, &process).await;
            }
        }
    }

    /// Ends a node at once.
    pub(super) async fn stop(&self, id: u64) {
        let life = self.lives().remove(&id);
        if let Some(life) = life {
            self.observer.note(format!("n{id} ends"));
            self.bury(id, &life.process).await;
        }
    }

    async fn bury(&self, id: u64, process: &Process<Observer>) {
        process.kill();
        // The node must not start again before its tasks have ended.
        sleep(Duration::from_millis(1)).await;
        self.router.unregister(id);
    }

    /// Runs `work` in a task of the node. `None`: the node does not run, has died meanwhile, or needs longer
    /// than `within`.
    pub(super) async fn call<T, F>(
        &self,
        id: u64,
        within: Duration,
        work: impl FnOnce(MultiRaft<Types>) -> F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (task, told) = {
            let lives = self.lives();
            let life = lives.get(&id)?;
            let (tell, told) = oneshot::channel();
            let work = work(life.multi.clone());
            (life.env.spawn("operator", async move { drop(tell.send(work.await)) }), told)
        };
        let done = Env::tokio().timeout(within, told).await;
        task.abort();
        done.ok()?.ok()
    }

    /// Stops and starts nodes, and cuts and restores links, until the run has had this many steps. Returns
    /// the number of faults.
    pub(super) async fn break_things(&self, steps: u64) -> u64 {
        let mut faults = 0;
        while self.observer.steps() < steps && self.observer.violation().is_none() {
            sleep(self.chance.micros(100_000, 20_000_000)).await;
            let (id, other, kind) = self.chance.draw(|rng| {
                let count = self.stores.len() as u64;
                (rng.random_range(1..=count), rng.random_range(1..=count), rng.random_range(0..6))
            });
            faults += 1;
            let _workshop = self.workshop.lock().await;
            match kind {
                0 => self.stop(id).await,
                1 if id != other => self.router.cut(id, other),
                2 => {
                    self.observer.note(format!("n{id} is cut off"));
                    self.router.isolate(id);
                }
                _ => self.router.heal(),
            }
            for id in self.ids() {
                let dead = self.lives().get(&id).is_none_or(|life| life.process.is_dead());
                if dead && self.chance.one_in(2) {
                    self.stop(id).await;
                    self.start(id, true).await;
                }
            }
        }
        faults
    }
}
