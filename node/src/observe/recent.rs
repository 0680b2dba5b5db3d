//! The recent history of this node and the other members, for the status page and for reports.

use super::status::STATUS_TIMEOUT;
use crate::host::history::Recent;
use crate::host::replica::Replica;
use crate::peers::whois::Found;

pub(crate) fn recent(node: &Replica) -> Recent {
    let counters = &node.host.counters;
    counters.history.recent(node.raft.replica().node_id, node.host.env.now(), || counters.totals())
}

/// This node's history, followed by those of the members that answer within a second.
pub(crate) async fn recent_of_all(node: &Replica) -> Vec<Recent> {
    let members = node.raft.metrics().other_members();
    let answers =
        node.host.forwarder.ask_members::<Recent>(members, "/node/v1/history", Some(STATUS_TIMEOUT)).await;
    let others = answers.into_iter().filter_map(|(id, found)| match found {
        Found::Node(recent) if recent.id == id => Some(*recent),
        _ => None,
    });
    [recent(node)].into_iter().chain(others).collect()
}
