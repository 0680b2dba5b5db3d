//! `Site`: the cluster, the record and the chance that all parts of a run share.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft_adapters::Env;
use openraft_adapters::simulation::{Chance, Conditions, World, sleep};
use openraft_node::tables::Store;
use openraft_node::{Client, ClusterVersion, GroupPlan, Node, PlanStatus, Protocol, SlotMap, TestCluster};
use rand::Rng;

use super::copies::{Census, Counter};
use super::record::Record;
use super::registers::Registers;
use super::{Checked, SECOND};
use crate::access::{Access, Credentials};
use crate::meetings::{During, Event, Meetings};

pub(super) type State = Store<Registers>;
pub(super) type Cluster = TestCluster<State>;

pub(super) const REPLICAS: u8 = 3;
/// How long anything may take without faults.
const PATIENCE: Duration = Duration::from_secs(180);
/// How long one call of a node may take.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) chance: Chance,
    /// Whether the plan splits large groups by itself.
    pub(super) splits: bool,
    /// Whether it begins with the version of release 0.3.0, which the operator raises.
    pub(super) is_upgraded: bool,
    /// The only node whose files are ever damaged.
    pub(super) rotting: Option<u64>,
    credentials: Arc<Credentials>,
    /// The nodes that should run.
    pub(super) members: RefCell<Vec<u64>>,
    pub(super) census: Arc<Census>,
    pub(super) record: RefCell<Record>,
    pub(super) story: RefCell<Vec<String>>,
    /// The numbers of the faults that were carried out.
    pub(super) faults: RefCell<BTreeSet<u64>>,
    pub(super) meetings: RefCell<Meetings>,
    /// What goes on now, once for each cause.
    lasting: RefCell<Vec<During>>,
}

impl Site {
    pub(super) fn new(seed: u64, least_nodes: u64, has_damage: bool) -> Self {
        let chance = Chance::new(!seed);
        let between = |from: u64, to: u64| chance.draw(|rng| rng.random_range(from..=to));
        let mut conditions = Conditions::default();
        conditions.latency = Duration::from_millis(between(1, 5));
        conditions.sync = Duration::from_millis(between(1, 10));
        conditions.thread_end = Duration::from_millis(between(0, 3));
        conditions.lose_one_in = if chance.one_in(3) { 1_000 } else { 0 };
        // The rate spreads the moves over the run: about one in a second.
        let (nodes, move_bytes, splits) = (between(least_nodes, 5), between(3_000, 5_000), chance.one_in(4));
        let plan = GroupPlan::new(between(1, 3) as u16, REPLICAS)
            .move_at_once(move_bytes)
            .move_rate(move_bytes)
            .keep_empty_for(Duration::from_secs(between(1, 8)));
        let plan = if splits { plan.split_above(32 << 10) } else { plan };
        let (access, guarded) = match between(0, 7) {
            0 => (Access::Token, Some(During::Token)),
            1 => (Access::Tls, Some(During::Tls)),
            _ => (Access::Open, None),
        };
        let (credentials, is_upgraded) = (Arc::new(Credentials::new(access)), chance.one_in(4));
        let version = if is_upgraded { ClusterVersion::PLAN } else { ClusterVersion::NEWEST };
        let lasting = [Some(During::Anything), guarded, is_upgraded.then_some(During::Upgraded)];
        let rotting = has_damage.then(|| between(1, nodes));
        let (of_nodes, given) = (chance.clone(), credentials.clone());
        let census = Arc::<Census>::default();
        let counted = census.clone();
        let cluster = Cluster::of_builders(
            World::new(seed, conditions),
            1..=nodes,
            move |id| {
                let census = counted.clone();
                Node::builder_on_tables(id, Cluster::DIRECTORY, move |group| {
                    Registers(Some(Counter::new(&census, id, group)))
                })
            },
            move |_, builder| {
                let builder = given.give_to_node(builder).first_version(version);
                builder.serve_clients().plan(plan).compare_states_every(3 * SECOND).config(|config| {
                    config.seed = of_nodes.draw(|rng| rng.random());
                    config.snapshot_every_entries = Some(of_nodes.draw(|rng| rng.random_range(20..120)));
                    config.snapshot_keep_entries = 5;
                    config.state_hash_every = Some(32);
                    config.write_timeout_ms = 3_000;
                    config.read_timeout_ms = 2_000;
                })
            },
        );
        let site = Self {
            cluster,
            chance,
            splits,
            is_upgraded,
            rotting,
            credentials,
            members: RefCell::new((1..=nodes).collect()),
            census,
            record: RefCell::default(),
            story: RefCell::default(),
            faults: RefCell::default(),
            meetings: RefCell::default(),
            lasting: RefCell::new(lasting.into_iter().flatten().collect()),
        };
        site.tell(format_args!("{nodes} nodes, {access:?}, version {version}, {plan:?}"));
        site
    }

    pub(super) fn now(&self) -> Duration {
        self.cluster.world().age()
    }

    pub(super) fn instant(&self) -> u64 {
        self.record.borrow_mut().instant()
    }

    /// Adds a sentence to the story of the run.
    pub(super) fn tell(&self, what: impl Display) {
        let line = format!("{:>9.3} s  {what}", self.now().as_secs_f64());
        tracing::info!("{line}");
        self.story.borrow_mut().push(line);
    }

    pub(super) fn count(&self, event: Event) {
        self.meetings
            .borrow_mut()
            .count(event, self.lasting.borrow().iter().copied().collect::<BTreeSet<_>>());
    }

    /// The condition lasts until the result is dropped.
    pub(super) fn during(&self, condition: During) -> Lasting<'_> {
        self.lasting.borrow_mut().push(condition);
        Lasting(self, condition)
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.chance.draw(|rng| rng.random_range(0..end))
    }

    pub(super) fn millis(&self, from: u64, to: u64) -> Duration {
        Duration::from_millis(from + self.below(to - from))
    }

    pub(super) fn members(&self) -> Vec<u64> {
        self.members.borrow().clone()
    }

    pub(super) fn any_member(&self) -> u64 {
        let members = self.members();
        members[self.below(members.len() as u64) as usize]
    }

    /// The plan as some member has it.
    pub(super) fn plan(&self) -> Result<PlanStatus, String> {
        let plan = self.cluster.look(self.any_member(), |node| node.raft_node().plan());
        plan.map_err(|down| down.to_string())?.ok_or_else(|| "there is no plan".to_owned())
    }

    /// The owners of the slots, as some member has them.
    pub(super) async fn slots(&self) -> Result<SlotMap, String> {
        Ok(self.until("reading the plan", async || self.plan()).await?.slots)
    }

    /// Runs `work` on some member.
    pub(super) async fn ask<T, E, F>(&self, work: impl FnOnce(Node<State>) -> F) -> Result<T, String>
    where
        T: Send + 'static,
        E: Display + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let id = self.any_member();
        let asking = self.cluster.on(id, |node| work(node).boxed());
        match Env::tokio().timeout(ANSWERED_WITHIN, asking).await {
            Ok(Ok(done)) => done.map_err(|error| format!("node {id}: {error}")),
            Ok(Err(down)) => Err(down.to_string()),
            Err(_) => Err(format!("node {id} does not answer")),
        }
    }

    /// Repeats `attempt` until it succeeds. `what` is its aim.
    pub(super) async fn until<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        let end = self.now() + PATIENCE;
        loop {
            match Box::pin(attempt()).await {
                Ok(done) => return Ok(done),
                Err(cause) if self.now() >= end => {
                    return Err(format!("{what} takes more than {PATIENCE:?}: {cause}"));
                }
                Err(_) => sleep(self.millis(10, 400)).await,
            }
        }
    }

    /// Starts the members that do not run, as systemd would. Returns only if one stops unprompted, or deletes rows too early.
    pub(super) async fn supervise(&self) -> Checked {
        loop {
            self.census.check()?;
            for id in self.members() {
                match self.cluster.look(id, |_| ()) {
                    Err(down) if down.cause.is_some() => return Err(down.to_string()),
                    Err(_) if self.cluster.machine(id).program().is_none() && self.chance.one_in(4) => {
                        self.tell(format_args!("node {id} is started"));
                        self.cluster.launch(id);
                    }
                    _ => {}
                }
            }
            sleep(SECOND / 5).await;
        }
    }

    /// A client of the present members. Each of its calls may take `within`.
    pub(super) fn connect<A: Protocol>(&self, within: Duration) -> Connected<'_, A> {
        let addresses: Vec<_> =
            self.members().iter().map(|id| self.cluster.address(*id).to_string()).collect();
        let connect = || self.credentials.give_to_client(Client::connect(addresses).within(within));
        Connected(Some(self.cluster.as_client(connect)), &self.cluster)
    }
}

pub(super) struct Lasting<'a>(&'a Site, During);

impl Drop for Lasting<'_> {
    fn drop(&mut self) {
        let mut lasting = self.0.lasting.borrow_mut();
        let at = lasting.iter().position(|condition| *condition == self.1);
        lasting.remove(at.expect("`during` has added it"));
    }
}

/// A client that is dropped on its own machine. Elsewhere, its connections would close in a random order.
pub(super) struct Connected<'a, A: Protocol>(Option<Client<A>>, &'a Cluster);

impl<A: Protocol> Connected<'_, A> {
    pub(super) fn get(&self) -> &Client<A> {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl<A: Protocol> Drop for Connected<'_, A> {
    fn drop(&mut self) {
        let client = self.0.take();
        self.1.as_client(|| drop(client));
    }
}
