//! Drops a replica at an operator's order, without the consent of its group.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::{GroupRecord, GroupStage, RaftTypeConfig};
use openraft_engine::{Replica, StoreId};

use crate::error::GroupError;
use crate::lifecycle::leaving::ask_to_leave;
use crate::lifecycle::replicas::Replicas;
use crate::parts::OWN_GROUP;
use crate::running::replica::LeftReplica;

/// See [`MultiRaft::discard`](crate::MultiRaft::discard). `keep` is first polled when the replica has stopped.
pub(crate) async fn discard<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
    keep: BoxFuture<'static, Result<(), String>>,
) -> Result<(), GroupError> {
    if group == OWN_GROUP {
        return Err(GroupError::Reserved);
    }
    let owned = replicas.clone();
    let work = async move {
        let running = owned.running(group);
        if let Some(running) = &running {
            owned.stop(running).await;
        } else if !owned.lock().has_failed(group) {
            return Err(GroupError::NoReplica { group });
        }
        match (keep.await, running) {
            (Ok(()), running) => {
                let members = running.map(|running| running.others()).unwrap_or_default();
                let left = forget_replica(&owned, group).await?.map(|record| {
                    let replica = Replica { node_id: owned.parts.node_id, store_id: record.store_id };
                    let (group_id, asked_at) = (record.named_group(), owned.parts.env.now());
                    LeftReplica { group, group_id, replica, members, asked_at }
                });
                Ok(left)
            }
            (Err(reason), running) => {
                if let Some(record) = running.map(|running| running.identity.record()) {
                    owned.run(group, record).await?;
                }
                Err(GroupError::Refused { group, reason })
            }
        }
    };
    let owned = replicas.clone();
    let work = async move {
        if let Some(left) = work.await? {
            // After a shutdown, an operator removes the member.
            let _ = owned.changes.until_stopped(ask_to_leave(&owned, left)).await;
        }
        Ok(())
    };
    replicas.run_change(group, Box::pin(work)).await
}

/// Removes the data of a replica that does not run. Returns the record that it had, if the store has not lost
/// it.
async fn forget_replica<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
) -> Result<Option<GroupRecord<C::Node>>, GroupError> {
    let record =
        replicas.parts.store.records().map_err(|error| GroupError::failed(group, error))?.remove(&group);
    let ended = match record.clone() {
        Some(record) if record.stage.has_replica() || record.stage == GroupStage::Halted => {
            GroupRecord { stage: GroupStage::Removed, ..record }
        }
        // Its data could not be removed before.
        Some(record) => record,
        None => GroupRecord { store_id: StoreId(0), group_id: None, stage: GroupStage::Removed },
    };
    replicas.clear(group, ended).await?;
    tracing::warn!(group, "the replica was discarded");
    Ok(record.filter(|record| record.stage.has_replica()))
}
