//! `NodeBuilder`: the settings of a node. The module `start` starts it.

pub(crate) mod check;
mod early;
mod network;
mod start;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

#[cfg(feature = "routes")]
use axum::Router;
use openraft_adapters::{Env, GroupStore, IdentityStore, RaftLogStorage, RaftStateMachine, SnapshotStore};
use openraft_client::{App, Token};
use openraft_core::Config;
use openraft_engine::BasicNode;
use openraft_multi::StateMachines;
use openraft_network_http::{HttpOptions, Resolver, Role, ServerLimits, SnapshotLimits, Tls};
#[cfg(feature = "sled")]
use openraft_storage_sled::{SledOptions, SledStore};
use serde_json::{Map, Value};
use tokio::net::TcpListener;

use crate::app::groups::States;
use crate::app::machine::AppMachine;
use crate::app::node::Node;
use crate::app::shared::SharedApp;
use crate::app::types::NodeTypes;
#[cfg(feature = "sled")]
use crate::arrival::rejoining::Note;
use crate::error::StartError;
use crate::http::access::probes::ProbePaths;
#[cfg(feature = "routes")]
use crate::http::clients;
#[cfg(feature = "routes")]
use crate::http::routes::{Make, Routes};
#[cfg(feature = "sled")]
use crate::observe::status::DiskStatus;
use crate::observe::status::{Details, DiskCounters};
#[cfg(feature = "sled")]
use crate::parts::GROUP;
use crate::parts::{NodeNetwork, NodeTypeConfig};
use crate::raft_node::RaftNode;

/// Decides whether a node may join, by its id and address. An error is the reason for refusing it.
type Condition = Box<dyn Fn(&u64, &BasicNode) -> Result<(), String> + Send + Sync>;

/// Describes a node and starts it. Made by [`Node::builder`], [`Node::builder_on`] or [`RaftNode::builder`]; `M` is what
/// the state machine comes from.
pub struct NodeBuilder<C: NodeTypeConfig, M> {
    settings: Settings<C>,
    machine: M,
}

/// What does not depend on the state machine. The methods of [`NodeBuilder`] explain the fields.
struct Settings<C: NodeTypeConfig> {
    listen: Option<String>,
    listener: Option<TcpListener>,
    /// Further addresses, each with the highest role that it serves.
    listen_also: Vec<(String, Role)>,
    advertise: Option<String>,
    cluster: Vec<(u64, BasicNode)>,
    join: Vec<BasicNode>,
    promote: bool,
    condition: Option<Condition>,
    config: Config,
    network: Option<Arc<dyn NodeNetwork<C>>>,
    options: HttpOptions,
    limits: ServerLimits,
    tls: Option<Tls>,
    token: Option<Token>,
    spread_leaders: bool,
    resolver: Option<Arc<dyn Resolver>>,
    snapshots: SnapshotLimits,
    env: Option<Env>,
    #[cfg(feature = "routes")]
    routes: Routes<C>,
    details: Details,
    probes: ProbePaths,
    trusted_origins: Vec<String>,
}

/// The state machine is an [`App`], on sled or on an author's own store.
pub struct OfApp<A: App> {
    state: SharedApp<A>,
    states: States<A>,
    place: Storage<A>,
}

/// Where an application's node stores its data.
enum Storage<A: App> {
    #[cfg(feature = "sled")]
    Directory {
        dir: PathBuf,
        options: SledOptions<u64>,
    },
    Store(Store<A>),
}

struct Store<A: App> {
    identity: Arc<dyn IdentityStore<NodeTypes<A>>>,
    log: Arc<dyn RaftLogStorage<NodeTypes<A>>>,
    snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    groups: Option<Arc<dyn GroupStore<NodeTypes<A>>>>,
    disk: DiskCounters,
    dir: Option<PathBuf>,
}

/// The state machine is an author's own, as are log store and identity.
pub struct OfParts<C: NodeTypeConfig> {
    identity: Arc<dyn IdentityStore<C>>,
    log: Arc<dyn RaftLogStorage<C>>,
    state_machine: Box<dyn RaftStateMachine<C>>,
    groups: Option<GroupParts<C>>,
    disk: DiskCounters,
    /// The directory, if the node has opened its store itself.
    dir: Option<PathBuf>,
}

/// What the other groups of a node need.
struct GroupParts<C: NodeTypeConfig> {
    store: Arc<dyn GroupStore<C>>,
    state_machines: StateMachines<C>,
}

impl<C: NodeTypeConfig, M> NodeBuilder<C, M> {
    fn new(machine: M) -> Self {
        let settings = Settings {
            listen: None,
            listener: None,
            listen_also: Vec::new(),
            advertise: None,
            cluster: Vec::new(),
            join: Vec::new(),
            promote: true,
            condition: None,
            config: Config::default(),
            network: None,
            options: HttpOptions::default(),
            limits: ServerLimits::default(),
            tls: None,
            token: None,
            spread_leaders: false,
            resolver: None,
            snapshots: SnapshotLimits::default(),
            env: None,
            #[cfg(feature = "routes")]
            routes: Routes::new(),
            details: Arc::new(Map::new),
            probes: ProbePaths::default(),
            trusted_origins: Vec::new(),
        };
        Self { settings, machine }
    }

    /// The nodes that form the cluster, `(id, "host:port")`, this one among them: the same list on every node. It is
    /// used once; a directory that belongs to a cluster knows its members.
    pub fn cluster<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = (u64, S)>) -> Self {
        self.settings.cluster =
            nodes.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
        self
    }

    /// Joins a cluster that exists, instead of forming one: `members` are addresses, `"host:port"`, of which one that
    /// answers is enough. The node becomes a voter by itself once it has caught up. Used once, as
    /// [`cluster`](Self::cluster) is. [`listen`](Self::listen) must say where the others find this node, or
    /// [`advertise`](Self::advertise), where that differs.
    pub fn join<S: Into<String>>(mut self, members: impl IntoIterator<Item = S>) -> Self {
        self.settings.join = members.into_iter().map(BasicNode::new).collect();
        self
    }

    /// With [`join`](Self::join): the node stays a learner. It receives the log, and has no vote.
    pub fn learner(mut self) -> Self {
        self.settings.promote = false;
        self
    }

    /// Where to listen, `host:port`, for peers and clients. Default: the node's own address in the list.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = Some(address.into());
        self
    }

    /// Also listens at `address`, `host:port`, for clients, operators and monitors, but not for other nodes. A firewall can then keep
    /// all but the nodes from the [first address](Self::listen), which still serves everything. Here, a node names no leader's address,
    /// and passes writes on instead.
    pub fn listen_clients(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Operator));
        self
    }

    /// Also listens at `address`, `host:port`, only for what a [monitor](Role::Monitor) may do: metrics, status and probes. The
    /// node requires the same credentials there.
    pub fn listen_metrics(mut self, address: impl Into<String>) -> Self {
        self.settings.listen_also.push((address.into(), Role::Monitor));
        self
    }

    /// Lets web pages of `origin`, such as `https://desk.example`, send changes to the library's routes and to those of `routes_for`.
    /// By default, only the node's own pages and programs that are no browsers may.
    pub fn trust_origin(mut self, origin: impl Into<String>) -> Self {
        self.settings.trusted_origins.push(origin.into());
        self
    }

    /// Uses a listener that is bound already, for example by a test on port 0 or by a supervisor. The address for other
    /// nodes is set as usual. For a node that joins, it defaults to the listener's address.
    pub fn listener(mut self, listener: TcpListener) -> Self {
        self.settings.listener = Some(listener);
        self
    }

    /// With [`join`](Self::join): where the others find this node, `host:port`, if that is not where it listens, as with
    /// `0.0.0.0` or behind a forwarded port. In a list given to [`cluster`](Self::cluster) every node has its address.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertise = Some(address.into());
        self
    }

    /// Changes the configuration: timeouts, limits, snapshots.
    pub fn config(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.settings.config);
        self
    }

    /// Uses this network for messages to peers, instead of HTTP/2. Its server must pass incoming messages to
    /// [`RaftNode::raft`], [`RaftNode::formation_server`] and [`RaftNode::join_server`]. Orders for the leader and the
    /// admin routes still use HTTP, at the node's address.
    pub fn network(mut self, network: impl NodeNetwork<C>) -> Self {
        self.settings.network = Some(Arc::new(network));
        self
    }

    /// Changes the timeouts and limits of the network over HTTP/2, and of the server.
    pub fn http(mut self, change: impl FnOnce(&mut HttpOptions, &mut ServerLimits)) -> Self {
        change(&mut self.settings.options, &mut self.settings.limits);
        self
    }

    /// Encrypts the connections to the other nodes and those of clients, which must all show a certificate. Without this,
    /// whoever reaches the port can read and change everything. [`TlsMode`](crate::TlsMode) says how a running cluster
    /// changes to it.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// Sets the resolver for the addresses of other nodes. By default, this is the name service of the system.
    pub fn resolver(mut self, resolver: impl Resolver) -> Self {
        self.settings.resolver = Some(Arc::new(resolver));
        self
    }

    /// Changes how many snapshots this node sends to others and receives from them at the same time, and how fast it sends
    /// them.
    pub fn snapshot_transfers(mut self, change: impl FnOnce(&mut SnapshotLimits)) -> Self {
        change(&mut self.settings.snapshots);
        self
    }

    /// Answers only clients and operators that send this token, for networks without certificates. All nodes need the same:
    /// they send it to each other too, and demand it while the cluster [requires it](RaftNode::set_token_required). A cluster that
    /// forms with a token does. The node reads the token's file again every ten seconds.
    pub fn token(mut self, token: Token) -> Self {
        self.settings.token = Some(token);
        self
    }

    /// Spreads the leaders of the node's [other groups](crate::Node::groups) over the nodes: when a node has led a group for five
    /// minutes, and [another one should](crate::multi::preferred_leader), it hands over. Set it on all nodes. Without it, the
    /// other nodes go on leading the groups of a node that was restarted.
    pub fn spread_leaders(mut self) -> Self {
        self.settings.spread_leaders = true;
        self
    }

    /// Names the paths at which the application's routes say what `health`, `ready` and `status` of the admin routes say. The node
    /// answers the first two itself if a request has no credentials. It answers all three while a start waits for the snapshot of
    /// another member, because the application's routes do not exist yet.
    pub fn probe_paths(
        mut self,
        health: impl Into<String>,
        ready: impl Into<String>,
        status: impl Into<String>,
    ) -> Self {
        self.settings.probes =
            ProbePaths { health: health.into(), ready: ready.into(), status: status.into() };
        self
    }

    /// Uses this clock and spawns tasks here, instead of on tokio. Sockets still use tokio.
    pub fn env(mut self, env: Env) -> Self {
        self.settings.env = Some(env);
        self
    }

    fn condition(
        mut self,
        condition: impl Fn(u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.settings.condition = Some(Box::new(move |id, node| condition(*id, &node.addr)));
        self
    }
}

impl<A: App> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    #[cfg(feature = "sled")]
    pub(crate) fn in_directory(id: u64, dir: PathBuf) -> Self {
        let place = Storage::Directory { dir, options: SledOptions::new(id, "openraft") };
        Self::new(OfApp { state: SharedApp::new(), states: States::new(), place })
    }

    pub(crate) fn on_store(
        identity: Arc<dyn IdentityStore<NodeTypes<A>>>,
        log: Arc<dyn RaftLogStorage<NodeTypes<A>>>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> Self {
        let place = Storage::Store(Store {
            identity,
            log,
            snapshots,
            groups: None,
            disk: Arc::new(|| None),
            dir: None,
        });
        Self::new(OfApp { state: SharedApp::new(), states: States::new(), place })
    }

    /// Keeps the node's [other groups](Node::groups) in `store`. A node in a directory keeps them there.
    pub fn group_store(mut self, store: Arc<dyn GroupStore<NodeTypes<A>>>) -> Self {
        match &mut self.machine.place {
            Storage::Store(place) => place.groups = Some(store),
            #[cfg(feature = "sled")]
            Storage::Directory { .. } => {}
        }
        self
    }

    /// The cluster's name. Nodes with different names refuse each other. Default "openraft". With your own store, the
    /// name in its identity is used.
    #[cfg(feature = "sled")]
    pub fn name(self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.sled(|options| options.cluster_name = name)
    }

    /// Changes the options of the directory, such as the size of its cache. Has no effect with your own store.
    #[cfg(feature = "sled")]
    pub fn sled(mut self, change: impl FnOnce(&mut SledOptions<u64>)) -> Self {
        if let Storage::Directory { options, .. } = &mut self.machine.place {
            change(options);
        }
        self
    }

    /// Admits a node to the cluster only if `condition` allows it. It gets this node's applied state, and the id and
    /// address of the node that asks. If it returns an error, that node is told the reason, and asks again later. By
    /// default, every node is admitted. Give all nodes the same condition. No command is applied while it runs.
    pub fn admit_if(
        self,
        condition: impl Fn(&A, u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let state = self.machine.state.clone();
        self.condition(move |id, address| match state.read_soon() {
            Some(state) => condition(&state, id, address),
            None => Err("the leader is busy with a slow command".to_owned()),
        })
    }

    /// Serves the application's own HTTP routes on the node's port. They get a handle of the node and keep it alive, so
    /// you must call [`Node::shutdown`] to end it. Paths that begin with `/raft/` and `/node/` are reserved. A route that
    /// waits long should end when the node is [closing](RaftNode::closing). They need the role [`Role::Client`];
    /// `routes_for` adds routes that need another one.
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(self.make(routes));
        self
    }

    /// Adds routes that need `role`, or a higher one. Like the admin routes, they refuse changes from web pages of
    /// [other origins](Self::trust_origin), and requests to those for [`Role::Operator`] are logged. A method of a path may be in only
    /// one call, and only one may have a fallback.
    ///
    /// ```no_run
    /// # use openraft_node::axum::{Router, routing::post};
    /// # use openraft_node::{App, NodeBuilder, NodeTypes, OfApp, Role};
    /// # fn add<A: App>(builder: NodeBuilder<NodeTypes<A>, OfApp<A>>) {
    /// let builder = builder.routes_for(Role::Operator, |_| Router::new().route("/compact", post(async || "done")));
    /// # }
    /// ```
    #[cfg(feature = "routes")]
    pub fn routes_for(mut self, role: Role, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Self {
        let make = self.make(routes);
        self.settings.routes.by_role.push((role, make));
        self
    }

    #[cfg(feature = "routes")]
    fn make(&self, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Make<NodeTypes<A>> {
        let (state, states) = (self.machine.state.clone(), self.machine.states.clone());
        Box::new(move |node| routes(Node::of(node.clone(), state, states)))
    }

    /// Lets every [`Client`](crate::Client) that reaches the node's port write commands and read from the application, unless the
    /// node requires [certificates](Self::tls) or a [token](Self::token). Call it on all nodes.
    #[cfg(feature = "routes")]
    pub fn serve_clients(mut self) -> Self
    where
        A::Query: serde::de::DeserializeOwned,
        A::Answer: serde::Serialize,
    {
        let state = self.machine.state.clone();
        self.settings.routes.clients = Some(Box::new(move |node| clients::router(node, state)));
        self
    }

    /// Adds the application's own fields to [`NodeStatus`](crate::NodeStatus). No command is applied while the function
    /// runs, and it must not block. While a slow command is applied, the status has the fields of the call before.
    pub fn status_details(
        mut self,
        details: impl Fn(&A) -> Map<String, Value> + Send + Sync + 'static,
    ) -> Self {
        let state = self.machine.state.clone();
        let last = Mutex::new(Map::new());
        self.settings.details = Arc::new(move || {
            let fresh = state.read_soon().map(|state| details(&state));
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(fresh) = fresh {
                *last = fresh;
            }
            last.clone()
        });
        self
    }

    /// Starts the node. When this returns, it answers peers and clients. The cluster forms and elects a leader when the
    /// other nodes have started. Writes and reads wait for that, and so does [`Node::ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running.
    pub async fn start(self) -> Result<Node<A>, StartError> {
        let (state, states) = (self.machine.state.clone(), self.machine.states.clone());
        let id = match &self.machine.place {
            #[cfg(feature = "sled")]
            Storage::Directory { options, .. } => options.node_id,
            Storage::Store(store) => store.identity.identity().replica.node_id,
        };
        let node = self.settings.start(id, self.machine, async |app: OfApp<A>| {
            let Store { identity, log, snapshots, groups, disk, dir } = app.place.open().await?;
            let state_machine = Box::new(AppMachine::new(app.state, snapshots));
            let groups = groups.map(|store| GroupParts { store, state_machines: app.states.machines() });
            Ok(OfParts { identity, log, state_machine, groups, disk, dir })
        });
        Ok(Node::of(node.await?, state, states))
    }
}

impl<C: NodeTypeConfig> NodeBuilder<C, OfParts<C>> {
    pub(crate) fn of_parts(
        identity: Arc<dyn IdentityStore<C>>,
        log: Arc<dyn RaftLogStorage<C>>,
        state_machine: Box<dyn RaftStateMachine<C>>,
    ) -> Self {
        Self::new(OfParts { identity, log, state_machine, groups: None, disk: Arc::new(|| None), dir: None })
    }

    /// Lets the node have [other groups](RaftNode::groups), which it keeps in `store`. `state_machines` makes the state machine
    /// of each.
    pub fn with_groups(mut self, store: Arc<dyn GroupStore<C>>, state_machines: StateMachines<C>) -> Self {
        self.machine.groups = Some(GroupParts { store, state_machines });
        self
    }

    /// Admits a node to the cluster only if `condition` allows it. It gets the id and the address of the node that
    /// asks. If it returns an error, that node is told the reason, and asks again later. Must not block.
    pub fn admit_if(
        self,
        condition: impl Fn(u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.condition(condition)
    }

    /// Serves the application's own HTTP routes on the node's port. They get a handle of the node and keep it alive, so
    /// you must call [`RaftNode::shutdown`] to end it. Paths that begin with `/raft/` and `/node/` are reserved. A route that
    /// waits long should end when the node is [closing](RaftNode::closing). They need the role [`Role::Client`];
    /// `routes_for` adds routes that need another one.
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(Box::new(|node| routes(node.clone())));
        self
    }

    /// Adds routes that need `role`, or a higher one. Like the admin routes, they refuse changes from web pages of
    /// [other origins](Self::trust_origin), and requests to those for [`Role::Operator`] are logged. A method of a path may be in only
    /// one call, and only one may have a fallback.
    #[cfg(feature = "routes")]
    pub fn routes_for(
        mut self,
        role: Role,
        routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static,
    ) -> Self {
        self.settings.routes.by_role.push((role, Box::new(|node| routes(node.clone()))));
        self
    }

    /// What the application adds to [`NodeStatus`](crate::NodeStatus), as field and value. Must not block.
    pub fn status_details(
        mut self,
        details: impl Fn() -> Map<String, Value> + Send + Sync + 'static,
    ) -> Self {
        self.settings.details = Arc::new(details);
        self
    }

    /// Starts the node. When this returns, it answers peers and clients. The cluster forms and elects a leader when the
    /// other nodes have started. Writes and reads wait for that, and so does [`RaftNode::ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running.
    pub async fn start(self) -> Result<RaftNode<C>, StartError> {
        let id = self.machine.identity.identity().replica.node_id;
        self.settings.start(id, self.machine, async |parts| Ok(parts)).await
    }
}

impl<A: App> Storage<A> {
    async fn open(self) -> Result<Store<A>, StartError> {
        match self {
            #[cfg(feature = "sled")]
            Self::Directory { dir, options } => open(dir, options).await,
            Self::Store(store) => Ok(store),
        }
    }
}

#[cfg(feature = "sled")]
async fn open<A: App>(dir: PathBuf, options: SledOptions<u64>) -> Result<Store<A>, StartError> {
    let path = dir.clone();
    let opened = tokio::task::spawn_blocking(move || open_store(&path, options)).await;
    let unusable = |reason: String| StartError::Directory { dir: dir.clone(), reason };
    let store = opened.map_err(|error| unusable(format!("opening {} failed: {error}", dir.display())))?;
    let store = store.map_err(unusable)?;
    // A weak reference, so that the directory can be opened again after a shutdown, even if handles of the node remain.
    let weak = Arc::downgrade(&store);
    let disk = move || -> Option<DiskStatus> {
        let store = weak.upgrade()?;
        let written = store.log_metrics();
        Some(DiskStatus {
            syncs: written.rounds,
            bytes: written.bytes,
            longest_sync_us: written.longest_sync.as_micros() as u64,
            free_bytes: store.free_bytes(),
            needed_bytes: store.snapshot_room_bytes(),
        })
    };
    Ok(Store {
        disk: Arc::new(disk),
        log: store.log(GROUP),
        snapshots: Arc::new(store.snapshots(GROUP)),
        groups: Some(store.clone()),
        identity: store,
        dir: Some(dir),
    })
}

/// Opens the store in `dir`. If the node has noted that its cluster has removed this store, moves it aside and creates a new one.
#[cfg(feature = "sled")]
fn open_store<C: NodeTypeConfig>(
    dir: &std::path::Path,
    options: SledOptions<u64>,
) -> Result<Arc<SledStore<C>>, String> {
    let store = SledStore::<C>::open(dir, options.clone()).map_err(|error| error.to_string())?;
    let old_store = Note::read(dir)?.and_then(|note| note.old_store);
    if old_store != Some(IdentityStore::identity(&*store).replica.store_id) {
        return Ok(store);
    }
    drop(store);
    let aside = openraft_storage_sled::set_aside(dir).map_err(|error| error.to_string())?;
    tracing::warn!(
        id = options.node_id, to = %aside.display(),
        "the old files of this node were moved aside; keep them until the cluster serves all data without them"
    );
    SledStore::open(dir, options).map_err(|error| error.to_string())
}
