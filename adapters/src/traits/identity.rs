//! The identity of a directory, and the messages with which empty nodes bootstrap a cluster.

use std::collections::BTreeMap;

use async_trait::async_trait;
use openraft_engine::{ClusterId, Replica, StoreId};
use serde::{Deserialize, Serialize};

use crate::{NetworkError, RaftTypeConfig, ReplicaOf, StorageError};

/// Which node and cluster a directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity<NID> {
    /// The id of the node, and the id of the store in this directory.
    pub replica: Replica<NID>,
    /// The human-readable name of the cluster.
    pub cluster_name: String,
    /// The id of the cluster, once the node has bootstrapped or joined it.
    pub cluster_id: Option<ClusterId>,
}

/// Stores the identity of a directory, and the stores that it has recorded for other nodes during bootstrap.
#[async_trait]
pub trait IdentityStore<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Returns the identity.
    fn identity(&self) -> Identity<C::NodeId>;

    /// Records that the node `peer.node_id` runs on the store `peer.store_id`. If a store was already
    /// recorded for this node, that record never changes. Returns the recorded store. The record is durable
    /// when this returns.
    ///
    /// # Errors
    /// If the record could not be made durable.
    async fn record_peer(&self, peer: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError>;

    /// Records the id of the cluster to which this directory belongs. It is durable when this returns.
    ///
    /// # Errors
    /// If the id could not be made durable, or if another cluster is recorded.
    async fn record_cluster(&self, cluster_id: ClusterId) -> Result<(), StorageError>;

    /// The ids of the clusters from which this one was restored or recovered, oldest first. Their clients switch
    /// over to this cluster. Default: none.
    fn replaced_clusters(&self) -> Vec<ClusterId> {
        Vec::new()
    }

    /// Replaces the recorded ids with these. They are durable when this returns. The default discards them.
    ///
    /// # Errors
    /// If they could not be made durable.
    async fn record_replaced_clusters(&self, _ids: Vec<ClusterId>) -> Result<(), StorageError> {
        Ok(())
    }
}

/// An empty node asks another node of its list to record its store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormRequest<NID> {
    /// The node that asks.
    pub from: Replica<NID>,
    /// The node that is asked, as far as the sender knows.
    pub to: NID,
    /// The name of the cluster.
    pub cluster_name: String,
    /// A hash of the name and the list of nodes.
    pub cluster_id: ClusterId,
}

/// The answer to a [`FormRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(serialize = "NID: Serialize", deserialize = "NID: Deserialize<'de> + Ord"))]
pub enum FormReply<NID: Ord> {
    /// The store of the node that asked is durably recorded, and no other store was ever recorded for that
    /// node.
    Recorded {
        /// The node that answers.
        from: Replica<NID>,
        /// All stores that the answering node has durably recorded, including its own.
        known: BTreeMap<NID, StoreId>,
    },
    /// The node that asked may not take part in the bootstrap.
    Refused {
        /// The reason, worded for an operator.
        reason: String,
    },
}

/// Sends [`FormRequest`]s to nodes that are not members yet.
#[async_trait]
pub trait FormationNetwork<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Asks the node `target`; `node` has its address.
    ///
    /// # Errors
    /// If there was no answer.
    async fn form(
        &self,
        target: C::NodeId,
        node: &C::Node,
        request: FormRequest<C::NodeId>,
    ) -> Result<FormReply<C::NodeId>, NetworkError>;
}

/// Answers [`FormRequest`]s.
#[async_trait]
pub trait FormationServer<C: RaftTypeConfig>: Send + Sync + 'static {
    /// Records the store of the node that asks, or refuses it.
    async fn form(&self, request: FormRequest<C::NodeId>) -> FormReply<C::NodeId>;
}
