//! `MemGroups`: the stores of all groups of one node in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;

use super::{MemDisk, MemSnapshots};
use crate::{GroupRecord, GroupStore, RaftLogStorage, RaftTypeConfig, SnapshotStore, StorageError};

/// The stores of all groups of one node. It is cheap to clone, and all clones share the same stores. They
/// outlive the node.
pub struct MemGroups<C: RaftTypeConfig>(Arc<Mutex<GroupStores<C>>>);

struct GroupStores<C: RaftTypeConfig> {
    /// The last id that was handed out.
    last_id: u128,
    /// A disk that stays empty. The disks of all groups share its flag that says whether the node was rolled
    /// back.
    rollback_flag: MemDisk<C>,
    records: BTreeMap<u64, GroupRecord<C::Node>>,
    stores: BTreeMap<u64, (MemDisk<C>, MemSnapshots<C>)>,
    old_logs: BTreeMap<u64, u64>,
}

impl<C: RaftTypeConfig> Clone for MemGroups<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C: RaftTypeConfig> Default for MemGroups<C> {
    fn default() -> Self {
        Self::new(0)
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemGroups<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemGroups").field(&self.lock().records).finish()
    }
}

impl<C: RaftTypeConfig> MemGroups<C> {
    /// Stores without any group. Give each node a different `seed`, which becomes the prefix of its replicas'
    /// ids.
    pub fn new(seed: u64) -> Self {
        let groups = GroupStores {
            last_id: u128::from(seed) << 64,
            rollback_flag: MemDisk::new(),
            records: BTreeMap::new(),
            stores: BTreeMap::new(),
            old_logs: BTreeMap::new(),
        };
        Self(Arc::new(Mutex::new(groups)))
    }

    /// The snapshots of a group, in the form that [`MemStateMachine::open`](super::MemStateMachine::open)
    /// takes.
    pub fn mem_snapshots(&self, group: u64) -> MemSnapshots<C> {
        self.stores_of(group).1
    }

    /// For tests: from now on, the log of `group` counts as [old](GroupStore::old_logs), with a size of `bytes`.
    pub fn mark_old(&self, group: u64, bytes: u64) {
        self.lock().old_logs.insert(group, bytes);
    }

    /// For tests: from now on, the stores count as [rolled back](GroupStore::is_set_back).
    pub fn set_back(&self) {
        self.lock().rollback_flag.set_back();
    }

    fn lock(&self) -> MutexGuard<'_, GroupStores<C>> {
        self.0.lock().expect("no code panics while it holds the groups")
    }

    fn stores_of(&self, group: u64) -> (MemDisk<C>, MemSnapshots<C>) {
        let GroupStores { rollback_flag, stores, .. } = &mut *self.lock();
        stores
            .entry(group)
            .or_insert_with(|| (rollback_flag.another_group(), MemSnapshots::default()))
            .clone()
    }
}

#[async_trait]
impl<C: RaftTypeConfig> GroupStore<C> for MemGroups<C> {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<C::Node>>, StorageError> {
        Ok(self.lock().records.clone())
    }

    async fn record(&self, group: u64, record: Option<GroupRecord<C::Node>>) -> Result<(), StorageError> {
        let records = &mut self.lock().records;
        match record {
            Some(record) => records.insert(group, record),
            None => records.remove(&group),
        };
        Ok(())
    }

    fn draw(&self) -> Result<u128, StorageError> {
        let mut groups = self.lock();
        groups.last_id += 1;
        Ok(groups.last_id)
    }

    fn log(&self, group: u64) -> Arc<dyn RaftLogStorage<C>> {
        self.stores_of(group).0.open()
    }

    fn snapshots(&self, group: u64) -> Arc<dyn SnapshotStore<C>> {
        Arc::new(self.mem_snapshots(group))
    }

    async fn clear(&self, group: u64) -> Result<(), StorageError> {
        self.lock().stores.remove(&group);
        Ok(())
    }

    fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.lock().old_logs.clone()
    }

    fn is_set_back(&self) -> bool {
        self.lock().rollback_flag.open().is_set_back()
    }

    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        let groups = self.lock();
        Ok(groups
            .stores
            .iter()
            .filter(|(_, (disk, _))| disk.log_bytes() > 0)
            .map(|(group, _)| *group)
            .collect())
    }
}
