//! Gathers the recent activity of this node and the other members.

use openraft_client::api::ACTIVITY_PATH;

use super::status::STATUS_TIMEOUT;
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::records::activity::Activity;

/// The requests that have arrived at this node, with their keys and callers.
pub(crate) fn own_activity(node: &Replica) -> Activity {
    let syncs = node.host.budget.probe().sync_times();
    node.host.recorder.activity(syncs.as_ref())
}

/// See [`RaftNode::activity`](crate::RaftNode::activity).
pub(crate) async fn cluster_activity(node: &Replica, shows_keys: bool) -> Activity {
    let members = node.raft.metrics().other_members();
    let answers =
        node.host.forwarder.ask_members::<Activity>(members, ACTIVITY_PATH, Some(STATUS_TIMEOUT)).await;
    let mut parts = vec![own_activity(node)];
    let mut missing_nodes = Vec::new();
    for (id, found) in answers {
        match found {
            Found::Node(part) if part.nodes.iter().map(|node| node.id).eq([id]) => parts.push(*part),
            _ => missing_nodes.push(id),
        }
    }
    Activity::of_cluster(parts, missing_nodes, shows_keys)
}
