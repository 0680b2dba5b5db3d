//! `GroupIdentity`: the identity of one replica, in the form that `openraft-core` needs when the replica
//! joins its group.

use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::{
    GroupRecord, GroupStage, Identity, IdentityStore, RaftTypeConfig, ReplicaOf, StorageError,
};
use openraft_engine::{ClusterId, Replica};
use parking_lot::Mutex;

use crate::erased::store::AnyStore;

/// The record of a replica. The id of its group takes the place of a cluster id.
pub(crate) struct GroupIdentity<C: RaftTypeConfig> {
    group: u64,
    node_id: C::NodeId,
    cluster_name: String,
    store: Arc<dyn AnyStore<C>>,
    record: Mutex<GroupRecord<C::Node>>,
}

impl<C: RaftTypeConfig> GroupIdentity<C> {
    pub(crate) fn new(
        group: u64,
        node_id: C::NodeId,
        cluster_name: String,
        store: Arc<dyn AnyStore<C>>,
        record: GroupRecord<C::Node>,
    ) -> Self {
        Self { group, node_id, cluster_name, store, record: Mutex::new(record) }
    }

    pub(crate) fn record(&self) -> GroupRecord<C::Node> {
        self.record.lock().clone()
    }

    /// The id of the group that has admitted the replica, or that the replica is asking to join.
    pub(crate) fn group_id(&self) -> Option<ClusterId> {
        self.record.lock().named_group()
    }

    /// Records which group the replica is asking to join. This must be durable before the first request.
    pub(crate) async fn record_asking(&self, group_id: ClusterId) -> Result<(), StorageError> {
        let record = self.record();
        let GroupStage::Joined { members, promote } = record.stage else {
            let action =
                format!("recording that this replica of group {} is asking to join {group_id}", self.group);
            return Err(StorageError::message(action, format!("its stage is {:?}", record.stage)));
        };
        self.replace(GroupRecord { stage: GroupStage::Asking { members, promote, group_id }, ..record }).await
    }

    /// Records that the replica has created its group. From then on, an empty log means that data was lost.
    pub(crate) async fn record_founded(&self) -> Result<(), StorageError> {
        let stage = GroupStage::Joined { members: Vec::new(), promote: true };
        self.replace(GroupRecord { stage, ..self.record() }).await
    }

    async fn replace(&self, record: GroupRecord<C::Node>) -> Result<(), StorageError> {
        self.store.record(self.group, Some(record.clone())).await?;
        *self.record.lock() = record;
        Ok(())
    }

    pub(crate) fn replica(&self) -> ReplicaOf<C> {
        Replica { node_id: self.node_id, store_id: self.record.lock().store_id }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> IdentityStore<C> for GroupIdentity<C> {
    fn identity(&self) -> Identity<C::NodeId> {
        let cluster_id = self.record.lock().group_id;
        Identity { replica: self.replica(), cluster_name: self.cluster_name.clone(), cluster_id }
    }

    async fn record_peer(&self, _: ReplicaOf<C>) -> Result<ReplicaOf<C>, StorageError> {
        let action = format!("recording another replica of group {}", self.group);
        Err(StorageError::message(action, "a group starts with one member, not with a list of nodes"))
    }

    async fn record_cluster(&self, group_id: ClusterId) -> Result<(), StorageError> {
        if let Some(recorded) = self.group_id().filter(|recorded| *recorded != group_id) {
            return Err(StorageError::message(
                format!("recording that this replica of group {} belongs to {group_id}", self.group),
                format!("it belongs to {recorded}"),
            ));
        }
        let GroupRecord { store_id, group_id: None, stage } = self.record() else { return Ok(()) };
        self.replace(GroupRecord { store_id, group_id: Some(group_id), stage: stage.without_asked_group() })
            .await
    }
}
