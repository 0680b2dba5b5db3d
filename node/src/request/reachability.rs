//! Checks whether this member can reach another. The leader asks the voters before it declares a node dead.

use openraft_engine::Replica as Store;

use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::role::ReplicaRole;
use crate::peers::whois::{self, Found};

/// Answers `LeaderRequest::Hears`. A process with the same node id but another store does not count.
pub(crate) async fn can_reach(raft: &dyn AnyRaft, host: &Host, store: Store<u64>) -> bool {
    let members = raft.metrics().membership;
    let Some(member) = members.membership.nodes().get(&store.node_id) else { return false };
    let found = host.env.timeout(whois::TIMEOUT, host.forwarder.whois(&member.node.addr)).await;
    matches!(found, Ok(Found::Node(status))
        if status.id == store.node_id && status.store_id == store.store_id.to_string()
            && ReplicaRole::named(&status.role) != ReplicaRole::Stopped)
}
