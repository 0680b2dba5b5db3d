//! Builds a [`RaftNode`] with the application's own stores and state machine.

use std::sync::Arc;

#[cfg(feature = "routes")]
use axum::Router;
use openraft_adapters::{GroupStore, IdentityStore, RaftLogStorage, RaftStateMachine};
use openraft_multi::StateMachines;
#[cfg(feature = "routes")]
use openraft_network_http::Role;
use serde_json::{Map, Value};

use super::NodeBuilder;
use super::parts::{GroupParts, OfParts};
use super::start::start;
use crate::base::error::StartError;
use crate::base::requirements::NodeTypeConfig;
use crate::handle::raft_node::RaftNode;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Creates a builder for a node with the given log store and state machine. `identity` holds the node's
    /// id and the cluster's name. None of the three may be shared with another node.
    pub fn builder(
        identity: Arc<dyn IdentityStore<C>>,
        log: Arc<dyn RaftLogStorage<C>>,
        state_machine: impl RaftStateMachine<C>,
    ) -> NodeBuilder<C, OfParts<C>> {
        NodeBuilder::of_parts(identity, log, Box::new(state_machine))
    }
}

impl<C: NodeTypeConfig> NodeBuilder<C, OfParts<C>> {
    fn of_parts(
        identity: Arc<dyn IdentityStore<C>>,
        log: Arc<dyn RaftLogStorage<C>>,
        state_machine: Box<dyn RaftStateMachine<C>>,
    ) -> Self {
        Self::new(OfParts {
            identity,
            log,
            state_machine,
            groups: None,
            on_start: None,
            disk: Arc::new(crate::budget::probe::Unknown),
            dir: None,
        })
    }

    /// Enables [other groups](RaftNode::groups), stored in `store`. `state_machines` creates each group's
    /// state machine.
    ///
    /// Such a node keeps no record of which members have groups, so it can take a [backup](RaftNode::backup)
    /// only while all members are reachable.
    pub fn with_groups(mut self, store: Arc<dyn GroupStore<C>>, state_machines: StateMachines<C>) -> Self {
        self.machine.groups = Some(GroupParts { store, state_machines });
        self
    }

    /// Admits a node to the cluster only if `condition` allows it.
    ///
    /// The condition receives the joining node's id and address, and must not block. If it returns an error,
    /// the joining node is told the reason and retries later.
    pub fn admit_if(
        self,
        condition: impl Fn(u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.condition(condition)
    }

    /// Serves your application's HTTP routes on the node's port. They require [`Role::Client`]; use
    /// `routes_for` for routes that need another role.
    ///
    /// The routes hold a handle that keeps the node alive, so you must call [`RaftNode::shutdown`] to stop
    /// it. Paths under `/raft/` and `/node/` are reserved. A long-running route should finish when the node
    /// is [closing](RaftNode::closing).
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(Box::new(|node| routes(RaftNode::of(node.clone()))));
        self
    }

    /// Adds routes that require `role` or a higher one.
    ///
    /// Like the admin routes, they refuse changes from web pages of [other origins](Self::trust_origin), and
    /// requests to [`Role::Operator`] routes are logged. Across all calls, each combination of method and
    /// path may appear only once, and only one router may have a fallback.
    #[cfg(feature = "routes")]
    pub fn routes_for(
        mut self,
        role: Role,
        routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static,
    ) -> Self {
        self.settings.routes.by_role.push((role, Box::new(|node| routes(RaftNode::of(node.clone())))));
        self
    }

    /// Adds your application's fields to [`NodeStatus`](crate::NodeStatus). `details` must not block.
    pub fn status_details(
        mut self,
        details: impl Fn() -> Map<String, Value> + Send + Sync + 'static,
    ) -> Self {
        self.settings.details = Arc::new(details);
        self
    }

    /// Starts the node. When this returns, the node is accepting requests from peers and clients.
    ///
    /// The cluster bootstraps and elects a leader once the other nodes have started. Writes, reads and
    /// [`RaftNode::ready`] wait for that.
    ///
    /// # Errors
    /// See [`StartError`]. After an error, nothing is left running.
    pub async fn start(self) -> Result<RaftNode<C>, StartError> {
        let id = self.machine.identity.identity().replica.node_id;
        start(self.settings, self.network, id, self.machine, async |parts, _| Ok(parts)).await
    }
}
