//! The last minutes of this node and of its members, for the page and for reports.

use crate::host::history::Recent;
use crate::host::replica::Replica;
use crate::peers::whois::Found;

pub(crate) fn recent(node: &Replica) -> Recent {
    let counters = &node.host.counters;
    counters.history.recent(node.raft.replica().node_id, node.host.env.now(), || counters.totals())
}

/// That of this node, and then those of the members that answer within a second.
pub(crate) async fn recent_of_all(node: &Replica) -> Vec<Recent> {
    let (host, metrics) = (&node.host, node.raft.metrics());
    let others = metrics.membership.membership.nodes().iter().filter(|(id, _)| **id != metrics.id);
    let others: Vec<_> = others.map(|(id, member)| (*id, member.node.addr.clone())).collect();
    let asked = others.into_iter().map(|(id, address)| async move {
        let asking = host.forwarder.ask::<Recent>(&address, "/node/v1/history");
        match host.env.timeout(super::status::ASKED_WITHIN, asking).await {
            Ok(Found::Node(recent)) if recent.id == id => Some(*recent),
            _ => None,
        }
    });
    let others = futures::future::join_all(asked).await;
    [recent(node)].into_iter().chain(others.into_iter().flatten()).collect()
}
