//! `Starting`: the startup steps that do not depend on the application's types.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft_adapters::{Env, Identity, TaskHandle, panic_text};
use openraft_core::Fatal;
use openraft_engine::{BasicNode, ClusterId};
use openraft_multi::Standing;
#[cfg(feature = "routes")]
use openraft_network_http::Role;
use openraft_network_http::{Tls, TlsMode};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::bind::Addresses;
use super::early::StartupAnswers;
use super::network::AnyNetwork;
use super::port::Port;
use super::settings::Settings;
use crate::base::error::StartError;
use crate::base::message::largest_request;
use crate::base::status::NodeStatus;
use crate::base::{bodies, check};
use crate::bootstrap::alone::FirstStart;
use crate::bootstrap::rejoining::{RejoinMarker, Rejoining};
use crate::bootstrap::task::{Arrival, ArrivalContext};
use crate::bootstrap::versions::Versions;
use crate::bootstrap::waiting::Waiting;
use crate::budget::Budget;
use crate::cluster::placement::Placement;
use crate::cluster::removal::Removing;
use crate::cluster::skip::driver::start_skipping;
use crate::erased::bootstrap::AnyBootstrap;
use crate::erased::groups::AnyGroups;
use crate::erased::raft::AnyRaft;
use crate::host::counters::Counters;
use crate::host::features::Features;
use crate::host::replica::{Group0Details, Replica, WhichGroup};
use crate::host::{Host, OpenParts, Phase, ServerTask};
use crate::http::access::Gate;
use crate::http::access::origins::Origins;
#[cfg(feature = "routes")]
use crate::http::clients::cluster_id::ClusterHeader;
use crate::http::service::NodeService;
use crate::observe::health::HealthCache;
use crate::observe::member_events::start_recording_members;
use crate::observe::metrics::Certificates;
use crate::observe::readiness::HasCaughtUp;
use crate::peers::budget::RequestBudget;
use crate::peers::forward::Forwarder;
use crate::plan::start_planning;
use crate::records::recorder::Recorder;
use crate::request::execute::Calls;
use crate::request::sessions::SessionPool;
use crate::safeguards::app_version::{start_raising_groups, stop_when_too_old};
use crate::safeguards::comparison::round::start_comparing;
use crate::safeguards::dials::knowledge::Dials;
use crate::safeguards::dials::round::start_dialling;
use crate::safeguards::overdue::OverdueDeadlines;
use crate::safeguards::pacing::Pacing;
use crate::safeguards::problems::Problems;
use crate::safeguards::space::Capacity;
use crate::safeguards::space::log_bound::start_bounding_log;
use crate::safeguards::space::polling::start_polling;
use crate::safeguards::space::review::start_reviewing;
use crate::safeguards::token::enforcement::{self, DemandToken};
use crate::safeguards::token::joining::JoinTarget;
use crate::safeguards::token::requirement::TokenRequirement;
use crate::safeguards::{duplicates, succession};

/// A node whose ports are bound and whose store is open.
pub(super) struct Starting {
    pub(super) id: u64,
    pub(super) settings: Settings,
    pub(super) addresses: Addresses,
    pub(super) env: Env,
    pub(super) dials: Dials,
    pub(super) wrong_cluster: Arc<OnceLock<Fatal>>,
    cluster_name: String,
    /// If there is one, the node rejoins.
    marker: Option<RejoinMarker>,
    /// Taken from the marker, or else from `join`.
    to_join: JoinTarget,
    /// The cluster that has replaced this one, if an operator has told the node to continue anyway.
    resumed_beside: Option<ClusterId>,
    rejoining: Arc<Rejoining>,
    gate: Arc<Gate>,
}

/// The running parts of a node, before they are assembled.
pub(super) struct Running {
    pub(super) raft: Arc<dyn AnyRaft>,
    pub(super) groups: Option<Arc<dyn AnyGroups>>,
    pub(super) bootstrap: Arc<dyn AnyBootstrap>,
    pub(super) network: AnyNetwork,
    pub(super) budget: Arc<Budget>,
    pub(super) jobs: Option<Box<dyn Send + Sync>>,
    pub(super) versions: Arc<Versions>,
    pub(super) token: Arc<TokenRequirement>,
}

/// The task that bootstraps or joins the cluster, and what it reports.
struct Arriving {
    task: TaskHandle,
    standing: watch::Receiver<Standing>,
    waiting: Waiting,
}

impl Starting {
    /// `dir` is the directory of the node, if it has opened its store itself.
    pub(super) fn new(
        id: u64,
        mut settings: Settings,
        addresses: Addresses,
        cluster_name: String,
        dir: Option<PathBuf>,
    ) -> Result<Self, StartError> {
        let marker = read_marker(dir.as_deref())?;
        if let Some(tls) = &settings.tls {
            tls.check_cluster_name(&cluster_name)
                .map_err(|error| StartError::Incomplete(error.to_string()))?;
            tls.used_by_node(id, &cluster_name, &addresses.advertised);
        }
        let env = settings.env.take().unwrap_or_else(Env::tokio);
        let gate = settings.gate(id, &env, &addresses);
        let rejoining = Rejoining::new(dir, settings.promote);
        let members = match &marker {
            Some(marker) => marker.members.clone(),
            None => settings.join.iter().map(|member| member.addr.clone()).collect(),
        };
        let to_join =
            JoinTarget { members, cluster_id: marker.as_ref().and_then(|marker| marker.cluster_id) };
        Ok(Self {
            id,
            to_join,
            settings,
            addresses,
            env,
            dials: Dials::default(),
            wrong_cluster: Arc::default(),
            cluster_name,
            marker,
            resumed_beside: None,
            rejoining,
            gate,
        })
    }

    /// Refuses a store whose cluster was replaced, or one that is not in any cluster although `existing` was set.
    pub(super) fn check_store(&mut self, identity: &Identity<u64>) -> Result<(), StartError> {
        let dir = self.rejoining.dir.path();
        if self.settings.is_existing && identity.cluster_id.is_none() && self.marker.is_none() {
            return Err(check::not_existing(self.id, dir));
        }
        if let Some(dir) = dir {
            let checked = succession::check(dir, identity.replica.store_id);
            self.resumed_beside =
                checked.map_err(|reason| StartError::Directory { dir: dir.to_owned(), reason })?;
        }
        Ok(())
    }

    /// This node, as the others reach it.
    pub(super) fn me(&self) -> BasicNode {
        BasicNode::new(self.addresses.advertised.clone())
    }

    /// The certificates, as the server uses them.
    pub(super) fn server_tls(&self) -> Option<Tls> {
        self.settings.tls.clone().map(|tls| tls.open_to_probes(self.settings.probes.open()))
    }

    /// The nodes with which this one may bootstrap a cluster. A node that rejoins never bootstraps.
    pub(super) fn founders(&self) -> BTreeMap<u64, BasicNode> {
        if self.marker.is_some() { BTreeMap::new() } else { self.addresses.list.clone() }
    }

    /// Creates the service that responds while startup is waiting because of `cause`.
    pub(super) fn early(&self, cause: watch::Receiver<String>) -> StartupAnswers {
        let status = NodeStatus { address: self.addresses.advertised.clone(), ..NodeStatus::default() };
        StartupAnswers { gate: self.gate.clone(), cause, status }
    }

    /// Reads the cluster version and the token requirement from `raft`, the replica of group 0. `is_rolled_back` is
    /// what its log reports.
    ///
    /// # Errors
    /// Fails if the cluster requires the token and this node has none, or if this build is too old for the cluster.
    pub(super) fn versions_and_token(
        &self,
        raft: &dyn AnyRaft,
        identity: &Identity<u64>,
        is_rolled_back: bool,
    ) -> Result<(Arc<Versions>, Arc<TokenRequirement>), StartError> {
        let dir = self.rejoining.dir.path();
        let first_version = if is_rolled_back { None } else { Some(self.settings.first_version) };
        let versions = Versions::new(self.env.clone(), raft, identity, dir.map(Path::to_owned));
        let versions = Arc::new(versions.with_first_version(first_version));
        // A node without a membership may be told to join later.
        let may_join = self.marker.is_some() || !self.settings.join.is_empty() || !raft.is_initialized();
        let joins =
            may_join && !crate::safeguards::token::removal::has_marker(dir, identity.replica.store_id);
        let token = TokenRequirement::new(raft, versions.clone(), joins);
        if self.settings.token.is_none() && raft.metrics_meet(&mut |metrics| token.is_stated(raft, metrics)) {
            return Err(StartError::Node { id: self.id, reason: Fatal::NoToken.to_string() });
        }
        self.settings
            .app_version
            .follow(raft)
            .map_err(|too_old| StartError::Node { id: self.id, reason: too_old.to_string() })?;
        Ok((versions, token))
    }

    /// Starts to bootstrap or join the cluster, and assembles the parts. From here on, dropping the result stops
    /// them.
    pub(super) fn assemble(&mut self, running: Running) -> Arc<Replica> {
        let dialer = running.network.dialer.clone();
        let requests = RequestBudget::of(&self.settings.config);
        let token = self.settings.token.clone();
        let forwarder = Forwarder::of_member(self.env.clone(), dialer, token, requests, &*running.raft);
        let Arriving { task, standing, waiting } = self.arrive(&running, forwarder.clone());
        let Running { raft, groups, bootstrap, network, budget, jobs, versions, token } = running;
        let counters = Counters::new(self.env.now());
        let open = OpenParts {
            bootstrap,
            arrival_task: task,
            _leaders: counters.watch_leaders(&*raft, self.env.clone()),
            _jobs: jobs,
            groups,
            token_network: network.with_token,
            server: None,
        };
        let host = Arc::new(Host {
            env: self.env.clone(),
            config: self.settings.config.clone(),
            address: self.addresses.advertised.clone(),
            cluster_name: self.cluster_name.clone(),
            started: self.env.now(),
            troubles: network.troubles,
            traffic: network.traffic,
            counters,
            recorder: self.gate.recorder.clone(),
            transfers: network.transfers,
            member_names: self.settings.names.clone(),
            budget,
            forwarder,
            body_memory: bodies::memory_for(&self.settings.config),
            versions,
            rejoining: self.rejoining.clone(),
            wrong_cluster: self.wrong_cluster.clone(),
            stopped_for: OnceLock::new(),
            features: self.features(token),
            phase: watch::Sender::new(Phase::Running),
            open: Mutex::new(Some(open)),
        });
        let details =
            crate::observe::status::with_names(self.settings.details.clone(), self.settings.names.clone());
        let group_0 = Group0Details { listed: self.addresses.list.clone(), details };
        let node = Arc::new(Replica {
            host,
            raft,
            standing,
            initial_waiting: waiting,
            of: WhichGroup::Owned(group_0),
        });
        // With a custom transport, this node may be unable to dial the members' addresses.
        if network.is_http {
            start_dialling(&node);
            start_polling(&node);
            start_reviewing(&node);
            duplicates::start(&node);
            succession::start(&node, self.resumed_beside);
        }
        if let Some(pause) = self.settings.comparison_interval() {
            start_comparing(&node, pause, network.is_http);
            #[cfg(feature = "sled")]
            if network.is_http {
                crate::state::disk::rehash::start_requesting(&node, pause);
            }
        }
        start_bounding_log(&node);
        start_raising_groups(&node);
        start_skipping(&node);
        start_planning(&node);
        start_recording_members(&node);
        node
    }

    /// The state of each feature.
    fn features(&self, token: Arc<TokenRequirement>) -> Features {
        let Settings { app_version, states, planning, comparisons, tls, server_tls, .. } = &self.settings;
        let features = Features::default().with(app_version.clone()).with(Capacity::new(states.clone()));
        let features = features.with(Pacing::default());
        #[cfg(feature = "sled")]
        let features = features.with(crate::handle::feeds::Followers::default());
        #[cfg(feature = "routes")]
        let features = features.with(ClusterHeader::default());
        features
            .with(planning.clone())
            .with(HasCaughtUp::default())
            .with(planning.clone().map(|planning| planning as Arc<dyn Placement>))
            .with(planning.clone().map(|planning| planning as Arc<dyn Calls>))
            .with(self.dials.clone())
            .with(comparisons.clone())
            .with(self.settings.failed_commands.clone())
            .with(token)
            .with(self.gate.clone())
            .with(SessionPool::default())
            .with(OverdueDeadlines::default())
            .with(Problems::default())
            .with(Removing::default())
            .with(HealthCache::default())
            .with(Certificates { of_node: tls.clone(), of_server: server_tls.clone() })
    }

    /// Spawns the task that bootstraps or joins. Call this before the server starts, because the responses to
    /// bootstrapping peers depend on it.
    fn arrive(&mut self, running: &Running, forwarder: Forwarder) -> Arriving {
        let Running { raft, bootstrap, network, .. } = running;
        let marker = self.marker.take();
        let id = self.id;
        let list = &self.addresses.list;
        let join = &self.settings.join;
        if raft.is_initialized() {
            bootstrap.set_formed();
            if let Some(reason) = check::unused(list, join, &raft.metrics().membership.membership) {
                tracing::info!(id, "{reason}");
            }
        }
        let is_new = !raft.is_initialized() && bootstrap.identity().cluster_id.is_none();
        let first_start = match &marker {
            _ if raft.is_initialized() || !join.is_empty() => FirstStart::Done,
            Some(RejoinMarker { waits: true, cluster_id, member, .. }) => FirstStart::Waits {
                cluster_id: cluster_id.unwrap_or_default(),
                member: member.unwrap_or(id),
                is_confirmed: true,
            },
            None if is_new && list.len() == 1 && network.is_http => FirstStart::Listens,
            _ => FirstStart::Done,
        };
        let wanted = marker.as_ref().and_then(|marker| marker.cluster_id);
        let arrival = match marker.filter(|marker| !marker.waits) {
            Some(marker) => marker.arrival(&**bootstrap, self.me()),
            None if join.is_empty() => Arrival::Bootstrapping,
            None => {
                Arrival::Joining(bootstrap.joining(self.me(), join.clone(), self.settings.promote), wanted)
            }
        };
        let waiting = arrival.waiting().unwrap_or_else(|| match first_start {
            FirstStart::Done => Waiting::Bootstrapping(bootstrap.status(), list.clone()),
            _ => Waiting::Alone(id, self.rejoining.first_start_guard.watch()),
        });
        self.rejoining.first_start_guard.begin(first_start);
        let others = list.iter().filter(|(listed, _)| **listed != id).map(|(_, node)| node);
        let context = ArrivalContext {
            raft: raft.clone(),
            bootstrap: bootstrap.clone(),
            env: self.env.clone(),
            me: self.me(),
            given: others.chain(join).cloned().collect(),
            forwarder,
            rejoins_automatically: self.settings.rejoins_automatically,
            groups: running.groups.clone(),
            rejoining: self.rejoining.clone(),
            versions: running.versions.clone(),
            over_http: network.is_http,
            token_network: network.with_token.clone().ok(),
            call: network.call.clone(),
            listen_time: self.settings.listen_time,
        };
        let (report, standing) = watch::channel(context.standing());
        let arriving = shut_down_on_panic(
            raft.clone(),
            "the task that bootstraps or joins the cluster",
            context.arrive(arrival, report),
        );
        Arriving { task: self.env.spawn("arrival", arriving), standing, waiting }
    }

    /// Builds the routes of `node`.
    pub(super) fn port(&mut self, node: &Arc<Replica>) -> Port {
        #[cfg(feature = "routes")]
        let client_routes = {
            let settings = &mut self.settings;
            // A monitor's token may be added to the token file while the node runs.
            let has_monitors = settings.token.is_some()
                || settings.tls.as_ref().is_some_and(Tls::has_roles)
                || settings.listen_also.iter().any(|(_, highest)| !highest.includes(Role::Client));
            std::mem::take(&mut settings.routes).router(node, has_monitors)
        };
        #[cfg(not(feature = "routes"))]
        let client_routes = crate::http::status_only::StatusOnly::new(node);
        Port::Running(NodeService::new(node, client_routes))
    }

    /// Spawns the task that enforces the token and the application version, and then the server's task, which runs
    /// `serving`.
    pub(super) fn serve(self, node: &Arc<Replica>, demand: DemandToken, serving: BoxFuture<'static, ()>) {
        let Self { id, settings, addresses, env, to_join, .. } = self;
        let token = match settings.token {
            Some(_) => enforcement::demand_when_required(node, demand, to_join).boxed(),
            None => enforcement::stop_when_required(node).boxed(),
        };
        env.spawn("enforcement", futures::future::join(token, stop_when_too_old(node)).map(drop));
        let (report, ended) = oneshot::channel();
        let serving = shut_down_on_panic(node.raft.clone(), "the server", serving);
        let task = env.spawn("server", async move {
            serving.await;
            // The receiver may have been dropped.
            let _ = report.send(());
        });
        if let Some(open) = node.host.open().as_mut() {
            open.server = Some(ServerTask { task, ended: ended.shared() });
        }
        tracing::info!(
            id, listen = %addresses.listens_at, address = %addresses.advertised,
            "the node is accepting connections"
        );
        tracing::info!(id, "{}", describe_access(settings.tls.as_ref(), settings.token.is_some()));
    }
}

impl Settings {
    fn gate(&self, id: u64, env: &Env, addresses: &Addresses) -> Arc<Gate> {
        let requires_tls = self.tls.as_ref().is_some_and(|tls| tls.present_mode() == TlsMode::Require);
        let unguarded_at = (self.token.is_none() && !requires_tls).then(|| addresses.advertised.clone());
        Arc::new(Gate {
            env: env.clone(),
            recorder: Recorder::new(id, env, self.records.clone()),
            token: self.token.clone(),
            probes: self.probes.clone(),
            origins: Origins { trusted: self.trusted_origins.clone(), unguarded_at },
            max_request_bytes: largest_request(&self.config),
        })
    }
}

/// Reads the rejoin marker, if the node's directory has one.
fn read_marker(dir: Option<&Path>) -> Result<Option<RejoinMarker>, StartError> {
    let Some(dir) = dir else { return Ok(None) };
    RejoinMarker::read(dir).map_err(|reason| StartError::Directory { dir: dir.to_owned(), reason })
}

/// Describes who may use the node, for the log.
fn describe_access(tls: Option<&Tls>, token: bool) -> &'static str {
    match (tls.map(Tls::present_mode), token) {
        (Some(TlsMode::Require), _) if tls.is_some_and(Tls::trusts_anyone) => match token {
            false => {
                "connections are encrypted, but certificates are not verified and no token is set: anyone \
                 who can reach this address can read and change the data and the membership, and act as a \
                 node"
            }
            true => {
                "only holders of the token can read and change the data and the membership, but \
                 certificates are not verified: anyone who can redirect a connection can read the token. \
                 Unless the cluster requires the token (`raftctl require-token`), anyone who can reach \
                 this address can act as a node"
            }
        },
        (Some(TlsMode::Require), false) => "only holders of a certificate from the CA can use this node",
        (Some(TlsMode::Require), true) => {
            "only holders of a certificate from the CA who also have the token can use this node"
        }
        (_, true) => {
            "only holders of the token can read and change the data and the membership, but plaintext \
             connections are accepted: anyone who can read the network traffic can read the token. Unless \
             the cluster requires the token (`raftctl require-token`), anyone who can reach this address \
             can act as a node"
        }
        (None, false) => {
            "neither TLS nor a token is configured: anyone who can reach this address can read and change \
             the data and the membership, and act as a node"
        }
        (Some(TlsMode::Accept | TlsMode::Prefer), false) => {
            "plaintext connections are still accepted alongside TLS: until they are refused, anyone who \
             can reach this address can read and change the data and the membership, and act as a node"
        }
    }
}

/// Runs a task that the node needs. If it panics, the node is shut down.
async fn shut_down_on_panic(raft: Arc<dyn AnyRaft>, what: &str, task: impl Future<Output = ()>) {
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let id = raft.replica().node_id;
        let panic = panic_text(&*panic);
        tracing::error!(id, panic, "{what} panicked; shutting down the node");
        // It may have stopped already.
        let _ = raft.shutdown().await;
    }
}
