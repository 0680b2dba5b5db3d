//! How a node ends in order: it hands over its leaderships, finishes the requests of its clients, and stops
//! its replicas.
//!
//! The order matters. A leader whose port is closed still sends heartbeats, so nobody else is elected, and
//! nobody can pass a write on to it.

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

/// How many groups are handed over at the same time.
const AT_ONCE: usize = 64;
/// How long the node hands over before it closes its port anyway. It then goes on handing over.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);
/// How long the replicas may take to stop before the node logs what it waits for.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// See [`RaftNode::shutdown`](crate::RaftNode::shutdown).
pub(crate) fn run(node: &Replica) -> BoxFuture<'_, Result<(), Fatal>> {
    Box::pin(async move {
        let host = &*node.host;
        host.enter(Phase::Closing);
        // What is left is handed over below.
        let _ = host.env.timeout(HAND_OVER_WITHIN, hand_over_all(node)).await;
        host.enter(Phase::Draining);
        // The server keeps the store open. It stays in its place, because this call may be cancelled.
        let server = host.open().as_ref().and_then(|open| Some(open.server.as_ref()?.ended.clone()));
        if let Some(ended) = server {
            tokio::select! {
                biased;
                // An error means that the server has panicked. Then it has ended too.
                _ = ended => {}
                never = keep_handing_over(node) => match never {},
            }
        }
        let groups = async {
            if let Some(groups) = host.groups() {
                groups.shutdown().await;
            }
        };
        let replicas = async { tokio::join!(node.raft.shutdown(), groups) };
        let (ended, ()) = tokio::select! {
            biased;
            ended = replicas => ended,
            never = warn_if_slow(node) => match never {},
        };
        host.close();
        host.own_cause().map_or(ended, Err)
    })
}

/// Stops the replicas, which [serve nobody](crate::host::Host::wrong_cluster) already. The groups stop first: the program
/// may start the node again as soon as the core has ended.
pub(crate) async fn stop_all_replicas(node: &Replica) {
    if let Some(groups) = node.host.groups() {
        groups.shutdown().await;
    }
    // It may have ended already.
    let _ = node.raft.shutdown().await;
}

/// A replica stops only when its files are closed, and the application's code cannot be interrupted.
async fn warn_if_slow(node: &Replica) -> Infallible {
    node.host.env.sleep(WARN_AFTER).await;
    tracing::warn!(
        id = node.raft.replica().node_id,
        "shutdown is still waiting for replicas: the disk may be slow, or a command, a snapshot, or a query \
         or stream of an on-disk state may still be running"
    );
    std::future::pending().await
}

/// A node whose port is closed may still be elected, or get a group from another node that shuts down.
async fn keep_handing_over(node: &Replica) -> Infallible {
    loop {
        node.host.env.sleep(Duration::from_millis(node.host.config.election_timeout_max_ms)).await;
        hand_over_all(node).await;
    }
}

/// Tries once for each group that this node leads, the group 0 first.
async fn hand_over_all(node: &Replica) {
    let mut led = vec![node.raft.clone()];
    led.extend(node.host.running_groups().map(|(_, raft)| raft));
    led.retain(|raft| raft.metrics().leads());
    if !led.is_empty() {
        dial_successors(node).await;
    }
    let transfers: Vec<_> = led.iter().map(|raft| hand_over(node, raft.clone()).boxed()).collect();
    stream::iter(transfers).buffer_unordered(AT_ONCE).collect::<()>().await;
    await_entries_of_successors(node, led).await;
}

/// The last requests need the entries of the next leaders. These come on another connection than
/// heartbeats do, and soon no connection is accepted any more. All groups share it, so one read for each
/// successor shows that it is open.
async fn await_entries_of_successors(node: &Replica, handed_over: Vec<Arc<dyn AnyRaft>>) {
    let following = handed_over.into_iter().filter(|raft| raft.metrics().follows());
    let by_leader: BTreeMap<_, _> = following.map(|raft| (raft.metrics().current_leader, raft)).collect();
    let reads: Vec<_> =
        by_leader.values().map(|raft| raft.ensure_linearizable(ReadPolicy::Follower)).collect();
    let within = Duration::from_millis(node.host.config.election_timeout_max_ms);
    // If a read fails, those requests may fail too.
    let _ = node.host.env.timeout(within, join_all(reads)).await;
}

/// Also waits until this node has heard from the next leader.
async fn hand_over(node: &Replica, raft: Arc<dyn AnyRaft>) {
    if let Err(error) = raft.transfer_leader(None).await {
        return tracing::debug!(replica = %raft.replica(), %error, "the leadership is not handed over");
    }
    let followed = raft.wait_for_event(Metrics::follows);
    let within = Duration::from_millis(node.host.config.election_timeout_max_ms);
    // Without a leader, those requests fail as on any other node.
    let _ = node.host.env.timeout(within, followed).await;
}
