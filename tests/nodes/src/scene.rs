//! `Scene`: the cluster, the book and the chance that all parts of a run share.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{AbortHandle, BoxFuture, abortable};
use openraft_adapters::simulation::{Chance, Lines, Program, Witness, World, sleep, start};
use openraft_node::{Group, Node, NodeTypes, Raft, RaftMetrics, TestCluster};
use parking_lot::{Mutex, MutexGuard};
use rand::Rng;
use rand::seq::IteratorRandom;

use crate::book::Book;
use crate::ledger::{Ledger, Write};
use crate::meetings::{During, Event};
use crate::settings::Settings;

pub(crate) type Cluster = TestCluster<Ledger>;
pub(crate) type Metrics = RaftMetrics<NodeTypes<Ledger>>;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn directory() -> &'static Path {
    Path::new(Cluster::DIRECTORY)
}

#[derive(Clone)]
pub(crate) struct Scene(Arc<Parts>);

pub(crate) struct Parts {
    pub(crate) cluster: Cluster,
    pub(crate) settings: Arc<Settings>,
    pub(crate) chance: Chance,
    book: Mutex<Book>,
    /// Why the operator's last attempt has failed.
    pub(crate) obstacle: Mutex<String>,
}

impl std::ops::Deref for Scene {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl Witness for Scene {
    fn panicked(&self, message: String) {
        self.fail(format!("a task of the simulation has panicked: {message}"));
    }
}

/// A task that ends when this value is dropped.
pub(crate) struct Running(AbortHandle);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Who may join a cluster.
#[derive(Clone, Copy)]
pub(crate) enum Admits {
    Anybody,
    Nobody,
}

/// Machines for a cluster with the configuration of this run.
pub(crate) fn cluster_in(
    world: &World,
    founders: Vec<u64>,
    settings: &Arc<Settings>,
    chance: &Chance,
    admits: Admits,
) -> Cluster {
    let (settings, chance) = (settings.clone(), chance.clone());
    Cluster::new(world.clone(), founders, move |_, builder| {
        let builder = match admits {
            Admits::Anybody => builder,
            Admits::Nobody => builder.admit_if(|_, _, _| Err("this cluster is complete".to_owned())),
        };
        let builder = builder.serve_clients().config(|config| {
            *config = settings.config.clone();
            config.seed = chance.draw(|rng| rng.random());
        });
        if settings.spreads_leaders { builder.spread_leaders() } else { builder }
    })
}

/// The core of a node's replica of `group`.
pub(crate) fn raft_of(node: &Node<Ledger>, group: u64) -> Option<Raft<NodeTypes<Ledger>>> {
    if group == 0 { Some(node.raft().clone()) } else { Some(node.groups().get(group)?.raft().clone()) }
}

/// Calls `look` with the state of a node's replica of `group`.
pub(crate) fn peek<T>(node: &Node<Ledger>, group: u64, look: impl FnOnce(&Ledger) -> T) -> Option<T> {
    if group == 0 { Some(node.peek(look)) } else { Some(node.groups().get(group)?.peek(look)) }
}

/// A node's replica of a group other than the group 0.
pub(crate) fn group_of(node: &Node<Ledger>, group: u64) -> Result<Group<Ledger>, String> {
    node.groups().get(group).ok_or_else(|| format!("no replica of the group {group} runs"))
}

/// Runs `work` on a node of `cluster`. Every failure becomes a sentence.
pub(crate) fn ask<'a, T: Send + 'static, E: Display, F>(
    cluster: &'a Cluster,
    id: u64,
    work: impl FnOnce(Node<Ledger>) -> F + Send + 'a,
) -> BoxFuture<'a, Result<T, String>>
where
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let work =
        move |node| work(node).map(move |done| done.map_err(|error| format!("node {id}: {error}"))).boxed();
    cluster.on(id, work).map(|done| done.map_err(|down| down.to_string())?).boxed()
}

/// The state of a replica after a linearizable read.
pub(crate) async fn confirmed_state(cluster: &Cluster, id: u64, group: u64) -> Result<Ledger, String> {
    let read = async move |node: Node<Ledger>| {
        let confirmed = match group {
            0 => node.read(0, Default::default()).await,
            _ => group_of(&node, group)?.read(0, Default::default()).await,
        };
        confirmed.map_err(|error| error.to_string())?;
        peek(&node, group, Ledger::clone).ok_or_else(|| "the replica has gone".to_owned())
    };
    ask(cluster, id, read).await
}

impl Scene {
    pub(crate) fn new(seed: u64, settings: Settings) -> Self {
        let (world, chance) = (World::new(seed, settings.conditions.clone()), Chance::new(!seed));
        let settings = Arc::new(settings);
        let cluster = cluster_in(&world, (1..=settings.nodes).collect(), &settings, &chance, Admits::Anybody);
        let mut book = Book { members: (1..=settings.nodes).collect(), ..Book::default() };
        book.groups.entry(0).or_default().holders = book.members.clone();
        Self(Arc::new(Parts {
            cluster,
            settings,
            chance,
            book: Mutex::new(book),
            obstacle: Mutex::default(),
        }))
    }

    pub(crate) fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock()
    }

    pub(crate) fn now(&self) -> Duration {
        self.cluster.world().age()
    }

    pub(crate) fn lines(&self) -> &Lines {
        self.cluster.world().lines()
    }

    pub(crate) fn program(&self, id: u64) -> Option<Program> {
        self.cluster.machine(id).program()
    }

    /// Starts a task of the simulation. It ends when the result is dropped.
    pub(crate) fn begin(&self, task: impl Future<Output = ()> + Send + 'static) -> Running {
        let (task, handle) = abortable(task.boxed());
        start(self, task.map(drop));
        Running(handle)
    }

    /// Adds a sentence to the story of the run.
    pub(crate) fn tell(&self, what: impl Display) {
        let line = format!("{:>9.3} s  {what}", self.now().as_secs_f64());
        tracing::info!("{line}");
        let mut book = self.book();
        if book.violation.is_none() {
            book.story.push(line);
        }
    }

    /// Fails the run.
    pub(crate) fn fail(&self, what: String) {
        self.book().violation.get_or_insert((self.cluster.world().steps(), what));
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.book().violation.is_some()
    }

    /// Counts an event in `group`, with all that is going on.
    pub(crate) fn count(&self, event: Event, group: u64) {
        let (now, members) = (self.now(), self.members());
        let programs: Vec<_> = members.iter().map(|id| self.program(*id)).collect();
        let sends = |node: &Node<Ledger>| !node.raft_node().snapshot_transfers().list().is_empty();
        let transfers = members.iter().any(|id| self.cluster.look(*id, sends) == Ok(true));
        let mut book = self.book();
        let idle = book.groups.get(&group).map(|group| (now - group.last_used).as_millis() as u64);
        let conditions = [
            (During::Anything, true),
            (During::Groups, book.groups.len() > 1),
            (During::Transfer, transfers),
            (During::Rest, self.settings.config.rest_ms.is_some_and(|rest| idle > Some(rest))),
            (During::Damage, book.damaged.is_some()),
            (During::Pause, programs.iter().flatten().any(Program::is_paused)),
            (During::Outage, programs.iter().any(Option::is_none)),
        ];
        let lasting = book.lasting.iter().map(|(during, until)| (*during, now < *until));
        let during: Vec<_> =
            lasting.chain(conditions).filter_map(|(during, holds)| holds.then_some(during)).collect();
        book.meetings.count(event, during);
    }

    /// Notes that a condition holds for `duration`.
    pub(crate) fn lasts(&self, during: During, duration: Duration) {
        self.book().lasting.insert(during, self.now() + duration);
    }

    pub(crate) fn members(&self) -> BTreeSet<u64> {
        self.book().members.clone()
    }

    /// The nodes that should have a replica of `group`.
    pub(crate) fn holders(&self, group: u64) -> BTreeSet<u64> {
        self.book().groups.get(&group).map(|group| group.holders.clone()).unwrap_or_default()
    }

    /// The same, without the node whose disk is damaged.
    pub(crate) fn sound_holders(&self, group: u64) -> BTreeSet<u64> {
        let damaged = self.book().damaged;
        self.holders(group).into_iter().filter(|id| Some(*id) != damaged).collect()
    }

    /// The group 0 and the others.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.book().groups.keys().copied().collect()
    }

    pub(crate) fn acknowledged(&self, group: u64) -> BTreeSet<u64> {
        self.book().groups.get(&group).map(|group| group.acknowledged.clone()).unwrap_or_default()
    }

    /// Checks a state of `group`, of which `whose` says where it was found.
    pub(crate) fn check(&self, whose: impl Display, group: u64, state: &Ledger, due: &BTreeSet<u64>) {
        let checked = self.book().groups.get_mut(&group).map(|group| group.check(state, due));
        if let Some(Err(what)) = checked {
            self.fail(format!("in the group {group}, {whose} has {what}"));
        }
    }

    /// A write without a condition, to a key that clients do not use.
    pub(crate) fn new_write(&self) -> Write {
        let mut book = self.book();
        book.last_name += 1;
        Write { name: book.last_name, key: u8::MAX, ..Write::default() }
    }

    pub(crate) fn metrics(&self, id: u64, group: u64) -> Option<Metrics> {
        self.cluster.look(id, |node| Some(raft_of(node, group)?.metrics().borrow().clone())).ok()?
    }

    pub(crate) fn pick<T>(&self, among: impl IntoIterator<Item = T>) -> Option<T> {
        let among: Vec<_> = among.into_iter().collect();
        self.chance.draw(|rng| among.into_iter().choose(rng))
    }

    pub(crate) fn below(&self, end: u64) -> u64 {
        self.chance.draw(|rng| rng.random_range(0..end))
    }

    pub(crate) fn millis(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.below(to - from))
    }

    /// Repeats `attempt` until it succeeds. `what` is its aim.
    pub(crate) async fn until<T, F>(&self, what: impl Display, mut attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Result<T, String>>,
    {
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(cause) => *self.obstacle.lock() = format!("{what}: {cause}"),
            }
            sleep(SECOND / 2).await;
        }
    }
}
