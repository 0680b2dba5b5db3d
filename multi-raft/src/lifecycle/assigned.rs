//! Replicas whose ids the caller has chosen and recorded elsewhere in advance, as a plan does.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupStage, RaftTypeConfig};
use openraft_engine::{ClusterId, StoreId};

use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;

/// See [`MultiRaft::create_assigned`](crate::MultiRaft::create_assigned).
pub(crate) async fn create<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    group_id: ClusterId,
    store_id: StoreId,
    members: Vec<C::Node>,
    promote: bool,
) -> Result<(), GroupError> {
    let record = if members.is_empty() {
        GroupRecord { store_id, group_id: Some(group_id), stage: GroupStage::Led }
    } else {
        GroupRecord { store_id, group_id: None, stage: GroupStage::Asking { members, promote, group_id } }
    };
    let owned = replicas.clone();
    let work = async move {
        owned.check_available(group)?;
        if owned.running(group).is_some() {
            return Err(GroupError::Exists { group, reason: "this node has a replica".to_owned() });
        }
        owned.create_recorded(group, record).await.map(drop)
    };
    replicas.run_change(group, Box::pin(work)).await
}

/// See [`MultiRaft::drop_abandoned`](crate::MultiRaft::drop_abandoned).
pub(crate) async fn drop_abandoned<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    group_id: ClusterId,
) -> Result<(), GroupError> {
    let running = replicas.running(group).filter(|running| running.identity.group_id() == Some(group_id));
    let running = running.ok_or(GroupError::NoReplica { group })?;
    let owned = replicas.clone();
    let replica = Arc::downgrade(&running);
    let work = async move {
        owned.stop(&running).await;
        let store_id = running.raft.replica().store_id;
        owned.clear(group, GroupRecord { store_id, group_id: None, stage: GroupStage::Removed }).await
    };
    replicas.change_replica(group, replica, Box::pin(work)).await
}

/// See [`MultiRaft::drop_empty`](crate::MultiRaft::drop_empty).
pub(crate) async fn drop_empty<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<(), GroupError> {
    let running = replicas.running(group).ok_or(GroupError::NoReplica { group })?;
    let owned = replicas.clone();
    let replica = Arc::downgrade(&running);
    let work = async move {
        // Stop it before the check: while it runs, it may still receive entries and acknowledge them.
        owned.stop(&running).await;
        let record = running.identity.record();
        if owned.has_data(group).await.unwrap_or(true) {
            drop(running);
            owned.run(group, record).await?;
            return Err(GroupError::Refused { group, reason: "the replica has data".to_owned() });
        }
        owned.clear(group, GroupRecord { stage: GroupStage::Removed, ..record }).await
    };
    replicas.change_replica(group, replica, Box::pin(work)).await
}
