//! `RaftNode`: the handle of a running node with any log store, state machine and network.
//!
//! It carries the application's types, and holds the public methods and their documentation. Its `Replica`
//! does the work.

mod data;
mod members;
mod observe;
mod plan;
mod requests;
mod skipping;

use std::any::Any;
use std::fmt::Display;
use std::marker::PhantomData;
use std::sync::Arc;

#[cfg(feature = "routes")]
use axum::Router;
use bytes::Bytes;
use hyper::body::Body;
use openraft_adapters::{FormationServer, JoinServer, ReplicaOf};
use openraft_core::{Config, Fatal, Raft};
use openraft_multi::MultiRaft;

use crate::base::bodies::BodyError;
use crate::base::error::ReadyError;
use crate::base::requirements::NodeTypeConfig;
use crate::erased::bootstrap::Bootstrap;
use crate::host::replica::Replica;
#[cfg(feature = "routes")]
use crate::http::admin;
use crate::observe::readiness;
use crate::plan::local::guards::serving_replica;
use crate::safeguards::shutdown;

/// A handle to a running node with any log store, state machine, transport and clock.
///
/// On top of what [`Raft`](openraft_core::Raft) does, the node bootstraps or joins its cluster, runs a
/// server, and forwards writes to the leader.
///
/// The handle is cheap to clone. Dropping the last one stops the node without waiting for requests in
/// progress; call [`shutdown`](RaftNode::shutdown) to stop it gracefully.
pub struct RaftNode<C: NodeTypeConfig> {
    pub(crate) replica: Arc<Replica>,
    types: PhantomData<fn(C) -> C>,
}

impl<C: NodeTypeConfig> Clone for RaftNode<C> {
    fn clone(&self) -> Self {
        Self::of(self.replica.clone())
    }
}

impl<C: NodeTypeConfig> std::fmt::Debug for RaftNode<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftNode({} at {})", self.raft().replica(), self.replica.host.address)
    }
}

impl<C: NodeTypeConfig> RaftNode<C> {
    /// `C` must be the types with which the node of `replica` was started.
    pub(crate) fn of(replica: Arc<Replica>) -> Self {
        Self { replica, types: PhantomData }
    }

    /// Returns `None` after shutdown.
    fn with_bootstrap<T>(&self, get: impl FnOnce(&Bootstrap<C>) -> T) -> Option<T> {
        self.replica.host.open().as_ref().map(|open| get(typed(&*open.bootstrap as &dyn Any)))
    }

    /// Returns the underlying Raft handle, for example for metrics, membership changes, leader transfers and
    /// snapshots. It implements `RaftServer`, which a custom transport needs.
    pub fn raft(&self) -> &Raft<C> {
        typed(&*self.replica.raft as &dyn Any)
    }

    /// Returns this node's groups other than group 0. Returns `None` after shutdown, or if the node cannot
    /// have groups, which require a group store and the HTTP/2 transport.
    pub fn groups(&self) -> Option<MultiRaft<C>> {
        let groups: Arc<dyn Any> = self.replica.host.groups()?;
        Some(typed::<MultiRaft<C>>(&*groups).clone())
    }

    /// This node's replica of `group`. It does not keep the node running.
    pub(crate) fn of_group(&self, group: u64) -> Option<Self> {
        Some(Self::of(Arc::new(serving_replica(&self.replica.host, group)?)))
    }

    /// Returns the configuration that the node was started with.
    pub fn config(&self) -> &Config {
        &self.replica.host.config
    }

    /// Returns this node's id and store id.
    pub fn replica(&self) -> ReplicaOf<C> {
        self.raft().replica()
    }

    /// Returns the `host:port` address at which other nodes reach this one.
    pub fn address(&self) -> &str {
        &self.replica.host.address
    }

    /// Returns the handler for bootstrap requests from other nodes, which a custom transport needs. Returns
    /// `None` after shutdown.
    pub fn formation_server(&self) -> Option<Arc<dyn FormationServer<C>>> {
        self.with_bootstrap(|bootstrap| bootstrap.formation.clone() as _)
    }

    /// Returns the handler for join requests from other nodes, which a custom transport needs. Returns `None`
    /// after shutdown.
    pub fn join_server(&self) -> Option<Arc<dyn JoinServer<C>>> {
        self.with_bootstrap(|bootstrap| bootstrap.admission.clone() as _)
    }

    /// Reads a request body of at most `limit` bytes into memory.
    ///
    /// Use this in your routes instead of axum's extractors such as `Bytes` and `Json`, which wait forever
    /// for a stalled client and ignore the memory budget.
    ///
    /// The body must arrive at 8 KiB per second or faster, and counts against the memory budget while it is
    /// arriving. See `docs/limits.md` for the details.
    ///
    /// ```no_run
    /// # use openraft_node::{BodyError, NodeTypeConfig, RaftNode};
    /// # #[cfg(feature = "routes")]
    /// async fn upload<C: NodeTypeConfig>(
    ///     node: RaftNode<C>,
    ///     body: openraft_node::axum::body::Body,
    /// ) -> Result<String, BodyError> {
    ///     let bytes = node.read_body(body, 1 << 20).await?;
    ///     Ok(format!("{} bytes", bytes.len()))
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn read_body<B>(&self, body: B, limit: u64) -> Result<Bytes, BodyError>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        self.replica.read_body(body, limit).await
    }

    /// Waits until this node has bootstrapped or joined its cluster and knows a leader. This can wait
    /// indefinitely, for example if the other nodes never start, so apply your own timeout.
    ///
    /// # Errors
    /// Fails if the node can never become ready because it has stopped, was removed, or was permanently
    /// refused.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        readiness::ready(&self.replica).await
    }

    /// Waits until the node has stopped and returns the reason, such as a storage failure or a panic in the
    /// application. After [`Fatal::Replaced`], shut the node down and start it again.
    pub async fn stopped(&self) -> Fatal {
        readiness::stopped(&self.replica).await
    }

    /// Waits until [`shutdown`](Self::shutdown) is called.
    ///
    /// A route that deliberately delays its response, such as a long poll or an event stream, should also
    /// wait for this and then send its client to another node. Otherwise it delays the shutdown by
    /// `drain_timeout` and is then cut off.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn closing(&self) {
        self.replica.closing().await
    }

    /// Shuts the node down gracefully. When this returns, the store can be opened again.
    ///
    /// First, [`closing`](Self::closing) returns and the node transfers the leadership of every group it
    /// leads. Then it stops accepting connections, and gives requests in progress up to `drain_timeout` to
    /// finish. During that time, a follower abandons a read after half a second, because the leader may no
    /// longer be able to reach it.
    ///
    /// # Errors
    /// Fails if the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may be only partly stopped. Call this again, or drop all handles.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        shutdown::run(&self.replica).await
    }

    /// Returns the admin routes (`/status`, `/members` and the others in `docs/routes.md`), so that you can
    /// serve them under another path in addition to `/node/v1`.
    ///
    /// Pass them to `routes_for` with [`Role::Monitor`](crate::Role::Monitor); each route checks for the role
    /// that it needs. If you mount them on your own server, they do not check credentials. They have no
    /// fallbacks and do not keep the node alive.
    #[cfg(feature = "routes")]
    pub fn admin_routes(&self) -> Router {
        admin::admin_routes(&self.replica)
    }

    /// Returns only the [admin routes](Self::admin_routes) that a monitor may use, including the status page at `/ui`. They
    /// change nothing. On your own server they check no credentials, and never show keys or callers.
    #[cfg(feature = "routes")]
    pub fn monitor_routes(&self) -> Router {
        admin::monitor_routes(&self.replica)
    }
}

/// Downcasts a type-erased part of the node.
fn typed<T: Any>(part: &dyn Any) -> &T {
    part.downcast_ref().expect("all parts of a node have the types of its handle")
}
