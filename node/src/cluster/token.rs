//! Sets whether the token is required, from any node.

use futures::future::BoxFuture;
use openraft_client::WriteError;
use openraft_engine::ClusterVersion;
use openraft_multi::Standing;

use crate::base::message::LeaderRequest;
use crate::host::replica::Replica;
use crate::peers::whois::Found;
use crate::request::require_token::{EARLIER_RELEASE, token_not_confirmed};
use crate::request::submit;

/// See [`RaftNode::set_token_required`](crate::RaftNode::set_token_required).
pub(crate) fn set_token_required(node: &Replica, required: bool) -> BoxFuture<'_, Result<(), WriteError>> {
    Box::pin(async move {
        if node.group().is_some() {
            let reason =
                "this setting applies to the whole cluster: set it on the node, not on one of its groups";
            return Err(WriteError::Refused { reason: reason.to_owned() });
        }
        // A leader of an earlier release would mistake the request for a command of another application.
        let metrics = node.raft.metrics();
        let is_member = *node.standing.borrow() == Standing::Member;
        if is_member
            && let Some(address) = metrics.leader_address()
            && let Found::Node(leader) = node.host.forwarder.whois(address).await
            && leader.known_version < Some(ClusterVersion::TOKEN.0)
        {
            return Err(WriteError::Refused {
                reason: token_not_confirmed(&[format!("node {}: {EARLIER_RELEASE}", leader.id)]),
            });
        }
        submit::request(node, LeaderRequest::SetTokenRequired(required)).await
    })
}
