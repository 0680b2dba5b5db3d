//! A node that joins with a token presumes that it is required, so that no stranger can pose as its leader.
//!
//! Its own log answers that question only from its admission on. But if the cluster does not require the token, the leader
//! may not have one, and could never reach the node. So the node also asks the members that it was told to join.
//!
//! Only a member of the node's own cluster can waive the token, because a duplicate may answer at one of those addresses. A
//! new node learns which cluster that is when it is admitted.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, select_all};
use openraft_adapters::Env;
use openraft_client::api::REQUIRES_TOKEN;
use openraft_engine::ClusterId;

use crate::base::status::NodeStatus;
use crate::erased::metrics::Metrics;
use crate::erased::raft::AnyRaft;
use crate::host::Host;
use crate::host::replica::Replica;
use crate::peers::forward::Forwarder;
use crate::peers::whois::Found;

/// The pause before a member is asked again. An operator may lift the requirement at any time.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How often a new node checks whether a cluster has admitted it.
const ADMISSION_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The cluster that a node was told to join.
pub(crate) struct JoinTarget {
    /// The addresses of its members. Empty if the node is not joining.
    pub(crate) members: Vec<String>,
    /// Its id, if the request named it. A node of another cluster may answer at one of the addresses.
    pub(crate) cluster_id: Option<ClusterId>,
}

/// Returns a future that completes when `node` stops presuming that the token is required: its admission is committed, or a
/// member of its cluster waives the token.
///
/// Returns `None` if the node presumes nothing, because it is not joining, cannot use a token, or is already a member.
pub(super) fn presumption(node: &Replica, mut to_join: JoinTarget) -> Option<BoxFuture<'static, ()>> {
    let me = node.raft.replica();
    let has_token_network = node.host.open().as_ref().is_some_and(|open| open.token_network.is_ok());
    if to_join.members.is_empty()
        || !has_token_network
        || node.raft.metrics().membership.membership.knows(&me)
    {
        return None;
    }
    // The given members may have left since an earlier start, so also ask those in the node's own store.
    for (_, address) in node.raft.metrics().other_members() {
        to_join.members.push(address);
    }
    let presumption = Presumption {
        raft: node.raft.clone(),
        env: node.host.env.clone(),
        forwarder: node.host.forwarder.clone(),
        host: Arc::downgrade(&node.host),
        to_join,
    };
    Some(presumption.wait_until_over().boxed())
}

/// A joining node's presumption that the token is required.
struct Presumption {
    raft: Arc<dyn AnyRaft>,
    env: Env,
    forwarder: Forwarder,
    host: Weak<Host>,
    /// Has at least one member.
    to_join: JoinTarget,
}

impl Presumption {
    async fn wait_until_over(self) {
        // Waiting here delays nothing: until the node knows its cluster, it accepts no leader anyway.
        let cluster_id = self.wait_for_cluster_id().await;
        let waivers: Vec<_> = self
            .to_join
            .members
            .iter()
            .map(|address| self.wait_for_waiver(address, cluster_id).boxed())
            .collect();
        tokio::select! {
            biased;
            _ = self.raft.wait_for(|metrics| self.is_admission_committed(metrics)) => {}
            _ = select_all(waivers) => {}
        }
    }

    async fn wait_for_cluster_id(&self) -> ClusterId {
        if let Some(cluster_id) = self.to_join.cluster_id {
            return cluster_id;
        }
        loop {
            if let Some(cluster_id) = self.host.upgrade().and_then(|host| host.cluster_id()) {
                return cluster_id;
            }
            self.env.sleep(ADMISSION_CHECK_INTERVAL).await;
        }
    }

    fn is_admission_committed(&self, metrics: &Metrics) -> bool {
        metrics.membership.membership.knows(&self.raft.replica())
            && metrics.membership.log_id <= metrics.committed
    }

    /// Asks the node at `address` until it waives the token.
    async fn wait_for_waiver(&self, address: &str, cluster_id: ClusterId) {
        loop {
            if let Found::Node(status) = self.forwarder.whois(address).await
                && waives_token(&status, cluster_id)
            {
                return;
            }
            self.env.sleep(ASK_INTERVAL).await;
        }
    }
}

/// Whether `status` comes from a member of the cluster `cluster_id` that does not require the token. Releases up to 0.3.0
/// never report that they require it.
fn waives_token(status: &NodeStatus, cluster_id: ClusterId) -> bool {
    let is_member = status.members.iter().any(|member| member.id == status.id);
    let is_our_cluster = status.cluster_id == Some(cluster_id.to_string());
    is_member && is_our_cluster && !status.details.contains_key(REQUIRES_TOKEN)
}
