//! The process of a member.

use std::path::Path;
use std::sync::Arc;

use futures::future::{join, join_all};
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{Stop, cannot_listen, make_room_for_connections, start_failure};
use openraft_node::storage_sled::owner_of;
use openraft_node::{Fatal, Node, ReadyError};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::{Options, member_id};
use crate::server::{Server, Shared, serve};
use crate::store::Store;

/// How many of the process's connections are for peers and operators, unless it may have only few.
const PEER_CONNECTIONS: usize = 256;

pub(super) async fn run(options: Options) -> Result<(), Failure> {
    let mut stop = if options.stops_with_stdin { Stop::listen()?.with_stdin() } else { Stop::listen()? };
    refuse_directory_of_etcd(&options.data)?;
    let room = make_room_for_connections();
    let for_peers = PEER_CONNECTIONS.min(room / 2);
    let connections = Arc::new(Semaphore::new(room - for_peers));
    loop {
        let mut listeners = Vec::new();
        for (address, offer) in &options.ports {
            listeners.push((
                TcpListener::bind(address).await.map_err(|error| cannot_listen(address, &error))?,
                *offer,
            ));
        }
        let process = getrandom::u64()
            .map_err(|error| Failure::error(format!("the system has no random numbers: {error}")))?;
        let shared = Shared::new(options.settings.clone(), process);
        let node = tokio::select! {
            biased;
            // A start may wait for other members, if this one's state is damaged.
            () = stop.wanted() => return Ok(()),
            node = start(&options, &shared, for_peers) => node?,
        };
        tracing::info!(
            "clients: {}; the page: http://{}/node/v1/ui",
            options.settings.client_urls.join(","),
            node.address()
        );
        let server = Server::new(node.clone(), shared.clone());
        let ports = listeners
            .into_iter()
            .map(|(listener, offer)| serve(server.clone(), listener, offer, connections.clone()));
        let serving = tokio::spawn(join(join_all(ports), server.run()));
        let result = tokio::select! {
            biased;
            () = stop.wanted() => Ok(()),
            failure = failure_of(&node) => Err(failure),
        };
        shared.close();
        drop(serving.await);
        match (result, node.shutdown().await) {
            // The next start moves the old files aside, and joins.
            (Err(_), Err(Fatal::Replaced)) => {}
            (Ok(()), Err(Fatal::Replaced)) => return Ok(()),
            (result, ended) => return result.and(ended.map_err(|fatal| Failure::error(fatal.to_string()))),
        }
    }
}

fn refuse_directory_of_etcd(data: &Path) -> Result<(), Failure> {
    match ["member", "proxy"].into_iter().any(|name| data.join(name).is_dir()) {
        true => Err(Failure::error(format!(
            "{} is a directory of etcd, which raft-meta cannot read. Nothing was changed: give another --data-dir",
            data.display()
        ))),
        false => Ok(()),
    }
}

async fn start(
    options: &Options,
    shared: &Arc<Shared>,
    peer_connections: usize,
) -> Result<Node<Store>, Failure> {
    // As in etcd, a directory knows whose it is, whatever the flags say. One that was restored has the id that it was given.
    let owner = owner_of(&options.data).map_err(|error| Failure::error(error.to_string()))?;
    let (id, token) = match owner.and_then(|(id, token)| Some((id.parse().ok()?, token))) {
        Some(owner) => owner,
        None => (member_id(&options.settings.name, &options.token), options.token.clone()),
    };
    let builder = shared.builder(id, &options.data).name(&token).listen(&options.listen_peers);
    let builder = builder.http(|_, server| server.max_connections = peer_connections).config(|config| {
        config.heartbeat_interval_ms = options.heartbeat_ms.unwrap_or(config.heartbeat_interval_ms);
        config.election_timeout_min_ms = options.election_ms.unwrap_or(5 * config.heartbeat_interval_ms);
        config.election_timeout_max_ms = 2 * config.election_timeout_min_ms;
    });
    let others = options.others.iter().map(|(name, address)| (member_id(name, &options.token), address));
    let builder = match options.joins {
        true if options.others.is_empty() => {
            return Err(Failure::Usage(
                "to join an existing cluster, --initial-cluster must name a member of it".to_owned(),
            ));
        }
        true => builder.join(others.map(|(_, address)| address)).advertise(&options.peer_address),
        false => builder.cluster(others.chain([(id, &options.peer_address)])),
    };
    builder.start().await.map_err(start_failure)
}

/// Returns only after a fatal error. A member that was removed keeps running, because it may be told to come back.
async fn failure_of(node: &Node<Store>) -> Failure {
    if let Err(ReadyError::NoMember { reason }) = node.ready().await
        && !node.raft().metrics().borrow().removed
    {
        return Failure::error(reason);
    }
    Failure::error(format!(
        "{}; fix the cause, then start the member again on the same directory",
        node.stopped().await
    ))
}
