//! raftexample: a replicated key-value store over HTTP, after etcd's example of the same name.
//!
//! # Layout
//!
//! - [`flags`]: the command line. [`store`]: the replicated state. [`http`]: the clients' interface.
//! - This file: starts a node, and serves until it is told to stop or is removed from its cluster.

// These lints are for code that runs in the simulation. This program uses real clocks, threads and sockets.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// The layout above links to private modules. Only this crate's own program uses it.
#![allow(rustdoc::private_intra_doc_links)]

mod flags;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod http;
mod store;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory;
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{self, Next, Running, Service, Stop, cannot_listen, start_failure};
use openraft_node::Node;
use openraft_node::axum;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use flags::Flags;
use store::{Command, Store};

/// How long shutdown waits for requests in flight. This exceeds the write timeout.
const GRACE: Duration = Duration::from_secs(10);

/// Runs the program with the arguments of the process.
#[tokio::main]
pub async fn main() -> ExitCode {
    let arguments = serve::with_two_dashes(std::env::args_os(), flags::long_name);
    let service = Service::parse(Flags::command(), "RAFTEXAMPLE_SERVE_", arguments);
    service.start_logs("info");
    match run(&service.options(), &service).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end("raftexample"),
    }
}

async fn run(flags: &Flags, service: &Service) -> Result<(), Failure> {
    let mut stop = Stop::listen()?;
    service.reload_on_hangup(&mut stop);
    serve::run(stop, async || start(flags).await).await
}

/// Starts the node, and the server for its clients.
async fn start(flags: &Flags) -> Result<Running<'static, Store>, Failure> {
    let peer_address = flags.own_address().map_err(Failure::Error)?;
    let host = peer_address.rsplit_once(':').map_or(peer_address.as_str(), |(host, _)| host);
    let clients = format!("{host}:{}", flags.port);
    // Fall back to IPv4 on machines without IPv6.
    let listener = match TcpListener::bind((Ipv6Addr::UNSPECIFIED, flags.port)).await {
        Err(error) if error.kind() != ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, flags.port)).await
        }
        bound => bound,
    };
    let listener = listener.map_err(|error| {
        Failure::error(format!("--port for clients: {}", cannot_listen(&clients, &error)))
    })?;
    let node = start_node(flags, peer_address).await?;
    tracing::info!(port = flags.port, "serving clients on all addresses");
    let (shutdown_tx, shutdown_rx) = oneshot::channel::<()>();
    let serving = axum::serve(listener, http::router(node.clone())).with_graceful_shutdown(async {
        // Stop too if the sender was dropped.
        let _ = shutdown_rx.await;
    });
    let server = tokio::spawn(serving.into_future());
    Ok(Running::new(node.clone()).until(until_end(node)).before_shutdown(async move {
        drop(shutdown_tx);
        if tokio::time::timeout(GRACE, server).await.is_err() {
            tracing::warn!("a client request did not finish within {GRACE:?}; cutting it off");
        }
    }))
}

async fn start_node(flags: &Flags, peer_address: String) -> Result<Node<Store>, Failure> {
    let builder = Node::<Store>::builder(flags.id, format!("raftexample-{}", flags.id))
        .name(&flags.name)
        .listen(peer_address)
        .admit_if(Store::admits)
        .adds_data(|command| matches!(command, Command::Put { .. }))
        .state_hash(openraft_node::hash_of)
        .fence_differing_states()
        .config(|config| {
            config.snapshot_every_entries = Some(flags.snapshot_entries);
            config.snapshot_keep_entries = flags.snapshot_entries;
        });
    let builder = if flags.join {
        builder.join(flags.others().map_err(Failure::Error)?)
    } else {
        builder.cluster(flags.peers())
    };
    flags.records.apply(builder).start().await.map_err(start_failure)
}

/// Waits until the node was removed. Returns an error if it has failed.
async fn until_end(node: Node<Store>) -> Result<Next, Failure> {
    tokio::select! {
        biased;
        fatal = node.stopped() => Err(Failure::error(fatal.to_string())),
        Ok(()) = node.raft().wait_for_event(|metrics| metrics.removed) => {
            tracing::info!("stopping: this node was removed from its cluster");
            Ok(Next::Exit)
        }
        // The cluster has permanently refused this node.
        Err(error) = node.ready() => Err(Failure::error(error.to_string())),
    }
}
