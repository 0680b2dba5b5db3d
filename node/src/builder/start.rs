//! Starts a node from its settings, in these steps: listener, network, core, groups, forming or joining the cluster, server.

use std::collections::BTreeMap;
use std::mem;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use openraft_adapters::{Env, IdentityStore, RaftLogStorage, RaftStateMachine, TaskHandle, panic_text};
use openraft_core::formation::Formation;
use openraft_core::join::{Admission, Joining};
use openraft_core::{Fatal, Raft, RaftParts};
use openraft_engine::BasicNode;
use openraft_multi::{MultiParts, MultiRaft, REST_MS, SharedBudget, Standing};
use openraft_network_http::{Dns, HttpNetwork, Listeners, Resolver, Role, ServerParts, Tls, TlsMode};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use super::check;
use super::early::Early;
use super::network::Network;
use super::parts::{GroupParts, OfParts};
use super::settings::Settings;
use crate::arrival::rejoining::{Note, Rejoining};
use crate::arrival::task::{Arrival, Surroundings};
use crate::arrival::versions::Versions;
use crate::arrival::waiting::Waiting;
use crate::dials::knowledge::Dials;
use crate::error::StartError;
use crate::host::replica::{OwnGroup, Replica, WhichGroup};
use crate::host::{Host, Open, Phase, ServerTask};
use crate::http::access::Gate;
use crate::http::access::origins::Origins;
use crate::http::bodies;
use crate::http::bodies::room::Room;
use crate::http::served::Served;
use crate::observe::counters::Counters;
use crate::observe::report::{DiskCounters, NodeStatus};
use crate::order::forward::Forwarder;
use crate::order::message::largest_order;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;
use crate::token::enforcement;
use crate::token::requirement::Requirement;

/// Where a node is.
struct Addresses {
    listens_at: String,
    /// Where the other nodes reach it.
    advertised: String,
    /// The nodes that form the cluster. Empty if this node joins.
    list: BTreeMap<u64, BasicNode>,
}

/// A node whose port is bound and whose store is open. Its methods are the remaining steps of the start. Those that wait take
/// `&mut self`, because the settings are not `Sync`.
struct Starting<C: NodeTypeConfig> {
    id: u64,
    settings: Settings<C>,
    addresses: Addresses,
    env: Env,
    identity: Arc<dyn IdentityStore<C>>,
    network: Network<C>,
    rejoining: Arc<Rejoining>,
    dials: Dials,
    gate: Arc<Gate>,
}

/// The task that forms or joins the cluster, and what it reports.
struct Arriving<C: NodeTypeConfig> {
    task: TaskHandle,
    formation: Arc<Formation<C>>,
    standing: watch::Receiver<Standing>,
    waiting: Waiting,
    versions: Arc<Versions<C>>,
}

impl<C: NodeTypeConfig> Settings<C> {
    /// Binds, opens the parts of `machine` when that has succeeded, and starts.
    pub(super) async fn start<M>(
        mut self,
        id: u64,
        machine: M,
        open: impl AsyncFnOnce(M) -> Result<OfParts<C>, StartError>,
    ) -> Result<RaftNode<C>, StartError> {
        check::runtime()?;
        self.config.validate()?;
        if let Some(role) =
            self.token.as_ref().map(|token| token.own_role()).filter(|role| *role != Role::Node)
        {
            return Err(StartError::Incomplete(format!(
                "a node sends the first token of its file to its peers, and this one has the role {role}: write the token of \
                 the nodes into the first line"
            )));
        }
        if self.tls.as_ref().is_some_and(|tls| tls.has_roles() && tls.present_mode() != TlsMode::Require) {
            let reason = "roles for certificates need the TLS mode `require`: finish the change to TLS first";
            return Err(StartError::Incomplete(reason.to_owned()));
        }
        let (listeners, addresses) = self.bind(id).await?;
        let OfParts { identity, log, state_machine, groups, disk, dir } = open(machine).await?;
        let note = read_note(dir.as_deref())?;
        if let Some(tls) = &self.tls {
            let cluster = &identity.identity().cluster_name;
            tls.check_cluster_name(cluster).map_err(|error| StartError::Incomplete(error.to_string()))?;
            tls.used_by_node(id, cluster, &addresses.advertised);
        }
        let env = self.env.take().unwrap_or_else(Env::tokio);
        let mut starting = Starting {
            id,
            gate: self.gate(&env, &addresses),
            env,
            network: self.network(&identity, &addresses.list),
            rejoining: Rejoining::new(dir.clone(), self.promote),
            dials: Dials::default(),
            settings: self,
            addresses,
            identity,
        };
        let (listeners, raft) = starting.start_core(listeners, log.clone(), state_machine).await?;
        let versions = Versions::new(starting.env.clone(), &raft, &starting.identity.identity(), dir);
        let versions = Arc::new(if log.is_set_back() { versions.of_an_old_cluster() } else { versions });
        drop(log);
        // A node without a membership may be told to join later.
        let joins = note.is_some() || !starting.settings.join.is_empty() || !raft.is_initialized();
        let token = Requirement::new(&raft, versions.clone(), joins);
        if starting.settings.token.is_none() && token.is_stated(&raft, &raft.metrics().borrow()) {
            // It may have ended already.
            let _ = raft.shutdown().await;
            return Err(StartError::Node { id, reason: Fatal::NoToken.to_string() });
        }
        let groups = starting.start_groups(groups, &raft, versions.clone()).await?;
        let arriving = starting.arrive(&raft, groups.clone(), note, versions);
        let (formation, join) = (arriving.formation.clone(), starting.admission(&raft));
        let node = starting.node(raft, groups, arriving, join.clone(), disk, token);
        // On a network of the program's own, an address need not be one that this node can dial.
        if starting.network.http.is_some() {
            node.start_dialling();
        }
        starting.serve(&node, listeners, formation, join);
        Ok(node)
    }

    /// Checks the addresses, and listens.
    async fn bind(&mut self, id: u64) -> Result<(Listeners, Addresses), StartError> {
        if self.cluster.is_empty() == self.join.is_empty() {
            return Err(StartError::Incomplete(
                "give either cluster(), to form a new one, or join(), to become a member of one that exists"
                    .to_owned(),
            ));
        }
        let list = check::list(id, mem::take(&mut self.cluster))?;
        if !check::is_exact_in_json(id) {
            tracing::warn!(
                id,
                "many programs round numbers in JSON above 9007199254740992: with a smaller id, scripts cannot confuse this node \
                 with another"
            );
        }
        let given = list.get(&id).map(|node| node.addr.clone()).or(self.advertise.take());
        let (listener, listens_at) =
            listen(self.listener.take(), self.listen.take().or(given.clone())).await?;
        let advertised = given.unwrap_or_else(|| listens_at.clone());
        check::reachable(&format!("node {id}"), &advertised)?;
        check::members(&advertised, &self.join)?;
        let mut listeners = Listeners::new(listener);
        for (address, highest) in self.listen_also.clone() {
            let (listener, address) = listen(None, Some(address)).await?;
            tracing::info!(id, listen = %address, "a further address serves the roles up to {highest}");
            listeners = listeners.and(listener, highest);
        }
        Ok((listeners, Addresses { listens_at, advertised, list }))
    }

    fn gate(&self, env: &Env, addresses: &Addresses) -> Arc<Gate> {
        let requires_tls = self.tls.as_ref().is_some_and(|tls| tls.present_mode() == TlsMode::Require);
        let unguarded_at = (self.token.is_none() && !requires_tls).then(|| addresses.advertised.clone());
        Arc::new(Gate {
            env: env.clone(),
            token: self.token.clone(),
            probes: self.probes.clone(),
            origins: Origins { trusted: self.trusted_origins.clone(), unguarded_at },
            largest: largest_order(&self.config),
        })
    }

    /// The certificates, as the server uses them.
    fn server_tls(&self) -> Option<Tls> {
        self.tls.clone().map(|tls| tls.open_to_probes(self.probes.open()))
    }
}

impl<C: NodeTypeConfig> Starting<C> {
    /// Starts the replica of the group 0. If that has to wait for a snapshot, the port says so meanwhile.
    async fn start_core(
        &mut self,
        listeners: Listeners,
        log: Arc<dyn RaftLogStorage<C>>,
        state_machine: Box<dyn RaftStateMachine<C>>,
    ) -> Result<(Listeners, Raft<C>), StartError> {
        let parts = RaftParts {
            config: self.settings.config.clone(),
            replica: self.identity.identity().replica,
            env: self.env.clone(),
            network: self.network.peers.clone(),
            log,
            state_machine,
        };
        let (listeners, early_listeners) = listeners
            .twice()
            .map_err(|source| StartError::Listen { address: self.addresses.listens_at.clone(), source })?;
        let (report, cause) = watch::channel(String::new());
        let early = Early {
            gate: self.gate.clone(),
            cause: cause.clone(),
            status: NodeStatus { address: self.addresses.advertised.clone(), ..NodeStatus::default() },
        };
        let (limits, tls) = (self.settings.limits.clone(), self.settings.server_tls());
        let answering = early.serve(early_listeners, self.identity.clone(), limits, tls).boxed();
        let raft = tokio::select! {
            biased;
            started = Raft::start_reporting(parts, report) => started,
            never = answering => match never {},
        };
        let raft = raft.map_err(|error| {
            // The report goes on to say why the other members have refused to send a snapshot.
            let (error, report) = (error.to_string(), cause.borrow().clone());
            StartError::Node { id: self.id, reason: if report.starts_with(&error) { report } else { error } }
        })?;
        Ok((listeners, raft))
    }

    /// Starts the replicas of the other groups, if the node can have any. `raft` is its replica of the group 0.
    async fn start_groups(
        &mut self,
        groups: Option<GroupParts<C>>,
        raft: &Raft<C>,
        versions: Arc<Versions<C>>,
    ) -> Result<Option<MultiRaft<C>>, StartError> {
        let Some((GroupParts { store, state_machines }, network)) = groups.zip(self.network.http.clone())
        else {
            return Ok(None);
        };
        let (address, mailboxes) = (self.me(), Arc::new(self.network.slot.clone()));
        let mut parts =
            MultiParts::new(self.id, address, store, Arc::new(network), mailboxes, state_machines);
        parts.cluster_name = self.identity.identity().cluster_name;
        parts.config = self.settings.config.clone();
        parts.config.rest_ms =
            parts.config.rest_ms.or(Some(REST_MS.max(2 * parts.config.election_timeout_max_ms)));
        parts.env = self.env.clone();
        parts.spread_leaders = self.settings.spread_leaders;
        let dials = self.dials.clone();
        parts.undialled = Arc::new(move || dials.lock().undialled());
        parts.budget = SharedBudget::new(parts.config.memory_budget_bytes);
        parts.probe = Some((self.network.strict.clone(), |node| node.addr.clone()));
        parts.version = Arc::new(move || versions.for_groups());
        let metrics = raft.metrics();
        parts.members = Arc::new(move || {
            let metrics = metrics.borrow();
            let nodes = metrics.membership.membership.nodes();
            let addresses = nodes.iter().map(|(id, member)| (*id, member.node.clone()));
            (!nodes.is_empty()).then(|| addresses.collect())
        });
        let started = MultiRaft::start(parts).await;
        started.map(Some).map_err(|error| StartError::Node { id: self.id, reason: error.to_string() })
    }

    /// Begins to form or join the cluster. With a `note`, the node joins again. Call this before the server starts, because the
    /// answers to forming peers depend on it.
    fn arrive(
        &self,
        raft: &Raft<C>,
        groups: Option<MultiRaft<C>>,
        note: Option<Note>,
        versions: Arc<Versions<C>>,
    ) -> Arriving<C> {
        let (id, list, join) = (self.id, &self.addresses.list, &self.settings.join);
        // A node that joins again helps nobody to form a cluster.
        let founders = if note.is_some() { BTreeMap::new() } else { list.clone() };
        let formation = Arc::new(Formation::new(self.identity.clone(), founders));
        if raft.is_initialized() {
            formation.set_formed_of(raft);
            let membership = raft.metrics().borrow().membership.membership.clone();
            if let Some(reason) = check::unused(list, join, &membership) {
                tracing::info!(id, "{reason}");
            }
        }
        let identity = self.identity.clone();
        let arrival = match note {
            Some(note) => Arrival::Joining(note.joining(identity, self.me())),
            None if join.is_empty() => Arrival::Forming,
            None => Arrival::Joining(Joining::new(identity, self.me(), join.clone(), self.settings.promote)),
        };
        let waiting = match &arrival {
            Arrival::Forming => Waiting::Forming(formation.status(), list.clone()),
            Arrival::Joining(joining) => Waiting::Joining(joining.waiting()),
        };
        let others = list.iter().filter(|(listed, _)| **listed != id).map(|(_, node)| node);
        let with = Surroundings {
            raft: raft.clone(),
            formation: formation.clone(),
            network: self.network.peers.clone(),
            env: self.env.clone(),
            identity: self.identity.clone(),
            me: self.me(),
            given: others.chain(join).cloned().collect(),
            forwarder: self.forwarder(),
            groups,
            rejoining: self.rejoining.clone(),
            versions: versions.clone(),
            over_http: self.network.http.is_some(),
            token_network: self.settings.token_network(&self.network).ok(),
        };
        let (report, standing) = watch::channel(with.standing());
        let arriving = or_end(raft.clone(), "forming or joining the cluster", with.arrive(arrival, report));
        Arriving { task: self.env.spawn("arrival", arriving), formation, standing, waiting, versions }
    }

    /// What answers nodes that ask to join.
    fn admission(&mut self, raft: &Raft<C>) -> Arc<Admission<C>> {
        let admission = Admission::new(self.identity.clone(), raft.clone());
        let admission = admission.verify_by(self.network.strict.clone(), |node| node.addr.clone());
        Arc::new(match self.settings.condition.take() {
            Some(condition) => admission.admit_if(condition),
            None => admission,
        })
    }

    /// Puts the running parts together. From now on, they end when the node is dropped.
    fn node(
        &self,
        raft: Raft<C>,
        groups: Option<MultiRaft<C>>,
        arriving: Arriving<C>,
        join: Arc<Admission<C>>,
        disk: DiskCounters,
        token: Arc<Requirement<C>>,
    ) -> RaftNode<C> {
        let (counters, http) = (Counters::new(), self.network.http.as_ref());
        let open = Open {
            identity: self.identity.clone(),
            formation: arriving.formation,
            join,
            arriving: arriving.task,
            _leaders: counters.watch_leaders(&raft),
            groups,
            token_network: self.settings.token_network(&self.network),
            server: None,
        };
        let host = Arc::new(Host {
            env: self.env.clone(),
            config: self.settings.config.clone(),
            address: self.addresses.advertised.clone(),
            cluster_name: self.identity.identity().cluster_name,
            started: self.env.now(),
            troubles: http.map(HttpNetwork::troubles),
            traffic: http.map(HttpNetwork::traffic).unwrap_or_default(),
            counters,
            tls: self.settings.tls.clone(),
            transfers: self.network.transfers.clone(),
            disk,
            // A leader uses this half of the budget for what it sends to its followers.
            forwarder: self.forwarder().with_room(self.settings.config.memory_budget_bytes / 2),
            dials: self.dials.clone(),
            gate: self.gate.clone(),
            room_for_bodies: Room::new(bodies::share_of(&self.settings.config)),
            versions: arriving.versions,
            rejoining: self.rejoining.clone(),
            removing: tokio::sync::Mutex::new(()),
            token,
            phase: watch::Sender::new(Phase::Running),
            open: Mutex::new(Some(open)),
        });
        let own = OwnGroup { listed: self.addresses.list.clone(), details: self.settings.details.clone() };
        let (standing, arrival) = (arriving.standing, arriving.waiting);
        RaftNode { replica: Arc::new(Replica { host, raft, standing, arrival, of: WhichGroup::Own(own) }) }
    }

    /// Starts the server, for peers and clients.
    fn serve(
        self,
        node: &RaftNode<C>,
        listeners: Listeners,
        formation: Arc<Formation<C>>,
        join: Arc<Admission<C>>,
    ) {
        let Self { id, settings, addresses, env, identity, network, .. } = self;
        let tls = settings.server_tls();
        #[cfg(feature = "routes")]
        let rest = {
            // The file of the token may get a line for a monitor while the node runs.
            let has_monitors = settings.token.is_some()
                || tls.as_ref().is_some_and(Tls::has_roles)
                || settings.listen_also.iter().any(|(_, highest)| !highest.includes(Role::Client));
            settings.routes.router(node, has_monitors)
        };
        #[cfg(not(feature = "routes"))]
        let rest = crate::http::bare::Bare::new(node);
        network.slot.set(Arc::new(node.raft().clone()));
        enforcement::guard_data(node.raft(), &network.slot);
        match settings.token {
            Some(_) => env.spawn("token", enforcement::demand_when_required(node, network.slot.clone())),
            None => env.spawn("token", enforcement::stop_when_required(node)),
        };
        let open_to = open_to(settings.tls.as_ref(), settings.token.is_some());
        let parts = ServerParts {
            identity,
            raft: network.slot,
            formation,
            join,
            app: Served::new(node, rest),
            limits: settings.limits,
        };
        let (report, ended) = oneshot::channel();
        let stopped = node.host().reached(Phase::Draining);
        let serving = openraft_network_http::serve_on(listeners, parts, tls, stopped);
        let serving = or_end(node.raft().clone(), "the server", serving);
        let task = env.spawn("server", async move {
            serving.await;
            // The receiver may have been dropped.
            let _ = report.send(());
        });
        if let Some(open) = node.host().open().as_mut() {
            open.server = Some(ServerTask { task, ended });
        }
        tracing::info!(id, listen = %addresses.listens_at, address = %addresses.advertised, "the node answers");
        tracing::info!(id, "{open_to}");
    }

    fn forwarder(&self) -> Forwarder {
        Forwarder::new(self.env.clone(), self.network.dialer.clone(), self.settings.token.clone())
    }

    fn me(&self) -> BasicNode {
        BasicNode::new(self.addresses.advertised.clone())
    }
}

/// The note by which the node joins its cluster again, if its directory has one.
fn read_note(dir: Option<&Path>) -> Result<Option<Note>, StartError> {
    let Some(dir) = dir else { return Ok(None) };
    Note::read(dir).map_err(|reason| StartError::Directory { dir: dir.to_owned(), reason })
}

/// Describes who may use the node, for the log.
fn open_to(tls: Option<&Tls>, token: bool) -> &'static str {
    match (tls.map(Tls::present_mode), token) {
        (Some(TlsMode::Require), false) => "only holders of a certificate of the CA can use this node",
        (Some(TlsMode::Require), true) => {
            "only holders of a certificate of the CA and the token can use this node"
        }
        (_, true) => {
            "only holders of the token can read and change the data and the members; but plain text is accepted: whoever can read \
             the network can read the token. Unless the cluster requires the token (`raftctl require-token`), whoever reaches this \
             address can take part as a node"
        }
        (None, false) => {
            "there is no TLS and no token: whoever reaches this address can read and change the data and the members, and \
             take part as a node"
        }
        (Some(TlsMode::Accept | TlsMode::Prefer), false) => {
            "plain text is still accepted besides TLS: until it is refused, whoever reaches this address can read and change \
             the data and the members, and take part as a node"
        }
    }
}

/// Runs a task that the node needs. If it panics, the node is shut down.
async fn or_end<C: NodeTypeConfig>(raft: Raft<C>, what: &str, task: impl Future<Output = ()>) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let (id, panic) = (raft.replica().node_id, panic_text(&*panic));
        tracing::error!(id, panic, "{what} has panicked: the node ends");
        // It may have ended already.
        let _ = raft.shutdown().await;
    }
}

/// Returns the listener and its address. A host name is kept, because other nodes and the condition for admission use
/// it. Port 0 is replaced by the real port.
async fn listen(
    listener: Option<TcpListener>,
    listen: Option<String>,
) -> Result<(TcpListener, String), StartError> {
    let failed = |address: &str, source| StartError::Listen { address: address.to_owned(), source };
    let (listener, listen) = match (listener, listen) {
        (Some(listener), listen) => (listener, listen.unwrap_or_else(|| ":0".to_owned())),
        (None, Some(listen)) => {
            check::listens(&listen)?;
            // Unlike a lookup by tokio, this one does not keep the program from ending if it hangs.
            let found = Dns.resolve(&listen).await.map_err(|source| failed(&listen, source))?;
            (TcpListener::bind(&found[..]).await.map_err(|source| failed(&listen, source))?, listen)
        }
        (None, None) => {
            return Err(StartError::Incomplete(
                "a node that joins must be told by listen() where the others find it".to_owned(),
            ));
        }
    };
    if listen.ends_with(":0") {
        let bound = listener.local_addr().map_err(|source| failed(&listen, source))?;
        return Ok((listener, bound.to_string()));
    }
    Ok((listener, listen))
}
