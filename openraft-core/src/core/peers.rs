//! What the core sends to other nodes. It has a network client for each node and, while it leads, a
//! replication task for each follower.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use litemap::LiteMap;
use openraft_adapters::{RaftNetwork, RaftTypeConfig};
use openraft_engine::{ClusterVersion, ReplicationTarget, TimeoutNowRequest, Timestamp, VoteRequest};
use openraft_replication::{
    Follower, LeaderUpdate, ReplicationConfig, ReplicationContext, ReplicationHandle, ReplicationUpdate,
    Slot, start_replication,
};

use super::RaftCore;
use super::notices::{Notice, Reason};
use crate::inbox::message::RaftMsg;

/// The networks to the other nodes.
pub(super) struct Networks<C: RaftTypeConfig> {
    peers: LiteMap<C::NodeId, PeerNetwork<C>>,
    /// The cluster version that was last passed to the network factory.
    version: Option<ClusterVersion>,
}

/// The network to a node, and the description of the node for which it was made.
struct PeerNetwork<C: RaftTypeConfig> {
    node: C::Node,
    network: Arc<dyn RaftNetwork<C>>,
    /// The newest cluster version that the node supports, as of the last query to the network.
    known_version: Option<ClusterVersion>,
}

impl<C: RaftTypeConfig> Default for Networks<C> {
    fn default() -> Self {
        Self { peers: LiteMap::new(), version: None }
    }
}

impl<C: RaftTypeConfig> Networks<C> {
    /// Queries each network for the newest cluster version that its node is known to support.
    pub(super) fn refresh_versions(&mut self) {
        for (_, peer) in self.peers.iter_mut() {
            peer.known_version = peer.network.known_version();
        }
    }

    /// What [`refresh_versions`](Self::refresh_versions) has found for the node `id`.
    pub(super) fn known_version(&self, id: &C::NodeId) -> Option<ClusterVersion> {
        self.peers.get(id)?.known_version
    }

    /// Frees unused memory.
    pub(super) fn shrink(&mut self) {
        let mut peers = std::mem::take(&mut self.peers).into_tuple_vec();
        peers.shrink_to_fit();
        self.peers = LiteMap::from_sorted_store_unchecked(peers);
    }
}

/// A follower's replication task, and the slot in which it leaves its reports.
pub(super) struct Replication<C: RaftTypeConfig> {
    pub(super) handle: ReplicationHandle<C>,
    pub(super) outbox: Arc<Slot<ReplicationUpdate<C::NodeId>>>,
}

impl<C: RaftTypeConfig> RaftCore<C> {
    /// Passes the leader's state to the task of each follower, unless the engine lets a spare one wait.
    pub(super) fn notify_followers(
        &mut self,
        now: Timestamp,
        Notice { reason, position, spare_lag }: Notice,
    ) {
        if reason == Reason::Commit {
            // On the wire, it is a heartbeat.
            self.count_heartbeat(now);
        }
        self.update_withholding(now);
        let to_all = self.engine.replicates_to_all(now, spare_lag);
        let heartbeat = reason == Reason::Heartbeat;
        for (id, replication) in self.awake.replications.iter() {
            if !to_all && self.engine.is_spare(id) {
                continue;
            }
            let update = self.leader_update(replication.handle.session());
            replication.handle.ask_promise(self.engine.heartbeat_promise());
            replication.handle.update(LeaderUpdate { position, heartbeat, ..update });
        }
    }

    /// See [`Trigger::retry_followers`](crate::Trigger::retry_followers).
    pub(super) fn retry_followers(&mut self, now: Timestamp) -> bool {
        for (_, replication) in self.awake.replications.iter() {
            replication.handle.retry_soon();
        }
        // The heartbeat wakes the tasks, which then read the request.
        self.engine.trigger_heartbeat(now)
    }

    /// Counts a heartbeat to this group's followers in the node's [limit](crate::host::heartbeat_limit).
    pub(super) fn count_heartbeat(&self, now: Timestamp) {
        if let Some(host) = &self.host {
            host.heartbeat_limit.count(now);
        }
    }

    /// The leader's state, without a position to confirm.
    fn leader_update(&self, session: u64) -> LeaderUpdate<C> {
        LeaderUpdate {
            session,
            last: self.engine.last_log_id(),
            committed: self.engine.committed(),
            position: 0,
            heartbeat: false,
            state_hash: self.kept.state_hashes.as_ref().and_then(|hashes| hashes.latest()),
            stop: false,
        }
    }

    /// Tells the network when the version of the cluster has changed.
    pub(super) fn use_version(&mut self) {
        let version = self.engine.membership().membership.version();
        if self.kept.networks.version != Some(version) {
            self.kept.networks.version = Some(version);
            self.factory.use_version(version);
        }
    }

    /// The newest cluster version that each peer is known to support.
    pub(super) fn known_versions(&self) -> BTreeMap<C::NodeId, ClusterVersion> {
        let mut known = BTreeMap::new();
        for (id, peer) in self.kept.networks.peers.iter() {
            if let Some(version) = peer.network.known_version() {
                known.insert(*id, version);
            }
        }
        known
    }

    /// Drops the network to nodes that are no longer members, unless a replication task still uses it.
    pub(super) fn forget_networks(&mut self) {
        let nodes = self.engine.membership().membership.nodes();
        let replications = &self.awake.replications;
        self.kept.networks.peers.retain(|id, _| nodes.contains_key(id) || replications.contains_key(id));
    }

    pub(super) fn rebuild_replications(
        &mut self,
        start: Vec<ReplicationTarget<C::NodeId, C::Node>>,
        stop: &[u64],
    ) {
        self.awake.replications.retain(|_, replication| !stop.contains(&replication.handle.session()));
        self.awake.withholding.restart_watch();
        // The new tasks read the log on other threads. The store must know the last entry by then.
        self.submit_append();
        for target in start {
            let replication = self.start_replication(&target, Follower::Unknown);
            self.awake.replications.insert(target.replica.node_id, replication);
        }
    }

    /// Starts the task of a follower.
    pub(super) fn start_replication(
        &mut self,
        target: &ReplicationTarget<C::NodeId, C::Node>,
        follower: Follower,
    ) -> Replication<C> {
        let id = target.replica.node_id;
        let session = target.session;
        let network = self.network(id, &target.node);
        let inbox = Arc::new(Slot::new());
        inbox.put(LeaderUpdate { last: target.last, ..self.leader_update(session) });
        let outbox = Arc::new(Slot::new());
        let inbox_of_core = self.inbox.clone();
        let context = ReplicationContext {
            target: target.replica,
            session,
            last: target.last,
            me: self.me,
            admitted: self.engine.admitted(),
            promise: self.engine.promise_asked(),
            vote: self.engine.vote(),
            env: self.env.clone(),
            network,
            log: self.reader.clone(),
            tail: self.tail.clone(),
            snapshots: Arc::new(self.state_machine.snapshots()),
            config: self.replication_config(),
            seed: self.config.seed ^ session,
            inbox,
            outbox: outbox.clone(),
            wake: Arc::new(move || {
                // Sending fails only if the core has ended.
                let _ = inbox_of_core.send(RaftMsg::UpdateReplicationMatched { target: id, session });
            }),
        };
        let handle = start_replication(context, follower, self.group);
        handle.set_min_timeout(self.engine.min_timeout());
        Replication { handle, outbox }
    }

    /// Limits the followers' windows so that together they use at most half of the memory budget.
    fn replication_config(&self) -> ReplicationConfig {
        let followers = (self.engine.membership().membership.nodes().len() as u64).saturating_sub(1).max(1);
        let share = self.config.memory_budget_bytes / 2 / followers;
        let configured = self.config.replication;
        ReplicationConfig {
            max_inflight_bytes: configured.max_inflight_bytes.min(share).max(1),
            max_append_bytes: configured.max_append_bytes.min(share).max(1),
            ..configured
        }
    }

    /// The network to a node. It is cached until the node's description changes.
    pub(super) fn network(&mut self, id: C::NodeId, node: &C::Node) -> Arc<dyn RaftNetwork<C>> {
        if let Some(peer) = self.kept.networks.peers.get(&id).filter(|peer| peer.node == *node) {
            return peer.network.clone();
        }
        let network = self.factory.network(id, node);
        let peer = PeerNetwork { node: node.clone(), network: network.clone(), known_version: None };
        self.kept.networks.peers.insert(id, peer);
        network
    }

    /// Tells the target of a transfer to campaign. Its answer is only logged: the engine waits for the
    /// target's vote request, or for the deadline of the transfer.
    pub(super) fn send_timeout_now(
        &mut self,
        to: C::NodeId,
        node: &C::Node,
        request: TimeoutNowRequest<C::NodeId>,
    ) {
        let network = self.network(to, node);
        let group = self.group;
        let timeout = Duration::from_millis(self.config.election_timeout_min_ms);
        self.env.spawn("timeout-now", async move {
            match network.timeout_now(request, timeout).await {
                Ok(reply) if reply.accepted => {
                    tracing::info!(
                        target = %to, group,
                        "the leadership transfer target is starting an election"
                    )
                }
                Ok(reply) => {
                    tracing::warn!(
                        target = %to, vote = %reply.vote, group,
                        "the leadership transfer target refused"
                    )
                }
                Err(error) => {
                    tracing::warn!(
                        target = %to, %error, group,
                        "no response from the leadership transfer target"
                    )
                }
            }
        });
    }

    /// Sends a vote request on a task of its own, so that a slow voter does not delay the others.
    pub(super) fn send_vote(&mut self, to: C::NodeId, node: &C::Node, request: VoteRequest<C::NodeId>) {
        let network = self.network(to, node);
        let group = self.group;
        let inbox = self.inbox.clone();
        // The reply has to wait for the voter's disk, and is useful for as long as a campaign can last.
        let timeout = self.request_timeout();
        self.env.spawn("vote", async move {
            match network.vote(request, timeout).await {
                // Only an answer from the node that was asked counts.
                Ok(reply) if reply.from.node_id == to => {
                    // Sending fails only if the core has ended.
                    let _ = inbox.send(RaftMsg::VoteReplied { asked: request.vote, reply });
                }
                Ok(reply) => {
                    tracing::warn!(target = %to, from = %reply.from, group, "another node answered a vote request")
                }
                Err(error) => tracing::debug!(target = %to, %error, group, "no answer to a vote request"),
            }
        });
    }
}
