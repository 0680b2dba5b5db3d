//! Drops a replica at an operator's order, without the consent of its group.

use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupStage, RaftLogStorage, RaftTypeConfig, SnapshotStore};
use openraft_engine::{Replica, StoreId};

use crate::farewell::Farewell;
use crate::multi::{Inner, OWN_GROUP};
use crate::{GroupError, MultiRaft};

impl<C: RaftTypeConfig> MultiRaft<C> {
    /// Drops this node's replica of a group in whatever state it is: running, stopped, or failed at its start. Unlike
    /// [`leave`](Self::leave), this needs no leader. For the group it is as if this node had lost its disk: **without this voter,
    /// it may have no majority.**
    ///
    /// The replica may be the last copy. So `keep` gets its log and its snapshots after it has stopped, and they are removed only
    /// if that succeeds. Returns what `keep` returns. The node then asks the group to remove the replica from its membership, for an
    /// hour at most or until it restarts. After that removal, the node may join again.
    ///
    /// # Errors
    /// [`GroupError::Refused`] with the error of `keep`: then the replica is started again. For the others, see [`GroupError`].
    ///
    /// # Cancellation
    /// If the future is dropped, the replica is dropped anyway.
    pub async fn discard<T, F>(
        &self,
        group: u64,
        keep: impl FnOnce(Arc<dyn RaftLogStorage<C>>, Arc<dyn SnapshotStore<C>>) -> F + Send + 'static,
    ) -> Result<T, GroupError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send,
    {
        if group == OWN_GROUP {
            return Err(GroupError::Reserved);
        }
        let inner = self.inner.clone();
        let work = async move {
            let running = inner.running(group);
            if let Some(running) = &running {
                inner.stop(running).await;
            } else if !inner.lock().failed.contains_key(&group) {
                return Err(GroupError::NoReplica { group });
            }
            let store = &inner.parts.store;
            let kept = keep(store.log(group), store.snapshots(group)).await;
            match (kept, running) {
                (Ok(kept), running) => {
                    let members = running.map(|running| running.others()).unwrap_or_default();
                    let farewell = inner.forget_replica(group).await?.map(|record| {
                        let replica = Replica { node_id: inner.parts.node_id, store_id: record.store_id };
                        Farewell::new(group, record.named_group(), replica, members, inner.parts.env.now())
                    });
                    Ok((kept, farewell))
                }
                (Err(reason), running) => {
                    if let Some(record) = running.map(|running| running.identity.record()) {
                        inner.run(group, record).await?;
                    }
                    Err(GroupError::Refused { group, reason })
                }
            }
        };
        let inner = self.inner.clone();
        let work = async move {
            let (kept, farewell) = work.await?;
            if let Some(farewell) = farewell {
                // After a shutdown, an operator removes the member.
                let _ = inner.changes.until_stopped(inner.ask_to_leave(farewell)).await;
            }
            Ok(kept)
        };
        self.inner.carry_out(group, work).await
    }
}

impl<C: RaftTypeConfig> Inner<C> {
    /// Removes the data of a replica that does not run. Returns the record that it had, if the store has not lost it.
    async fn forget_replica(&self, group: u64) -> Result<Option<GroupRecord<C::Node>>, GroupError> {
        let record =
            self.parts.store.records().map_err(|error| GroupError::failed(group, error))?.remove(&group);
        let ended = match record.clone() {
            Some(record) if record.stage.has_replica() => {
                GroupRecord { stage: GroupStage::Removed, ..record }
            }
            // Its data could not be removed before.
            Some(record) => record,
            None => GroupRecord { store_id: StoreId(0), group_id: None, stage: GroupStage::Removed },
        };
        self.clear(group, ended).await?;
        tracing::warn!(group, "the replica was discarded");
        Ok(record.filter(|record| record.stage.has_replica()))
    }
}
