//! The peer port of a restored member that has no node yet.

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use openraft_node::adapters::system::adopt;
use openraft_node::axum::Router;
use openraft_node::{Env, ServerTls};
use tokio::task::JoinSet;
use tower_service::Service;

use crate::server::{Connection, Socket};

const MAX_CONNECTIONS: usize = 256;
/// Peers only send short requests, and reconnect as needed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until it is dropped, which also closes all connections.
pub(super) async fn serve(
    env: Env,
    listeners: Vec<Socket>,
    tls: Option<ServerTls>,
    routes: Router,
) -> Infallible {
    let mut connections = JoinSet::new();
    loop {
        let accepted = select_all(listeners.iter().map(|listener| Box::pin(listener.accept()))).await.0;
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if connections.len() < MAX_CONNECTIONS => {
                let env = env.clone();
                let answering = answer(env.clone(), stream, tls.clone(), routes.clone());
                let task = async move { _ = env.timeout(CONNECTION_TIMEOUT, answering).await };
                connections.spawn(adopt(task.boxed()));
            }
            _ => env.sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Runs the streams of HTTP/2 as tasks of this member.
#[derive(Clone)]
struct Executor(Env);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        self.0.spawn("takeover-stream", stream);
    }
}

async fn answer(env: Env, stream: Box<dyn Connection>, tls: Option<ServerTls>, routes: Router) {
    let stream: Box<dyn Connection> = match tls {
        None => stream,
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => Box::new(stream),
            Err(reason) => {
                if let Some(reason) = reason {
                    tracing::warn!(reason, "TLS handshake with a peer failed");
                }
                return;
            }
        },
    };
    let service = service_fn(move |request| routes.clone().call(request));
    drop(Builder::new(Executor(env)).serve_connection(TokioIo::new(stream), service).await);
}
