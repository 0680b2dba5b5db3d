//! `AnyStore` and `AnyLog`: the store of all groups, and the open log of one.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use openraft_adapters::{
    GroupRecord, GroupStore, IdsOf, IoFlushed, LogIdOf, LogState, RaftLogStorage, RaftTypeConfig, ReplicaOf,
    SavedVoteOf, StorageError,
};

use super::reading::{Base, ReplicaCheck, read_stored};

/// A type-erased [`GroupStore`]. See its methods of the same names.
pub(crate) trait AnyStore<C: RaftTypeConfig>: Send + Sync {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<C::Node>>, StorageError>;
    fn record(&self, group: u64, record: Option<GroupRecord<C::Node>>) -> Write<'_>;
    fn draw(&self) -> Result<u128, StorageError>;
    fn log(&self, group: u64) -> Box<dyn AnyLog<C>>;
    fn has_snapshot(&self, group: u64) -> bool;
    fn clear(&self, group: u64) -> Write<'_>;
    fn clear_state(&self, group: u64) -> Write<'_>;
    fn old_logs(&self) -> BTreeMap<u64, u64>;
    fn unfinished_write(&self) -> Option<u64>;
    fn logged_groups(&self) -> Result<Vec<u64>, StorageError>;
    fn is_set_back(&self) -> bool;
}

type Write<'a> = BoxFuture<'a, Result<(), StorageError>>;

pub(super) struct TypedStore<C: RaftTypeConfig>(pub(super) Arc<dyn GroupStore<C>>);

impl<C: RaftTypeConfig> AnyStore<IdsOf<C>> for TypedStore<C> {
    fn records(&self) -> Result<BTreeMap<u64, GroupRecord<C::Node>>, StorageError> {
        self.0.records()
    }

    fn record(&self, group: u64, record: Option<GroupRecord<C::Node>>) -> Write<'_> {
        self.0.record(group, record)
    }

    fn draw(&self) -> Result<u128, StorageError> {
        self.0.draw()
    }

    fn log(&self, group: u64) -> Box<dyn AnyLog<IdsOf<C>>> {
        Box::new(TypedLog { log: self.0.log(group), store: self.0.clone(), group })
    }

    fn has_snapshot(&self, group: u64) -> bool {
        self.0.snapshots(group).current().is_some()
    }

    fn clear(&self, group: u64) -> Write<'_> {
        self.0.clear(group)
    }

    fn clear_state(&self, group: u64) -> Write<'_> {
        self.0.clear_state(group)
    }

    fn old_logs(&self) -> BTreeMap<u64, u64> {
        self.0.old_logs()
    }

    fn unfinished_write(&self) -> Option<u64> {
        self.0.unfinished_write()
    }

    fn logged_groups(&self) -> Result<Vec<u64>, StorageError> {
        self.0.logged_groups()
    }

    fn is_set_back(&self) -> bool {
        self.0.is_set_back()
    }
}

/// A type-erased [`RaftLogStorage`]. See its methods of the same names.
#[async_trait]
pub(crate) trait AnyLog<C: RaftTypeConfig>: Any + Send + Sync {
    async fn log_state(&self) -> Result<LogState<C>, StorageError>;
    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed);
    fn truncate(&self, since: u64, flushed: IoFlushed);
    fn has_corrupt_entries(&self) -> bool;

    /// [`read_stored`], with this log and the snapshots of its group.
    async fn read_stored(
        &self,
        me: ReplicaOf<C>,
        base: Base<LogIdOf<C>>,
    ) -> Result<ReplicaCheck<LogIdOf<C>>, StorageError>;
}

impl<C: RaftTypeConfig> dyn AnyLog<C> {
    /// The log with the types `T`, with which it was opened.
    pub(crate) fn typed<T: RaftTypeConfig>(&self) -> Arc<dyn RaftLogStorage<T>> {
        let typed = (self as &dyn Any).downcast_ref::<TypedLog<T>>();
        typed.expect("all logs of a node have the same types").log.clone()
    }
}

pub(super) struct TypedLog<C: RaftTypeConfig> {
    pub(super) log: Arc<dyn RaftLogStorage<C>>,
    pub(super) store: Arc<dyn GroupStore<C>>,
    pub(super) group: u64,
}

#[async_trait]
impl<C: RaftTypeConfig> AnyLog<IdsOf<C>> for TypedLog<C> {
    async fn log_state(&self) -> Result<LogState<IdsOf<C>>, StorageError> {
        Ok(self.log.log_state().await?.cast())
    }

    fn save_vote(&self, vote: SavedVoteOf<C>, flushed: IoFlushed) {
        self.log.save_vote(vote, flushed);
    }

    fn truncate(&self, since: u64, flushed: IoFlushed) {
        self.log.truncate(since, flushed);
    }

    fn has_corrupt_entries(&self) -> bool {
        !self.log.damaged().is_empty()
    }

    async fn read_stored(
        &self,
        me: ReplicaOf<C>,
        base: Base<LogIdOf<C>>,
    ) -> Result<ReplicaCheck<LogIdOf<C>>, StorageError> {
        read_stored(&*self.log, &*self.store.snapshots(self.group), me, base).await
    }
}
