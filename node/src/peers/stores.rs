//! Knows a member by its store, where the id of the cluster cannot tell it from a duplicate.
//!
//! Release 0.3.0 makes that id from the name and the list, and so does every forming with a store that is not
//! [marked](openraft_engine::StoreId::marked). A duplicate of such a cluster has the same id, and would carry out what is passed
//! on to it. So a node asks for the store behind each new connection that it opens for that.

use std::sync::Arc;

use async_trait::async_trait;
use openraft_client::exchange::{Connect, HttpVersion, Stream};
use openraft_engine::StoreId;

use super::forward::Forwarder;
use super::whois::Found;
use crate::base::status::NodeStatus;
use crate::erased::metrics::MetricsReader;

/// Opens no connection to a duplicate of a member.
pub(super) struct NoDuplicates {
    pub(super) connect: Arc<dyn Connect>,
    /// For the question.
    pub(super) forwarder: Forwarder,
    /// Of this node's replica of the group 0.
    pub(super) metrics: MetricsReader,
    /// Its store. An old membership may name another.
    pub(super) own_store_id: StoreId,
}

impl NoDuplicates {
    /// The id of the member at `address`, if a duplicate answers there. If nobody says who it is, the member is assumed.
    async fn duplicate_at(&self, address: &str) -> Option<u64> {
        let metrics = (self.metrics)();
        let members = metrics.membership.membership.nodes();
        let (id, member) = members.iter().find(|(_, member)| member.node.addr == address)?;
        // A release that marks its stores never forms a cluster with the id of another.
        if members.values().all(|member| member.store_id.is_marked()) {
            return None;
        }
        let Found::Node(status) = self.forwarder.whois(address).await else { return None };
        let NodeStatus { store_id, members: theirs, .. } = *status;
        // This node may not know yet that the member was replaced. The new store then knows this one.
        let own_store_id = self.own_store_id.to_string();
        let is_stranger =
            !theirs.is_empty() && theirs.iter().all(|other| other.store_id.as_ref() != Some(&own_store_id));
        (store_id != member.store_id.to_string() && is_stranger).then_some(*id)
    }
}

#[async_trait]
impl Connect for NoDuplicates {
    async fn connect(&self, address: &str, version: HttpVersion) -> Result<Box<dyn Stream>, String> {
        // First, so that the connection is to the process that answers, or to one that has ended since.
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
