//! `TestCluster`: real nodes and clients on simulated machines.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::simulation::{Conditions, Machine, Program, World, sleep};
use openraft_client::{App, Client, Protocol};
use openraft_core::{Fatal, ServerState};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

use crate::{DiskApp, Node, NodeBuilder, NodeTypes, OfApp, Opening, StateError};

const PORT: u16 = 7000;
/// How often a waiting call checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long it waits before it fails the test.
const TIMEOUT: Duration = Duration::from_secs(300);

pub(super) type Builder<A> = NodeBuilder<NodeTypes<A>, OfApp<A>>;
type Build<A> = Arc<dyn Fn(u64, Builder<A>) -> Builder<A> + Send + Sync>;

/// A test cluster for your [`App`] or [`DiskApp`], with real [`Node`]s and [`Client`]s on simulated machines.
/// Requires the `testing` feature.
///
/// The nodes run production code, including the log store, snapshot files and HTTP/2. But disks and network
/// links are in memory, time is virtual, and the seed determines all randomness. A minute of cluster time
/// therefore passes almost instantly, and failures are reproducible. The test must pause tokio's clock.
///
/// ```
/// # use openraft_node::{App, Consistency, LogId, TestCluster};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl App for Counter {
/// #     type Command = u64;
/// #     type Reply = u64;
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, _: LogId<u64>, add: &u64) -> u64 { self.0 += add; self.0 }
/// #     fn query(&self, _: ()) -> u64 { self.0 }
/// # }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// let cluster = TestCluster::<Counter>::start(3, 42).await;
/// let client = cluster.client();
/// client.write(5).await.unwrap();
/// let leader = cluster.leader().await;
/// cluster.crash(leader);
/// assert_eq!(client.write(2).await, Ok(7));
/// cluster.restart(leader).await.unwrap();
/// let read = cluster.on(leader, async |node| node.read((), Consistency::Linearizable).await);
/// assert_eq!(read.await, Ok(Ok(7)));
/// # }
/// ```
///
/// To test faults and an upgrade with one call, use [`UpgradeTest`](crate::UpgradeTest).
///
/// The handle is cheap to clone. Using a new node id creates a new machine. The simulation has these limits:
///
/// - Files, sockets, threads and `tokio::spawn` tasks in your own code are not simulated, and survive a
///   crash. The exception is the database of a [`DiskApp`], which runs in a temporary directory and is copied
///   to the simulated disk after each `sync`. It must therefore be small, and must not write files between
///   calls.
/// - Only one thread runs at a time. If `apply` or `query` blocks waiting for the test, the test hangs.
/// - The test itself does not run on a simulated machine. Get clients from [`client`](Self::client), and give
///   them certificates only inside [`as_client`](Self::as_client); any other client connects to the real
///   network. Run tools such as `Examination::read` in a program on a [`machine`](Self::machine), or they use
///   the real disk.
/// - Token and certificate files are read from the real disk.
/// - `h2` reads the real clock. If a real second passes between a stream's reset and its last frame, the run
///   may differ from an earlier one with the same seed.
///
/// # Panics
/// Panics when the last handle is dropped if any task of a node has panicked.
pub struct TestCluster<A: Protocol>(Arc<Machines<A>>);

struct Machines<A: Protocol> {
    world: World,
    founders: Vec<(u64, String)>,
    /// Makes the builder of a node, with its directory.
    create: Arc<dyn Fn(u64) -> Builder<A> + Send + Sync>,
    build: Build<A>,
    nodes: Mutex<BTreeMap<u64, Place<A>>>,
    clients: Machine,
    /// False if the machines belong to another cluster, and so must keep running when this one is dropped.
    owns_machines: bool,
}

/// The machines of a cluster, without the application's types.
pub(super) struct Site {
    pub(super) world: World,
    /// By node id.
    pub(super) machines: BTreeMap<u64, Machine>,
    clients: Machine,
}

/// The machine of one node.
struct Place<A: Protocol> {
    machine: Machine,
    /// Whether the node is started with `join` rather than with the list of founders.
    joins: bool,
    incarnation: Arc<Incarnation<A>>,
    /// The program of `incarnation`. The machine may be running a tool instead by now.
    program: Option<Program>,
}

/// One run of a node's program.
struct Incarnation<A: Protocol> {
    node: Mutex<Option<Node<A>>>,
    /// Why the node stopped on its own.
    cause: Mutex<Option<String>>,
    terminate: Notify,
}

/// The error returned when a node is not running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {id} is not running{}", .cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
#[non_exhaustive]
pub struct NodeDown {
    /// The id of the node.
    pub id: u64,
    /// Why the node failed to start or stopped on its own. `None` if the test stopped it, or if it is still
    /// starting.
    pub cause: Option<String>,
}

impl<A: Protocol> Clone for TestCluster<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: Protocol> fmt::Debug for TestCluster<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TestCluster").field(&self.ids()).finish()
    }
}

impl<A: App> TestCluster<A> {
    /// Starts nodes 1 to `nodes` with client access enabled, and waits until all are ready.
    ///
    /// # Panics
    /// Panics if tokio's clock is not paused, or if a node cannot start.
    pub async fn start(nodes: u64, seed: u64) -> Self
    where
        A::Query: DeserializeOwned,
        A::Answer: Serialize,
    {
        Self::start_with(nodes, seed, |_, builder| builder.serve_clients()).await
    }

    /// Like [`start`](Self::start), but lets you configure the nodes. Each time a node starts, `build`
    /// receives its id and a builder with the directory and addresses already set.
    ///
    /// # Panics
    /// The same as for [`start`](Self::start).
    pub async fn start_with(
        nodes: u64,
        seed: u64,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        Self::new(World::new(seed, Conditions::default()), 1..=nodes, build).launched().await
    }

    /// Creates machines in `world` for the nodes that will bootstrap a cluster, without starting them. Use
    /// this to set your own [`Conditions`], prepare disks, or run several clusters.
    pub fn new(
        world: World,
        founders: impl IntoIterator<Item = u64>,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        Self::of_builders(world, founders, |id| Node::builder(id, Self::DIRECTORY), build)
    }
}

impl<A: DiskApp> TestCluster<A> {
    /// Like [`start_with`](Self::start_with), but for a state on disk. `open` is passed to
    /// [`Node::builder_on_disk`]. To use a [`client`](Self::client), call `serve_clients` in `build`.
    ///
    /// # Panics
    /// The same as for [`start`](Self::start).
    pub async fn start_on_disk(
        nodes: u64,
        seed: u64,
        open: impl Fn(&Opening) -> Result<A, StateError> + Clone + Send + Sync + 'static,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        let create = move |id| Node::builder_on_disk(id, Self::DIRECTORY, open.clone());
        Self::of_builders(World::new(seed, Conditions::default()), 1..=nodes, create, build).launched().await
    }
}

impl<A: Protocol> TestCluster<A> {
    /// The path of each node's data directory on its machine's simulated disk.
    pub const DIRECTORY: &str = "/simulated/node";

    /// Like [`new`](Self::new), but for any kind of state. Each time a node starts, `create` must return its
    /// builder, using [`DIRECTORY`](Self::DIRECTORY).
    pub fn of_builders(
        world: World,
        founders: impl IntoIterator<Item = u64>,
        create: impl Fn(u64) -> Builder<A> + Send + Sync + 'static,
        build: impl Fn(u64, Builder<A>) -> Builder<A> + Send + Sync + 'static,
    ) -> Self {
        let nodes: BTreeMap<_, _> = founders.into_iter().map(|id| (id, Place::new(&world, false))).collect();
        let founders = nodes.iter().map(|(id, place)| (*id, place.address().to_string())).collect();
        Self(Arc::new(Machines {
            clients: world.machine(),
            world,
            founders,
            create: Arc::new(create),
            build: Arc::new(build),
            nodes: Mutex::new(nodes),
            owns_machines: true,
        }))
    }

    /// Returns the machines of this cluster, so that another release of the application can run on them.
    pub(super) fn site(&self) -> Site {
        let machines = self.0.nodes.lock().iter().map(|(id, place)| (*id, place.machine.clone())).collect();
        Site { world: self.0.world.clone(), machines, clients: self.0.clients.clone() }
    }

    /// A cluster on the machines of another one, all of which must be founders. Starting a node ends whatever its machine
    /// was running.
    pub(super) fn borrowing(site: Site, create: impl Fn(u64) -> Builder<A> + Send + Sync + 'static) -> Self {
        let nodes: BTreeMap<_, _> =
            site.machines.into_iter().map(|(id, machine)| (id, Place::on(machine, false))).collect();
        let founders = nodes.iter().map(|(id, place)| (*id, place.address().to_string())).collect();
        Self(Arc::new(Machines {
            clients: site.clients,
            world: site.world,
            founders,
            create: Arc::new(create),
            build: Arc::new(|_, builder| builder),
            nodes: Mutex::new(nodes),
            owns_machines: false,
        }))
    }

    /// Starts all nodes, and waits until they are ready.
    async fn launched(self) -> Self {
        self.ids().into_iter().for_each(|id| self.launch(id));
        for id in self.ids() {
            self.started(id).await.unwrap_or_else(|down| panic!("{down}"));
            self.until("ready", || self.look(id, |node| node.status().leader).ok()?).await;
        }
        self
    }

    /// Creates a client that knows the addresses of all nodes. It runs on a machine that partitions do not
    /// affect.
    pub fn client(&self) -> Client<A> {
        self.client_of(self.ids())
    }

    /// Creates a client that knows only the addresses of the given nodes.
    pub fn client_of(&self, ids: impl IntoIterator<Item = u64>) -> Client<A> {
        let addresses: Vec<_> = ids.into_iter().map(|id| self.address(id).to_string()).collect();
        self.as_client(|| Client::connect(addresses))
    }

    /// Calls `work` on the clients' machine. Use this to give a client its certificates. If the test
    /// continues after dropping a client, drop it here too; otherwise its connections close in a random
    /// order.
    pub fn as_client<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.clients.program().unwrap_or_else(|| self.0.clients.start()).call(work)
    }

    /// Returns the address of the clients' machine, so that you can cut or slow down its links.
    pub fn address_of_clients(&self) -> IpAddr {
        self.0.clients.address()
    }

    /// Runs `work` in a node's simulated process and returns its result. Do not keep the handle that `work`
    /// receives.
    ///
    /// # Errors
    /// Fails if the node is not running, if it stops before `work` finishes, or if `work` panics.
    pub async fn on<T, F>(&self, id: u64, work: impl FnOnce(Node<A>) -> F) -> Result<T, NodeDown>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (program, node) = self.running(id)?;
        program.run(program.call(|| work(node))).await.ok_or_else(|| self.down(id))
    }

    /// Calls `look` with the node immediately, even if the node is paused.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn look<T>(&self, id: u64, look: impl FnOnce(&Node<A>) -> T) -> Result<T, NodeDown> {
        let (program, node) = self.running(id)?;
        Ok(program.call(move || look(&node)))
    }

    /// Waits until there is a leader and no running node is in a later term, and returns the leader's id.
    ///
    /// # Panics
    /// Panics if that takes more than five minutes of simulated time.
    pub async fn leader(&self) -> u64 {
        self.until("led", || self.current_leader()).await
    }

    /// The leader of the highest term that any running node has reached.
    fn current_leader(&self) -> Option<u64> {
        let standings = self.ids().into_iter().filter_map(|id| {
            let metrics = self.look(id, |node| node.raft().metrics().borrow().clone()).ok()?;
            Some((metrics.vote.term, metrics.state == ServerState::Leader, metrics.id))
        });
        let (_, is_leader, id) = standings.max()?;
        is_leader.then_some(id)
    }

    /// Cuts a node's power. Any part of its unsynced data may survive on its disk.
    pub fn crash(&self, id: u64) {
        self.machine(id).cut_power();
    }

    /// Shuts a node down gracefully and waits until it has stopped.
    ///
    /// # Panics
    /// Panics if that takes more than five minutes of simulated time.
    pub async fn shutdown(&self, id: u64) {
        self.with_place(id, |place| place.incarnation.terminate.notify_one());
        let program = self.machine(id).program();
        self.until("shut down", || program.as_ref().is_none_or(Program::has_ended).then_some(())).await;
    }

    /// Restarts a node from its disk and waits until it accepts requests. If the node is running, it is
    /// killed first.
    ///
    /// # Errors
    /// Fails if the node cannot start.
    ///
    /// # Panics
    /// Panics if startup takes more than five minutes of simulated time.
    pub async fn restart(&self, id: u64) -> Result<(), NodeDown> {
        self.launch(id);
        self.started(id).await
    }

    /// Starts a node that asks to join the cluster. A new id gets a new machine.
    ///
    /// # Errors
    /// The same as for [`restart`](Self::restart).
    pub async fn join(&self, id: u64) -> Result<(), NodeDown> {
        self.set_joins(id, true);
        self.restart(id).await
    }

    /// Sets whether future starts of a node use [`join`](NodeBuilder::join) or the initial list of nodes.
    pub fn set_joins(&self, id: u64, joins: bool) {
        self.with_place(id, |place| place.joins = joins);
    }

    /// Cuts the links between the given nodes and all other nodes.
    pub fn partition(&self, side: &[u64]) {
        for other in self.ids().into_iter().filter(|id| !side.contains(id)) {
            for id in side {
                self.0.world.lines().cut(self.address(*id).ip(), self.address(other).ip());
            }
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.0.world.lines().heal();
    }

    /// Returns the ids of all nodes that have a machine.
    pub fn ids(&self) -> Vec<u64> {
        self.0.nodes.lock().keys().copied().collect()
    }

    /// Returns a node's address.
    pub fn address(&self, id: u64) -> SocketAddr {
        self.with_place(id, |place| place.address())
    }

    /// Returns a node's machine, which lets you kill or pause its process or corrupt its disk.
    pub fn machine(&self, id: u64) -> Machine {
        self.with_place(id, |place| place.machine.clone())
    }

    /// Returns the simulated world, with the links between all machines and a digest of the run so far.
    pub fn world(&self) -> &World {
        &self.0.world
    }

    /// Like [`restart`](Self::restart), but does not wait.
    pub fn launch(&self, id: u64) {
        let others = self.ids().into_iter().filter(|other| *other != id);
        let others: Vec<_> = others.map(|other| self.address(other).to_string()).collect();
        let incarnation = Arc::new(Incarnation::new());
        let (machine, address, joins) = self.with_place(id, |place| {
            place.incarnation = incarnation.clone();
            (place.machine.clone(), place.address().to_string(), place.joins)
        });
        let founders = self.0.founders.clone();
        let build = self.0.build.clone();
        let program = machine.start();
        self.with_place(id, |place| place.program = Some(program.clone()));
        let create = self.0.create.clone();
        let builder = move || {
            let builder = create(id).listen(address.clone());
            build(id, if joins { builder.join(others.clone()) } else { builder.cluster(founders.clone()) })
        };
        let of_task = program.clone();
        program.env().spawn("main", async move {
            let cause = Box::pin(incarnation.serve(builder)).await;
            *incarnation.cause.lock() = cause;
            of_task.kill();
        });
    }

    async fn started(&self, id: u64) -> Result<(), NodeDown> {
        self.until("started", || match self.look(id, |_| ()) {
            Err(_) if self.machine(id).program().is_some() => None,
            started => Some(started),
        })
        .await
    }

    async fn until<T>(&self, what: &str, mut found: impl FnMut() -> Option<T>) -> T {
        let end = self.0.world.age() + TIMEOUT;
        loop {
            if let Some(found) = found() {
                return found;
            }
            assert!(self.0.world.age() < end, "the cluster or a node is not {what} after {TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
    }

    fn running(&self, id: u64) -> Result<(Program, Node<A>), NodeDown> {
        let found = self.with_place(id, |place| {
            Some((
                place.program.clone().filter(|program| !program.has_ended())?,
                place.incarnation.node.lock().clone()?,
            ))
        });
        found.ok_or_else(|| self.down(id))
    }

    fn down(&self, id: u64) -> NodeDown {
        NodeDown { id, cause: self.with_place(id, |place| place.incarnation.cause.lock().clone()) }
    }

    fn with_place<T>(&self, id: u64, work: impl FnOnce(&mut Place<A>) -> T) -> T {
        work(self.0.nodes.lock().entry(id).or_insert_with(|| Place::new(&self.0.world, true)))
    }
}

impl<A: Protocol> Place<A> {
    fn new(world: &World, joins: bool) -> Self {
        Self::on(world.machine(), joins)
    }

    fn on(machine: Machine, joins: bool) -> Self {
        Self { machine, joins, incarnation: Arc::new(Incarnation::new()), program: None }
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::new(self.machine.address(), PORT)
    }
}

impl<A: Protocol> Incarnation<A> {
    fn new() -> Self {
        Self { node: Mutex::new(None), cause: Mutex::new(None), terminate: Notify::new() }
    }

    /// Runs the node like a server's `main`. Returns why it stopped, unless that was a clean shutdown.
    async fn serve(&self, builder: impl Fn() -> Builder<A>) -> Option<String> {
        /// Drops the node inside its own program, even if that is killed.
        struct NodeGuard<'a, A: Protocol>(&'a Incarnation<A>);
        impl<A: Protocol> Drop for NodeGuard<'_, A> {
            fn drop(&mut self) {
                let node = self.0.node.lock().take();
                drop(node);
            }
        }
        loop {
            let node = tokio::select! {
                biased;
                () = self.terminate.notified() => return None,
                started = builder().start() => match started {
                    Ok(node) => node,
                    Err(error) => return Some(error.to_string()),
                },
            };
            *self.node.lock() = Some(node.clone());
            let _guard = NodeGuard(self);
            let is_terminating = tokio::select! {
                biased;
                () = self.terminate.notified() => true,
                _ = node.stopped() => false,
            };
            match node.shutdown().await {
                Err(Fatal::Replaced) if !is_terminating => {}
                ended => return ended.err().map(|fatal| fatal.to_string()),
            }
        }
    }
}

impl<A: Protocol> Drop for Machines<A> {
    fn drop(&mut self) {
        if !self.owns_machines {
            return;
        }
        self.clients.kill();
        self.nodes.lock().values().for_each(|place| place.machine.kill());
        let panics = self.world.take_panics();
        assert!(panics.is_empty() || std::thread::panicking(), "tasks have panicked: {panics:?}");
    }
}
