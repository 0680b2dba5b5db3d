//! `RaftNode`: the handle of a running node with any log store, state machine and network.
//!
//! It has the application's types, the public calls and their documentation. The work is done by its
//! `Replica`.

mod data;
mod members;
mod observe;
mod plan;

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
use crate::plan::guards::serving_replica;
use crate::safeguards::shutdown;

/// A handle to a running node with any log store, state machine, network and clock. In addition to
/// [`Raft`](openraft_core::Raft), such a node forms or joins its cluster, has a server, and sends writes to
/// the leader.
///
/// The handle is cheap to clone. When the last one is dropped, the node stops, and does not wait for
/// unfinished requests; [`shutdown`](RaftNode::shutdown) does.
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

    /// `None` after the node was shut down.
    fn with_bootstrap<T>(&self, get: impl FnOnce(&Bootstrap<C>) -> T) -> Option<T> {
        self.replica.host.open().as_ref().map(|open| get(typed(&*open.bootstrap as &dyn Any)))
    }

    /// The handle to Raft itself, for example for metrics, membership changes, leader transfers and
    /// snapshots. It implements `RaftServer`, which a network of your own needs.
    pub fn raft(&self) -> &Raft<C> {
        typed(&*self.replica.raft as &dyn Any)
    }

    /// The groups of this node, besides its own. `None` if the node was shut down, or cannot have any: it
    /// needs a store for groups and the network over HTTP/2.
    pub fn groups(&self) -> Option<MultiRaft<C>> {
        let groups: Arc<dyn Any> = self.replica.host.groups()?;
        Some(typed::<MultiRaft<C>>(&*groups).clone())
    }

    /// This node's replica of `group`. It does not keep the node running.
    pub(crate) fn of_group(&self, group: u64) -> Option<Self> {
        Some(Self::of(Arc::new(serving_replica(&self.replica.host, group)?)))
    }

    /// The configuration with which the node was started.
    pub fn config(&self) -> &Config {
        &self.replica.host.config
    }

    /// The id of this node, and the id of its store.
    pub fn replica(&self) -> ReplicaOf<C> {
        self.raft().replica()
    }

    /// The address at which the other nodes reach this one, as `host:port`.
    pub fn address(&self) -> &str {
        &self.replica.host.address
    }

    /// Answers nodes that ask to form a cluster. A network of your own needs it. `None` after the node was
    /// shut down.
    pub fn formation_server(&self) -> Option<Arc<dyn FormationServer<C>>> {
        self.with_bootstrap(|bootstrap| bootstrap.formation.clone() as _)
    }

    /// Answers nodes that ask to join the cluster. A network of your own needs it. `None` after the node was
    /// shut down.
    pub fn join_server(&self) -> Option<Arc<dyn JoinServer<C>>> {
        self.with_bootstrap(|bootstrap| bootstrap.admission.clone() as _)
    }

    /// Reads the body of a request into memory, if it has at most `limit` bytes. Use this in your routes:
    /// axum's extractors, such as `Bytes` and `Json`, wait for a silent client for ever, and know nothing of
    /// the memory budget.
    ///
    /// The body must arrive at 8 KiB a second, and takes memory of the budget while it does. `docs/limits.md`
    /// has the rules.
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

    /// Waits until this node has formed or joined its cluster, and knows a leader. This may take any time,
    /// for example if other nodes are never started: use a timeout of your own.
    ///
    /// # Errors
    /// If this can no longer happen: the node has stopped, was removed, or was permanently refused.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn ready(&self) -> Result<(), ReadyError> {
        readiness::ready(&self.replica).await
    }

    /// Waits until the node has stopped, and returns the reason, for example that its storage failed or that
    /// the application panicked. After [`Fatal::Replaced`], shut it down and start it again.
    pub async fn stopped(&self) -> Fatal {
        readiness::stopped(&self.replica).await
    }

    /// Waits until [`shutdown`](Self::shutdown) was called. A route that answers late on purpose, such as a
    /// long poll or a stream of events, should wait for this too, and then send its client to another node.
    /// Otherwise it delays the shutdown by `drain_timeout`, and is cut off.
    ///
    /// # Cancellation
    /// The future may be dropped at any time.
    pub async fn closing(&self) {
        self.replica.closing().await
    }

    /// Stops the node. First [`closing`](Self::closing) returns, and the node hands over every group that it
    /// leads. Then it accepts no new connections, and finishes the present requests within `drain_timeout`.
    /// A follower then gives up a read after half a second, because its leader may no longer
    /// reach it. When this returns, the store may be opened again.
    ///
    /// # Errors
    /// If the node had already stopped for another reason.
    ///
    /// # Cancellation
    /// If the future is dropped, the node may be stopped only in part. Call this again, or drop all handles.
    pub async fn shutdown(&self) -> Result<(), Fatal> {
        shutdown::run(&self.replica).await
    }

    /// The admin routes: `/status`, `/members` and so on, as in `docs/routes.md`. The
    /// node serves them under `/node/v1`. Use this to serve them under another path too: with `routes_for`
    /// and [`Role::Monitor`](crate::Role::Monitor), since each checks the role that it needs itself. On a
    /// server of your own, they check no credentials. They have no fallbacks, and do not keep the node alive.
    #[cfg(feature = "routes")]
    pub fn admin_routes(&self) -> Router {
        admin::admin_routes(&self.replica)
    }
}

/// Gives a part of the node its type back.
fn typed<T: Any>(part: &dyn Any) -> &T {
    part.downcast_ref().expect("all parts of a node have the types of its handle")
}
