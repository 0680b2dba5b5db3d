//! The process of a member.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use openraft_ctl::access::Access;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{Service, Stop, cannot_listen, make_room_for_connections, start_failure};
use openraft_ctl::status::node_status;
use openraft_node::adapters::IdentityStore;
use openraft_node::storage_sled::{SledStore, owner_of};
use openraft_node::{Fatal, Node, NodeStatus, NodeTypes, ReadyError, Tls};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::options::Arrival;
use super::place::{is_expected, place_to_take};
use super::{Options, member_id};
use crate::server::{ClientTls, Port, Server, Shared, Url, peer_routes, serve};
use crate::store::Store;

/// How many of the process's connections are for peers and operators, unless it may have only few.
const PEER_CONNECTIONS: usize = 256;
const PEER_ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// In the directory of a member that has met another cluster with its data.
const TWIN_FILE: &str = "twin";
const RELOADS_EVERY: Duration = Duration::from_secs(10);

pub(super) async fn run(options: Options, service: &Service) -> Result<(), Failure> {
    let mut stop = if options.stops_with_stdin { Stop::listen()?.with_stdin() } else { Stop::listen()? };
    let client_tls =
        options.client_tls.clone().map(ClientTls::open).transpose().map_err(Failure::error)?.map(Arc::new);
    let peer_tls = options
        .peer_tls
        .clone()
        .map(Tls::open)
        .transpose()
        .map_err(|error| Failure::error(error.to_string()))?;
    if client_tls.is_some() || peer_tls.is_some() {
        let (client_tls, peer_tls) = (client_tls.clone(), peer_tls.clone());
        stop.reload_on_hangup(move || {
            client_tls.iter().for_each(|tls| tls.reload());
            peer_tls.iter().for_each(Tls::reload_and_log);
        });
    }
    service.reload_on_hangup(&mut stop);
    tokio::spawn(keep_loaded(client_tls.clone()));
    refuse_directory_of_etcd(&options.data)?;
    refuse_twin(&options.data)?;
    let room = make_room_for_connections();
    let for_peers = PEER_CONNECTIONS.min(room / 2);
    let connections = Arc::new(Semaphore::new(room - for_peers));
    loop {
        let mut ports = Vec::new();
        for (Url { is_tls, address }, offer) in &options.ports {
            let listener =
                TcpListener::bind(address).await.map_err(|error| cannot_listen(address, &error))?;
            ports.push(Port { listener, offer: *offer, tls: client_tls.clone().filter(|_| *is_tls) });
        }
        let process = getrandom::u64()
            .map_err(|error| Failure::error(format!("the system has no random numbers: {error}")))?;
        let shared = Shared::new(options.settings.clone(), process);
        let node = tokio::select! {
            biased;
            // A start may wait for other members, if this one's state is damaged.
            () = stop.wanted() => return Ok(()),
            node = start(&options, &shared, peer_tls.clone(), for_peers) => node?,
        };
        tracing::info!(
            "clients: {}; the page: {}/node/v1/ui",
            options.settings.client_urls.join(","),
            Url { is_tls: peer_tls.is_some(), address: node.address().to_owned() }
        );
        let server = Server::new(node.clone(), shared.clone());
        let ports = ports.into_iter().map(|port| serve(server.clone(), port, connections.clone()));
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

async fn keep_loaded(tls: Option<Arc<ClientTls>>) {
    while let Some(tls) = tls.clone() {
        tokio::time::sleep(RELOADS_EVERY).await;
        drop(tokio::task::spawn_blocking(move || tls.reload()).await);
    }
}

/// The other cluster may have taken writes, and be down for a moment. So a member that has met it once does not start again.
fn refuse_twin(data: &Path) -> Result<(), Failure> {
    let mark = data.join(TWIN_FILE);
    std::fs::read_to_string(&mark).map_or(Ok(()), |reason| {
        Err(Failure::error(format!("{reason}. If this is the directory to keep, delete {}", mark.display())))
    })
}

fn refuse_directory_of_etcd(data: &Path) -> Result<(), Failure> {
    match ["member", "proxy"].into_iter().any(|name| data.join(name).is_dir()) {
        true => Err(Failure::error(format!(
            "{} is a directory of etcd, which raft-meta cannot read. Nothing was changed: give another --data-dir. `raft-meta import` \
             reads a snapshot of etcd",
            data.display()
        ))),
        false => Ok(()),
    }
}

async fn start(
    options: &Options,
    shared: &Arc<Shared>,
    tls: Option<Tls>,
    peer_connections: usize,
) -> Result<Node<Store>, Failure> {
    // As in etcd, a directory knows whose it is, whatever the flags say. One that was restored has the id that it was given.
    let owner = owner_of(&options.data).map_err(|error| Failure::error(error.to_string()))?;
    let owner = owner.and_then(|(id, token)| Some((id.parse().ok()?, token)));
    // Each request names the peer that it is for.
    let peers = Client::new(vec![options.peer_address.clone()], PEER_ANSWERS_WITHIN)
        .with_access(Access { tls: tls.clone(), token: None });
    let place = match &options.arrival {
        Ok(Arrival::Joins) => place_to_take(&peers, options, owner.as_ref().map(|(id, _)| *id)).await?,
        _ => None,
    };
    let is_learner = place.as_ref().is_some_and(|place| place.is_learner);
    let (id, token) = place
        .map(|place| (place.id, place.cluster))
        .or(owner)
        .unwrap_or_else(|| (member_id(&options.settings.name, &options.token), options.token.clone()));
    let builder =
        shared.builder(id, &options.data).name(&token).listen(&options.listen_peers).routes(peer_routes);
    let builder = builder.rejoin_only_by_order().admit_expected(is_expected);
    let builder = tls.into_iter().fold(builder, |builder, tls| builder.tls(tls));
    let builder = if is_learner { builder.learner() } else { builder };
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
        // The node says why it cannot start, for example on a damaged directory.
        Err(_) if options.others.is_empty() && matches!(owner_of(&options.data), Ok(Some(_))) => {
            builder.cluster([(id, &options.peer_address)]).existing()
        }
        Err(wrong) => return Err(Failure::Usage(wrong.clone())),
    };
    let node = builder.start().await.map_err(start_failure)?;
    match twin_of(&node.status(), options, &peers).await {
        None => Ok(node),
        Some(twin) => {
            drop(node.shutdown().await);
            let (mark, reason) = (
                options.data.join(TWIN_FILE),
                format!(
                    "this member is alone in its cluster, and {twin} of --initial-cluster is in another one: both would take writes. \
                 Import, restore or recover on one machine only. Stop the others, move their directories aside, add them with \
                 `etcdctl member add`, and start them with --initial-cluster-state existing"
                ),
            );
            let marked = std::fs::write(&mark, &reason)
                .and_then(|()| File::open(&mark)?.sync_all())
                .and_then(|()| File::open(&options.data)?.sync_all());
            marked.unwrap_or_else(|error| tracing::error!(%error, "{} cannot be written", mark.display()));
            refuse_twin(&options.data).and(Err(Failure::error(reason)))
        }
    }
}

fn is_in_a_cluster(data: &Path) -> bool {
    SledStore::<NodeTypes<Store>>::open_read_only(data)
        .is_ok_and(|store| store.identity().cluster_id.is_some())
}

/// etcd's backup is restored on every member. Here that makes one cluster of each. Each member answers before it asks, so of
/// two such members at least one notices the other.
async fn twin_of<'a>(own: &NodeStatus, options: &'a Options, client: &Client) -> Option<&'a str> {
    if own.members.len() != 1 || own.cluster_id.is_none() || options.others.is_empty() {
        return None;
    }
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
        tracing::warn!(
            "this member was removed from its cluster, and serves no clients. To come back, it needs `etcdctl member add` and an empty directory, or `raft-meta member replace`"
        );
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
