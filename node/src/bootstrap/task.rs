//! The task that makes a node a member: it bootstraps a cluster with the listed nodes, or joins an existing one.
//! Afterwards it keeps the responses to bootstrapping peers up to date with the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::Shared;
use openraft_adapters::{Env, Identity};
use openraft_core::formation;
use openraft_core::join::JoinError;
use openraft_engine::{BasicNode, ClusterId, Member, MembershipChange, Replica};
use openraft_multi::Standing;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::alone::{Call, FirstStart};
use super::joining::OneCluster;
use super::rejoining::{RejoinMarker, Rejoining};
use super::versions::Versions;
use super::versions::negotiation::AskVersions;
use super::waiting::Waiting;
use crate::base::message::VoterCheck;
use crate::erased::bootstrap::{AnyBootstrap, AnyJoining, AnyTokenNetwork};
use crate::erased::groups::AnyGroups;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::peers::forward::Forwarder;
use crate::peers::whois::Found;

/// How long a node waits before it retries after its new address was refused. Its previous process may still be
/// shutting down.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How long a node that has moved waits before it sends its new address again.
const ADDRESS_PAUSE: Duration = Duration::from_millis(200);
/// How often a node that is waiting to bootstrap checks whether its cluster already exists and has removed it.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How a node with an empty directory becomes a member.
pub(crate) enum Arrival {
    /// It bootstraps a cluster with the other listed nodes.
    Bootstrapping,
    /// It joins an existing cluster: the one with this id, if that is known.
    Joining(Box<dyn AnyJoining>, Option<ClusterId>),
}

impl Arrival {
    /// What the node waits for, if it joins.
    pub(crate) fn waiting(&self) -> Option<Waiting> {
        match self {
            Self::Bootstrapping => None,
            Self::Joining(joining, _) => Some(Waiting::Joining(joining.waiting())),
        }
    }
}

/// What the task needs.
pub(crate) struct ArrivalContext {
    pub(crate) raft: Arc<dyn AnyRaft>,
    pub(crate) bootstrap: Arc<dyn AnyBootstrap>,
    pub(crate) env: Env,
    /// The address at which other nodes reach this one.
    pub(crate) me: BasicNode,
    /// The addresses of other nodes that the operator has given.
    pub(crate) given: Vec<BasicNode>,
    pub(crate) forwarder: Forwarder,
    /// Whether a node that is waiting to bootstrap joins its cluster when it sees that it was removed.
    pub(crate) rejoins_automatically: bool,
    pub(crate) groups: Option<Arc<dyn AnyGroups>>,
    pub(crate) rejoining: Arc<Rejoining>,
    pub(crate) versions: Arc<Versions>,
    /// Whether the nodes use the built-in transport, so that `forwarder` can ask them for their versions.
    pub(crate) over_http: bool,
    /// The network that sends this node's token to its peers, if there is one.
    pub(crate) token_network: Option<Arc<dyn AnyTokenNetwork>>,
    /// What a node that is listed alone listens for, and for how long.
    pub(crate) call: Shared<Call>,
    pub(crate) listen_time: Duration,
}

impl ArrivalContext {
    /// The node's standing before [`arrive`](Self::arrive) begins.
    pub(crate) fn standing(&self) -> Standing {
        if self.raft.is_initialized() { Standing::Member } else { Standing::Arriving }
    }

    /// Bootstraps or joins a cluster, unless the directory already belongs to one. Then keeps the peers informed
    /// until the node stops.
    pub(crate) async fn arrive(self, arrival: Arrival, standing: watch::Sender<Standing>) {
        let work = async {
            tokio::join!(self.become_member(arrival, &standing), self.versions.raise_new_cluster(&*self.raft))
        };
        tokio::select! {
            biased;
            // The node has stopped.
            _ = self.raft.wait_for_event(|_| false) => {}
            _ = work => {}
        }
    }

    async fn become_member(&self, arrival: Arrival, standing: &watch::Sender<Standing>) {
        if !self.raft.is_initialized() {
            let arrived = self.form_or_join(arrival, standing).await;
            standing.send_replace(Standing::Member);
            if matches!(arrived, Arrival::Bootstrapping) {
                // `follow` returns only when the node stops.
                self.bootstrap.follow().await;
                return;
            }
        }
        let addresses = async {
            self.update_address().await;
            // The other groups learn the address once the cluster has reached this node there.
            if let Some(groups) = &self.groups {
                groups.announce_address().await;
            }
        };
        tokio::join!(self.bootstrap.follow(), addresses, self.forget_marker());
    }

    /// Returns how the node has become a member. If it is asked to rejoin meanwhile, it does that instead.
    async fn form_or_join(&self, mut arrival: Arrival, standing: &watch::Sender<Standing>) -> Arrival {
        let mut requested = self.rejoining.requested.subscribe();
        loop {
            let marker = tokio::select! {
                biased;
                () = self.arrive_by(&arrival, standing) => return arrival,
                Ok(()) = requested.changed() => requested.borrow_and_update().clone(),
                marker = self.until_removed(), if matches!(arrival, Arrival::Bootstrapping) => Some(marker),
            };
            if let Some(marker) = marker {
                arrival = marker.arrival(&*self.bootstrap, self.me.clone());
                self.rejoining.waiting.send_replace(arrival.waiting());
                self.rejoining.first_start_guard.begin(FirstStart::Done);
                standing.send_replace(Standing::Arriving);
            }
        }
    }

    /// If the node is refused, this returns only if its cluster treats it as a member anyway.
    async fn arrive_by(&self, arrival: &Arrival, standing: &watch::Sender<Standing>) {
        let arrived = match arrival {
            Arrival::Bootstrapping => self.form().await,
            Arrival::Joining(joining, wanted) => self.join(&**joining, *wanted).await,
        };
        let Err(reason) = arrived else { return };
        // A node that was admitted but has no log yet asks again, after a crash or when `member replace` tells it to.
        // Another cluster may refuse it at a member's address while its own leader is sending it the log.
        let was_admitted =
            matches!(arrival, Arrival::Joining(..)) && self.bootstrap.identity().cluster_id.is_some();
        let me = self.raft.replica();
        let is_member = |metrics: &Metrics| was_admitted && metrics.membership.membership.knows(&me);
        if !is_member(&self.raft.metrics()) {
            tracing::error!(%reason, "the node cannot become a member of its cluster");
            standing.send_replace(Standing::Excluded(reason));
            if self.raft.wait_for(is_member).await.is_none() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits until a listed node shows that this list's cluster already exists, without a member with this node's
    /// id. That means that this node has lost its directory and was removed, so the bootstrap could never finish.
    /// Returns the marker by which it joins, which is already durable.
    async fn until_removed(&self) -> RejoinMarker {
        if !self.rejoining.is_possible() || !self.rejoins_automatically {
            return std::future::pending().await;
        }
        let id = self.raft.replica().node_id;
        let list = formation::cluster_id(&self.bootstrap.identity().cluster_name, self.bootstrap.list());
        loop {
            self.env.sleep(REMOVAL_CHECK_INTERVAL).await;
            for listed in &self.given {
                let Found::Node(status) = self.forwarder.whois(&listed.addr).await else {
                    continue;
                };
                let cluster_id =
                    status.cluster_id.and_then(|id| u128::from_str_radix(&id, 16).ok()).map(ClusterId);
                let is_running = cluster_id.is_some_and(|id| formation::is_formed_from(id, list))
                    && status.leader.is_some();
                let is_removed =
                    !status.members.is_empty() && status.members.iter().all(|member| member.id != id);
                if !is_running || !is_removed {
                    continue;
                }
                let members = status.members.into_iter().map(|member| member.address).collect();
                let marker = RejoinMarker {
                    old_store: None,
                    members,
                    promote: self.rejoining.promote,
                    cluster_id,
                    waits: false,
                    member: None,
                };
                match self.rejoining.save_marker(marker.clone()).await {
                    Ok(()) => {
                        tracing::info!(
                            id,
                            "the listed cluster already exists and has removed this node: rejoining"
                        );
                        return marker;
                    }
                    Err(reason) => tracing::warn!(id, reason, "the node cannot rejoin its cluster"),
                }
            }
        }
    }

    /// Removes the rejoin marker once the node's admission is applied, and therefore durable. Without the marker, a
    /// membership from before the admission would look like one after a removal.
    async fn forget_marker(&self) {
        let me = self.raft.replica();
        if self.rejoining.is_possible()
            && self.raft.wait_for(|metrics| has_applied_admission(metrics, me)).await.is_some()
        {
            self.rejoining.forget(me.store_id).await;
        }
    }

    /// Sends this node's address to the cluster, if the membership has a different one.
    async fn update_address(&self) {
        let id = self.raft.replica().node_id;
        let Some(known) = self.outdated_member(&self.raft.metrics()) else { return };
        tracing::info!(
            id, known = %known.node, now = %self.me,
            "the node's address has changed: sending the new address to the cluster"
        );
        let mut refused = None;
        loop {
            let others = self.other_addresses(id, &known.node);
            tokio::select! {
                biased;
                // The change may arrive in the log first, for example if an operator has made it.
                _ = self.raft.wait_for(|metrics| self.outdated_member(metrics).is_none()) => return,
                () = self.set_address_as_leader() => {}
                sent = self.send_address(known.promote, others) => match sent {
                    Ok(_) => {}
                    Err(error) => {
                        let error = error.to_string();
                        if refused.as_ref() != Some(&error) {
                            tracing::warn!(id, error, "the cluster has not accepted the new address yet");
                            refused = Some(error);
                        }
                        self.env.sleep(REFUSED_PAUSE).await;
                    }
                }
            }
            self.env.sleep(ADDRESS_PAUSE).await;
        }
    }

    /// All known addresses of nodes other than `id`, which is this one. Excludes its current and its `old` address.
    fn other_addresses(&self, id: u64, old: &BasicNode) -> Vec<BasicNode> {
        let metrics = self.raft.metrics();
        let members = metrics.membership.membership.nodes().iter().filter(|(member, _)| **member != id);
        let all = members.map(|(_, member)| &member.node).chain(&self.given);
        let others: BTreeSet<&BasicNode> = all.filter(|node| *node != old && **node != self.me).collect();
        others.into_iter().cloned().collect()
    }

    /// This node's record in the membership, if that has an old address.
    fn outdated_member(&self, metrics: &Metrics) -> Option<Member<u64, BasicNode>> {
        let membership = &metrics.membership.membership;
        let me = self.raft.replica();
        let known = membership.nodes().get(&me.node_id)?;
        if membership.knows(&me) && known.node != self.me { Some(known.clone()) } else { None }
    }

    /// Sends join requests with the new address to the members, until the leader has stored it.
    async fn send_address(&self, promote: bool, others: Vec<BasicNode>) -> Result<ClusterId, JoinError> {
        if others.is_empty() {
            return std::future::pending().await;
        }
        let joining = self.bootstrap.joining(self.me.clone(), others, promote);
        joining.join(self.network_to_join(None), &self.env).await
    }

    fn network_to_join(&self, wanted: Option<ClusterId>) -> Arc<OneCluster> {
        Arc::new(OneCluster {
            bootstrap: self.bootstrap.clone(),
            forwarder: self.over_http.then(|| self.forwarder.clone()),
            env: self.env.clone(),
            wanted,
            given: self.given.clone(),
            refusers: Default::default(),
        })
    }

    /// Waits until this node leads, and then writes its own address into the membership.
    async fn set_address_as_leader(&self) {
        let me = self.raft.replica();
        if self.raft.wait_for(Metrics::leads).await.is_none() {
            return std::future::pending().await;
        }
        match self.forwarder.whois(&self.me.addr).await {
            Found::Node(status) if status.store_id == me.store_id.to_string() => {}
            _ => {
                tracing::warn!(
                    id = me.node_id, address = %self.me,
                    "this node is the leader but cannot reach itself at its new address; the next leader \
                     will check the address"
                );
                self.raft.wait_for(|metrics| !metrics.leads()).await;
                return;
            }
        }
        let change = MembershipChange::SetNodes(BTreeMap::from([(me.node_id, self.me.clone())]));
        if let Err(error) = self.raft.change_membership(change, Vec::new(), VoterCheck::Ask).await {
            tracing::debug!(id = me.node_id, %error, "the new address is not in the membership yet");
        }
    }

    async fn form(&self) -> Result<(), String> {
        let Identity { replica, cluster_name, .. } = self.bootstrap.identity();
        let call = self.call.clone().boxed();
        self.rejoining.first_start_guard.listen(replica.node_id, call, &self.env, self.listen_time).await;
        let network = Arc::new(AskVersions {
            bootstrap: self.bootstrap.clone(),
            forwarder: self.over_http.then(|| self.forwarder.clone()),
            token_network: self.token_network.clone(),
            versions: self.versions.clone(),
            store_id: replica.store_id,
            cluster_id: formation::cluster_id(&cluster_name, self.bootstrap.list()),
            others: self.bootstrap.list().len().saturating_sub(1),
            known: Mutex::default(),
        });
        let nodes = self.bootstrap.form(network.clone(), &self.env).await;
        let nodes = nodes.map_err(|error| format!("cannot bootstrap the cluster: {error}"))?;
        if network.others == 0 {
            network.settle().await;
        }
        let initialized = self.bootstrap.initialize(nodes).await;
        initialized.map_err(|error| format!("cannot initialize the cluster: {error}"))
    }

    async fn join(&self, joining: &dyn AnyJoining, wanted: Option<ClusterId>) -> Result<(), String> {
        joining.join(self.network_to_join(wanted), &self.env).await.map_err(|error| error.to_string())?;
        // Wait for the membership, which comes with the leader's log. This also returns if the node stops.
        self.raft.wait_for(|metrics| !metrics.membership.membership.is_empty()).await;
        Ok(())
    }
}

/// Whether the membership has the store `me`, and the entry that admitted it is applied.
fn has_applied_admission(metrics: &Metrics, me: Replica<u64>) -> bool {
    let member = metrics.membership.membership.nodes().get(&me.node_id);
    member.is_some_and(|member| member.store_id == me.store_id && Some(member.admitted) <= metrics.applied)
}
