//! Bootstrapping a cluster: empty directories become one cluster exactly once, even if some are wiped or
//! nodes restart meanwhile.
//!
//! Every node is started with the same list of nodes, and asks every other node to record its store id. A
//! record is durable and never changes: a node records the first store that it sees for a peer, whether in a
//! request or in a reply. The reply contains everything that the replying node has recorded. A node completes
//! the bootstrap once every listed node has replied with a complete record, and all records are equal.
//!
//! A second, different membership cannot be bootstrapped while any store of the first still exists. Before
//! the first node completed the bootstrap, each of those stores had recorded the whole membership, and a
//! store never changes its records. A second membership would need a reply from the surviving store, and that
//! reply contains the first membership. A wiped node has a new store, which the others do not confirm,
//! because they have recorded the old one. It waits until it is removed from the cluster and added again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{FutureExt, join_all};
use openraft_adapters::engine::{Backoff, ClusterId, InitialNodes, NodeId, Replica, StoreId};
use openraft_adapters::{
    Env, FormReply, FormRequest, FormationNetwork, FormationServer, Identity, IdentityStore, RaftTypeConfig,
    ReplicaOf, StorageError,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

mod id;
mod members;
mod status;
#[cfg(test)]
mod tests;

pub use id::{cluster_id, is_formed_alone, is_formed_from};
pub use status::{FormationStatus, PeerFormation};

/// The backoff before retrying the peers that have not agreed yet.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// How long a peer may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node cannot take part in the bootstrap. These errors are permanent. [`FormationStatus`] reports the
/// conditions that a node merely waits for.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormError {
    /// The list does not contain this node.
    #[error("node {node_id} is not in its own list of nodes: give every node the same complete list")]
    NotListed {
        /// The id of this node.
        node_id: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "this directory belongs to cluster {found}, but the name {name:?} and the given list identify \
         cluster {wanted}: use the list that the cluster was bootstrapped with, or another directory"
    )]
    OtherCluster {
        /// The given name.
        name: String,
        /// The cluster id that is recorded in the directory.
        found: ClusterId,
        /// The cluster id that results from the given name and list.
        wanted: ClusterId,
    },
    /// The identity store failed to make a record durable.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// One node's side of the cluster bootstrap: it sends requests to the other nodes
/// ([`form`](Formation::form)) and serves theirs ([`FormationServer`]).
///
/// It must be serving before the node sends its own requests, and keep serving long after the node has
/// completed the bootstrap, so that slower nodes can complete it too.
pub struct Formation<C: RaftTypeConfig> {
    identity: Arc<dyn IdentityStore<C>>,
    list: BTreeMap<C::NodeId, C::Node>,
    /// The hash of name and list.
    cluster_id: ClusterId,
    state: Mutex<FormationProgress<C::NodeId>>,
    /// Notified when the store of another node becomes known.
    peer_recorded: Notify,
    status: watch::Sender<FormationStatus<C::NodeId>>,
}

struct FormationProgress<NID> {
    /// The stores that are recorded durably, as far as this process knows, including this node's own.
    known: BTreeMap<NID, StoreId>,
    /// The stores of the members, when the node belongs to a cluster.
    formed: Option<BTreeMap<NID, StoreId>>,
}

impl<C: RaftTypeConfig> fmt::Debug for Formation<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Formation").field("status", &*self.status.borrow()).finish_non_exhaustive()
    }
}

impl<C: RaftTypeConfig> Formation<C> {
    /// Prepares the node with this `identity` to bootstrap a cluster of the nodes in `list`.
    pub fn new(identity: Arc<dyn IdentityStore<C>>, list: BTreeMap<C::NodeId, C::Node>) -> Self {
        let Identity { replica: me, cluster_name, .. } = identity.identity();
        let mut peers = BTreeMap::new();
        for id in list.keys().filter(|id| **id != me.node_id) {
            peers.insert(*id, PeerFormation::Waiting { reason: "it has not been contacted yet".to_owned() });
        }
        let mut known = BTreeMap::new();
        known.insert(me.node_id, me.store_id);
        Self {
            cluster_id: cluster_id(&cluster_name, &list),
            list,
            state: Mutex::new(FormationProgress { known, formed: None }),
            peer_recorded: Notify::new(),
            status: watch::Sender::new(FormationStatus { formed: false, peers }),
            identity,
        }
    }

    /// Sets the stores of the cluster's members. From then on, this node confirms only these stores.
    ///
    /// If the log contains a membership, call this before the node answers any other node.
    /// [`form`](Self::form) calls it itself. Call it again when the membership changes.
    pub fn set_formed(&self, members: BTreeMap<C::NodeId, StoreId>) {
        self.state.lock().formed = Some(members);
        self.status.send_modify(|status| status.formed = true);
    }

    /// The nodes that bootstrap the cluster, as passed to [`new`](Self::new).
    pub fn list(&self) -> &BTreeMap<C::NodeId, C::Node> {
        &self.list
    }

    /// A channel that reports the progress of the bootstrap.
    pub fn status(&self) -> watch::Receiver<FormationStatus<C::NodeId>> {
        self.status.subscribe()
    }

    /// Bootstraps the cluster: waits until all listed nodes agree, records the cluster id durably, and
    /// returns the initial membership, which is the same on every node. The caller must write it to the empty
    /// log; see [`initialize`](Self::initialize).
    ///
    /// Call this whenever the log is empty, even if a cluster id is recorded: the node may have crashed
    /// between recording the id and writing the log. This has no time limit, and never returns if a directory
    /// was wiped. [`status`](Self::status) says what the node is waiting for.
    ///
    /// # Errors
    /// See [`FormError`].
    ///
    /// # Cancellation
    /// The future may be dropped at any time. Records stay, and a later call continues from there.
    pub async fn form(
        &self,
        network: &dyn FormationNetwork<C>,
        env: &Env,
    ) -> Result<InitialNodes<C::NodeId, C::Node>, FormError> {
        let me = self.check_directory()?;
        let mut agreed = vec![me.node_id];
        let mut backoff = BACKOFF;
        loop {
            let remaining = self.list.iter().filter(|(id, _)| !agreed.contains(*id));
            let asked = remaining
                .map(|(id, node)| async { (*id, self.ask(me, *id, node, network, env).await) }.boxed());
            let answers = join_all(asked).await;
            // Compare only after all answers were taken: one answer may complete the record with which
            // another one is compared.
            for (id, answer) in answers {
                let agreement = answer?.and_then(|known| self.compare(&known));
                self.publish(id, &agreement);
                if agreement.is_ok() {
                    agreed.push(id);
                }
            }
            if agreed.len() == self.list.len() {
                return self.finish().await;
            }
            tokio::select! {
                biased;
                // Each node is announced at most once, so this loop cannot run without pauses.
                () = self.peer_recorded.notified() => backoff.reset(),
                () = env.sleep(backoff.next_pause()) => {}
            }
        }
    }

    fn check_directory(&self) -> Result<ReplicaOf<C>, FormError> {
        let Identity { replica: me, cluster_name, cluster_id } = self.identity.identity();
        if !self.list.contains_key(&me.node_id) {
            return Err(FormError::NotListed { node_id: me.node_id.to_string() });
        }
        match cluster_id {
            Some(found) if !is_formed_from(found, self.cluster_id) => {
                Err(FormError::OtherCluster { name: cluster_name, found, wanted: self.cluster_id })
            }
            _ => Ok(me),
        }
    }

    /// Asks a peer and records its store. The inner result is what the peer has recorded, or the reason to
    /// wait.
    async fn ask(
        &self,
        me: ReplicaOf<C>,
        target: C::NodeId,
        node: &C::Node,
        network: &dyn FormationNetwork<C>,
        env: &Env,
    ) -> Result<Result<BTreeMap<C::NodeId, StoreId>, String>, StorageError> {
        let cluster_name = self.identity.identity().cluster_name;
        let request = FormRequest { from: me, to: target, cluster_name, cluster_id: self.cluster_id };
        let (from, known) = match env.timeout(ANSWER_TIMEOUT, network.form(target, node, request)).await {
            Ok(Ok(FormReply::Recorded { from, known })) => (from, known),
            Ok(Ok(FormReply::Refused { reason })) => return Ok(Err(format!("it refused: {reason}"))),
            Ok(Err(error)) => return Ok(Err(error.to_string())),
            Err(_) => return Ok(Err(format!("it did not answer within {ANSWER_TIMEOUT:?}"))),
        };
        if from.node_id != target {
            return Ok(Err(format!(
                "node {} answered at its address: check the addresses in the list of nodes",
                from.node_id
            )));
        }
        let recorded = self.record(from).await?;
        if recorded != from {
            return Ok(Err(format!(
                "its store ({}) differs from the one recorded here ({}): its directory was wiped or \
                 replaced, or two nodes are running with id {target}. Give each node its own id, or put the \
                 old directory back, or, if no node has completed bootstrap yet, stop all nodes, move all \
                 directories aside and start again",
                from.store_id, recorded.store_id
            )));
        }
        Ok(Ok(known))
    }

    /// Records the store of a peer durably, unless one is recorded already. Returns the recorded one.
    async fn record(&self, peer: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError> {
        let recorded = self.identity.record_peer(peer).await?;
        if self.state.lock().known.insert(recorded.node_id, recorded.store_id).is_none() {
            self.peer_recorded.notify_one();
        }
        Ok(recorded)
    }

    /// Checks that a peer's record and this node's record are complete and the same.
    ///
    /// # Errors
    /// The reason to wait.
    fn compare(&self, theirs: &BTreeMap<C::NodeId, StoreId>) -> Result<(), String> {
        let state = self.state.lock();
        let ours = &state.known;
        for id in self.list.keys() {
            match (ours.get(id), theirs.get(id)) {
                (Some(our), Some(their)) if our == their => {}
                (Some(our), Some(their)) => {
                    return Err(format!(
                        "it has recorded store {their} for node {id}, but this node has recorded {our}: the \
                         directory of node {id} was wiped or replaced during bootstrap, or two nodes are \
                         running with id {id}. Give each node its own id; then, if no node has completed \
                         bootstrap yet, stop all nodes, move all directories aside and start again"
                    ));
                }
                (None, _) => {
                    return Err(format!(
                        "it is ready, but this node does not know the store of node {id} yet"
                    ));
                }
                (_, None) => return Err(format!("it does not know the store of node {id} yet")),
            }
        }
        Ok(())
    }

    /// All nodes agree: records the cluster and returns its initial membership.
    async fn finish(&self) -> Result<InitialNodes<C::NodeId, C::Node>, FormError> {
        let known = self.state.lock().known.clone();
        let mut nodes = InitialNodes::<C::NodeId, C::Node>::new();
        let mut members = BTreeMap::new();
        for (id, node) in &self.list {
            nodes.insert(*id, (known[id], node.clone()));
            members.insert(*id, known[id]);
        }
        // An earlier release, which derives the id differently, may have recorded one before a crash.
        let recorded = self.identity.identity().cluster_id;
        let cluster_id = recorded.unwrap_or_else(|| id::of_stores(self.cluster_id, &members));
        self.identity.record_cluster(cluster_id).await?;
        if cluster_id == self.cluster_id {
            tracing::warn!(
                "this cluster's id is derived only from its name and node list, so a second bootstrap could \
                 reuse it: a store was created by release 0.3.0, or its id was not made with StoreId::marked"
            );
        }
        self.set_formed(members);
        tracing::info!(%cluster_id, nodes = nodes.len(), "the cluster is bootstrapped");
        Ok(nodes)
    }

    fn publish(&self, id: C::NodeId, agreement: &Result<(), String>) {
        let progress = match agreement {
            Ok(()) => PeerFormation::Recorded,
            Err(reason) => PeerFormation::Waiting { reason: reason.clone() },
        };
        self.status.send_if_modified(|status| {
            let changed = status.peers.get(&id) != Some(&progress);
            if changed {
                match agreement {
                    Ok(()) => tracing::info!(target = %id, "bootstrapping a cluster: a node is ready"),
                    Err(reason) => {
                        tracing::info!(target = %id, reason, "bootstrapping a cluster: waiting for a node")
                    }
                }
                status.peers.insert(id, progress);
            }
            changed
        });
    }

    /// The reason to refuse a request, if any. This does not check the requester's store.
    fn objection(&self, me: &Identity<C::NodeId>, request: &FormRequest<C::NodeId>) -> Option<String> {
        let FormRequest { from, to, cluster_name, cluster_id } = request;
        let node_id = me.replica.node_id;
        // When a cluster id is recorded, only this id counts: the node may since have been started with
        // another list.
        let wanted = me.cluster_id.unwrap_or(self.cluster_id);
        if *cluster_name != me.cluster_name {
            return Some(format!(
                "this is cluster {:?}, not {cluster_name:?}: use the same cluster name on every node",
                me.cluster_name
            ));
        }
        if *to != node_id {
            return Some(format!(
                "this is node {node_id}, not node {to}: check the addresses in the list of nodes"
            ));
        }
        if from.node_id == node_id {
            return Some(if from.store_id == me.replica.store_id {
                format!("node {node_id} received a request from itself, or from a copy of its directory")
            } else {
                format!("two nodes claim to be node {node_id}: give each node its own id")
            });
        }
        let is_same_list = is_formed_from(wanted, *cluster_id);
        if !is_same_list && me.cluster_id.is_some() {
            return Some(format!(
                "this node is already in a cluster ({wanted}), which was bootstrapped with a different list \
                 than yours (yours gives {cluster_id}): a new node must join the cluster instead of \
                 bootstrapping it, and an original member needs its old directory or the old list"
            ));
        }
        if !is_same_list {
            return Some(format!(
                "the lists of nodes differ: yours gives cluster {cluster_id}, but this node belongs to \
                 {wanted}. Start every node with the same list"
            ));
        }
        None
    }
}

/// The refusal for a node whose store differs from the recorded one.
fn wiped<NID: NodeId>(me: NID, requester: Replica<NID>, known: StoreId) -> String {
    let id = requester.node_id;
    format!(
        "node {me} has recorded a different store ({known}) for node {id}: the directory of node {id} was \
         wiped or replaced, or two nodes are running with id {id}. Give each node its own id, put the old \
         directory back, or replace the member (`raftctl member replace {id}`)"
    )
}

#[async_trait]
impl<C: RaftTypeConfig> FormationServer<C> for Formation<C> {
    async fn form(&self, request: FormRequest<C::NodeId>) -> FormReply<C::NodeId> {
        let me = self.identity.identity();
        let requester = request.from;
        let my_id = me.replica.node_id;
        if let Some(reason) = self.objection(&me, &request) {
            return FormReply::Refused { reason };
        }
        let formed = self.state.lock().formed.clone();
        if let Some(members) = formed {
            return match members.get(&requester.node_id) {
                Some(store_id) if *store_id == requester.store_id => {
                    FormReply::Recorded { from: me.replica, known: members }
                }
                Some(store_id) => FormReply::Refused { reason: wiped(my_id, requester, *store_id) },
                None => FormReply::Refused {
                    reason: format!(
                        "node {} is not a member of this cluster, which is already bootstrapped: it must \
                         join instead",
                        requester.node_id
                    ),
                },
            };
        }
        if !self.list.contains_key(&requester.node_id) {
            let reason = format!("node {} is not in the list of nodes", requester.node_id);
            return FormReply::Refused { reason };
        }
        match self.record(requester).await {
            Ok(recorded) if recorded == requester => {
                FormReply::Recorded { from: me.replica, known: self.state.lock().known.clone() }
            }
            Ok(recorded) => FormReply::Refused { reason: wiped(my_id, requester, recorded.store_id) },
            Err(error) => {
                FormReply::Refused { reason: format!("node {my_id} could not record your store: {error}") }
            }
        }
    }
}
