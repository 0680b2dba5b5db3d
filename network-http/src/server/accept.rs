//! How a server accepts connections, and how it stops.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::application::Application;
use super::connection;
use super::guard::Guard;
use super::intake::Intake;
use super::limiter::ConnectionLimiter;
use super::listeners::Listeners;
use super::service::PeerService;
use super::shared::{Phase, SharedServer};
use super::unsent::ResponseBudget;
use crate::options::ServerLimits;
use crate::task;
use crate::tls::Tls;

/// How long a server waits for connections that it has cut off. Only one whose thread is blocked takes that
/// long.
const CUT_WITHIN: Duration = Duration::from_secs(1);

/// A server that has not started yet.
pub(super) struct Server {
    pub(super) listeners: Listeners,
    pub(super) peers: Box<dyn PeerService>,
    pub(super) app: Box<dyn Application>,
    pub(super) guard: Arc<Guard>,
    pub(super) received: Arc<std::sync::atomic::AtomicU64>,
    pub(super) intake: Arc<Intake>,
    pub(super) limits: ServerLimits,
    pub(super) tls: Option<Tls>,
}

impl Server {
    /// Serves until `shutdown` completes. The future is boxed, because an `async fn` is compiled in the crate
    /// that polls it.
    pub(super) fn run(self, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        accept_until(self, shutdown).boxed()
    }
}

async fn accept_until(parts: Server, mut shutdown: BoxFuture<'_, ()>) {
    let Server { listeners, peers, app, guard, received, intake, limits, tls } = parts;
    let (phase, phase_seen) = watch::channel(Phase::Serving);
    let limiter = ConnectionLimiter::new(limits.max_connections);
    let drain_timeout = limits.drain_timeout;
    let _keeps_loaded = tls.clone().map(|tls| task::spawn_owned(tls.keep_loaded()));
    let _keeps_tokens = guard.tokens.get().map(|tokens| task::spawn_owned(tokens.clone().keep_loaded()));
    let responses = ResponseBudget::new(listeners.unsent_bytes);
    let enforced = responses.clone();
    let mut enforcing = pin!(enforced.enforce());
    let server = Arc::new(SharedServer {
        peers,
        guard,
        received,
        intake,
        limits,
        max_streams: listeners.max_streams,
        operator_paths: listeners.operator_paths.clone(),
        takes_clients: listeners.takes_clients(),
        responses,
        tls,
        phase: phase_seen,
        refusals: Arc::default(),
    });
    // Every connection that serves clients has a clone of `busy`. When all clones are dropped, no client is
    // left.
    let (busy, mut idle) = mpsc::channel::<()>(1);
    let mut connections = JoinSet::new();
    loop {
        let (stream, serves) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            () = &mut enforcing => unreachable!("it never returns"),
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
        let server = server.clone();
        let app = app.duplicate();
        let busy = busy.clone();
        if let Some(connection) =
            limiter.occupy(serves, move |ticket| connection::run(stream, serves, server, app, busy, ticket))
        {
            task::spawn_in(&mut connections, connection);
        }
    }
    drop(listeners);
    drop(busy);
    let _ = phase.send(Phase::Draining);
    if timeout(drain_timeout, idle.recv()).await.is_err() {
        tracing::warn!(?drain_timeout, "some client requests were still running when the server stopped");
    }
    let _ = phase.send(Phase::Cut);
    if timeout(CUT_WITHIN, async { while connections.join_next().await.is_some() {} }).await.is_err() {
        tracing::warn!(
            connections = connections.len(),
            "stopping the server without waiting for handlers that are blocking their threads"
        );
    }
    server.intake.clear().await;
}
