//! The replaced node's side of a replacement: it confirms its removal, and prepares to rejoin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft_client::shared::values;
use openraft_engine::{ClusterId, StoreId};
use serde::{Deserialize, Serialize};

use super::node_inventory;
use crate::base::message::{Address, LeaderRequest};
use crate::bootstrap::rejoining::RejoinMarker;
use crate::host::replica::Replica;

/// The path at which a node receives a [`RejoinRequest`].
pub(crate) const REJOIN_PATH: &str = "/node/v1/rejoin";

/// Tells a node that it was removed and should rejoin.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RejoinRequest {
    /// The store on which the node runs.
    pub(crate) store_id: StoreId,
    pub(crate) cluster_id: ClusterId,
    /// The member that sends this.
    pub(crate) sender: u64,
    /// The addresses of the other members.
    pub(crate) members: BTreeMap<u64, String>,
}

/// What a node does after [`RaftNode::replace_member`](crate::RaftNode::replace_member).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReplacedNode {
    /// The node is a healthy member, so it was left unchanged.
    TakesPart,
    /// The node is already running on a new store, and is joining now.
    Joins,
    /// The node has stopped. On its next start, it moves its files aside and rejoins.
    Restarts,
    /// The node is no longer a member, but was not told to rejoin, because it is unreachable or cannot rejoin
    /// automatically. Start it on a new store.
    Removed,
}

/// Executes the request, even if its sender disconnects. An error is the reason why the node was left unchanged.
pub(crate) async fn handle_rejoin_request(
    replica: &Arc<Replica>,
    request: RejoinRequest,
) -> Result<ReplacedNode, String> {
    let node = replica.clone();
    let result = replica.host.detached("rejoining", async move { rejoin(&node, request).await });
    result.await.unwrap_or_else(|| Err("it has stopped".to_owned()))
}

async fn rejoin(node: &Replica, request: RejoinRequest) -> Result<ReplacedNode, String> {
    let rejoining = &node.host.rejoining;
    let local = node_inventory::of(node);
    if request.store_id != local.store_id || local.cluster_id.is_some_and(|id| id != request.cluster_id) {
        return Err("its store id or cluster id does not match the request".to_owned());
    }
    if rejoining.has_stopped_the_node() {
        return Ok(ReplacedNode::Restarts);
    }
    if let Some(reason) = local.replacement_blocker() {
        return Err(reason);
    }
    let is_intact = local.is_intact();
    if !is_removed(node, &request).await? {
        if is_intact {
            // It has rejoined automatically in the meantime.
            return Ok(ReplacedNode::TakesPart);
        }
        return Err("the leader still lists it as a member".to_owned());
    }
    let is_new = is_intact && !node.raft.is_initialized();
    let marker = RejoinMarker {
        old_store: if is_new { None } else { Some(local.store_id) },
        members: request.members.into_values().collect(),
        promote: is_meant_to_vote(node),
        cluster_id: Some(request.cluster_id),
        waits: false,
        member: None,
    };
    rejoining.save_marker(marker.clone()).await?;
    if is_new {
        rejoining.requested.send_replace(Some(marker));
        return Ok(ReplacedNode::Joins);
    }
    tracing::warn!(
        id = local.id,
        "the cluster has removed this node: stopping. On its next start, it will move its files aside and \
         rejoin"
    );
    // Stop the groups first: the application may restart the node as soon as the core has stopped.
    if let Some(groups) = node.host.groups() {
        groups.shutdown().await;
    }
    rejoining.stopped.store(true, Ordering::Release);
    // It may have stopped already.
    let _ = node.raft.shutdown().await;
    Ok(ReplacedNode::Restarts)
}

/// Asks whether a committed membership, confirmed by the leader, lacks this store. The question goes to the sender
/// of the request, because this node may not know a leader, and the leader may run an earlier release.
async fn is_removed(node: &Replica, request: &RejoinRequest) -> Result<bool, String> {
    let target = request.members.get(&request.sender).ok_or("the sender of the request is not a member")?;
    let question = postcard::to_vec(&LeaderRequest::<()>::IsRemoved(node.raft.replica())).unwrap_or_default();
    let address = Address {
        to: request.sender,
        cluster_id: request.cluster_id,
        within_ms: node.host.config.read_timeout_ms,
    };
    let answer = node.host.forwarder.send(target, None, address, &question).await.into_result();
    values::decode(&answer.map_err(|error| format!("no leader has confirmed its removal: {error}"))?)
}

/// Whether the node should rejoin as a voter. It keeps its former role if it still knows it, and otherwise uses its
/// settings.
fn is_meant_to_vote(node: &Replica) -> bool {
    let metrics = node.raft.metrics();
    let membership = &metrics.membership.membership;
    let member = membership.nodes().get(&metrics.id);
    member.map_or(node.host.rejoining.promote, |member| member.promote || membership.is_voter(&metrics.id))
}
