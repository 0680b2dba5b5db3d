//! Starts a replica again after it has failed, without a restart of its node.

use std::sync::Arc;

use openraft_adapters::RaftTypeConfig;

use crate::error::GroupError;
use crate::lifecycle::replicas::Replicas;
use crate::running::status::failure;
use crate::table::Phase;

/// See [`MultiRaft::restart_failed`](crate::MultiRaft::restart_failed).
pub(crate) async fn restart_failed<C: RaftTypeConfig>(
    replicas: &Arc<Replicas<C>>,
    group: u64,
) -> Result<(), GroupError> {
    let owned = replicas.clone();
    let work = async move {
        match owned.running(group) {
            Some(running) => {
                if failure(running.raft.metrics().borrow().fatal.clone()).is_none() {
                    return Ok(());
                }
                owned.stop(&running).await;
                let record = running.identity.record();
                drop(running);
                owned.run(group, record).await.map(drop)
            }
            None => retry_start(&owned, group).await,
        }
    };
    replicas.run_change(group, Box::pin(work)).await
}

/// Starts a replica that could not start before, from its stored record.
async fn retry_start<C: RaftTypeConfig>(replicas: &Replicas<C>, group: u64) -> Result<(), GroupError> {
    let has_failed = matches!(replicas.lock().phase(group), Some(Phase::Failed { .. }));
    let mut records = replicas.parts.store.records().map_err(|error| GroupError::failed(group, error))?;
    match records.remove(&group) {
        Some(record) if has_failed && record.stage.has_replica() => {
            replicas.run(group, record).await.map(drop)
        }
        _ => Err(GroupError::NoReplica { group }),
    }
}
