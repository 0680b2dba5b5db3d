//! Graceful shutdown. The node transfers its leaderships, then closes its port and finishes its clients' requests, and
//! finally stops its replicas.
//!
//! The order matters. A leader whose port is closed still sends heartbeats, so no other node is elected, but nobody can
//! forward a write to it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use openraft_core::{Fatal, ReadPolicy};

use super::dials::round::dial_successors;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Phase;
use crate::host::replica::Replica;

/// How many leadership transfers run at the same time.
const TRANSFER_CONCURRENCY: usize = 64;
/// How long the node transfers leaderships before it closes its port anyway. Transfers continue after that.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the replicas may take to stop before the node logs what it is waiting for.
const SLOW_STOP_WARNING_AFTER: Duration = Duration::from_secs(5);

/// See [`RaftNode::shutdown`](crate::RaftNode::shutdown).
pub(crate) fn run(node: &Replica) -> BoxFuture<'_, Result<(), Fatal>> {
    Box::pin(async move {
        let host = &*node.host;
        host.enter(Phase::Closing);
        // Any leaderships that remain after the timeout are transferred while the server drains.
        let _ = host.env.timeout(TRANSFER_TIMEOUT, transfer_all_leaderships(node)).await;

        host.enter(Phase::Draining);
        wait_for_server(node).await;

        let result = tokio::select! {
            biased;
            result = stop_replicas_concurrently(node) => result,
            never = warn_if_slow(node) => match never {},
        };
        host.close();
        match host.self_stop_cause() {
            Some(cause) => Err(cause),
            None => result,
        }
    })
}

/// Waits until the server has ended, because it keeps the store open.
async fn wait_for_server(node: &Replica) {
    // Leave the server in the host instead of taking it out, because the shutdown may be cancelled.
    let server_ended = node.host.open().as_ref().and_then(|open| Some(open.server.as_ref()?.ended.clone()));
    let Some(server_ended) = server_ended else { return };
    tokio::select! {
        biased;
        // An error means that the server has panicked, in which case it has ended too.
        _ = server_ended => {}
        never = keep_transferring_leaderships(node) => match never {},
    }
}

/// Stops group 0 and the other groups at the same time, and returns the result of group 0.
async fn stop_replicas_concurrently(node: &Replica) -> Result<(), Fatal> {
    let (result, ()) = tokio::join!(node.raft.shutdown(), stop_other_groups(node));
    result
}

/// Stops the replicas of a node that already [refuses all requests](crate::host::Host::wrong_cluster).
///
/// Group 0 stops last, because the application may restart the node as soon as that core has ended.
pub(crate) async fn stop_all_replicas(node: &Replica) {
    debug_assert!(
        node.host.wrong_cluster.get().is_some(),
        "replica {} must refuse requests before it stops",
        node.raft.replica()
    );
    stop_other_groups(node).await;
    // The core may have ended already.
    let _ = node.raft.shutdown().await;
}

async fn stop_other_groups(node: &Replica) {
    if let Some(groups) = node.host.groups() {
        groups.shutdown().await;
    }
}

/// Stopping can be slow: a replica must close its files first, and the application's code cannot be interrupted.
async fn warn_if_slow(node: &Replica) -> Infallible {
    node.host.env.sleep(SLOW_STOP_WARNING_AFTER).await;
    tracing::warn!(
        id = node.raft.replica().node_id,
        "shutdown is still waiting for replicas: the disk may be slow, or a command, a snapshot, or a query \
         or stream of an on-disk state may still be running"
    );
    std::future::pending().await
}

/// A node whose port is closed can still win an election, or receive a leadership from another node that is shutting down.
async fn keep_transferring_leaderships(node: &Replica) -> Infallible {
    loop {
        node.host.env.sleep(election_timeout(node)).await;
        transfer_all_leaderships(node).await;
    }
}

/// Makes one attempt for each group that this node leads, starting with group 0.
async fn transfer_all_leaderships(node: &Replica) {
    let mut led_groups = vec![node.raft.clone()];
    led_groups.extend(node.host.running_groups().map(|(_, raft)| raft));
    led_groups.retain(|raft| raft.metrics().leads());
    if !led_groups.is_empty() {
        dial_successors(node).await;
    }
    let transfers: Vec<_> =
        led_groups.iter().map(|raft| transfer_leadership(node, raft.clone()).boxed()).collect();
    stream::iter(transfers).buffer_unordered(TRANSFER_CONCURRENCY).collect::<()>().await;
    wait_for_replication_from_successors(node, led_groups).await;
}

/// Transfers one leadership, and waits until this node has heard from the new leader.
async fn transfer_leadership(node: &Replica, raft: Arc<dyn AnyRaft>) {
    if let Err(error) = raft.transfer_leader(None).await {
        tracing::debug!(replica = %raft.replica(), %error, "the leadership is not handed over");
        return;
    }
    let new_leader_known = raft.wait_for_event(Metrics::follows);
    // If no leader appears, the remaining requests fail as they would on any other node.
    let _ = node.host.env.timeout(election_timeout(node), new_leader_known).await;
}

/// Waits until each new leader has opened its replication connection to this node.
///
/// The remaining requests need entries from the new leaders. Entries use a different connection than heartbeats, and this
/// node is about to stop accepting connections. All groups share that connection, so one read per new leader shows that it
/// is open.
async fn wait_for_replication_from_successors(node: &Replica, formerly_led: Vec<Arc<dyn AnyRaft>>) {
    let group_per_leader: BTreeMap<_, _> = formerly_led
        .into_iter()
        .filter(|raft| raft.metrics().follows())
        .map(|raft| (raft.metrics().current_leader, raft))
        .collect();
    let reads: Vec<_> =
        group_per_leader.values().map(|raft| raft.ensure_linearizable(ReadPolicy::Follower)).collect();
    // If a read fails, the remaining requests may fail too.
    let _ = node.host.env.timeout(election_timeout(node), join_all(reads)).await;
}

fn election_timeout(node: &Replica) -> Duration {
    Duration::from_millis(node.host.config.election_timeout_max_ms)
}
