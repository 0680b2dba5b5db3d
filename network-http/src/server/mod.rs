//! The server: one address for peers and for clients, HTTP/1.1 and HTTP/2.
//!
//! - this file: the parts of a server, how it accepts connections, and how it stops.
//! - `listeners`: its addresses. `shared`: what all its connections share.
//! - `places`: how many connections there may be, and which of them are kept for peers.
//! - `connection`: one connection. `origin`: what its requests know of it. `visitor`: who is at its other end.
//! - `executor`: in which task each request runs.
//! - `routing`: where each request goes. `answer`: the type of its answer. `refusal`: the answer if it is not served.
//! - `peer_requests`: the requests of other nodes. `guard`: which of them must have the token.
//! - `stream`: one stream of a peer, from the handshake to its end.
//! - `cores`: the core of each group.
//! - `intake`: which snapshots are received, and what is kept of one whose connection broke.

mod answer;
mod connection;
mod cores;
mod executor;
mod guard;
mod intake;
mod listeners;
mod origin;
mod peer_requests;
mod places;
mod refusal;
mod routing;
mod shared;
mod stream;
mod visitor;

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::FutureExt;
use http::{Request, Response};
use hyper::body::{Body, Incoming};
use openraft_adapters::{FormationServer, IdentityStore, JoinServer, RaftTypeConfig};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;

use crate::options::ServerLimits;
use crate::task;
use crate::tls::Tls;
pub use cores::RaftSlot;
pub use listeners::Listeners;
use places::Places;
use shared::{Phase, SharedServer};
pub use visitor::Visitor;

/// The parts that a server needs.
pub struct ServerParts<C: RaftTypeConfig, S> {
    /// The identity of this node, which is read at every handshake.
    pub identity: Arc<dyn IdentityStore<C>>,
    /// Receives the messages of peers.
    pub raft: RaftSlot<C>,
    /// Receives requests to form a cluster.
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
/// Then it accepts no new connections. Requests of clients may still finish within [`ServerLimits::drain_timeout`], and
/// peers are still served during this time. After that, the function closes all connections and returns. Stop the core
/// only then: the last requests of clients need it.
///
/// An error on a connection does not end the server. If the future is dropped, all connections are closed at once.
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

/// Like [`serve`], with TLS for peers and clients on the same port, as `tls` says. If the files of the certificates
/// change, new connections use the new ones.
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
    let (phase, phase_seen) = watch::channel(Phase::Serving);
    let places = Places::new(limits.max_connections);
    let slot = raft.clone();
    let drain_timeout = limits.drain_timeout;
    let _keeps_loaded = tls.clone().map(|tls| task::spawn_owned(tls.keep_loaded()));
    let _keeps_tokens =
        raft.guard().tokens.get().map(|tokens| task::spawn_owned(tokens.clone().keep_loaded()));
    let node = Arc::new(SharedServer {
        identity,
        raft,
        formation,
        join,
        limits,
        tls,
        phase: phase_seen,
        refusals: Arc::default(),
    });
    // Every connection that serves clients has a clone of `busy`. When all clones are dropped, no client is left.
    let (busy, mut idle) = mpsc::channel::<()>(1);
    let mut connections = JoinSet::new();
    tokio::pin!(shutdown);
    loop {
        let (stream, serves) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listeners.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Usually there are no file descriptors left. Wait until some connections have ended.
                    tracing::warn!(%error, "no connection can be accepted");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
        };
        let (node, app, busy) = (node.clone(), app.clone(), busy.clone());
        if let Some(connection) =
            places.occupy(serves, move |place| connection::run(stream, serves, node, app, busy, place))
        {
            connections.spawn(connection.boxed());
        }
    }
    drop(listeners);
    drop(busy);
    let _ = phase.send(Phase::Draining);
    if timeout(drain_timeout, idle.recv()).await.is_err() {
        tracing::warn!(?drain_timeout, "some requests of clients had not finished when the server stopped");
    }
    let _ = phase.send(Phase::Cut);
    while connections.join_next().await.is_some() {}
    slot.snapshots().clear().await;
}
