//! Builds a [`Node`], which runs an [`App`].

#[cfg(feature = "sled")]
use std::path::PathBuf;
use std::sync::Arc;

#[cfg(feature = "routes")]
use axum::Router;
use openraft_adapters::{GroupStore, IdentityStore, RaftLogStorage, SnapshotStore};
use openraft_client::App;
#[cfg(feature = "routes")]
use openraft_network_http::Role;
#[cfg(feature = "sled")]
use openraft_storage_sled::SledOptions;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use super::parts::{GroupParts, OfParts};
use super::start::start;
use super::storage::{Storage, Store};
use crate::app::groups::GroupStates;
use crate::app::machine::AppMachine;
use crate::app::node::Node;
use crate::app::shared::SharedApp;
use crate::app::types::NodeTypes;
use crate::builder::NodeBuilder;
use crate::error::StartError;
#[cfg(feature = "routes")]
use crate::http::clients;
#[cfg(feature = "routes")]
use crate::http::routes::Make;
#[cfg(feature = "routes")]
use crate::raft_node::RaftNode;

/// The state machine is an [`App`], on sled or on an author's own store.
pub struct OfApp<A: App> {
    state: SharedApp<A>,
    states: GroupStates<A>,
    place: Storage<A>,
}

impl<A: App> Node<A> {
    /// Creates a builder for node `id`, which keeps all its data in `directory`.
    #[cfg(feature = "sled")]
    pub fn builder(id: u64, directory: impl Into<PathBuf>) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        NodeBuilder::in_directory(id, directory.into())
    }

    /// Returns a builder for a node that uses the given stores instead of a directory. `identity` has the id
    /// of the node and the name of its cluster. No other node may use any of these stores.
    pub fn builder_on(
        identity: Arc<dyn IdentityStore<NodeTypes<A>>>,
        log: Arc<dyn RaftLogStorage<NodeTypes<A>>>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> NodeBuilder<NodeTypes<A>, OfApp<A>> {
        NodeBuilder::on_store(identity, log, snapshots)
    }
}

impl<A: App> NodeBuilder<NodeTypes<A>, OfApp<A>> {
    #[cfg(feature = "sled")]
    fn in_directory(id: u64, dir: PathBuf) -> Self {
        let place = Storage::Directory { dir, options: SledOptions::new(id, "openraft") };
        Self::new(OfApp { state: SharedApp::new(), states: GroupStates::new(), place })
    }

    fn on_store(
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
        Self::new(OfApp { state: SharedApp::new(), states: GroupStates::new(), place })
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

    /// Admits a node to the cluster only if `condition` allows it. It gets this node's applied state, and the
    /// id and address of the node that asks. If it returns an error, that node is told the reason, and asks
    /// again later. By default, every node is admitted. Give all nodes the same condition. No command is
    /// applied while it runs.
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
        let state = self.machine.state.clone();
        self.settings.routes.clients = Some(Box::new(move |node| clients::router(node, Arc::new(state))));
        self
    }

    /// Adds the application's own fields to [`NodeStatus`](crate::NodeStatus). No command is applied while
    /// the function runs, and it must not block. While a slow command is applied, the status has the fields
    /// of the call before.
    pub fn status_details(
        mut self,
        details: impl Fn(&A) -> Map<String, Value> + Send + Sync + 'static,
    ) -> Self {
        let state = self.machine.state.clone();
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

    /// Starts the node. When this returns, it answers peers and clients. The cluster forms and elects a
    /// leader when the other nodes have started. Writes and reads wait for that, and so does [`Node::ready`].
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
        let node = start(self.settings, self.network, id, self.machine, async |app: OfApp<A>| {
            let Store { identity, log, snapshots, groups, disk, dir } = app.place.open().await?;
            let state_machine = Box::new(AppMachine::new(app.state, snapshots));
            let groups = groups.map(|store| GroupParts { store, state_machines: app.states.machines() });
            Ok(OfParts { identity, log, state_machine, groups, disk, dir })
        });
        Ok(Node::of(node.await?, state, states))
    }
}
