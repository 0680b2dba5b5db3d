//! Sets whether the token is required, from any node.

use openraft_client::WriteError;
use openraft_engine::ClusterVersion;

use crate::order::message::Order;
use crate::order::require_token::{EARLIER_RELEASE, not_shown};
use crate::order::whois::Found;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Sets whether nodes demand the [token](crate::NodeBuilder::token) from each other. While they do, a node without it can
    /// neither join nor start as a member. Each node follows as soon as it learns that the entry is committed. Every node accepts
    /// this.
    ///
    /// # Errors
    /// Like [`change_members`](Self::change_members). To require the token is also refused unless every member answers and sends
    /// the same token as the leader, and the cluster has [`ClusterVersion::TOKEN`].
    ///
    /// # Cancellation
    /// If the future is dropped, the setting may still change.
    pub async fn set_token_required(&self, required: bool) -> Result<(), WriteError> {
        if self.replica.group().is_some() {
            let reason = "this is a setting of the whole cluster: ask the node, not one of its groups";
            return Err(WriteError::Refused { reason: reason.to_owned() });
        }
        // An earlier release would take the order for a command of another application.
        if let Some(address) = self.status().leader_address
            && let Found::Node(leader) = self.host().forwarder.whois(&address).await
            && leader.known_version < Some(ClusterVersion::TOKEN.0)
        {
            return Err(WriteError::Refused {
                reason: not_shown(&[format!("node {}: {EARLIER_RELEASE}", leader.id)]),
            });
        }
        self.order(Order::SetTokenRequired(required)).await
    }

    /// Whether this node demands the token from other nodes.
    pub fn requires_token(&self) -> bool {
        self.replica.group().is_none()
            && self.host().token.is_demanded(self.raft(), &self.raft().metrics().borrow())
    }
}
