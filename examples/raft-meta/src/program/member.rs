//! The process of a member.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{Service, Stop, cannot_listen, make_room_for_connections, start_failure};
use openraft_ctl::status::node_status;
use openraft_node::adapters::IdentityStore;
use openraft_node::storage_sled::{SledStore, owner_of};
use openraft_node::{Fatal, Node, NodeStatus, NodeTypes, ReadyError};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::options::Arrival;
use super::{Options, member_id};
use crate::server::{Server, Shared, serve};
use crate::store::Store;

/// How many of the process's connections are for peers and operators, unless it may have only few.
const PEER_CONNECTIONS: usize = 256;
const TWIN_ANSWERS_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn run(options: Options, service: &Service) -> Result<(), Failure> {
    let mut stop = if options.stops_with_stdin { Stop::listen()?.with_stdin() } else { Stop::listen()? };
    service.reload_on_hangup(&mut stop);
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
            () = stop.wanted() => Some(Ok(())),
            failure = failure_of(&node) => Some(Err(failure)),
            () = until_back(&node, &shared) => None,
        };
        shared.close();
        drop(serving.await);
        match (result, node.shutdown().await) {
            // The next start moves the old files aside, and joins.
            (Some(Err(_)), Err(Fatal::Replaced)) | (None, _) => {}
            (Some(Ok(())), Err(Fatal::Replaced)) => return Ok(()),
            (Some(result), ended) => {
                return result.and(ended.map_err(|fatal| Failure::error(fatal.to_string())));
            }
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
    let builder = match &options.arrival {
        Ok(Arrival::Joins) => {
            builder.join(others.map(|(_, address)| address)).advertise(&options.peer_address)
        }
        Ok(Arrival::Forms) => builder.cluster(others.chain([(id, &options.peer_address)])),
        Err(_) if is_in_a_cluster(&options.data) => builder.cluster([(id, &options.peer_address)]),
        Err(wrong) => return Err(Failure::Usage(wrong.clone())),
    };
    let node = builder.start().await.map_err(start_failure)?;
    match twin_of(&node.status(), options).await {
        None => Ok(node),
        Some(twin) => {
            drop(node.shutdown().await);
            Err(Failure::error(format!(
                "this member is alone in its cluster, and {twin} of --initial-cluster is in another one: both would take writes. \
                 Restore or recover on one machine only. Stop the others, move their directories aside, and start them with \
                 --initial-cluster-state existing"
            )))
        }
    }
}

fn is_in_a_cluster(data: &Path) -> bool {
    SledStore::<NodeTypes<Store>>::open_read_only(data)
        .is_ok_and(|store| store.identity().cluster_id.is_some())
}

/// etcd's backup is restored on every member. Here that makes one cluster of each. Each member answers before it asks, so of
/// two such members at least one notices the other.
async fn twin_of<'a>(own: &NodeStatus, options: &'a Options) -> Option<&'a str> {
    if own.members.len() != 1 || own.cluster_id.is_none() || options.others.is_empty() {
        return None;
    }
    let client = &Client::new(
        options.others.iter().map(|(_, address)| address.clone()).collect(),
        TWIN_ANSWERS_WITHIN,
    );
    let asked = options.others.iter().map(async |(name, address)| {
        let other = node_status(client, address).await.1.ok()?;
        (other.cluster_id.is_some() && other.cluster_id != own.cluster_id).then_some(name.as_str())
    });
    join_all(asked).await.into_iter().flatten().next()
}

/// Closes the ports for clients when the member is removed, so that they go to another. Returns if it becomes a member again.
async fn until_back(node: &Node<Store>, shared: &Shared) {
    let mut metrics = node.raft().metrics();
    if metrics.wait_for(|metrics| metrics.removed).await.is_ok() {
        tracing::warn!("this member was removed from its cluster, and serves no clients");
        shared.close();
    }
    if metrics.wait_for(|metrics| !metrics.removed).await.is_err() {
        std::future::pending().await
    }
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
