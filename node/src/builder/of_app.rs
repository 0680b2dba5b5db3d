//! Builds a [`Node`], which runs an [`App`] or a `DiskApp`.

use std::sync::Arc;
#[cfg(feature = "sled")]
use std::{marker::PhantomData, path::PathBuf};

#[cfg(feature = "routes")]
use axum::Router;
use openraft_adapters::{Env, GroupStore, IdentityStore, RaftLogStorage, SnapshotStore};
use openraft_client::{App, Protocol};
use openraft_multi::OnStart;
#[cfg(feature = "routes")]
use openraft_network_http::Role;
#[cfg(feature = "sled")]
use openraft_storage_sled::SledOptions;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use super::parts::{GroupParts, OfParts};
use super::start::start;
use super::storage::{Storage, Store};
use crate::base::error::StartError;
use crate::base::types::NodeTypes;
use crate::builder::NodeBuilder;
use crate::handle::leader::{Job, Jobs, Leader};
use crate::handle::node::Node;
use crate::handle::raft_node::RaftNode;
#[cfg(feature = "routes")]
use crate::http::clients;
#[cfg(feature = "routes")]
use crate::http::routes::Make;
use crate::plan::{GroupPlan, Planning};
use crate::safeguards::app_version::AppVersion;
#[cfg(feature = "sled")]
use crate::state::disk::app::{DiskApp, Opening};
#[cfg(feature = "sled")]
use crate::state::disk::database::StateOpener;
#[cfg(feature = "sled")]
use crate::state::disk::error::StateError;
#[cfg(feature = "sled")]
use crate::state::disk::machine::OnDisk;
use crate::state::groups::GroupStates;
use crate::state::limit::Sizes;
use crate::state::memory::machine::InMemory;
use crate::state::memory::shared::SharedApp;
use crate::state::screen::screen_writes;
use crate::state::{Context, SharedState, StateKind, StateSettings};
#[cfg(feature = "sled")]
use crate::tables::{self, TableApp};

/// The state machine is an [`App`], on sled or on an author's own store, or a `DiskApp`.
pub struct OfApp<A: Protocol> {
    kind: Arc<dyn StateKind<A>>,
    /// That of the group 0.
    state: SharedState<A>,
    states: GroupStates<A>,
    settings: StateSettings<A>,
    jobs: Vec<Job<A>>,
    place: Storage<A>,
}

#[cfg(feature = "sled")]
impl<A: DiskApp> Node<A> {
    /// Creates a builder for node `id`, which keeps all its data in `directory`, with a database for each group.
    /// `open` opens one, on a thread that may block. It can give the database handles and settings of the program.
    /// A setting that changes what a command does must be a command itself, or the nodes would differ.
    ///
    /// The directory may be that of an [`App`] with the same messages, if [`DiskApp::restore`] reads its
    /// snapshots.
    pub fn builder_on_disk(
        id: u64,
        directory: impl Into<PathBuf>,
        open: impl Fn(&Opening) -> Result<A, StateError> + Send + Sync + 'static,
    ) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        NodeBuilder::in_directory(Arc::new(OnDisk(StateOpener::new(open), PhantomData)), id, directory.into())
    }
}

#[cfg(feature = "sled")]
impl<A: TableApp> Node<tables::Store<A>> {
    /// Creates a builder for node `id`, which keeps all its data in `directory`, with [tables] for each group. `create` gets
    /// the number of a group, and may be called more than once for it.
    pub fn builder_on_tables(
        id: u64,
        directory: impl Into<PathBuf>,
        create: impl Fn(u64) -> A + Send + Sync + 'static,
    ) -> NodeBuilder<NodeTypes<tables::Store<A>>, OfApp<tables::Store<A>>> {
        Self::builder_on_disk(id, directory, move |opening| tables::Store::of(create(opening.group), opening))
    }
}

#[cfg(feature = "sled")]
impl<A: DiskApp> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    /// How many bytes of changes the [tables] of all groups keep in memory, before writers wait for the disk. It is apart from
    /// `Config::memory_budget_bytes`. Default 64 MiB.
    pub fn table_memory(mut self, bytes: u64) -> Self {
        self.machine.settings.table_memory = Some(bytes);
        self
    }
}

impl<A: App> Node<A> {
    /// Creates a builder for node `id`, which keeps all its data in `directory`.
    #[cfg(feature = "sled")]
    pub fn builder(id: u64, directory: impl Into<PathBuf>) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        NodeBuilder::in_directory(Arc::new(InMemory), id, directory.into())
    }

    /// Returns a builder for a node that uses the given stores instead of a directory. `identity` has the id
    /// of the node and the name of its cluster. No other node may use any of these stores.
    pub fn builder_on(
        identity: Arc<dyn IdentityStore<NodeTypes<A>>>,
        log: Arc<dyn RaftLogStorage<NodeTypes<A>>>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        let store = Store {
            identity,
            log,
            snapshots,
            groups: None,
            disk: Arc::new(crate::base::disk_probe::Unknown),
            dir: None,
            #[cfg(feature = "sled")]
            sled: std::sync::Weak::new(),
        };
        NodeBuilder::of_app(Arc::new(InMemory), Storage::Store(store))
    }
}

impl<A: Protocol> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    #[cfg(feature = "sled")]
    fn in_directory(kind: Arc<dyn StateKind<A>>, id: u64, dir: PathBuf) -> Self {
        Self::of_app(kind, Storage::Directory { dir, options: SledOptions::new(id, "openraft") })
    }

    fn of_app(kind: Arc<dyn StateKind<A>>, place: Storage<A>) -> Self {
        let (state, states) = (kind.new_state(), GroupStates::new());
        states.insert(0, &state);
        Self::new(OfApp { kind, state, states, settings: StateSettings::default(), jobs: Vec::new(), place })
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

    /// The cluster's name. Nodes with different names refuse each other. Default "openraft". With your own
    /// store, the name in its identity is used.
    #[cfg(feature = "sled")]
    pub fn name(self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.sled(|options| options.cluster_name = name)
    }

    /// Changes the options of the directory, such as the size of its cache. Has no effect with your own
    /// store.
    #[cfg(feature = "sled")]
    pub fn sled(mut self, change: impl FnOnce(&mut SledOptions<u64>)) -> Self {
        if let Storage::Directory { options, .. } = &mut self.machine.place {
            change(options);
        }
        self
    }

    /// Lets the library create the groups of `plan`, spread their replicas and leaders over the nodes, and make the
    /// replicas of a dead node again elsewhere. Give all nodes the same plan; the first one that a cluster gets stays.
    /// `docs/groups.md` explains it.
    ///
    /// Five nodes then vote in the group 0, and the others learn.
    pub fn plan(mut self, plan: GroupPlan) -> Self {
        self.settings.plan.wish = Some(plan);
        self.spread_leaders()
    }

    /// Names what this node may fail together with, such as its rack or its data centre. The [plan](Self::plan)
    /// spreads each group over as many zones as it can. A node without a zone is one of its own.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.plan.zone = Some(zone.into());
        self
    }

    /// Runs `job` whenever this node leads a group, once in each term: for work that one node must do, such as
    /// ending locks whose time is over. It begins when the state has all that earlier leaders committed. Its future
    /// is dropped when the term ends, before the next one begins. Each call adds a job.
    ///
    /// If it panics, the node logs that, and hands the group over to another one.
    ///
    /// ```no_run
    /// # use openraft_node::{App, NodeBuilder, NodeTypes, OfApp};
    /// # fn add<A: App<Command = u64>>(builder: NodeBuilder<NodeTypes<A>, OfApp<A>>) {
    /// let builder = builder.while_leader(async |leader| {
    ///     loop {
    ///         // If this fails, the next round tries again.
    ///         let _ = leader.write(1).await;
    ///         tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    ///     }
    /// });
    /// # }
    /// ```
    pub fn while_leader<F>(mut self, job: impl Fn(Leader<A>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.machine.jobs.push(Arc::new(move |leader| Box::pin(job(leader))));
        self
    }

    /// Says that this program knows the versions of your application up to `known`, and which one a command needs.
    /// Leaders refuse a command that needs more than the cluster has. That is 0, also in a new cluster, until
    /// [`Node::raise_app_version`] is called. From then on, a program that knows less can neither start nor join.
    /// Default: 0, for all commands.
    pub fn app_version(mut self, known: u16, needed_by: fn(&A::Command) -> u16) -> Self {
        self.settings.app_version = Arc::new(AppVersion::new(known, needed_by));
        self
    }

    /// Lets the log indexes go on without a gap after a restore or a recovery, as release 0.3.0 does.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn keep_indexes_at_cuts(mut self) -> Self {
        self.machine.settings.passes_cuts = false;
        self
    }

    /// Refuses commands that add data while the state of their group has `bytes` or more, with
    /// [`WriteError::Refused`](crate::WriteError::Refused). `adds_data` must be false for those that delete, or the
    /// state could never shrink. Give all nodes the same limit. Default: none.
    ///
    /// The leader judges a command before it appends it, by `DiskApp::size` or [`state_size`](Self::state_size).
    /// Writes that are under way then can take the state beyond the limit. This includes
    /// [`adds_data`](Self::adds_data).
    pub fn state_limit(mut self, bytes: u64, adds_data: fn(&A::Command) -> bool) -> Self {
        self.machine.settings.limit = Some(bytes);
        self.adds_data(adds_data)
    }

    /// Says which commands add data. A leader refuses these with [`WriteError::Refused`](crate::WriteError::Refused)
    /// unless a quorum of the voters that answer has room on its disks. So the rest of the room is left to commands
    /// that delete. Default: no command is refused, and all wait once the disks are full. A write through the bare
    /// [`Node::raft`](crate::Node::raft) is not refused for lack of room.
    ///
    /// The repetition of a write in a session gets the reply of its first attempt, also while new writes are refused.
    pub fn adds_data(mut self, adds_data: fn(&A::Command) -> bool) -> Self {
        self.machine.settings.adds_data = Some(adds_data);
        self
    }

    /// Fences a replica whose state [differs](Self::compare_states_every) from that of a majority of the voters, also if it
    /// leads, and also over restarts. It votes and stores entries, but does not lead, answer reads or send snapshots. It
    /// fetches the state from one of the majority, and moves its own into a subdirectory `set-aside-state-…`. If it
    /// differs again, it stays fenced until an operator acts. Default: the replica is only named, and serves on.
    ///
    /// This needs a hash, from `DiskApp::hash` or [`state_hash`](Self::state_hash), a directory, and the library's own
    /// network. [`Node::peek`] cannot refuse, so call [`confirm_read`](crate::RaftNode::confirm_read) before it.
    pub fn fence_differing_states(mut self) -> Self {
        self.settings.fences = true;
        self
    }

    /// Admits a node only if `is_expected` says so for its id. Let it read the state with
    /// [`Consistency::Linearizable`](crate::Consistency::Linearizable). It is asked before the admission and again after it,
    /// so a node stays out if you first strike it from the state and then [remove](Node::remove_member) it, however far it
    /// has come. After `false` the node gives up, and after an error it asks again. A learner that tells a new address is
    /// checked too, and is removed unless it is expected. Give all nodes the same function.
    pub fn admit_expected<F>(
        mut self,
        is_expected: impl Fn(Node<A>, u64) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<bool, crate::ReadError>> + Send + 'static,
    {
        let (state, states) = (self.machine.state.clone(), self.machine.states.clone());
        self.settings.is_expected = Some(Box::new(move |node, id| {
            Box::pin(is_expected(Node::of(RaftNode::of(node), state.clone(), states.clone()), id))
        }));
        self
    }

    /// Serves the application's own HTTP routes on the node's port. They get a handle of the node and keep it
    /// alive, so you must call [`Node::shutdown`] to end it. Paths that begin with `/raft/` and `/node/` are
    /// reserved. A route that waits long should end when the node is [closing](RaftNode::closing). They need
    /// the role [`Role::Client`]; `routes_for` adds routes that need another one.
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(self.make(routes));
        self
    }

    /// Adds routes that need `role`, or a higher one. Like the admin routes, they refuse changes from web
    /// pages of [other origins](Self::trust_origin), and requests to those for [`Role::Operator`] are logged.
    /// A method of a path may be in only one call, and only one may have a fallback.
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
    fn make(&self, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Make {
        let (state, states) = (self.machine.state.clone(), self.machine.states.clone());
        Box::new(move |node| routes(Node::of(RaftNode::of(node.clone()), state, states)))
    }

    /// Lets every [`Client`](crate::Client) that reaches the node's port write commands and read from the
    /// application, unless the node requires [certificates](Self::tls) or a [token](Self::token). Call it on
    /// all nodes.
    #[cfg(feature = "routes")]
    pub fn serve_clients(mut self) -> Self
    where
        A::Query: serde::de::DeserializeOwned,
        A::Answer: serde::Serialize,
    {
        let states = self.machine.states.clone();
        self.settings.routes.clients = Some(Box::new(move |node| clients::router(node, Arc::new(states))));
        self
    }

    /// `None` if the node can have no other groups.
    fn planning(&self) -> Result<Option<Arc<Planning>>, StartError> {
        let settings = &self.settings.plan;
        settings.check().map_err(StartError::Incomplete)?;
        if self.network.is_none()
            && !matches!(&self.machine.place, Storage::Store(Store { groups: None, .. }))
        {
            let states = &self.machine.states;
            let keyed = A::keys().map(|_| Box::new(states.clone()) as _);
            return Ok(Some(Planning::new(states.clone(), keyed, settings.clone())));
        }
        let reason = "a plan needs a group store and the built-in transport";
        settings.wish.map_or(Ok(None), |_| Err(StartError::Incomplete(reason.to_owned())))
    }

    /// Starts the node. When this returns, it answers peers and clients. The cluster forms and elects a
    /// leader when the other nodes have started. Writes and reads wait for that, and so does [`Node::ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running.
    pub async fn start(mut self) -> Result<Node<A>, StartError> {
        let OfApp { kind, states, settings, .. } = &self.machine;
        if settings.limit.is_some() && settings.size.is_none() && !kind.measures_itself() {
            return Err(StartError::Incomplete(
                "state_limit needs the size of the state: call state_size too".to_owned(),
            ));
        }
        if self.settings.fences {
            let needs = [
                (
                    matches!(self.machine.place, Storage::Store(_)),
                    "a data directory, to record the fence and keep the old state",
                ),
                (self.network.is_some(), "the built-in transport, to query the other members"),
                (
                    settings.hash.is_none() && !kind.measures_itself(),
                    "a hash of the state: call state_hash too",
                ),
            ];
            if let Some((_, lacking)) = needs.into_iter().find(|(is_lacking, _)| *is_lacking) {
                return Err(StartError::Incomplete(format!("fence_differing_states needs {lacking}")));
            }
        }
        let sizes = Sizes::of(states.clone(), settings);
        self.settings.states = Some(sizes.clone());
        let app_version = self.settings.app_version.clone();
        let planning = self.planning()?;
        self.settings.planning = planning.clone();
        if self.settings.env.is_none() {
            crate::base::check::runtime()?;
        }
        let env = self.settings.env.get_or_insert_with(Env::tokio).clone();
        let (comparisons, fences) = (self.settings.comparisons.clone(), self.settings.fences);
        let (state, states) = (self.machine.state.clone(), self.machine.states.clone());
        let id = match &self.machine.place {
            #[cfg(feature = "sled")]
            Storage::Directory { options, .. } => options.node_id,
            Storage::Store(store) => store.identity.identity().replica.node_id,
        };
        let is_existing = self.settings.is_existing;
        let node = start(self.settings, self.network, id, self.machine, async |app: OfApp<A>| {
            let OfApp { kind, state, states, settings, jobs, place } = app;
            let store = place.open(is_existing).await?;
            if let Some(dir) = store.dir.as_ref().filter(|_| fences) {
                comparisons
                    .fences
                    .open(dir)
                    .map_err(|reason| StartError::Directory { dir: dir.clone(), reason })?;
            }
            let context = Arc::new(Context {
                settings,
                comparisons,
                known_app_version: app_version.known(),
                #[cfg(feature = "sled")]
                env: env.clone(),
                #[cfg(feature = "sled")]
                disk: store.disk.clone(),
                #[cfg(feature = "sled")]
                store: store.sled.clone(),
            });
            let Store { identity, log, snapshots, groups, disk, dir, .. } = store;
            let state_machine = kind.machine(&context, 0, state, snapshots);
            let groups =
                groups.map(|store| GroupParts { store, state_machines: states.machines(kind, context) });
            let jobs = Jobs { jobs, states, app_version, env, planning };
            let on_start: OnStart<NodeTypes<A>> = Arc::new(move |group, id, raft| {
                screen_writes(raft, group, &sizes, &jobs.app_version, jobs.planning.as_ref());
                jobs.watch(group, id, raft)
            });
            Ok(OfParts { identity, log, state_machine, groups, on_start: Some(on_start), disk, dir })
        });
        Ok(Node::of(node.await?, state, states))
    }
}

impl<A: App> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    /// Passes handles and settings of the program to each state, with the number of its group: to a new one, and
    /// to one that was restored, before any command or query. Mark their fields with `#[serde(skip)]`. A setting
    /// that changes what a command does must be a command itself, or the nodes would differ.
    pub fn attach(mut self, attach: impl Fn(&mut A, u64) + Send + Sync + 'static) -> Self {
        self.machine.settings.attach = Some(Box::new(attach));
        self
    }

    /// Tells the node the size of a state in bytes, for its metrics and for the [limit](Self::state_limit). It is
    /// called after each batch of commands, so keep the number in the state.
    pub fn state_size(mut self, size: fn(&A) -> u64) -> Self {
        self.machine.settings.size = Some(size);
        self
    }

    /// Tells the node how to hash a state, so that it can [compare](Self::compare_states_every) the replicas.
    /// [`hash_of`](crate::hash_of) serves for most states. `hash` gets a clone of the state, on a thread that may block.
    /// The same commands must give the same hash on every node, also after a snapshot was restored.
    pub fn state_hash(mut self, hash: fn(&A) -> u64) -> Self {
        self.machine.settings.hash = Some(hash);
        self
    }

    /// Admits a node to the cluster only if `condition` allows it. It gets this node's applied state, and the
    /// id and address of the node that asks. If it returns an error, that node is told the reason, and asks
    /// again later. By default, every node is admitted. Give all nodes the same condition. No command is
    /// applied while it runs.
    pub fn admit_if(
        self,
        condition: impl Fn(&A, u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        let state = SharedApp::of(self.machine.state.clone());
        self.condition(move |id, address| match state.read_soon() {
            Some(state) => condition(&state, id, address),
            None => Err("the leader is busy with a slow command".to_owned()),
        })
    }

    /// Adds the application's own fields to [`NodeStatus`](crate::NodeStatus). No command is applied while
    /// the function runs, and it must not block. While a slow command is applied, the status has the fields
    /// of the call before.
    pub fn status_details(
        mut self,
        details: impl Fn(&A) -> Map<String, Value> + Send + Sync + 'static,
    ) -> Self {
        let state = SharedApp::of(self.machine.state.clone());
        let last = Mutex::new(Map::new());
        self.settings.details = Arc::new(move || {
            let fresh = state.read_soon().map(|state| details(&state));
            let mut last = last.lock();
            if let Some(fresh) = fresh {
                *last = fresh;
            }
            last.clone()
        });
        self
    }
}
