//! Sets whether the token is required, from any node.

use futures::future::BoxFuture;
use openraft_client::WriteError;
use openraft_engine::ClusterVersion;

use crate::base::message::Order;
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::request::require_token::{EARLIER_RELEASE, not_shown};

impl Replica {
    /// See [`RaftNode::set_token_required`](crate::RaftNode::set_token_required).
    pub(crate) fn set_token_required(&self, required: bool) -> BoxFuture<'_, Result<(), WriteError>> {
        Box::pin(async move {
            if self.group().is_some() {
                let reason = "this is a setting of the whole cluster: ask the node, not one of its groups";
                return Err(WriteError::Refused { reason: reason.to_owned() });
            }
            // An earlier release would take the order for a command of another application.
            if let Some(address) = self.status().leader_address
                && let Found::Node(leader) = self.host.forwarder.whois(&address).await
                && leader.known_version < Some(ClusterVersion::TOKEN.0)
            {
                return Err(WriteError::Refused {
                    reason: not_shown(&[format!("node {}: {EARLIER_RELEASE}", leader.id)]),
                });
            }
            self.order(Order::SetTokenRequired(required)).await
        })
    }

    /// See [`RaftNode::requires_token`](crate::RaftNode::requires_token).
    pub(crate) fn requires_token(&self) -> bool {
        let (raft, token) = (&*self.raft, &self.host.token);
        self.group().is_none() && raft.metrics_meet(&mut |metrics| token.is_demanded(raft, metrics))
    }
}
