//! Drops a replica at an operator's request, without the consent of its group.

use std::sync::Arc;

use futures::future::BoxFuture;
use openraft_adapters::{GroupRecord, GroupStage, RaftTypeConfig};
use openraft_engine::{Replica, StoreId};

use crate::error::GroupError;
use crate::lifecycle::leaving::ask_to_leave;
use crate::lifecycle::replicas::Replicas;
use crate::parts::OWN_GROUP;
use crate::running::replica::LeftReplica;

/// See [`MultiRaft::discard`](crate::MultiRaft::discard). `keep` is first polled when the replica has
/// stopped.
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
        if let Some(left) = stop_and_delete(&owned, group, keep).await? {
            // If a shutdown interrupts this, an operator has to remove the member.
            let _ = owned.changes.until_stopped(ask_to_leave(&owned, left)).await;
        }
        Ok(())
    };
    replicas.run_change(group, Box::pin(work)).await
}

/// Stops the replica, and deletes it if `keep` succeeds. Otherwise restarts it, if it was running. Returns
/// what is needed to ask the group to remove the member, if the replica's record is known.
async fn stop_and_delete<C: RaftTypeConfig>(
    replicas: &Replicas<C>,
    group: u64,
    keep: BoxFuture<'static, Result<(), String>>,
) -> Result<Option<LeftReplica<C>>, GroupError> {
    let running = replicas.running(group);
    if let Some(running) = &running {
        replicas.stop(running).await;
    } else if !replicas.lock().has_failed(group) {
        return Err(GroupError::NoReplica { group });
    }
    if let Err(reason) = keep.await {
        if let Some(record) = running.map(|running| running.identity.record()) {
            replicas.run(group, record).await?;
        }
        return Err(GroupError::Refused { group, reason });
    }
    let members = running.map(|running| running.others()).unwrap_or_default();
    let Some(record) = forget_replica(replicas, group).await? else { return Ok(None) };
    Ok(Some(LeftReplica {
        group,
        group_id: record.named_group(),
        replica: Replica { node_id: replicas.parts.node_id, store_id: record.store_id },
        members,
        asked_at: replicas.parts.env.now(),
    }))
}

/// Removes the data of a stopped replica. Returns its former record, unless the store has lost it.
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
        // An earlier attempt to remove its data has failed.
        Some(record) => record,
        None => GroupRecord { store_id: StoreId(0), group_id: None, stage: GroupStage::Removed },
    };
    replicas.clear(group, ended).await?;
    tracing::warn!(group, "the replica was discarded");
    Ok(record.filter(|record| record.stage.has_replica()))
}
