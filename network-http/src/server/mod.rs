//! The server: one address for peers and for clients, HTTP/1.1 and HTTP/2.
//!
//! Only this file, `cores`, `typed`, `snapshot_offer` and `application` know the application's types.
//!
//! - this file: the parts of a server. `cores`: the core of each group.
//! - `accept`: how it accepts connections, and how it stops. `listeners`: its addresses. `shared`: what its
//!   connections share.
//! - `limiter`: how many connections there may be, and how many of them are reserved for peers and operators.
//! - `connection`: one connection. `origin`: what its requests know about it. `visitor`: who is at its other
//!   end. `joining`: how its responses share a write. `authority`: how gRPC clients with a list of addresses
//!   are served. `merging`: how its small frames are joined. `unsent`: the memory of responses that wait.
//! - `routing`: where each request goes. `answer`: the types of the answers. `application`: the application's
//!   routes.
//! - `refusal`: the answer to a request that is not served. `refusal_log`: what is logged of it.
//! - `peer_requests`: the requests of other nodes. `guard`: which of them must have the token.
//! - `stream`: one stream of a peer, from the handshake to its end.
//! - `service`: what these two ask of the node. `typed` decodes it and calls the cores.
//! - `snapshot_offer`: a snapshot that a peer describes. `intake`: which are received, and what is kept after
//!   a break.

mod accept;
mod answer;
mod application;
mod authority;
mod connection;
mod cores;
mod guard;
mod intake;
mod joining;
mod limiter;
mod listeners;
mod merging;
mod origin;
mod peer_requests;
mod refusal;
mod refusal_log;
mod routing;
mod service;
mod shared;
mod snapshot_offer;
mod space;
mod stream;
mod typed;
mod unsent;
mod visitor;

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use openraft_adapters::{FormationServer, IdentityStore, JoinServer, RaftTypeConfig};
use tokio::net::TcpListener;
use tower_service::Service;

use crate::options::ServerLimits;
use crate::tls::Tls;
use accept::Server;
use application::Routes;
pub use authority::{AnnouncedLimits, RewritingStream};
pub use cores::RaftSlot;
pub use joining::{HeldSocket, JoinedAnswers, OpenRequests};
pub use listeners::{Listeners, OperatorPaths};
pub use merging::{MergingStream, small_frames_warning};
pub use refusal_log::RepeatedWarnings;
use typed::TypedService;
pub use unsent::{OnDrop, ResponseBudget, ResponseReservation, TrackedBody};
pub use visitor::Visitor;

/// The parts that a server needs.
pub struct ServerParts<C: RaftTypeConfig, S> {
    /// The identity of this node, which is read at every handshake.
    pub identity: Arc<dyn IdentityStore<C>>,
    /// Receives the messages of peers.
    pub raft: RaftSlot<C>,
    /// Receives requests to bootstrap a cluster.
    pub formation: Arc<dyn FormationServer<C>>,
    /// Receives requests to join the cluster.
    pub join: Arc<dyn JoinServer<C>>,
    /// Receives every request whose path does not begin with `/raft/`. An axum `Router` can be used directly.
    pub app: S,
    /// The limits and timeouts.
    pub limits: ServerLimits,
}

impl<C: RaftTypeConfig, S> fmt::Debug for ServerParts<C, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerParts").field("limits", &self.limits).finish_non_exhaustive()
    }
}

/// Serves peers and clients on `listener` until `shutdown` completes.
///
/// Then it accepts no new connections. Requests of clients may still finish within
/// [`ServerLimits::drain_timeout`], and peers are still served during this time. After that, the function
/// closes all connections and returns. Stop the core only then: the last requests of clients need it.
/// A handler that blocks its thread cannot be cut off. It may outlive this call, but keeps only `app` alive.
///
/// An error on a connection does not stop the server. Dropping the future closes all connections immediately.
pub async fn serve<C, S, B>(
    listener: TcpListener,
    parts: ServerParts<C, S>,
    shutdown: impl Future<Output = ()> + Send,
) where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    serve_with_tls(listener, parts, None, shutdown).await;
}

/// Like [`serve`], with TLS for peers and clients on the same port, as `tls` says. If the files of the
/// certificates change, new connections use the new ones.
pub async fn serve_with_tls<C, S, B>(
    listener: TcpListener,
    parts: ServerParts<C, S>,
    tls: Option<Tls>,
    shutdown: impl Future<Output = ()> + Send,
) where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    serve_on(Listeners::new(listener), parts, tls, shutdown).await;
}

/// Like [`serve_with_tls`], at several addresses. They share [`ServerLimits::max_connections`].
pub async fn serve_on<C, S, B>(
    listeners: Listeners,
    parts: ServerParts<C, S>,
    tls: Option<Tls>,
    shutdown: impl Future<Output = ()> + Send,
) where
    C: RaftTypeConfig,
    S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let ServerParts { identity, raft, formation, join, app, limits } = parts;
    let guard = raft.guard().clone();
    let received = raft.received().clone();
    let intake = raft.snapshots().clone();
    let peers = Box::new(TypedService { identity, raft, formation, join });
    let server =
        Server { listeners, peers, app: Box::new(Routes(app)), guard, received, intake, limits, tls };
    server.run(Box::pin(shutdown)).await;
}
