//! The group records of a node with several groups. Group 0, which every node has, has no record.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use openraft_adapters::engine::StoreId;
use openraft_adapters::system::fs;
use openraft_adapters::{
    GroupRecord, GroupStore, IdentityStore, RaftLogStorage, RaftTypeConfig, SnapshotStore, StorageError,
};

use crate::db::format;
use crate::directory::id::generate_id;
use crate::states::StatePlace;
use crate::store::SledStore;

impl<C: RaftTypeConfig> SledStore<C> {
    /// The store id of this node's replica of `group`.
    ///
    /// # Errors
    /// If the group has no record, or the record cannot be read.
    pub fn store_id_of(&self, group: u64) -> Result<StoreId, StorageError> {
        if group == 0 {
            return Ok(self.identity().replica.store_id);
        }
        let shared = &self.handle.shared;
        let key = format::group(group);
        let failed = |cause: String| shared.read_failed(format!("the record of group {group}"), cause);
        let value = shared.db().get(&key).map_err(|error| failed(error.to_string()))?;
        let value = value.ok_or_else(|| failed("it does not exist".to_owned()))?;
        let record = format::unseal_value::<GroupRecord<C::Node>>(&key, &value);
        Ok(record.map_err(|corruption| failed(corruption.to_string()))?.store_id)
    }
}

#[async_trait]
impl<C: RaftTypeConfig> GroupStore<C> for SledStore<C> {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<C::Node>>, StorageError> {
        let shared = &self.handle.shared;
        let failed = |cause: String| shared.read_failed("the group records", cause);
        let mut records = BTreeMap::new();
        for item in shared.db().scan_prefix(format::group_prefix()) {
            let (key, value) = item.map_err(|e| failed(e.to_string()))?;
            let group = format::number(&key, 0).ok_or_else(|| failed("a key is too short".to_owned()))?;
            let record = format::unseal_value(&key, &value)
                .map_err(|corruption| failed(format!("group {group}: {corruption}")))?;
            records.insert(group, record);
        }
        Ok(records)
    }

    async fn record(&self, group: u64, record: Option<GroupRecord<C::Node>>) -> Result<(), StorageError> {
        let key = format::group(group);
        let value = record.map(|record| format::seal_value(&key, &record));
        self.handle.shared.queue.write(vec![(key, value)]).await
    }

    fn draw(&self) -> Result<u128, StorageError> {
        generate_id(self.dir()).map_err(|error| StorageError::new("generating a random id", &error))
    }

    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>> {
        SledStore::log(self, group)
    }

    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<C>> {
        Arc::new(SledStore::snapshots(self, group))
    }

    async fn clear(&self, group: u64) -> Result<(), StorageError> {
        self.handle.shared.check_writable()?;
        // The state goes first, because removing the log takes a write, which may need that space.
        let place = StatePlace::new(self.dir(), group);
        if fs::exists(&place.dir()) {
            let action = format!("removing {}", place.dir().display());
            self.handle
                .blocking(move |_| place.remove().map_err(|error| StorageError::new(action, &error)))
                .await?;
        }
        self.handle.logs.remove(group).await?;
        SledStore::snapshots(self, group).remove_all().await?;
        self.snapshots.forget_unused();
        Ok(())
    }

    async fn clear_state(&self, group: u64) -> Result<(), StorageError> {
        self.handle.shared.check_writable()?;
        let place = StatePlace::new(self.dir(), group);
        let action = format!("moving {} aside", place.dir().display());
        self.handle
            .blocking(move |_| place.set_all_aside().map_err(|error| StorageError::new(action, &error)))
            .await?;
        SledStore::snapshots(self, group).remove_all().await
    }

    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        self.groups()
    }

    fn is_set_back(&self) -> bool {
        SledStore::is_set_back(self)
    }

    fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.handle.logs.old_logs()
    }

    fn unfinished_write(&self) -> Option<u64> {
        self.handle.logs.unfinished_round()
    }
}
