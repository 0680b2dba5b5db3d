//! Creates, starts, stops and removes replicas, and keeps their records in step with their data.
//!
//! A record is written before the data that it describes, and says that the data must go before that is removed. So after a crash
//! the record tells a start what to do. Data without a record means that the store has lost the record: it is never touched.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft_adapters::{GroupRecord, GroupStage, LogIdOf, RaftTypeConfig, StorageError};
use openraft_engine::{ClusterId, StoreId};

use crate::GroupError;
use crate::farewell::Farewell;
use crate::multi::{Inner, OWN_GROUP, for_each};
use crate::replica::{Running, Start};

const NO_RECORD: &str = "this node has a log of the group and no record of it, so its store is damaged. The log is kept. If other \
                         nodes have the group, give this one a new store with `raftctl member replace`";

impl<C: RaftTypeConfig> Inner<C> {
    /// Starts a replica of a group that exists, and remembers it, or the reason why it did not start.
    pub(crate) async fn run(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        self.run_as(group, record, Start::Existing).await
    }

    async fn run_as(
        &self,
        group: u64,
        record: GroupRecord<C::Node>,
        start: Start,
    ) -> Result<Arc<Running<C>>, GroupError> {
        if self.changes.are_stopped() {
            return Err(GroupError::Stopped);
        }
        let started = self.start_replica(group, record, start).await;
        match &started {
            Ok(running) => {
                let mut groups = self.lock();
                groups.failed.remove(&group);
                groups.restoring.remove(&group);
                groups.running.insert(group, running.clone());
                groups.starts_and_stops += 1;
            }
            Err(error) => {
                self.parts.mailboxes.close(group);
                match error {
                    GroupError::Failed { reason, .. } => self.note_failure(group, reason),
                    other => self.note_failure(group, other),
                };
            }
        }
        started
    }

    /// Creates a replica with an empty log. With the stage `Led`, it is the first member of a new group.
    pub(crate) async fn create(
        &self,
        group: u64,
        group_id: Option<ClusterId>,
        stage: GroupStage<C::Node>,
    ) -> Result<Arc<Running<C>>, GroupError> {
        if let Some(running) = self.lock().running.get(&group) {
            return Ok(running.clone());
        }
        let failed = |error: StorageError| GroupError::failed(group, error);
        self.clear_leftover(group).await?;
        if self.has_data(group).await.map_err(failed)? {
            return Err(self.note_failure(group, NO_RECORD));
        }
        self.may_change(group)?;
        let store = &self.parts.store;
        let start = if stage == GroupStage::Led { Start::Founding } else { Start::Existing };
        let record = GroupRecord { store_id: StoreId(store.draw().map_err(failed)?), group_id, stage };
        store.record(group, Some(record.clone())).await.map_err(failed)?;
        {
            let mut groups = self.lock();
            groups.former.remove(&group);
            groups.destroyed.remove(&group);
        }
        self.run_as(group, record, start).await
    }

    /// Whether the store has entries or a snapshot of a group of which no replica runs.
    async fn has_data(&self, group: u64) -> Result<bool, StorageError> {
        let (log, snapshots) = (self.parts.store.log(group), self.parts.store.snapshots(group));
        Ok(log.log_state().await?.last_log_id.is_some() || snapshots.current().is_some())
    }

    /// Stops a replica. When this returns, it acknowledges nothing more.
    pub(crate) async fn stop(&self, running: &Running<C>) {
        running.ask_no_more();
        if let Err(fatal) = running.raft.shutdown().await {
            tracing::debug!(group = running.group, %fatal, "the replica had stopped already");
        }
        self.parts.mailboxes.close(running.group);
        let mut groups = self.lock();
        groups.running.remove(&running.group);
        groups.starts_and_stops += 1;
    }

    /// Like [`remove`](Self::remove), but if the group has admitted the replica after the entry `admitted`, starts it again and
    /// returns it. One of its requests to join may have arrived late. Then it may have a vote, which the group needs.
    pub(crate) async fn remove_unless_admitted(
        &self,
        running: &Running<C>,
        stage: GroupStage<C::Node>,
        admitted: Option<LogIdOf<C>>,
    ) -> Result<Option<Arc<Running<C>>>, GroupError> {
        self.stop(running).await;
        if running.admitted() > admitted && stage == GroupStage::Removed {
            return self.run(running.group, running.identity.record()).await.map(Some);
        }
        self.remove(running, stage).await.map(|()| None)
    }

    /// Stops a replica and removes its data. `stage` says why.
    pub(crate) async fn remove(
        &self,
        running: &Running<C>,
        stage: GroupStage<C::Node>,
    ) -> Result<(), GroupError> {
        self.stop(running).await;
        let mut record = running.identity.record();
        if stage == GroupStage::Removed {
            self.lock().left.extend(Farewell::of(running));
        } else {
            record.group_id = running.group_id();
        }
        self.clear(running.group, GroupRecord { stage, ..record }).await
    }

    /// Removes the data of a replica that was stopped. The stage in `record` says why.
    pub(crate) async fn clear(&self, group: u64, record: GroupRecord<C::Node>) -> Result<(), GroupError> {
        // The store may have been set back since the change began.
        self.may_change(group).inspect_err(|error| drop(self.note_failure(group, error)))?;
        self.lock().restoring.remove(&group);
        self.lock().leftovers.remove(&group);
        // A crash may come at any time. With this record, the next start removes what is left.
        match self.parts.store.record(group, Some(record.clone())).await {
            Ok(()) => self.clear_recorded(group, record).await,
            Err(error) => Err(self.note_failure(group, error)),
        }
    }

    /// Like [`clear`](Self::clear), for a record that the store has already.
    async fn clear_recorded(&self, group: u64, record: GroupRecord<C::Node>) -> Result<(), GroupError> {
        let store = &self.parts.store;
        let mut cleared = store.clear(group).await;
        if !self.remember(group, record) && cleared.is_ok() {
            cleared = store.record(group, None).await;
        }
        cleared.map_err(|error| self.note_failure(group, error))
    }

    /// Remembers that the group was destroyed, or that this node has left it. Returns whether the record must stay for this: a
    /// replica that was never admitted leaves no trace.
    fn remember(&self, group: u64, record: GroupRecord<C::Node>) -> bool {
        let mut groups = self.lock();
        groups.failed.remove(&group);
        match (&record.stage, record.group_id) {
            (GroupStage::Destroyed { .. }, _) => {
                groups.former.remove(&group);
                groups.destroyed.insert(group, record);
            }
            (_, Some(group_id)) => drop(groups.former.insert(group, group_id)),
            (_, None) => return false,
        }
        true
    }

    /// Lists the replica as failed.
    fn note_failure(&self, group: u64, cause: impl ToString) -> GroupError {
        let reason = cause.to_string();
        tracing::error!(group, reason, "a replica has failed; the other replicas are not affected");
        self.lock().failed.insert(group, reason.clone());
        GroupError::Failed { group, reason }
    }

    /// What a start does with the `records` of the store, and with the groups of which it has a log.
    pub(crate) async fn restart_all(
        &self,
        records: BTreeMap<u64, GroupRecord<C::Node>>,
        mut logged: Vec<u64>,
    ) {
        logged.retain(|group| *group != OWN_GROUP && !records.contains_key(group));
        for group in logged {
            // A log that cannot be read may have entries.
            if self.has_data(group).await.unwrap_or(true) {
                self.note_failure(group, NO_RECORD);
            }
        }
        for_each(records, |(group, record)| self.restart(group, record)).await;
    }

    /// Writes no record, because the node must start on a full disk too.
    async fn restart(&self, group: u64, mut record: GroupRecord<C::Node>) {
        match record.stage {
            // The store may have lost the later record that the node has left the group.
            _ if record.stage.has_replica()
                && self.parts.store.is_set_back()
                && !self.has_data(group).await.unwrap_or(true) =>
            {
                return tracing::warn!(
                    group,
                    "the store was set back, and has a record of this group but no data"
                );
            }
            GroupStage::Led if !self.has_data(group).await.unwrap_or(true) => {
                tracing::warn!(group, "the node ended while it created this group: `lead` creates it anew");
                (record.group_id, record.stage) = (None, GroupStage::Removed);
            }
            // An error is logged, and stays in the list of groups.
            _ if record.stage.has_replica() => return drop(self.run(group, record).await),
            _ => {}
        }
        self.remember(group, record.clone());
        self.lock().leftovers.insert(group, record);
    }

    /// Removes what a crash may have left of replicas that were being removed.
    pub(crate) async fn clear_leftovers(self: &Arc<Self>) {
        let groups: Vec<u64> = self.lock().leftovers.keys().copied().collect();
        for_each(groups, |group| async move {
            let inner = self.clone();
            // A failure stays in the list of groups. If the group is busy, the next round does this.
            let _ = self.carry_out(group, async move { inner.clear_leftover(group).await }).await;
        })
        .await;
    }

    async fn clear_leftover(&self, group: u64) -> Result<(), GroupError> {
        let Some(record) = self.lock().leftovers.remove(&group) else { return Ok(()) };
        self.clear_recorded(group, record).await
    }
}
