//! Builds a [`RaftNode`], with the program's own stores and state machine.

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
    /// Returns a builder for a node with the given log store and state machine. `identity` has the id of the
    /// node and the name of its cluster. No other node may use any of the three.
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
            disk: Arc::new(crate::base::disk_probe::Unknown),
            dir: None,
        })
    }

    /// Lets the node have [other groups](RaftNode::groups), which it keeps in `store`. `state_machines` makes
    /// the state machine of each. Such a node gives a [backup](RaftNode::backup) only while all members answer, because
    /// it keeps no record of who has groups.
    pub fn with_groups(mut self, store: Arc<dyn GroupStore<C>>, state_machines: StateMachines<C>) -> Self {
        self.machine.groups = Some(GroupParts { store, state_machines });
        self
    }

    /// Admits a node to the cluster only if `condition` allows it. It gets the id and the address of the node
    /// that asks. If it returns an error, that node is told the reason, and asks again later. Must not block.
    pub fn admit_if(
        self,
        condition: impl Fn(u64, &str) -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.condition(condition)
    }

    /// Serves the application's own HTTP routes on the node's port. They get a handle of the node and keep it
    /// alive, so you must call [`RaftNode::shutdown`] to end it. Paths that begin with `/raft/` and `/node/`
    /// are reserved. A route that waits long should end when the node is [closing](RaftNode::closing). They
    /// need the role [`Role::Client`]; `routes_for` adds routes that need another one.
    #[cfg(feature = "routes")]
    pub fn routes(mut self, routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static) -> Self {
        self.settings.routes.application = Some(Box::new(|node| routes(RaftNode::of(node.clone()))));
        self
    }

    /// Adds routes that need `role`, or a higher one. Like the admin routes, they refuse changes from web
    /// pages of [other origins](Self::trust_origin), and requests to those for [`Role::Operator`] are logged.
    /// A method of a path may be in only one call, and only one may have a fallback.
    #[cfg(feature = "routes")]
    pub fn routes_for(
        mut self,
        role: Role,
        routes: impl FnOnce(RaftNode<C>) -> Router + Send + 'static,
    ) -> Self {
        self.settings.routes.by_role.push((role, Box::new(|node| routes(RaftNode::of(node.clone())))));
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

    /// Starts the node. When this returns, it answers peers and clients. The cluster forms and elects a
    /// leader when the other nodes have started. Writes and reads wait for that, and so does
    /// [`RaftNode::ready`].
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running.
    pub async fn start(self) -> Result<RaftNode<C>, StartError> {
        let id = self.machine.identity.identity().replica.node_id;
        start(self.settings, self.network, id, self.machine, async |parts| Ok(parts)).await
    }
}
