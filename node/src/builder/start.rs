//! Starts a node in these steps: ports, store, network, core, groups, bootstrap or join, and server.

use std::convert::Infallible;
use std::sync::Arc;

use futures::{FutureExt, future};
use openraft_adapters::{IdentityStore, JoinServer};
use openraft_core::formation::Formation;
use openraft_core::join::Admission;
use openraft_core::{Raft, RaftParts, StartOptions};
use openraft_multi::{MultiParts, MultiRaft, OnStart, REST_MS, SharedBudget};
use openraft_network_http::{Listeners, RaftSlot, ServerLimits, ServerParts, Tls};
use tokio::sync::watch;

use super::early::{NotYet, StartupAnswers};
use super::network::Network;
use super::parts::{GroupParts, OfParts};
use super::port::Port;
use super::settings::Settings;
use super::starting::{Running, Starting};
use crate::base::error::StartError;
use crate::base::requirements::{GROUP, NodeNetwork, NodeTypeConfig};
use crate::bootstrap::versions::Versions;
use crate::budget::Budget;
use crate::cluster::expected::OnlyExpected;
use crate::erased::bootstrap::Bootstrap;
use crate::erased::raft::AnyRaft;
use crate::handle::raft_node::RaftNode;
use crate::host::Phase;
use crate::host::replica::Replica;
use crate::observe::readiness;
use crate::plan::local::Planning;
use crate::safeguards::app_version::VersionCheckingJoinServer;
use crate::safeguards::token::enforcement;

/// Binds the ports, then opens the parts of `machine`, and starts the node. `network` is the application's
/// transport, if it has one.
pub(super) async fn start<C: NodeTypeConfig, M>(
    mut settings: Settings,
    network: Option<Arc<dyn NodeNetwork<C>>>,
    id: u64,
    machine: M,
    open: impl AsyncFnOnce(M, Arc<Budget>) -> Result<OfParts<C>, StartError>,
) -> Result<RaftNode<C>, StartError> {
    let (listeners, addresses) = settings.bind(id).await?;
    let budget = settings.divide_resources();
    let listeners = listeners.unsent_bytes(budget.memory.responses);
    let OfParts { identity, log, state_machine, groups, on_start, disk, dir } =
        open(machine, budget.clone()).await?;
    budget.attach(disk);
    let mut starting = Starting::new(id, settings, addresses, identity.identity().cluster_name, dir)?;
    starting.check_store(&identity.identity())?;
    let network = Network::new(&starting.settings, network, &identity, &starting.addresses.list);
    network.refuse_snapshots_beyond(&budget);
    let has_groups = groups.is_some() && network.http.is_some();
    let parts = RaftParts {
        config: starting.settings.config.clone(),
        replica: identity.identity().replica,
        env: starting.env.clone(),
        network: network.peers.clone(),
        log: log.clone(),
        state_machine,
    };
    let (listeners, raft) = start_core(&mut starting, listeners, &identity, parts, has_groups).await?;
    raft.refuse_once_set(starting.wrong_cluster.clone());
    let is_rolled_back = log.is_set_back();
    drop(log);
    let (versions, token) = match starting.versions_and_token(&raft, &identity.identity(), is_rolled_back) {
        Ok(found) => found,
        Err(error) => {
            // It may have stopped already.
            let _ = raft.shutdown().await;
            return Err(error);
        }
    };
    let groups = groups.map(|groups| (groups, on_start.clone()));
    let groups = start_groups(&mut starting, groups, &network, &identity, &raft, versions.clone()).await?;
    let bootstrap = Arc::new(Bootstrap {
        formation: Arc::new(Formation::new(identity.clone(), starting.founders())),
        admission: admission(&mut starting.settings, &network, &identity, &raft),
        identity,
        raft: raft.clone(),
        network: network.peers.clone(),
    });
    let running = Running {
        jobs: on_start.map(|on_start| on_start(0, None, &raft)),
        raft: Arc::new(raft),
        groups: groups.map(|groups| Arc::new(groups) as _),
        bootstrap: bootstrap.clone(),
        network: network.erased(&starting.settings),
        budget,
        versions,
        token,
    };
    let node = starting.assemble(running);
    let listen_time = starting.settings.listen_time;
    serve(starting, &node, listeners, &bootstrap, network.slot);
    drop(bootstrap);
    // Wait here, so that the listening does not use up the timeout of the application's first call.
    let _ = node.host.env.timeout(listen_time, node.host.rejoining.first_start_guard.has_listened()).await;
    Ok(RaftNode::of(node))
}

/// Starts the replica of group 0. If that has to wait for a snapshot, the port reports this in the meantime.
///
/// This and [`start_groups`] borrow `starting` mutably, because the settings are not `Sync`.
async fn start_core<C: NodeTypeConfig>(
    starting: &mut Starting,
    listeners: Listeners,
    identity: &Arc<dyn IdentityStore<C>>,
    parts: RaftParts<C>,
    has_groups: bool,
) -> Result<(Listeners, Raft<C>), StartError> {
    let (listeners, early_listeners) = listeners
        .twice()
        .map_err(|source| StartError::Listen { address: starting.addresses.listens_at.clone(), source })?;
    let (report, cause) = watch::channel(String::new());
    let limits = starting.settings.limits.clone();
    let tls = starting.server_tls();
    let answering =
        serve_early(starting.early(cause.clone()), early_listeners, identity.clone(), limits, tls).boxed();
    let options = StartOptions::default().report_waiting(report);
    let options = if has_groups { options.group(GROUP) } else { options };
    let raft = tokio::select! {
        biased;
        started = Raft::start_with(parts, options) => started,
        never = answering => match never {},
    };
    let raft = raft.map_err(|error| {
        // The report may extend the error with why the other members have refused to send a snapshot.
        let error = error.to_string();
        let report = cause.borrow().clone();
        let reason = if report.starts_with(&error) { report } else { error };
        StartError::Node { id: starting.id, reason }
    })?;
    Ok((listeners, raft))
}

/// Starts serving once `early` has a cause, and never returns. During an ordinary startup, connections wait in the
/// listener's backlog.
async fn serve_early<C: NodeTypeConfig>(
    mut early: StartupAnswers,
    listeners: Listeners,
    identity: Arc<dyn IdentityStore<C>>,
    limits: ServerLimits,
    tls: Option<Tls>,
) -> Infallible {
    if early.cause.wait_for(|cause| !cause.is_empty()).await.is_ok() {
        let app = Port::Starting(Arc::new(early.of_node(identity.identity())));
        let parts = ServerParts {
            identity,
            raft: RaftSlot::default(),
            formation: Arc::new(NotYet),
            join: Arc::new(NotYet),
            app,
            limits,
        };
        openraft_network_http::serve_on(listeners, parts, tls, future::pending().boxed()).await;
    }
    future::pending().await
}

/// Starts the replicas of the other groups, if the node can have any. `raft` is its replica of group 0.
async fn start_groups<C: NodeTypeConfig>(
    starting: &mut Starting,
    groups: Option<(GroupParts<C>, Option<OnStart<C>>)>,
    network: &Network<C>,
    identity: &Arc<dyn IdentityStore<C>>,
    raft: &Raft<C>,
    versions: Arc<Versions>,
) -> Result<Option<MultiRaft<C>>, StartError> {
    let Some(((GroupParts { store, state_machines }, on_start), http)) = groups.zip(network.http.clone())
    else {
        return Ok(None);
    };
    let address = starting.me();
    let mailboxes = Arc::new(network.slot.clone());
    let mut parts = MultiParts::new(starting.id, address, store, Arc::new(http), mailboxes, state_machines);
    parts.cluster_name = identity.identity().cluster_name;
    parts.config = starting.settings.config.clone();
    parts.config.rest_ms =
        parts.config.rest_ms.or(Some(REST_MS.max(2 * parts.config.election_timeout_max_ms)));
    parts.env = starting.env.clone();
    let wrong_cluster = starting.wrong_cluster.clone();
    parts.on_start = Some(Arc::new(move |group, group_id, raft| {
        raft.refuse_once_set(wrong_cluster.clone());
        on_start.as_ref().map_or_else(|| Box::new(()) as _, |on_start| on_start(group, group_id, raft))
    }));
    parts.spread_leaders = starting.settings.spread_leaders;
    let dials = starting.dials.clone();
    parts.undialled = Arc::new(move || dials.lock().avoided());
    parts.budget = SharedBudget::new(parts.config.memory_budget_bytes);
    parts.probe = Some((network.strict.clone(), |node| node.addr.clone()));
    parts.version = Arc::new(move || versions.for_groups());
    if let Some(planning) = starting.settings.planning.clone() {
        connect_to_plan(&mut parts, planning, raft);
    }
    let metrics = raft.metrics();
    parts.members = Arc::new(move || {
        let metrics = metrics.borrow();
        let nodes = metrics.membership.membership.nodes();
        let addresses = nodes.iter().map(|(id, member)| (*id, member.node.clone()));
        (!nodes.is_empty()).then(|| addresses.collect())
    });
    let started = MultiRaft::start(parts).await;
    started.map(Some).map_err(|error| StartError::Node { id: starting.id, reason: error.to_string() })
}

/// Lets the plan make its decisions about the groups in `parts`. `raft` is the replica of group 0.
fn connect_to_plan<C: NodeTypeConfig>(parts: &mut MultiParts<C>, planning: Arc<Planning>, raft: &Raft<C>) {
    parts.may_have_history = {
        let planning = planning.clone();
        let metrics = AnyRaft::metrics_reader(raft);
        Arc::new(move |group| planning.may_have_history(metrics().vote.term, group))
    };
    parts.chosen_leader = {
        let planning = planning.clone();
        Arc::new(move |group| planning.chosen_leader(group))
    };
    #[cfg(feature = "sled")]
    {
        let planning = planning.clone();
        parts.may_delete_removed =
            Arc::new(move |group, store, log_end| planning.may_delete_removed(group, store, log_end));
    }
    let metrics = AnyRaft::metrics_reader(raft);
    parts.admits = Arc::new(move |group, group_id, new| planning.admits(&metrics(), group, group_id, new));
}

/// Creates the handler for join requests.
fn admission<C: NodeTypeConfig>(
    settings: &mut Settings,
    network: &Network<C>,
    identity: &Arc<dyn IdentityStore<C>>,
    raft: &Raft<C>,
) -> Arc<Admission<C>> {
    let admission = Admission::new(identity.clone(), raft.clone());
    let admission = admission.verify_by(network.strict.clone(), |node| node.addr.clone());
    let admission = admission.keep_removed_out(network.http.is_some());
    Arc::new(match settings.condition.take() {
        Some(condition) => admission.admit_if(condition),
        None => admission,
    })
}

/// Starts the server, for peers and clients.
fn serve<C: NodeTypeConfig>(
    mut starting: Starting,
    node: &Arc<Replica>,
    listeners: Listeners,
    bootstrap: &Bootstrap<C>,
    slot: RaftSlot<C>,
) {
    let app = starting.port(node);
    slot.set(Arc::new(bootstrap.raft.clone()));
    enforcement::guard_data(&bootstrap.raft, &slot);
    let mut admission: Arc<dyn JoinServer<C>> = Arc::new(VersionCheckingJoinServer {
        node: Arc::downgrade(node),
        admission: bootstrap.admission.clone(),
    });
    if let Some(is_expected) = starting.settings.is_expected.take() {
        admission = Arc::new(OnlyExpected { node: Arc::downgrade(node), is_expected, admission });
    }
    let max_connections = node.host.budget.files.connection_limit(node.host.replica_count()) as usize;
    if max_connections < starting.settings.limits.max_connections {
        tracing::info!(
            max_connections,
            "accepting fewer connections than configured, to fit the limit on open files"
        );
    }
    let parts = ServerParts {
        identity: bootstrap.identity.clone(),
        raft: slot.clone(),
        formation: bootstrap.formation.clone(),
        join: admission,
        app,
        limits: ServerLimits { max_connections, ..starting.settings.limits.clone() },
    };
    if let Some(takes_clients) = starting.settings.takes_clients.take() {
        starting.env.spawn("client gate", readiness::gate_clients(Arc::downgrade(node), takes_clients));
    }
    let stopped = node.host.reached(Phase::Draining).boxed();
    let serving = openraft_network_http::serve_on(listeners, parts, starting.server_tls(), stopped).boxed();
    starting.serve(node, Box::new(move |demanded| slot.demand_token(demanded)), serving);
}
