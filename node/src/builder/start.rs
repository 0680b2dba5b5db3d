//! Starts a node from its builder: the listener, the core, the server, and then forming or joining the cluster.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use openraft_adapters::{Env, Identity, RaftNetworkFactory, panic_text};
use openraft_core::formation::Formation;
use openraft_core::join::{Admission, Joining};
use openraft_core::{Raft, RaftParts};
use openraft_engine::{BasicNode, ClusterVersion};
use openraft_multi::{MultiParts, MultiRaft, REST_MS, SharedBudget};
use openraft_network_http::{HttpNetwork, RaftSlot, ServerParts, SnapshotTransfers, Tls, TlsMode, Traffic};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use super::early::{self, Early};
use super::{GroupParts, NodeBuilder, OfParts};
use crate::arrival::{Arrival, Surroundings, Waiting};
use crate::forward::Forwarder;
use crate::metrics::Counters;
use crate::parts::NodeNetwork;
use crate::raft_node::{Inner, Open, ServerTask};
use crate::rejoining::{Note, Rejoining};
use crate::served::Served;
use crate::{NodeStatus, NodeTypeConfig, RaftNode, StartError, check};

impl<C: NodeTypeConfig, M> NodeBuilder<C, M> {
    /// Binds, opens the parts when that has succeeded, and starts.
    pub(super) async fn start_with(
        self,
        id: u64,
        open: impl AsyncFnOnce(M) -> Result<OfParts<C>, StartError>,
    ) -> Result<RaftNode<C>, StartError> {
        check::runtime()?;
        self.config.validate()?;
        if self.cluster.is_empty() == self.join.is_empty() {
            return Err(StartError::Incomplete(
                "give either cluster(), to form a new one, or join(), to become a member of one that exists"
                    .to_owned(),
            ));
        }
        let list = check::list(id, self.cluster)?;
        if !check::is_exact_in_json(id) {
            tracing::warn!(
                id,
                "many programs round numbers in JSON above 9007199254740992: with a smaller id, scripts cannot confuse this node \
                 with another"
            );
        }
        let own = list.get(&id).map(|node| node.addr.clone());
        let (listener, listens_at) =
            bind(self.listener, self.listen.or(own.clone()).or(self.advertise.clone())).await?;
        let address = own.or(self.advertise).unwrap_or_else(|| listens_at.clone());
        check::reachable(&format!("node {id}"), &address)?;
        check::members(&address, &self.join)?;

        let OfParts { identity, log, state_machine, groups, disk, dir } = open(self.machine).await?;
        let note = match &dir {
            Some(dir) => {
                Note::read(dir).map_err(|reason| StartError::Directory { dir: dir.clone(), reason })?
            }
            None => None,
        };
        let rejoining = Rejoining::new(dir, self.promote);
        if let Some(tls) = &self.tls {
            let cluster = &identity.identity().cluster_name;
            tls.check_cluster_name(cluster).map_err(|error| StartError::Incomplete(error.to_string()))?;
        }
        let env = self.env.unwrap_or_else(Env::tokio);
        let transfers = SnapshotTransfers::new(self.snapshots);
        let http = || {
            let mut network = HttpNetwork::new(identity.clone(), self.options.clone());
            if let Some(tls) = &self.tls {
                network = network.with_tls(tls.clone());
            }
            if let Some(resolver) = &self.resolver {
                network = network.with_resolver(resolver.clone());
            }
            network
        };
        // For requests that are no messages of Raft.
        let dialer = http().dialer();
        let (network, of_groups, troubles, traffic): (Arc<dyn NodeNetwork<C>>, _, _, _) = match &self.network
        {
            Some(network) => (network.clone(), None, None, Traffic::default()),
            None => {
                let network = http().with_transfers(transfers.clone());
                network.look_also_at(&list);
                let (troubles, traffic) = (network.troubles(), network.traffic());
                (Arc::new(network.clone()), Some(network), Some(troubles), traffic)
            }
        };
        // This network connects only to the given address. It is for checking that a node answers there.
        let strict: Arc<dyn RaftNetworkFactory<C>> = match self.network {
            Some(_) => network.clone(),
            None => Arc::new(http()),
        };
        // A node that joins again helps nobody to form a cluster.
        let founders = if note.is_some() { BTreeMap::new() } else { list.clone() };
        let formation = Arc::new(Formation::new(identity.clone(), founders));
        let Identity { replica, cluster_name, .. } = identity.identity();
        let slot = RaftSlot::with_transfers(transfers.clone());
        let parts = RaftParts {
            config: self.config.clone(),
            replica,
            env: env.clone(),
            network: network.clone(),
            log,
            state_machine,
        };
        let (listener, early_listener) = early::twice(listener)
            .map_err(|source| StartError::Listen { address: listens_at.clone(), source })?;
        let (report, cause) = watch::channel(String::new());
        let early = Early {
            token: self.token.clone(),
            own_paths: self.own_paths,
            largest: usize::try_from(self.config.max_proposal_bytes).unwrap_or(usize::MAX),
            cause,
            status: NodeStatus { address: address.clone(), ..NodeStatus::default() },
        };
        let raft = tokio::select! {
            biased;
            started = Raft::start_reporting(parts, report) => started,
            never = early.serve(early_listener, identity.clone(), self.limits.clone(), self.tls.clone()).boxed() => match never {},
        };
        let raft = raft.map_err(|error| StartError::Node { id, reason: error.to_string() })?;

        let groups = match groups.zip(of_groups) {
            Some((GroupParts { store, state_machines }, network)) => {
                let (address, mailboxes) = (BasicNode::new(address.clone()), Arc::new(slot.clone()));
                let mut parts =
                    MultiParts::new(id, address, store, Arc::new(network), mailboxes, state_machines);
                (parts.cluster_name, parts.config) = (cluster_name.clone(), self.config.clone());
                parts.config.rest_ms =
                    parts.config.rest_ms.or(Some(REST_MS.max(2 * parts.config.election_timeout_max_ms)));
                parts.env = env.clone();
                parts.spread_leaders = self.spread_leaders;
                let metrics = raft.metrics();
                parts.version = Arc::new(move || {
                    let metrics = metrics.borrow();
                    let is_committed = metrics.membership.log_id <= metrics.committed;
                    if is_committed { metrics.membership.membership.version() } else { ClusterVersion::FIRST }
                });
                parts.budget = SharedBudget::new(self.config.memory_budget_bytes);
                parts.probe = Some((strict.clone(), |node| node.addr.clone()));
                let metrics = raft.metrics();
                parts.members = Arc::new(move || {
                    let metrics = metrics.borrow();
                    let nodes = metrics.membership.membership.nodes();
                    let addresses = nodes.iter().map(|(id, member)| (*id, member.node.clone()));
                    (!nodes.is_empty()).then(|| addresses.collect())
                });
                let started = MultiRaft::start(parts).await;
                Some(started.map_err(|error| StartError::Node { id, reason: error.to_string() })?)
            }
            None => None,
        };

        // Do this before the server starts, because the answers to forming peers depend on it.
        if raft.is_initialized() {
            formation.set_formed_of(&raft);
            let membership = raft.metrics().borrow().membership.membership.clone();
            if let Some(reason) = check::unused(&list, &self.join, &membership) {
                tracing::info!(id, "{reason}");
            }
        }
        let others = list.iter().filter(|(listed, _)| **listed != id).map(|(_, node)| node.clone());
        let given: Vec<BasicNode> = others.chain(self.join.iter().cloned()).collect();
        let me = BasicNode::new(address.clone());
        let arrival = match note {
            Some(note) => Arrival::Joining(note.joining(identity.clone(), me)),
            None if self.join.is_empty() => Arrival::Forming,
            None => Arrival::Joining(Joining::new(identity.clone(), me, self.join, self.promote)),
        };
        let waiting = match &arrival {
            Arrival::Forming => Waiting::Forming(formation.status(), list.clone()),
            Arrival::Joining(joining) => Waiting::Joining(joining.waiting()),
        };
        let with = Surroundings {
            raft: raft.clone(),
            formation: formation.clone(),
            network,
            env: env.clone(),
            identity: identity.clone(),
            me: BasicNode::new(address.clone()),
            given,
            dialer: dialer.clone(),
            token: self.token.clone(),
            groups: groups.clone(),
            rejoining: rejoining.clone(),
        };
        let (standing_tx, standing) = watch::channel(with.standing());
        let arriving = with.arrive(arrival, standing_tx);
        let arriving = env.spawn("arrival", or_end(raft.clone(), "forming or joining the cluster", arriving));
        let admission = Admission::new(identity.clone(), raft.clone());
        let mut admission = admission.verify_by(strict, |node| node.addr.clone());
        if let Some(condition) = self.condition {
            admission = admission.admit_if(condition);
        }
        let join = Arc::new(admission);
        let counters = Counters::new();
        let (stop, stopped) = watch::channel(false);
        let node = RaftNode {
            inner: Arc::new(Inner {
                raft: raft.clone(),
                config: self.config,
                cluster_name,
                listed: list,
                started: env.now(),
                standing,
                waiting,
                troubles,
                traffic,
                counters: counters.clone(),
                transfers: transfers.clone(),
                disk,
                details: self.details,
                forwarder: Forwarder::new(env.clone(), dialer, self.token.clone()),
                rejoining,
                removing: tokio::sync::Mutex::new(()),
                stop,
                open: Mutex::new(Some(Open {
                    identity: identity.clone(),
                    formation: formation.clone(),
                    join: join.clone(),
                    arriving,
                    _leaders: counters.watch_leaders(&raft),
                    groups,
                    server: None,
                })),
                group: None,
                env: env.clone(),
                address,
            }),
        };
        #[cfg(feature = "routes")]
        let rest = crate::routes::router(
            &node,
            self.routes.map(|routes| routes(&node)),
            self.clients.map(|routes| routes(&node)),
        );
        #[cfg(not(feature = "routes"))]
        let rest = crate::served::Bare::new(&node);
        slot.set(Arc::new(raft.clone()));
        let open_to = open_to(self.tls.as_ref(), self.token.is_some());
        let parts = ServerParts {
            identity,
            raft: slot,
            formation,
            join,
            app: Served::new(&node, self.token, rest),
            limits: self.limits,
        };
        let (ended_tx, ended) = oneshot::channel();
        let serving =
            openraft_network_http::serve_with_tls(listener, parts, self.tls.clone(), until(stopped));
        let serving = or_end(raft, "the server", serving);
        let task = env.spawn("server", async move {
            serving.await;
            // The receiver may have been dropped.
            let _ = ended_tx.send(());
        });
        if let Some(open) = node.inner.open().as_mut() {
            open.server = Some(ServerTask { task, ended });
        }
        tracing::info!(id, listen = %listens_at, address = %node.inner.address, "the node answers");
        tracing::info!(id, "{open_to}");
        Ok(node)
    }
}

/// Describes who may use the node, for the log.
fn open_to(tls: Option<&Tls>, token: bool) -> &'static str {
    match (tls.map(Tls::present_mode), token) {
        (Some(TlsMode::Require), false) => "only holders of a certificate of the CA can use this node",
        (Some(TlsMode::Require), true) => {
            "only holders of a certificate of the CA and the token can use this node"
        }
        (_, true) => {
            "only holders of the token can read and change the data and the members; but plain text is accepted: whoever reaches \
             this address can take part as a node, and whoever can read the network can read the token"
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
async fn bind(
    listener: Option<TcpListener>,
    listen: Option<String>,
) -> Result<(TcpListener, String), StartError> {
    let failed = |address: &str, source| StartError::Listen { address: address.to_owned(), source };
    let (listener, listen) = match (listener, listen) {
        (Some(listener), listen) => (listener, listen.unwrap_or_else(|| ":0".to_owned())),
        (None, Some(listen)) => {
            check::listens(&listen)?;
            (TcpListener::bind(&listen).await.map_err(|source| failed(&listen, source))?, listen)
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

async fn until(mut stopped: watch::Receiver<bool>) {
    // Stop too if the sender was dropped.
    let _ = stopped.wait_for(|stop| *stop).await;
}
