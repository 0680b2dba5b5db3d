//! A node that joins with a token demands it from the start, so that no stranger can pose as its leader.
//!
//! Its own log says whether the token is required only from its admission on. But the leader of a cluster that
//! does not require it may have none. So the node asks the members that it was told to join. It believes only those of
//! its own cluster, which a new node knows when it is admitted: a duplicate may answer at one of the addresses.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, select_all};
use openraft_client::api::REQUIRES_TOKEN;
use openraft_engine::ClusterId;

use crate::erased::metrics::Metrics;
use crate::host::replica::Replica;
use crate::peers::whois::Found;

/// The pause before a member is asked again. An operator may take the requirement back.
const PAUSE: Duration = Duration::from_millis(500);
/// How often a new node looks whether a cluster has admitted it.
const LOOKS_EVERY: Duration = Duration::from_millis(20);

/// Whom a node was told to join.
pub(crate) struct ToJoin {
    /// Their addresses.
    pub(crate) members: Vec<String>,
    /// Their cluster, if the order has named it. A node of another one may answer at such an address.
    pub(crate) cluster_id: Option<ClusterId>,
}

/// Completes when `node` no longer presumes that the token is required: its admission is committed, or one of
/// the members of its cluster says that it is not. `None` if it presumes nothing.
pub(super) fn presumption(
    node: &Replica,
    ToJoin { mut members, cluster_id }: ToJoin,
) -> Option<BoxFuture<'static, ()>> {
    let (raft, env, forwarder) = (node.raft.clone(), node.host.env.clone(), node.host.forwarder.clone());
    let me = raft.replica();
    let has_token_network = node.host.open().as_ref().is_some_and(|open| open.token_network.is_ok());
    if members.is_empty() || !has_token_network || raft.metrics().membership.membership.knows(&me) {
        return None;
    }
    // Those that it was given may be gone since an earlier start.
    let known = raft.metrics().membership;
    let others = known.membership.nodes().iter().filter(|(id, _)| **id != me.node_id);
    members.extend(others.map(|(_, member)| member.node.addr.clone()));
    let host = Arc::downgrade(&node.host);
    Some(Box::pin(async move {
        // Until then it lets no leader in anyway.
        let cluster_id = loop {
            match cluster_id.or_else(|| host.upgrade()?.cluster_id()) {
                Some(id) => break Some(id.to_string()),
                None => env.sleep(LOOKS_EVERY).await,
            }
        };
        let says_no = async |address: &String| loop {
            // Release 0.3.0 and earlier ones never say that it is required.
            if let Found::Node(status) = forwarder.whois(address).await
                && status.members.iter().any(|member| member.id == status.id)
                && status.cluster_id == cluster_id
                && !status.details.contains_key(REQUIRES_TOKEN)
            {
                return;
            }
            env.sleep(PAUSE).await;
        };
        let is_admitted =
            |m: &Metrics| m.membership.membership.knows(&me) && m.membership.log_id <= m.committed;
        let asking: Vec<_> = members.iter().map(|address| says_no(address).boxed()).collect();
        tokio::select! {
            biased;
            _ = raft.wait_for(is_admitted) => {}
            _ = select_all(asking) => {}
        }
    }))
}
