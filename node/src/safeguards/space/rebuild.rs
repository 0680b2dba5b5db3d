//! An operator's request to replace a state with a compact copy from the other members.

use openraft_client::WriteError;

use super::Capacity;
use crate::host::replica::Replica;

/// See [`RaftNode::rebuild_state`](crate::RaftNode::rebuild_state).
pub(crate) async fn rebuild_state(node: &Replica, group: u64) -> Result<(), WriteError> {
    let refused = |reason: String| WriteError::Refused {
        reason: format!("the state of group {group} is kept: {reason}"),
    };
    let Some(states) = &Capacity::on(&node.host).states else {
        return Err(refused("this node has a custom state machine".to_owned()));
    };
    if let Some(raft) = node.raft_of(group)
        && raft.has_state_on_disk()
        && raft.metrics().leads()
    {
        // A leader cannot install a snapshot. If it still leads after this, the checks say so.
        let _ = raft.transfer_leader(None).await;
    }
    states.rebuild(node, group).await.map_err(refused)
}
