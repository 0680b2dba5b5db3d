//! The process of a member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, join5};
use openraft_ctl::access::Access;
use openraft_ctl::client::Client;
use openraft_ctl::exit::Failure;
use openraft_ctl::serve::{
    self, Next, Running, Service, Stop, failure_of, make_room_for_connections, name_members_in_logs,
    start_failure,
};
use openraft_node::adapters::system::{adopt, is_simulated, random};
use openraft_node::storage_sled::owner_of;
use openraft_node::{Config, Node, NodeBuilder, NodeTypes, OfApp, Role, Tls};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::certificates::Certificates;
use super::options::{Address, ClientPort, StartMode};
use super::origin::OriginFile;
use super::place::{is_awaited, is_expected, place_to_take, until_awaited};
use super::split_brain::Rivals;
use super::takeover::{Takeover, call_expected_members};
use super::{Options, clocks, directory, etcd_guard, listen, member_id, split_brain, token_uses};
use crate::server::{
    ClientTls, Endpoint, SPARE_CONNECTIONS, Server, Shared, Socket, Url, answer_probes_during, peer_routes,
    renewal_routes, serve_endpoint,
};
use crate::store::Store;

/// How many connections are reserved for peers and operators, up to half of the process's limit.
const PEER_CONNECTIONS: usize = 256;
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// What a process keeps from one start of its node to the next.
pub(super) struct Process {
    options: Options,
    client_tls: Option<Arc<ClientTls>>,
    peer_tls: Option<Tls>,
    /// Each request names the peer that it is for.
    peers: Client,
    origin: OriginFile,
    takeover: Option<Takeover>,
    peer_connections: usize,
    client_connections: Arc<Semaphore>,
    /// The client ports that a takeover has opened, until the node first starts.
    early_endpoints: Mutex<Option<Vec<Endpoint>>>,
}

pub(super) async fn run(options: Options, service: &Service) -> Result<(), Failure> {
    let mut stop = if options.stops_with_stdin { Stop::listen()?.with_stdin() } else { Stop::listen()? };
    let process = Process::open(options).await?;
    process.keep_certificates_loaded(&mut stop);
    service.reload_on_hangup(&mut stop);
    process.run(stop).await
}

/// Checks the flags against the directory, and returns its takeover if it has one.
async fn check_directory(options: &mut Options) -> Result<Option<Takeover>, Failure> {
    if let Some(former) = &options.former_data {
        directory::check_former(&options.data, former)?;
    }
    let takeover = Takeover::find(options)?;
    if let Some(refusal) = options.force_refusal.clone() {
        match &takeover {
            Some(takeover) if takeover.is_alone(&options.data).await => {}
            _ => return Err(Failure::Usage(refusal)),
        }
    }
    if let Some(refusal) = options.bootstrap_refusal.clone()
        && directory::is_new(&options.data)
    {
        return Err(Failure::Usage(refusal));
    }
    directory::prepare(&options.data, takeover.as_ref(), options.omits_etcd_marker)?;
    split_brain::refuse_marked(&options.data)?;
    Ok(takeover)
}

/// Makes the members' names available to the logs, and logs once which id each name has.
async fn log_names(node: Node<Store>, shared: Arc<Shared>) {
    let mut names = shared.names.subscribe();
    let mut logged = BTreeMap::new();
    loop {
        let known = names.borrow_and_update().clone();
        name_members_in_logs(known.clone());
        for member in node.status().members {
            let Some(name) = known.get(&member.id) else { continue };
            let previous = logged.insert(member.id, name.clone());
            if previous.as_ref() != Some(name) {
                tracing::info!(
                    name,
                    id = member.id,
                    hex = format!("{:x}", member.id),
                    address = member.address,
                    "cluster member"
                );
            }
        }
        tokio::select! {
            biased;
            () = shared.closed() => return,
            _ = names.changed() => {}
        }
    }
}

/// etcd's `--election-timeout` is the minimum timeout. The limits that must outlast an election scale with it.
fn set_timing(options: &Options, config: &mut Config) {
    config.heartbeat_interval_ms = options.heartbeat_ms.unwrap_or(config.heartbeat_interval_ms);
    config.election_timeout_min_ms = options.election_timeout_ms();
    config.election_timeout_max_ms = 2 * config.election_timeout_min_ms;
    let election_ms = 3 * config.election_timeout_min_ms;
    config.stall_timeout_ms = config.stall_timeout_ms.map(|timeout_ms| timeout_ms.max(2 * election_ms));
    config.write_timeout_ms = config.write_timeout_ms.max(election_ms);
    config.read_timeout_ms = config.read_timeout_ms.max(election_ms);
}

/// Serves clients until the member is closed. With `replicated`, only probes are answered until that completes.
async fn serve_ports(
    server: Server,
    shared: Arc<Shared>,
    endpoints: Vec<Endpoint>,
    connections: Arc<Semaphore>,
    replicated: Option<impl Future<Output = ()>>,
) {
    if let Some(replicated) = replicated {
        tokio::select! {
            biased;
            () = shared.closed() => return,
            () = answer_probes_during(&shared, &endpoints, replicated) => shared.admit_clients(),
        }
    }
    join_all(
        endpoints.into_iter().map(|endpoint| serve_endpoint(server.clone(), endpoint, connections.clone())),
    )
    .await;
}

impl Process {
    /// Makes the checks that need no peer.
    pub(super) async fn open(mut options: Options) -> Result<Self, Failure> {
        let takeover = check_directory(&mut options).await?;
        let (client_tls, peer_tls) = Certificates::open(&options)?;
        let max_connections = make_room_for_connections();
        let peer_connections = PEER_CONNECTIONS.min(max_connections / 2);
        let spare_connections = (SPARE_CONNECTIONS * options.ports.len()).min(max_connections / 4);
        let client_connections =
            Arc::new(Semaphore::new(max_connections - peer_connections - spare_connections));
        let peers = Client::new(vec![options.peer_address.clone()], PEER_TIMEOUT)
            .with_access(Access { tls: peer_tls.clone(), token: None });
        Ok(Self {
            origin: OriginFile::open(&options.data),
            options,
            client_tls,
            peer_tls,
            peers,
            takeover,
            peer_connections,
            client_connections,
            early_endpoints: Mutex::default(),
        })
    }

    fn keep_certificates_loaded(&self, stop: &mut Stop) {
        if let Some(tls) = &self.client_tls {
            tokio::spawn(tls.keep_loaded());
        }
        let client_tls = self.client_tls.clone();
        let peer_tls = self.peer_tls.clone();
        if client_tls.is_none() && peer_tls.is_none() {
            return;
        }
        stop.reload_on_hangup(move || {
            if let Some(tls) = &client_tls {
                tls.reload();
            }
            if let Some(tls) = &peer_tls {
                tls.reload_and_log();
            }
        });
    }

    /// Runs the member until `stop` fires, or it fails.
    pub(super) async fn run(mut self, mut stop: Stop) -> Result<(), Failure> {
        let Some(taken_over) = stop.unless_wanted(self.take_over()).await else { return Ok(()) };
        taken_over?;
        serve::run(stop, async || self.serve().await).await
    }

    /// Completes the takeover, if there is one.
    async fn take_over(&mut self) -> Result<(), Failure> {
        if self.takeover.is_none() {
            return Ok(());
        }
        // Anything that the node's start would refuse must fail while etcd can still start on its files.
        let mut config = Config::default();
        set_timing(&self.options, &mut config);
        config.validate().map_err(|error| Failure::Usage(error.to_string()))?;
        let endpoints = self.open_endpoints().await?;

        let shared = self.new_shared()?;
        if let Some(takeover) = &mut self.takeover {
            let completing = takeover.complete(&mut self.options, &self.peers, self.peer_tls.as_ref());
            answer_probes_during(&shared, &endpoints, completing).await?;
        }
        self.origin = OriginFile::open(&self.options.data);
        *self.early_endpoints.lock() = Some(endpoints);
        Ok(())
    }

    fn new_shared(&self) -> Result<Arc<Shared>, Failure> {
        let options = &self.options;
        let number =
            random().map_err(|error| Failure::error(format!("cannot generate random numbers: {error}")))?;
        let settings = options.settings.clone();
        let process = u64::from_le_bytes(number);
        let shared = match options.memory_bytes {
            Some(bytes) => Shared::with_limits(settings, process, options.answer_bytes, Some(bytes)),
            None => Shared::in_cgroup(settings, process, options.answer_bytes),
        };
        shared.report_version(options.version);
        if options.shows_status_page {
            shared.show_status_page();
        }
        Ok(shared)
    }

    /// Starts the node, and the ports for its clients.
    async fn serve(&self) -> Result<Running<'_, Store>, Failure> {
        let options = &self.options;
        let early_endpoints = self.early_endpoints.lock().take();
        let endpoints = match early_endpoints {
            Some(endpoints) => endpoints,
            None => self.open_endpoints().await?,
        };
        let shared = self.new_shared()?;
        token_uses::load(&options.data, &shared);
        let snapshot = self.takeover.as_ref().and_then(Takeover::snapshot);
        let rivals = Rivals::new(shared.clone(), snapshot);

        let unfinished = self.takeover.as_ref().filter(|takeover| takeover.is_unfinished());
        let starting = self.start(&shared, &rivals);
        let node = if unfinished.is_some() {
            shared.hold_clients();
            answer_probes_during(&shared, &endpoints, starting).await?
        } else {
            starting.await?
        };
        let guarding = etcd_guard::start(options, &node, &shared).await;
        tracing::info!(
            "client URLs: {}; status page: {}/node/v1/ui",
            options.settings.client_urls.join(","),
            Url { is_tls: self.peer_tls.is_some(), address: node.address().to_owned() }
        );

        let server = Server::new(node.clone(), shared.clone());
        let replicated = unfinished.map(|takeover| takeover.until_replicated(node.clone()));
        let ports = serve_ports(
            server.clone(),
            shared.clone(),
            endpoints,
            self.client_connections.clone(),
            replicated,
        );
        let saving = token_uses::keep_saved(options.data.clone(), shared.clone());
        let work = join5(ports, server.run(), log_names(node.clone(), shared.clone()), saving, guarding);
        let serving = tokio::spawn(adopt(work.map(drop).boxed()));
        let running = Running::new(node.clone()).until(self.until_end(node, shared.clone(), rivals));
        Ok(running.before_shutdown(async move {
            shared.close();
            drop(serving.await);
        }))
    }

    /// Waits until the member must stop, or must restart to take a new place in its cluster.
    async fn until_end(
        &self,
        node: Node<Store>,
        shared: Arc<Shared>,
        rivals: Rivals,
    ) -> Result<Next, Failure> {
        let Self { options, peers, .. } = self;
        let guard = self.guard();
        tokio::select! {
            biased;
            failure = failure_of(&node, "member") => Err(failure),
            reason = guard.until_second_cluster(&node, &rivals) => Err(split_brain::mark(&options.data, reason)),
            () = until_readmitted(&node, &shared) => Ok(Next::Restart),
            () = until_awaited(&node, peers, options), if matches!(options.start_mode, Ok(StartMode::Bootstrap)) => Ok(Next::Restart),
            never = call_expected_members(&node, peers) => never,
            never = guard.notify_flagged_peers(&node, &rivals) => never,
            never = clocks::keep_comparing(&node, &shared, peers) => never,
        }
    }

    fn guard(&self) -> split_brain::Guard<'_> {
        split_brain::Guard { peers: &self.peers, options: &self.options, origin: &self.origin }
    }

    async fn open_endpoints(&self) -> Result<Vec<Endpoint>, Failure> {
        let mut endpoints = Vec::new();
        let all = self.options.ports.iter().filter_map(|port| match &port.address {
            Address::Tcp(address) => Some(address.clone()),
            Address::Unix(_) => None,
        });
        let all: Vec<_> = all.collect();
        for ClientPort { address, plain, encrypted } in &self.options.ports {
            let socket = match address {
                Address::Tcp(address) => listen::socket(address, &all).await?,
                Address::Unix(path) => Socket::Unix(listen::unix(path)?),
            };
            endpoints.push(Endpoint {
                socket,
                plain: *plain,
                encrypted: encrypted.zip(self.client_tls.clone()),
            });
        }
        Ok(endpoints)
    }

    /// The builder for node `id`, with everything except how it bootstraps or joins its cluster.
    async fn builder(
        &self,
        shared: &Arc<Shared>,
        rivals: &Rivals,
        id: u64,
    ) -> Result<NodeBuilder<NodeTypes<Store>, OfApp<Store>>, Failure> {
        let options = &self.options;
        let names = shared.names.subscribe();
        let (first, further) = options.listen_peers.split_first().expect("there is one");
        let mut builder = shared.builder(id, &options.data).listen(first);
        // A simulated node binds its address itself.
        if !is_simulated() {
            builder = builder.listener(listen::tcp(first, &options.listen_peers).await?);
        }
        for address in further {
            builder = builder.further_listener(listen::tcp(address, &options.listen_peers).await?);
        }
        let origin = self.origin.clone();
        let rivals = rivals.clone();
        let takeover = self.takeover.as_ref().map(Takeover::route).unwrap_or_default();
        let builder = builder.routes(move |node| {
            let about_cluster = origin.route(node.clone()).merge(rivals.route(node.clone())).merge(takeover);
            peer_routes(node).merge(about_cluster).merge(clocks::route())
        });
        let for_renewals = shared.clone();
        let builder = builder.routes_for(Role::Node, move |node| renewal_routes(node, for_renewals));
        let builder = builder.rejoin_only_by_order().admit_expected(is_expected);
        let mut builder = options.trusted_origins.iter().fold(builder, NodeBuilder::trust_origin);
        if let Some(tls) = &self.peer_tls {
            builder = builder.tls(tls.clone());
        }
        if let Some(tls) = &self.client_tls {
            builder = builder.server_tls(tls.library());
        }
        if options.slow_threshold.is_some() {
            builder = builder.slow_request_threshold(options.slow_threshold);
        }
        let builder = options.audited_prefixes.iter().fold(builder, NodeBuilder::audit_writes);
        let builder = builder.member_names(move || names.borrow().clone());
        Ok(builder
            .http(|_, server| server.max_connections = self.peer_connections)
            .config(|config| set_timing(options, config)))
    }

    async fn start(&self, shared: &Arc<Shared>, rivals: &Rivals) -> Result<Node<Store>, Failure> {
        let Self { options, peers, .. } = self;
        // As in etcd, the id in the directory overrides the flags. A restored directory has the id that the
        // restore assigned.
        let owner = owner_of(&options.data).map_err(|error| Failure::error(error.to_string()))?;
        let owner = owner.and_then(|(id, token)| Some((id.parse().ok()?, token)));
        let owner_id = owner.as_ref().map(|(id, _)| *id);
        let default_id = member_id(&options.settings.name, &options.token);
        let needs_place = match &options.start_mode {
            Ok(StartMode::Join) => true,
            Ok(StartMode::Bootstrap) if options.others.is_empty() => false,
            // A different id means that it began to join at an earlier start.
            Ok(StartMode::Bootstrap) => {
                owner_id.is_some_and(|id| id != default_id) || is_awaited(peers, options).await == Ok(true)
            }
            Err(_) => false,
        };
        let place = if needs_place { place_to_take(peers, options, owner_id).await? } else { None };
        let is_learner = place.as_ref().is_some_and(|place| place.is_learner);
        let has_place = place.is_some();
        let (id, token) = place
            .map(|place| (place.id, place.cluster))
            .or(owner)
            .unwrap_or_else(|| (default_id, options.token.clone()));
        shared.record_names([(id, options.settings.name.clone())]);
        let builder = self.builder(shared, rivals, id).await?.name(&token);
        let builder = if is_learner { builder.learner() } else { builder };
        let others = options.others.iter().map(|(name, address)| (member_id(name, &options.token), address));
        let builder = match &options.start_mode {
            Ok(start_mode) if has_place || matches!(start_mode, StartMode::Join) => {
                builder.join(others.map(|(_, address)| address)).advertise(&options.peer_address)
            }
            Ok(_) => {
                // A restored member has another id, and so have those that were added to it.
                if id == default_id {
                    let names = options.others.iter().map(|(name, _)| name);
                    shared.record_names(names.map(|name| (member_id(name, &options.token), name.clone())));
                    shared.forming();
                }
                builder.cluster(others.chain([(id, &options.peer_address)]))
            }
            Err(_) if matches!(directory::cluster_of(&options.data), Ok(Some(_))) => {
                builder.cluster([(id, &options.peer_address)])
            }
            // Let the node report why it cannot start, for example because the directory is corrupt.
            Err(_) if options.others.is_empty() && matches!(owner_of(&options.data), Ok(Some(_))) => {
                builder.cluster([(id, &options.peer_address)]).existing()
            }
            Err(error) => return Err(Failure::Usage(error.clone())),
        };
        let node = builder.start().await.map_err(start_failure)?;
        let Some(reason) = self.guard().second_cluster(&node).await else {
            return Ok(node);
        };
        drop(node.shutdown().await);
        Err(split_brain::mark(&options.data, reason))
    }
}

/// Closes the client ports when the member is removed, so that clients switch to another one. Returns if it is
/// readmitted.
async fn until_readmitted(node: &Node<Store>, shared: &Shared) {
    if node.raft().wait_for_event(|metrics| metrics.removed).await.is_ok() {
        tracing::warn!(
            // The script of Bitnami's chart waits for the first words.
            "the member has been permanently removed from the cluster and no longer serves clients. To \
             readmit it, run `etcdctl member add` and start it on an empty directory, or run `raft-meta \
             member replace NAME`"
        );
        shared.close();
    }
    if node.raft().wait_for_event(|metrics| !metrics.removed).await.is_err() {
        std::future::pending().await
    }
}
