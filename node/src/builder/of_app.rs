//! Builds a [`Node`], which runs an [`App`] or a `DiskApp`.

use std::sync::Arc;
#[cfg(feature = "sled")]
use std::{marker::PhantomData, path::PathBuf};

#[cfg(feature = "routes")]
use axum::Router;
use openraft_adapters::{Env, GroupStore, IdentityStore, RaftLogStorage, SnapshotStore};
use openraft_client::{App, AppRequest, Protocol};
use openraft_multi::OnStart;
#[cfg(feature = "routes")]
use openraft_network_http::Role;
#[cfg(feature = "sled")]
use openraft_storage_sled::SledOptions;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::watch;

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
use crate::plan::local::settings::GroupPlan;
use crate::plan::local::{Planning, Tables};
use crate::safeguards::app_version::AppVersion;
#[cfg(feature = "sled")]
use crate::state::disk::app::{DiskApp, Opening};
#[cfg(feature = "sled")]
use crate::state::disk::database::StateOpener;
#[cfg(feature = "sled")]
use crate::state::disk::error::StateError;
#[cfg(feature = "sled")]
use crate::state::disk::machine::OnDisk;
#[cfg(feature = "sled")]
use crate::state::disk::reader::DiskReader;
use crate::state::groups::GroupStates;
use crate::state::limit::Sizes;
use crate::state::memory::machine::InMemory;
use crate::state::memory::shared::SharedApp;
use crate::state::screen::screen_writes;
use crate::state::{Context, SharedState, StateKind, StateSettings};
#[cfg(feature = "sled")]
use crate::tables::{self, TableApp};

/// The `M` parameter of a builder that runs an [`App`], on sled or on custom stores, or a `DiskApp`.
pub struct OfApp<A: Protocol> {
    kind: Arc<dyn StateKind<A>>,
    /// The state of group 0.
    state: SharedState<A>,
    states: GroupStates<A>,
    settings: StateSettings<A>,
    jobs: Vec<Job<A>>,
    storage: Storage<A>,
}

#[cfg(feature = "sled")]
impl<A: DiskApp> Node<A> {
    /// Creates a builder for node `id`, which stores all its data in `directory`, with one database per
    /// group.
    ///
    /// `open` opens a group's database. It runs on a thread that may block, and can pass your application's
    /// handles and settings to the database. Any setting that affects what a command does must itself be set
    /// by a command, or the replicas will diverge.
    ///
    /// You can reuse the directory of an [`App`] with the same message types, if [`DiskApp::restore`] can
    /// read its snapshots.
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
    /// Creates a builder for node `id`, which stores all its data in `directory`, with a set of [tables] per
    /// group. `create` receives the group's id, and may be called more than once for the same group.
    pub fn builder_on_tables(
        id: u64,
        directory: impl Into<PathBuf>,
        create: impl Fn(u64) -> A + Send + Sync + 'static,
    ) -> NodeBuilder<NodeTypes<tables::Store<A>>, OfApp<tables::Store<A>>> {
        Self::builder_on_disk(id, directory, move |opening| tables::Store::of(create(opening.group), opening))
    }
}

#[cfg(feature = "sled")]
impl<A: TableApp> NodeBuilder<NodeTypes<tables::Store<A>>, OfApp<tables::Store<A>>> {
    /// Has the leader of each group expire its [`Deadlines`](tables::Deadlines). `command` wraps a [`Tick`](tables::Tick) in a
    /// command, and is usually just the name of a variant, as in `.expiry(Command::Tick)`. Call this on all nodes.
    ///
    /// The leader checks the deadlines about every 100 ms. Ticks are not refused for lack of space or for a
    /// [state limit](Self::state_limit).
    #[doc(alias = "TTL")]
    pub fn expiry(self, command: fn(tables::Tick) -> A::Command) -> Self {
        self.while_leader(move |leader| crate::handle::expiry::run(leader, command))
    }

    /// Has the leader of each group keep the events of these `feeds` within `bytes` together, by trimming the oldest ones. Use it
    /// with a feed for each routing key, as in `.feed_limit(256 << 20, [CHANGES.into()])`. Call this on all nodes.
    ///
    /// The leader checks once a second, or less often if there are very many feeds, and writes can exceed the limit meanwhile. It
    /// reads the head of every feed, and trims to seven eighths of the limit, without a pause until the feeds fit.
    ///
    /// A feed may lose all of its events, but a consumer that has seen them can still resume. That takes one small row, which only
    /// [`Feed::delete`](tables::Feed::delete) removes. The limits of single feeds still apply.
    ///
    /// This needs cluster version 15. Below that, the leader logs a warning. If you migrate to tables, call this only in a later
    /// release: a replica without them stops at the first trim.
    pub fn feed_limit(self, bytes: u64, feeds: impl IntoIterator<Item = tables::AnyFeed>) -> Self {
        let distinct: std::collections::BTreeSet<_> = feeds.into_iter().collect();
        let feeds: Arc<[_]> = distinct.into_iter().collect();
        self.while_leader(move |leader| crate::handle::feed_limit::run(leader, feeds.clone(), bytes))
    }

    /// Has the leader of each group run a [`Backfill`](tables::Backfill) or [`SlottedBackfill`](tables::SlottedBackfill),
    /// once the group has reached its [application version](Self::app_version). `command` wraps a step in a command, as in
    /// `.backfill(INDEXING, Command::Backfill)`. Call this on all nodes, once for each backfill.
    ///
    /// The leader pauses after each step for as long as the step took. Steps are admitted like the writes of a client, so
    /// unless [`adds_data`](Self::adds_data) excludes them, they wait while disks are nearly full. A step that fails or has no
    /// effect is logged as a warning, and retried at growing intervals of up to a minute.
    ///
    /// With a custom [snapshot format](TableApp::snapshot), it only logs a warning.
    ///
    /// A finished backfill writes nothing more, unless an unfinished slot arrives. Keep the call in later releases for as
    /// long as you might restore a backup from before it finished.
    pub fn backfill(
        self,
        backfill: impl Into<tables::AnyBackfill>,
        command: fn(tables::BackfillStep) -> A::Command,
    ) -> Self {
        let backfill = backfill.into();
        self.while_leader(move |leader| crate::handle::backfill::run(leader, backfill, command))
    }
}

#[cfg(feature = "sled")]
impl<A: DiskApp> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    /// Sets how many bytes of changes the [tables] of all groups may buffer in memory before writers wait for
    /// the disk. This is in addition to `Config::memory_budget_bytes`. The default is 64 MiB.
    pub fn table_memory(mut self, bytes: u64) -> Self {
        self.machine.settings.table_memory = Some(bytes);
        self
    }

    /// States how much disk space a command needs, if that can be far more than its size. A range deletion that writes a
    /// tombstone for each key is the usual case. The leader refuses such a command unless all working voters have the space,
    /// with a [`WriteError::Refused`](crate::WriteError::Refused) that says into how many parts to split it.
    ///
    /// `estimate` is called for every command, and returns `None` for one that must never be refused for its cost. Otherwise
    /// it returns a function that counts the bytes in a view of the state. That runs on a thread that may block, and only
    /// while a disk has less than eight times the state's size available, or the state exceeds 1/32 of the
    /// [memory limit](Self::memory_limit). A cost above a quarter of that limit is refused too, because all of a command's
    /// changes are in memory at once. Costs of up to 2.5 MiB always pass.
    pub fn command_cost<F>(
        mut self,
        estimate: impl Fn(&A::Command) -> Option<F> + Send + Sync + 'static,
    ) -> Self
    where
        F: FnOnce(&A::View) -> Result<u64, StateError> + Send + 'static,
    {
        self.machine.settings.cost = Some(Arc::new(move |command| {
            let count = estimate(command)?;
            Some(Box::new(move |state| {
                let reader: Arc<DiskReader<A>> = crate::state::downcast(state);
                Box::pin(async move { reader.read_with(count).await.ok() })
            }))
        }));
        self
    }
}

impl<A: App> Node<A> {
    /// Creates a builder for node `id`, which stores all its data in `directory`.
    #[cfg(feature = "sled")]
    pub fn builder(id: u64, directory: impl Into<PathBuf>) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        NodeBuilder::in_directory(Arc::new(InMemory), id, directory.into())
    }

    /// Creates a builder for a node that uses the given stores instead of a directory. `identity` holds the
    /// node's id and the cluster's name. The stores must not be shared with another node.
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
            disk: Arc::new(crate::budget::probe::Unknown),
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

    fn of_app(kind: Arc<dyn StateKind<A>>, storage: Storage<A>) -> Self {
        let state = kind.new_state();
        let states = GroupStates::new();
        states.insert(0, &state);
        let mut builder = Self::new(OfApp {
            kind,
            state,
            states,
            settings: StateSettings::default(),
            jobs: Vec::new(),
            storage,
        });
        builder.settings.records.describe_command = |command| {
            let command = command.downcast_ref().expect("a node only writes commands of its own application");
            A::describe_request(AppRequest::Command(command))
        };
        builder
    }

    /// Stores the node's [other groups](Node::groups) in `store`. This has no effect on a node with a data
    /// directory, which stores its groups there.
    pub fn group_store(mut self, store: Arc<dyn GroupStore<NodeTypes<A>>>) -> Self {
        match &mut self.machine.storage {
            Storage::Store(custom) => custom.groups = Some(store),
            #[cfg(feature = "sled")]
            Storage::Directory { .. } => {}
        }
        self
    }

    /// Sets the cluster's name. Nodes with different names reject each other. The default is "openraft". With
    /// custom stores, the name comes from the identity store instead.
    #[cfg(feature = "sled")]
    pub fn name(self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.sled(|options| options.cluster_name = name)
    }

    /// Changes the options of the data directory, such as its cache size. This has no effect with custom
    /// stores.
    #[cfg(feature = "sled")]
    pub fn sled(mut self, change: impl FnOnce(&mut SledOptions<u64>)) -> Self {
        if let Storage::Directory { options, .. } = &mut self.machine.storage {
            change(options);
        }
        self
    }

    /// Has the library create the groups of `plan`, spread their replicas and leaders across the nodes, and
    /// rebuild a dead node's replicas elsewhere.
    ///
    /// Give all nodes the same plan; a cluster keeps the first one it receives. With a plan, group 0 has up
    /// to five voters, and all other nodes are learners. See `docs/groups.md`.
    pub fn plan(mut self, plan: GroupPlan) -> Self {
        self.settings.plan.configured_plan = Some(plan);
        self.spread_leaders()
    }

    /// Sets this node's failure domain, such as its rack or data centre. The [plan](Self::plan) spreads each
    /// group across as many zones as possible. A node without a zone counts as its own zone.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.plan.zone = Some(zone.into());
        self
    }

    /// Runs `job` once per term whenever this node leads a group. Use it for work that only one node should
    /// do, such as expiring locks. Each call adds another job.
    ///
    /// The job starts once the state includes everything that earlier leaders committed. Its future is
    /// dropped when the term ends, before the job starts for the next term. If it panics, the node logs the
    /// panic and transfers the group's leadership.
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

    /// Declares that this build supports application versions up to `known`. `needed_by` returns the version
    /// that a command requires. By default, both are 0.
    ///
    /// Leaders refuse commands that require a higher version than the cluster's. Even in a new cluster, that
    /// version is 0 until you call [`Node::raise_app_version`]. Once it is raised, a build that does not
    /// support it can neither start nor join.
    ///
    /// An existing command must make the same writes in every build, or replicas diverge. To change it, make it
    /// depend on the version that `apply` sees: `Writer::app_version` for tables, [`App::set_app_version`] in
    /// memory, and `Batch::run_versioned` for your own database. See `docs/changing-a-service.md`.
    pub fn app_version(mut self, known: u16, needed_by: fn(&A::Command) -> u16) -> Self {
        self.settings.app_version = Arc::new(AppVersion::new(known, needed_by));
        self
    }

    /// Lets log indexes continue without a gap after a restore or a recovery, as release 0.3.0 does.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn keep_indexes_at_cuts(mut self) -> Self {
        self.machine.settings.passes_cuts = false;
        self
    }

    /// Refuses commands that add data, with [`WriteError::Refused`](crate::WriteError::Refused), while their
    /// group's state is `bytes` or larger. Use the same limit on all nodes. By default there is no limit.
    ///
    /// `adds_data` must return false for commands that delete data, or the state could never shrink. It is
    /// also passed to [`adds_data`](Self::adds_data).
    ///
    /// The leader checks each command before appending it, using `DiskApp::size` or
    /// [`state_size`](Self::state_size). Writes already in flight can therefore take the state over the
    /// limit.
    pub fn state_limit(mut self, bytes: u64, adds_data: fn(&A::Command) -> bool) -> Self {
        self.machine.settings.limit = Some(bytes);
        self.adds_data(adds_data)
    }

    /// Tells the node which commands add data, so that it can refuse them when disks are nearly full.
    ///
    /// The leader refuses these commands with [`WriteError::Refused`](crate::WriteError::Refused) unless a
    /// quorum of reachable voters has enough free space. This keeps the remaining space for commands that
    /// delete data. Ticks, [`Leader::write`](crate::Leader::write) and writes made directly through
    /// [`Node::raft`](crate::Node::raft) are never refused for lack of space.
    ///
    /// Without this setting, the node warns at startup, and treats every command as adding data. Full disks then refuse
    /// deletions too, until an operator [allows them](crate::RaftNode::allow_deletions).
    ///
    /// A retried write in a session still gets the reply of its first attempt while new writes are being
    /// refused.
    pub fn adds_data(mut self, adds_data: fn(&A::Command) -> bool) -> Self {
        self.machine.settings.adds_data = Some(adds_data);
        self
    }

    /// Fences a replica whose state has [diverged](Self::compare_states_every) from that of a majority of the
    /// voters. By default, such a replica is only reported and continues to serve.
    ///
    /// Fencing applies to leaders too, and survives restarts. A fenced replica still votes and stores
    /// entries, but does not lead, serve reads or send snapshots. It fetches the state from a member of the
    /// majority, and moves its own state into a `set-aside-state-…` subdirectory. If it diverges again, it
    /// stays fenced until an operator intervenes.
    ///
    /// This requires a hash (from `DiskApp::hash` or [`state_hash`](Self::state_hash)), a data directory and
    /// the built-in transport. [`Node::peek`] cannot fail on a fenced state, so call
    /// [`confirm_read`](crate::RaftNode::confirm_read) first.
    pub fn fence_differing_states(mut self) -> Self {
        self.settings.fences = true;
        self
    }

    /// Undoes [`fence_differing_states`](Self::fence_differing_states), so that a test can see a diverged state.
    #[cfg(feature = "testing")]
    pub(crate) fn without_fences(mut self) -> Self {
        self.settings.fences = false;
        self
    }

    /// Admits a node only if `is_expected` returns `true` for its id. Use the same function on all nodes, and
    /// have it read the state with [`Consistency::Linearizable`](crate::Consistency::Linearizable).
    ///
    /// The function is called both before and after admission. So if you first delete a node from your state
    /// and then [remove](Node::remove_member) it, it stays out no matter how far its join has progressed. On
    /// `false` the joining node gives up, and on an error it retries. A learner that reports a new address is
    /// checked too, and is removed if it is not expected.
    pub fn admit_expected<F>(
        mut self,
        is_expected: impl Fn(Node<A>, u64) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<bool, crate::ReadError>> + Send + 'static,
    {
        let state = self.machine.state.clone();
        let states = self.machine.states.clone();
        self.settings.is_expected = Some(Box::new(move |node, id| {
            Box::pin(is_expected(Node::of(RaftNode::of(node), state.clone(), states.clone()), id))
        }));
        self
    }

    /// Serves your application's HTTP routes on the node's port. They require [`Role::Client`]; use
    /// `routes_for` for routes that need another role.
    ///
    /// The routes hold a handle that keeps the node alive, so you must call [`Node::shutdown`] to stop it.
    /// Paths under `/raft/` and `/node/` are reserved. A long-running route should finish when the node is
    /// [closing](RaftNode::closing).
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(Node<A>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(self.make(routes));
        self
    }

    /// Adds routes that require `role` or a higher one.
    ///
    /// Like the admin routes, they refuse changes from web pages of [other origins](Self::trust_origin), and
    /// requests to [`Role::Operator`] routes are logged. Across all calls, each combination of method and
    /// path may appear only once, and only one router may have a fallback.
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
        let state = self.machine.state.clone();
        let states = self.machine.states.clone();
        Box::new(move |node| routes(Node::of(RaftNode::of(node.clone()), state, states)))
    }

    /// Lets a [`Client`](crate::Client) send commands and queries to this node. Call it on all nodes. Anyone
    /// who can reach the port gets this access, unless the node requires [certificates](Self::tls) or a
    /// [token](Self::token).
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

    /// Returns `None` if the node cannot have groups other than 0.
    fn planning(&self) -> Result<Option<Arc<Planning>>, StartError> {
        let settings = &self.settings.plan;
        settings.check().map_err(StartError::Incomplete)?;
        if self.network.is_none()
            && !matches!(&self.machine.storage, Storage::Store(Store { groups: None, .. }))
        {
            let states = &self.machine.states;
            let keyed = A::keys().map(|_| Box::new(states.clone()) as _);
            return Ok(Some(Planning::new(states.clone(), keyed, settings.clone())));
        }
        if settings.configured_plan.is_some() {
            return Err(StartError::Incomplete(
                "a plan needs a group store and the built-in transport".to_owned(),
            ));
        }
        Ok(None)
    }

    /// Checks that the settings for the state have everything that they depend on.
    fn check_state_settings(&self) -> Result<(), StartError> {
        let OfApp { kind, settings, storage, .. } = &self.machine;
        if settings.limit.is_some() && settings.size.is_none() && !kind.measures_itself() {
            return Err(StartError::Incomplete(
                "state_limit needs the size of the state: call state_size too".to_owned(),
            ));
        }
        if !self.settings.fences {
            return Ok(());
        }
        let missing = if matches!(storage, Storage::Store(_)) {
            "a data directory, to record the fence and keep the old state"
        } else if self.network.is_some() {
            "the built-in transport, to query the other members"
        } else if settings.hash.is_none() && !kind.measures_itself() {
            "a hash of the state: call state_hash too"
        } else {
            return Ok(());
        };
        Err(StartError::Incomplete(format!("fence_differing_states needs {missing}")))
    }

    /// Starts the node. When this returns, the node is accepting requests from peers and clients.
    ///
    /// The cluster bootstraps and elects a leader once the other nodes have started. Writes, reads and
    /// [`Node::ready`] wait for that.
    ///
    /// # Errors
    /// See [`StartError`]. After an error, nothing is left running.
    pub async fn start(mut self) -> Result<Node<A>, StartError> {
        self.check_state_settings()?;
        let OfApp { kind, states, settings, .. } = &self.machine;
        if settings.adds_data.is_none() {
            tracing::warn!(
                "the application has not said which commands add data (`NodeBuilder::adds_data`), so nearly full disks \
                 will refuse deletions too"
            );
        }
        self.settings.resources.is_on_disk = kind.measures_itself();
        let sizes = Sizes::of(states.clone(), settings);
        self.settings.states = Some(sizes.clone());
        let app_version = self.settings.app_version.clone();
        let planning = self.planning()?;
        self.settings.planning = planning.clone();
        if self.settings.env.is_none() {
            crate::base::check::runtime()?;
        }
        let env = self.settings.env.get_or_insert_with(Env::tokio).clone();
        let comparisons = self.settings.comparisons.clone();
        let fences = self.settings.fences;
        let failed_commands = self.settings.failed_commands.clone();
        let state = self.machine.state.clone();
        let states = self.machine.states.clone();
        let id = match &self.machine.storage {
            #[cfg(feature = "sled")]
            Storage::Directory { options, .. } => options.node_id,
            Storage::Store(store) => store.identity.identity().replica.node_id,
        };
        let is_existing = self.settings.is_existing;
        let audits_writes = !self.settings.records.audited_prefixes.is_empty();
        let kind = self.machine.kind.clone();
        let (started_tx, started) = watch::channel(None);
        let node = start(self.settings, self.network, id, self.machine, async |app: OfApp<A>, budget| {
            let OfApp { kind, state, states, settings, jobs, storage } = app;
            let store = storage.open(is_existing, budget.memory.store_cache).await?;
            if fences && let Some(dir) = &store.dir {
                comparisons
                    .fences
                    .open(dir)
                    .map_err(|reason| StartError::Directory { dir: dir.clone(), reason })?;
            }
            if let Some(dir) = &store.dir {
                let states = states.clone();
                failed_commands
                    .open(dir, Box::new(move |group| states.table(group)))
                    .map_err(|reason| StartError::Directory { dir: dir.clone(), reason })?;
            }
            let context = Arc::new(Context {
                settings,
                comparisons,
                failed_commands,
                known_app_version: app_version.known(),
                #[cfg(feature = "sled")]
                env: env.clone(),
                #[cfg(feature = "sled")]
                budget,
                #[cfg(feature = "sled")]
                departures: states.departures.clone(),
                #[cfg(feature = "sled")]
                node: states.node.clone(),
                #[cfg(feature = "sled")]
                store: store.sled.clone(),
            });
            let Store { identity, log, snapshots, groups, disk, dir, .. } = store;
            let state_machine = kind.machine(&context, 0, state, snapshots);
            let groups =
                groups.map(|store| GroupParts { store, state_machines: states.machines(kind, context) });
            let jobs = Jobs { jobs, states, app_version, env, planning, node: started, audits_writes };
            let on_start: OnStart<NodeTypes<A>> = Arc::new(move |group, id, raft| {
                screen_writes(raft, group, &sizes, &jobs.app_version, jobs.planning.as_ref());
                jobs.watch(group, id, raft)
            });
            Ok(OfParts { identity, log, state_machine, groups, on_start: Some(on_start), disk, dir })
        });
        let node = node.await?;
        started_tx.send_replace(Some(Arc::downgrade(&node.replica)));
        kind.start_tasks(&node.replica, &states);
        Ok(Node::of(node, state, states))
    }
}

impl<A: App> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    /// Passes your application's handles and settings to each state, along with its group's id. `attach` is
    /// called on every new or restored state, before any command or query.
    ///
    /// Mark the fields that it sets with `#[serde(skip)]`. Any setting that affects what a command does must
    /// itself be set by a command, or the replicas will diverge.
    pub fn attach(mut self, attach: impl Fn(&mut A, u64) + Send + Sync + 'static) -> Self {
        self.machine.settings.attach = Some(Box::new(attach));
        self
    }

    /// Tells the node how to get a state's size in bytes, for metrics and the [limit](Self::state_limit).
    /// `size` is called after every batch of commands, so keep a running total in the state.
    pub fn state_size(mut self, size: fn(&A) -> u64) -> Self {
        self.machine.settings.size = Some(size);
        self
    }

    /// Tells the node how to hash a state, so that it can [compare](Self::compare_states_every) replicas.
    /// [`hash_of`](crate::hash_of) works for most states.
    ///
    /// `hash` receives a clone of the state, on a thread that may block. The same commands must produce the
    /// same hash on every node, even after restoring a snapshot.
    pub fn state_hash(mut self, hash: fn(&A) -> u64) -> Self {
        self.machine.settings.hash = Some(hash);
        self
    }

    /// Admits a node to the cluster only if `condition` allows it. Use the same condition on all nodes. By
    /// default, every node is admitted.
    ///
    /// The condition receives this node's applied state and the joining node's id and address. If it returns
    /// an error, the joining node is told the reason and retries later. No commands are applied while it
    /// runs.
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

    /// Adds your application's fields to [`NodeStatus`](crate::NodeStatus).
    ///
    /// `details` must not block, because no commands are applied while it runs. While a slow command is being
    /// applied, the status shows the fields from the previous call.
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
