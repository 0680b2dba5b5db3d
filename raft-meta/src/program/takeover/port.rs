//! The peer port of a restored member that has no node yet.

use std::time::Duration;

use futures::future::select_all;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use openraft_node::ServerTls;
use openraft_node::axum::Router;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tower_service::Service;

use crate::server::Connection;

const MAX_CONNECTIONS: usize = 256;
/// Peers only send short requests, and reconnect as needed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until it is dropped, which also closes all connections.
pub(super) async fn serve(listeners: Vec<TcpListener>, tls: Option<ServerTls>, routes: Router) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = select_all(listeners.iter().map(|listener| Box::pin(listener.accept()))).await.0;
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if connections.len() < MAX_CONNECTIONS => {
                connections.spawn(tokio::time::timeout(
                    CONNECTION_TIMEOUT,
                    answer(stream, tls.clone(), routes.clone()),
                ));
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn answer(stream: TcpStream, tls: Option<ServerTls>, routes: Router) {
    let stream: Box<dyn Connection> = match tls {
        None => Box::new(stream),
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
    drop(Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await);
}
