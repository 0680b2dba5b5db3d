//! `Scene`: the cluster, the book and the chance that all parts of a run share.

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{AbortHandle, BoxFuture, abortable};
use openraft_adapters::Env;
use openraft_adapters::simulation::{Chance, Lines, Program, Witness, World, sleep, start};
use openraft_node::engine::Replica;
use openraft_node::{Node, NodeBuilder, NodeTypes, OfApp, RaftMetrics, TestCluster};
use parking_lot::{Mutex, MutexGuard};
use rand::Rng;
use rand::seq::IteratorRandom;

use crate::access::Access;
use crate::aims::Aims;
use crate::application::Application;
use crate::ask::ask_group;
use crate::blueprint::{Admits, Blueprint};
use crate::book::Book;
use crate::durable::Reader;
use crate::excuses::Waiver;
use crate::faults::heal_all;
use crate::ledger::{Ledger, Write, Written};
use crate::meetings::{During, Event};
use crate::promises::{self, Promises};
use crate::settings::Settings;

pub(crate) type Cluster<A = Ledger> = TestCluster<A>;
pub(crate) type Builder<A = Ledger> = NodeBuilder<NodeTypes<A>, OfApp<A>>;
pub(crate) type Metrics<A = Ledger> = RaftMetrics<NodeTypes<A>>;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Longer than any run.
pub(crate) const UNTIL_FURTHER_NOTICE: Duration = Duration::from_secs(86_400);

pub(crate) fn directory() -> &'static Path {
    Path::new(<Cluster>::DIRECTORY)
}

pub(crate) struct Scene<A: Application = Ledger>(Arc<Parts<A>>);

impl<A: Application> Clone for Scene<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

pub(crate) struct Parts<A: Application> {
    pub(crate) cluster: Cluster<A>,
    pub(crate) model: A::Model,
    pub(crate) settings: Arc<Settings>,
    pub(crate) chance: Chance,
    book: Mutex<Book>,
    pub(crate) promises: Mutex<Promises>,
    pub(crate) reader: Reader,
    pub(crate) aims: Aims,
    /// The faults and commands that may still be under way.
    pub(crate) lasting: Mutex<Vec<Running>>,
    /// Why the operator's last attempt has failed.
    pub(crate) obstacle: Mutex<String>,
}

impl<A: Application> std::ops::Deref for Scene<A> {
    type Target = Parts<A>;

    fn deref(&self) -> &Parts<A> {
        &self.0
    }
}

impl<A: Application> Witness for Scene<A> {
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

/// A scene that may have ended. Nodes have only this, so that they do not keep their own cluster alive.
pub(crate) struct WeakScene<A: Application = Ledger>(Weak<Parts<A>>);

impl<A: Application> Clone for WeakScene<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: Application> WeakScene<A> {
    pub(crate) fn with<T>(&self, work: impl FnOnce(&Scene<A>) -> T) -> Option<T> {
        self.0.upgrade().map(|parts| work(&Scene(parts)))
    }
}

impl<A: Application> Scene<A> {
    pub(crate) fn new(seed: u64, settings: Settings) -> Self {
        let (world, chance) = (World::new(seed, settings.conditions.clone()), Chance::new(!seed));
        let settings = Arc::new(settings);
        let mut book = Book { members: (1..=settings.nodes).collect(), ..Book::default() };
        book.groups.entry(0).or_default().holders = book.members.clone();
        book.old_programs.extend(book.members.iter().filter(|_| settings.features.has_versions));
        Self(Arc::new_cyclic(|parts: &Weak<Parts<A>>| {
            let scene = WeakScene(parts.clone());
            let observer = scene.clone();
            world.observe(move |shown| {
                observer.with(|scene| {
                    scene.aims.observe(&shown);
                    promises::observe(scene, &shown);
                });
            });
            let blueprint = Blueprint {
                scene,
                settings: settings.clone(),
                chance: chance.clone(),
                admits: Admits::Anybody,
                is_own: true,
            };
            Parts {
                cluster: blueprint.cluster(&world, (1..=settings.nodes).collect()),
                settings,
                chance,
                book: Mutex::new(book),
                promises: Mutex::default(),
                model: A::Model::default(),
                reader: Reader::start(A::opener),
                aims: Aims::default(),
                lasting: Mutex::default(),
                obstacle: Mutex::default(),
            }
        }))
    }

    /// The machine for the only founder of another cluster.
    pub(crate) fn other_cluster(&self, founder: u64) -> Cluster<A> {
        self.cluster_for(Arc::downgrade(&self.0), founder, Admits::Anybody)
    }

    /// The same for a cluster that nobody can join. It runs a ledger, whatever the scene's application is.
    pub(crate) fn stranger(&self, founder: u64) -> Cluster {
        let scene = self.of_ledger().map(|scene| Arc::downgrade(&scene.0));
        self.cluster_for(scene.unwrap_or_default(), founder, Admits::Nobody)
    }

    fn cluster_for<B: Application>(&self, scene: Weak<Parts<B>>, founder: u64, admits: Admits) -> Cluster<B> {
        let (scene, settings, chance) = (WeakScene(scene), self.settings.clone(), self.chance.clone());
        Blueprint { scene, settings, chance, admits, is_own: false }
            .cluster(self.cluster.world(), vec![founder])
    }

    /// This scene, if it runs a ledger. Some checks need the ledger's single history per group.
    pub(crate) fn of_ledger(&self) -> Option<&Scene> {
        (self as &dyn Any).downcast_ref()
    }

    /// This scene, for code that the caller knows to be written for its application.
    pub(crate) fn of_application<B: Application>(&self) -> &Scene<B> {
        (self as &dyn Any).downcast_ref().expect("the run has this application")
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
        let transfers = self.sends_snapshot();
        let mut book = self.book();
        let idle = book.groups.get(&group).map(|group| now - group.last_used);
        let conditions = [
            (During::Anything, true),
            (During::Groups, book.groups.len() > 1),
            (During::Transfer, transfers),
            (During::Rest, self.settings.rests_after(group).is_some_and(|after| idle > Some(after))),
            (During::Damage, !book.damaged.is_empty()),
            (During::Absence, book.away.is_some()),
            (During::Token, self.settings.credentials.access == Access::Token),
            (During::Tls, self.settings.credentials.access == Access::Tls),
            (During::Pause, programs.iter().flatten().any(Program::is_paused)),
            (During::Outage, programs.iter().any(Option::is_none)),
        ];
        let lasting = book.lasting.iter().map(|(during, until)| (*during, now < *until));
        let during: Vec<_> =
            lasting.chain(conditions).filter_map(|(during, holds)| holds.then_some(during)).collect();
        book.meetings.count(event, during);
    }

    /// Whether a member sends a snapshot to another.
    pub(crate) fn sends_snapshot(&self) -> bool {
        let sends = |node: &Node<A>| !node.raft_node().snapshot_transfers().list().is_empty();
        self.members().into_iter().any(|id| self.cluster.look(id, sends) == Ok(true))
    }

    /// Notes that `group` is awake.
    pub(crate) fn uses(&self, group: u64) {
        self.book().groups.entry(group).and_modify(|group| group.last_used = self.now());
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

    /// The same, without those that are damaged or away.
    pub(crate) fn present(&self, group: u64) -> BTreeSet<u64> {
        self.holders(group).into_iter().filter(|id| !self.is_damaged(*id) && !self.is_away(*id)).collect()
    }

    pub(crate) fn any_present(&self, group: u64) -> u64 {
        self.pick(self.present(group)).expect("a group has sound replicas")
    }

    pub(crate) fn is_damaged(&self, id: u64) -> bool {
        self.book().damaged.contains(&id)
    }

    /// Whether the simulation has changed something in the directory of node `id` that may not be repaired yet.
    pub(crate) fn is_harmed(&self, id: u64) -> bool {
        self.book().harmed.contains(&self.cluster.address(id).ip())
    }

    pub(crate) fn is_away(&self, id: u64) -> bool {
        self.book().away.as_ref().is_some_and(|(away, _)| *away == id)
    }

    /// The groups of which node `id` should have a replica, with the group 0 first.
    pub(crate) fn groups_of(&self, id: u64) -> Vec<u64> {
        self.groups().into_iter().filter(|group| *group == 0 || self.holders(*group).contains(&id)).collect()
    }

    /// Ends all faults that pass, and lets no new ones begin.
    pub(crate) fn calm_down(&self) {
        self.book().is_calm = true;
        let lasting = std::mem::take(&mut *self.lasting.lock());
        drop(lasting);
        heal_all(self);
    }

    /// If groups rest in this run: lets the clients pause, and waits until the groups rest.
    pub(crate) async fn let_rest(&self) {
        if let Some(after) = self.groups().last().and_then(|group| self.settings.rests_after(*group)) {
            self.tell("the clients pause");
            self.book().is_quiet = true;
            sleep(after + SECOND).await;
        }
    }

    /// The group 0 and the others.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.book().groups.keys().copied().collect()
    }

    pub(crate) fn acknowledged(&self, group: u64) -> BTreeSet<u64> {
        self.book().groups.get(&group).map(|group| group.acknowledged.clone()).unwrap_or_default()
    }

    pub(crate) fn metrics(&self, id: u64, group: u64) -> Option<Metrics<A>> {
        self.cluster.look(id, |node| Some(node.group(group)?.raft().metrics().borrow().clone())).ok()?
    }

    pub(crate) fn replica(&self, id: u64, group: u64) -> Option<Replica<u64>> {
        self.cluster.look(id, |node| Some(node.group(group)?.raft().replica())).ok()?
    }

    pub(crate) fn pick<T>(&self, among: impl IntoIterator<Item = T>) -> Option<T> {
        let among: Vec<_> = among.into_iter().collect();
        self.chance.draw(|rng| among.into_iter().choose(rng))
    }

    /// Whether a complication is left out, which it is once in `times`. A sparse run has time for all.
    pub(crate) fn spares(&self, times: u32) -> bool {
        !self.settings.is_sparse && self.chance.one_in(times)
    }

    pub(crate) fn below(&self, end: u64) -> u64 {
        self.chance.draw(|rng| rng.random_range(0..end))
    }

    pub(crate) fn millis(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.below(to - from))
    }

    /// Like [`until`](Self::until), for what must not take longer than `limit`.
    pub(crate) async fn within<T, F>(
        &self,
        limit: Duration,
        what: impl Display,
        attempt: impl FnMut() -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let done = Env::tokio().timeout(limit, self.until(what, attempt)).await;
        done.map_err(|_| format!("after {limit:?} of {}", self.obstacle.lock()))
    }

    /// Repeats `attempt` until it succeeds. `what` is its aim.
    pub(crate) async fn until<T, F>(&self, what: impl Display, mut attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Result<T, String>>,
    {
        let mut pause = SECOND / 16;
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(cause) => *self.obstacle.lock() = format!("{what}: {cause}"),
            }
            sleep(pause).await;
            pause = SECOND.min(2 * pause);
        }
    }
}

/// The writes of a ledger.
impl Scene {
    /// Checks a state of `group`, of which `whose` says where it was found.
    pub(crate) fn check(&self, whose: impl Display, group: u64, state: &Ledger, due: &BTreeSet<u64>) {
        let revived = self.book().groups.get_mut(&group).map_or(0, |known| known.take_revived(state));
        self.waive_times(Waiver::RefusedWriteRevived, revived);
        let checked = self.book().groups.get_mut(&group).map(|group| group.check(state, due));
        if let Some(Err(what)) = checked {
            self.fail(format!("in the group {group}, {whose} has {what}"));
        }
    }

    /// A write without a condition, to a key that clients do not use.
    pub(crate) fn new_write(&self) -> Write {
        let mut book = self.book();
        book.last_name += 1;
        Write { name: book.last_name, key: u8::MAX, work: self.settings.apply_time, ..Write::default() }
    }

    /// Gives such a write to a replica.
    pub(crate) fn write(&self, id: u64, group: u64) -> BoxFuture<'_, Result<Written, String>> {
        self.send(id, group, self.new_write())
    }

    /// Gives `write` to a replica, and notes it if it is acknowledged. What a twin acknowledges must never be in the first group.
    pub(crate) fn send(&self, id: u64, group: u64, write: Write) -> BoxFuture<'_, Result<Written, String>> {
        let name = write.name;
        self.uses(group);
        let is_twin = self.book().twin == Some((group, id));
        let note = move |written: &Result<Written, String>| match written {
            Ok(_) if is_twin => {
                self.tell(format_args!("the twin on node {id} acknowledges the write {name}"));
                self.book().groups.entry(group).or_default().refused.insert(name);
            }
            Ok(written) => self.acknowledge(group, name, Some(*written)),
            Err(_) => {}
        };
        ask_group(&self.cluster, (id, group), async |replica| replica.write(write).await)
            .inspect(note)
            .boxed()
    }

    /// Notes that the write `name` has taken effect.
    pub(crate) fn acknowledge(&self, group: u64, name: u64, reply: Option<Written>) {
        let noted = self.book().groups.get_mut(&group).map(|known| known.acknowledge(name, reply));
        if let Some(Err(what)) = noted {
            self.fail(format!("in the group {group}, the reply to the write {name} shows {what}"));
        }
    }

    /// The index of the last write that some replica of `group` is known to have applied.
    pub(crate) fn last_applied(&self, group: u64) -> u64 {
        self.book().groups.get(&group).map_or(0, |known| known.last_applied)
    }

    pub(crate) fn note_applied(&self, group: u64, index: u64) {
        self.book()
            .groups
            .entry(group)
            .and_modify(|known| known.last_applied = known.last_applied.max(index));
    }
}
