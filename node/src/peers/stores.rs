//! Identifies a member by its store, if the cluster id cannot distinguish it from a duplicate.
//!
//! Release 0.3.0 derives that id from the name and the list of nodes, and so does any bootstrap with a store that
//! is not [marked](openraft_engine::StoreId::marked). A duplicate of such a cluster has the same id, and would
//! execute requests that are forwarded to it. So a node checks the store behind each new connection for forwarding.

use std::sync::Arc;

use async_trait::async_trait;
use openraft_client::exchange::{Connect, HttpVersion, Stream};
use openraft_engine::StoreId;

use super::forward::Forwarder;
use super::whois::Found;
use crate::base::status::NodeStatus;
use crate::erased::metrics::MetricsReader;

/// A connector that refuses to connect to a member's duplicate.
pub(super) struct NoDuplicates {
    pub(super) connect: Arc<dyn Connect>,
    /// Asks who is listening.
    pub(super) forwarder: Forwarder,
    /// The metrics of this node's replica of group 0.
    pub(super) metrics: MetricsReader,
    /// An old membership may record a different store for this node.
    pub(super) own_store_id: StoreId,
}

impl NoDuplicates {
    /// The id of the member at `address`, if a duplicate responds there. A process that does not identify itself is
    /// assumed to be the member.
    async fn duplicate_at(&self, address: &str) -> Option<u64> {
        let metrics = (self.metrics)();
        let members = metrics.membership.membership.nodes();
        let (id, member) = members.iter().find(|(_, member)| member.node.addr == address)?;
        // A release that marks its stores never bootstraps a cluster with another cluster's id.
        if members.values().all(|member| member.store_id.is_marked()) {
            return None;
        }
        let Found::Node(status) = self.forwarder.whois(address).await else { return None };
        let NodeStatus { store_id, members: theirs, .. } = *status;
        // This node may not know yet that the member was replaced. But then the new store knows this node.
        let own_store_id = self.own_store_id.to_string();
        let is_stranger =
            !theirs.is_empty() && theirs.iter().all(|other| other.store_id.as_ref() != Some(&own_store_id));
        (store_id != member.store_id.to_string() && is_stranger).then_some(*id)
    }
}

#[async_trait]
impl Connect for NoDuplicates {
    async fn connect(&self, address: &str, version: HttpVersion) -> Result<Box<dyn Stream>, String> {
        // Connect first, so that the connection is to the process that is checked, or to one that has exited since.
        let stream = self.connect.connect(address, version).await?;
        match self.duplicate_at(address).await {
            None => Ok(stream),
            Some(id) => Err(format!(
                "node {id} is running there with a different store, in a second cluster: stop it and run \
                 `raftctl member replace {id}`"
            )),
        }
    }

    fn prepare(&self, address: &str) {
        self.connect.prepare(address);
    }
}
