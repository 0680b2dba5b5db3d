//! The snapshots of a group: the current one, and one that was received.
//!
//! A snapshot is removed once it is neither current nor waiting to be installed, and no source is reading it.
//! Files left by a crash are removed when the store is opened.
//!
//! - `stored`: one complete snapshot.
//! - `dir`, `file`: the names of the files, and their format.
//! - `io`: writes and reads them on blocking threads.
//! - `typed`: the public types, which only add the application's type parameter.

pub(crate) mod dir;
pub(crate) mod file;
mod io;
mod stored;
mod typed;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use dir as snapshot_dir;
use litemap::LiteMap;
use openraft_adapters::system::thread::SlowMutex;
use openraft_adapters::{
    DefaultIds, RaftTypeConfig, Snapshot, SnapshotMetaOf, SnapshotSink, SnapshotStore, StorageError,
};
use parking_lot::Mutex;

use crate::db::shared::SharedStore;
use crate::handle::Handle;
use dir::FoundGroup;
use io::{SnapshotOutput, Source};
use stored::StoredSnapshot;
pub use typed::{SledSnapshots, SnapshotWriter};

/// Where a snapshot comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// From this node's own state.
    Written,
    /// From another node.
    Received,
}

struct SnapshotsState<C: RaftTypeConfig> {
    current: Option<Arc<StoredSnapshot<C>>>,
    /// A snapshot that was received completely, but is not installed yet.
    received: Option<Arc<StoredSnapshot<C>>>,
    next_number: u64,
    /// Snapshots with lower numbers were started before the last `remove_all`, and must not be kept. A writer's
    /// thread may still finish after its state machine has stopped.
    removed_below: u64,
    /// Whether the group had only snapshots with a corrupt manifest when the store was opened.
    found_lost: bool,
}

impl<C: RaftTypeConfig> SnapshotsState<C> {
    fn check_not_removed(&self, stored: &StoredSnapshot<C>) -> Result<(), StorageError> {
        if stored.number() >= self.removed_below {
            return Ok(());
        }
        let action = format!("keeping snapshot {:?}", stored.meta().name());
        Err(StorageError::message(action, "all of its group's snapshots were removed after it was started"))
    }
}

struct Group<C: RaftTypeConfig> {
    state: Mutex<SnapshotsState<C>>,
    /// Held while the current snapshot is replaced, which includes disk I/O.
    replacing: SlowMutex<()>,
}

impl<C: RaftTypeConfig> Group<C> {
    fn new(current: Option<Arc<StoredSnapshot<C>>>, next_number: u64, found_lost: bool) -> Arc<Self> {
        let state = SnapshotsState { current, received: None, next_number, removed_below: 0, found_lost };
        Arc::new(Self { state: Mutex::new(state), replacing: SlowMutex::new(()) })
    }
}

/// The snapshots of all groups.
pub(crate) struct SnapshotRegistry<C: RaftTypeConfig>(Mutex<Groups<C>>);

struct Groups<C: RaftTypeConfig> {
    known: LiteMap<u64, Arc<Group<C>>>,
    /// The first snapshot number for a group that is not in `known`. It is above every number that a forgotten
    /// group has used, because such a snapshot may still have a reader, and removes its file when that finishes.
    first_number: u64,
}

impl<C: RaftTypeConfig> SnapshotRegistry<C> {
    pub(crate) fn new(handle: &Arc<Handle<C>>, found: LiteMap<u64, FoundGroup<C>>) -> Self {
        let mut groups = LiteMap::with_capacity(found.len());
        for (group, FoundGroup { current, number }) in found {
            let current = current.map(|file| StoredSnapshot::new_current(handle.clone(), file));
            let is_lost = current.is_none();
            groups.insert(group, Group::new(current, number + 1, is_lost));
        }
        Self(Mutex::new(Groups { known: groups, first_number: 1 }))
    }

    #[inline(never)]
    pub(crate) fn group(&self, handle: &Arc<Handle<C>>, group: u64) -> GroupSnapshots<C> {
        let Groups { known, first_number } = &mut *self.0.lock();
        let inner = known.entry(group).or_insert_with(|| Group::new(None, *first_number, false)).clone();
        GroupSnapshots { handle: handle.clone(), group, inner }
    }

    /// Forgets the groups that have no snapshot, have not lost one, and have no live [`GroupSnapshots`].
    pub(crate) fn forget_unused(&self) {
        let Groups { known, first_number } = &mut *self.0.lock();
        known.retain(|_, group| {
            if Arc::strong_count(group) > 1 {
                return true;
            }
            let state = group.state.lock();
            *first_number = state.next_number.max(*first_number);
            state.current.is_some() || state.received.is_some() || state.found_lost
        });
    }

    /// The groups that have a current snapshot, in ascending order.
    pub(crate) fn groups(&self) -> Vec<u64> {
        let groups = &self.0.lock().known;
        groups.iter().filter(|(_, group)| group.state.lock().current.is_some()).map(|(id, _)| *id).collect()
    }
}

/// The implementation of [`SledSnapshots`], which documents the methods.
pub(crate) struct GroupSnapshots<C: RaftTypeConfig> {
    handle: Arc<Handle<C>>,
    group: u64,
    inner: Arc<Group<C>>,
}

impl<C: RaftTypeConfig> Clone for GroupSnapshots<C> {
    fn clone(&self) -> Self {
        Self { handle: self.handle.clone(), group: self.group, inner: self.inner.clone() }
    }
}

openraft_adapters::precompile!(
    SnapshotRegistry::<DefaultIds>::group,
    GroupSnapshots::<DefaultIds>::as_store,
    GroupSnapshots::<DefaultIds>::remove_all,
);

impl<C: RaftTypeConfig> GroupSnapshots<C> {
    /// Applications that call through this reuse the precompiled code.
    #[inline(never)]
    fn as_store(&self) -> &dyn SnapshotStore<C> {
        self
    }

    fn current(&self) -> Option<Snapshot<C>> {
        self.inner.state.lock().current.clone().map(|stored| self.snapshot_of(stored))
    }

    fn is_lost(&self) -> bool {
        let state = self.inner.state.lock();
        state.found_lost && state.current.is_none()
    }

    fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>> {
        let received = self.inner.state.lock().received.clone();
        received.filter(|stored| stored.meta() == meta).map(|stored| self.snapshot_of(stored))
    }

    fn snapshot_of(&self, stored: Arc<StoredSnapshot<C>>) -> Snapshot<C> {
        Snapshot { meta: stored.meta().clone(), source: Box::new(Source::new(self.group, stored)) }
    }

    fn writer(&self, meta: SnapshotMetaOf<C>) -> Writer<C> {
        Writer::new(self.clone(), self.output(meta))
    }

    fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        Box::new(Sink::new(self.clone(), self.output(meta.clone())))
    }

    fn output(&self, meta: SnapshotMetaOf<C>) -> SnapshotOutput<C> {
        let number = {
            let mut state = self.inner.state.lock();
            state.next_number += 1;
            state.next_number - 1
        };
        let path = snapshot_dir::path(&self.handle.shared.dir, self.group, number);
        SnapshotOutput::new(self.handle.clone(), path, meta)
    }

    async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let this = self.clone();
        let meta = meta.clone();
        self.replace(move |shared| this.install_blocking(shared, &meta)).await
    }

    fn install_blocking(&self, shared: &SharedStore, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        let mut state = self.inner.state.lock();
        let is_current = state.current.as_ref().is_some_and(|current| current.meta() == meta);
        let received = state.received.take_if(|stored| stored.meta() == meta);
        drop(state);
        let reason = match received {
            None if is_current => return Ok(()),
            None => "it has not been received since the store was opened",
            Some(received) => {
                if self.make_current(shared, received, Origin::Received)? {
                    return Ok(());
                }
                "the current snapshot is newer"
            }
        };
        let action = format!("installing snapshot {:?} of group {}", meta.name(), self.group);
        Err(StorageError::message(action, reason))
    }

    /// Makes a snapshot of this node's own state the current one, unless the current one covers more.
    pub(crate) async fn keep_written(&self, stored: Arc<StoredSnapshot<C>>) -> Result<(), StorageError> {
        let this = self.clone();
        self.replace(move |shared| this.make_current(shared, stored, Origin::Written).map(drop)).await
    }

    /// Keeps a received snapshot until it is installed. It replaces one that was received before.
    pub(crate) fn keep_received(&self, stored: Arc<StoredSnapshot<C>>) -> Result<(), StorageError> {
        let mut state = self.inner.state.lock();
        state.check_not_removed(&stored)?;
        let old = state.received.replace(stored);
        drop(state);
        drop(old);
        Ok(())
    }

    #[inline(never)]
    fn remove_all(&self) -> Pin<Box<dyn Future<Output = Result<(), StorageError>> + Send + '_>> {
        let this = self.clone();
        Box::pin(self.replace(move |shared| {
            let old = {
                let mut state = this.inner.state.lock();
                state.found_lost = false;
                state.removed_below = state.next_number;
                (state.current.take(), state.received.take())
            };
            snapshot_dir::remove_group(&*shared.disk, &shared.dir, this.group)
                .map_err(|error| failed(shared, "removing", &error))?;
            drop(old);
            Ok(())
        }))
    }

    /// Runs `step` on a blocking thread. Only one such step runs at a time for each group.
    async fn replace(
        &self,
        step: impl FnOnce(&SharedStore) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), StorageError> {
        let inner = self.inner.clone();
        self.handle
            .blocking(move |shared| {
                shared.check_writable()?;
                let _replacing = inner.replacing.lock();
                step(shared)
            })
            .await
    }

    /// Makes a complete snapshot the current one. If the current one covers more, changes nothing and returns
    /// `false`, unless the new one was received and the current one cannot be read.
    fn make_current(
        &self,
        shared: &SharedStore,
        stored: Arc<StoredSnapshot<C>>,
        origin: Origin,
    ) -> Result<bool, StorageError> {
        let state = &self.inner.state;
        state.lock().check_not_removed(&stored)?;
        let stays = state.lock().current.as_ref().is_some_and(|current| {
            let is_useless = origin == Origin::Received && current.unreadable.load(Ordering::Acquire);
            current.meta().last_log_id > stored.meta().last_log_id && !is_useless
        });
        if stays {
            return Ok(false);
        }
        stored.file.install().map_err(|error| failed(shared, "installing", &error))?;
        stored.current.store(true, Ordering::Release);
        let old = state.lock().current.replace(stored);
        if let Some(old) = old {
            old.current.store(false, Ordering::Release);
        }
        Ok(true)
    }
}

fn failed(shared: &SharedStore, action: &str, error: &std::io::Error) -> StorageError {
    StorageError::new(format!("{action} a snapshot in {}", shared.dir.display()), error)
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotStore<C> for GroupSnapshots<C> {
    fn current(&self) -> Option<Snapshot<C>> {
        GroupSnapshots::current(self)
    }

    fn writer(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        Box::new(GroupSnapshots::writer(self, meta.clone()))
    }

    fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        GroupSnapshots::sink(self, meta)
    }

    fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>> {
        GroupSnapshots::received(self, meta)
    }

    async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        GroupSnapshots::install(self, meta).await
    }
}

/// Writes a snapshot of this node's own state.
struct Writer<C: RaftTypeConfig> {
    snapshots: GroupSnapshots<C>,
    output: SnapshotOutput<C>,
}

impl<C: RaftTypeConfig> Writer<C> {
    fn new(snapshots: GroupSnapshots<C>, output: SnapshotOutput<C>) -> Self {
        Self { snapshots, output }
    }

    async fn finish(self) -> Result<(), StorageError> {
        let stored = self.output.finish().await?;
        self.snapshots.keep_written(stored).await
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSink for Writer<C> {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        self.output.write_at("writing", offset, chunk).await
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        Writer::finish(*self).await
    }

    async fn abort(self: Box<Self>) {
        // `SnapshotOutput` removes its file when it is dropped.
    }
}

/// Receives a snapshot from another node.
pub(crate) struct Sink<C: RaftTypeConfig> {
    snapshots: GroupSnapshots<C>,
    output: SnapshotOutput<C>,
}

impl<C: RaftTypeConfig> Sink<C> {
    pub(crate) fn new(snapshots: GroupSnapshots<C>, output: SnapshotOutput<C>) -> Self {
        Self { snapshots, output }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSink for Sink<C> {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        self.output.write_at("receiving", offset, chunk).await
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        let stored = self.output.finish().await?;
        self.snapshots.keep_received(stored)
    }

    async fn abort(self: Box<Self>) {
        // `SnapshotOutput` removes its file when it is dropped.
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::GroupStore;

    use super::*;
    use crate::{SledOptions, SledStore};

    openraft_adapters::declare_raft_types!(T: D = Vec<u8>);

    #[tokio::test]
    async fn a_group_that_was_cleared_is_forgotten_and_the_numbers_of_its_files_are_not_used_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::<T>::open(dir.path(), SledOptions::new(1, "test")).unwrap();
        let known = || store.snapshots.0.lock().known.keys().copied().collect::<Vec<_>>();
        let next_number = |group| store.snapshots(group).0.inner.state.lock().next_number;
        let meta = SnapshotMetaOf::<T> {
            last_log_id: None,
            membership: Default::default(),
            snapshot_id: "a".to_owned(),
        };
        for group in [7, 8] {
            store.snapshots(group).write(meta.clone(), "state".into()).await.unwrap();
        }
        let (unused, in_use) = (next_number(7), store.snapshots(9));
        store.clear(7).await.unwrap();
        store.clear(9).await.unwrap();
        assert_eq!(known(), [8, 9]);
        drop(in_use);
        store.clear(8).await.unwrap();
        assert!(known().is_empty());
        assert!(next_number(7) >= unused);
    }

    #[tokio::test]
    async fn a_snapshot_that_is_finished_after_its_group_was_cleared_is_not_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::<T>::open(dir.path(), SledOptions::new(1, "test")).unwrap();
        let meta = SnapshotMetaOf::<T>::default();
        let (writer, sink) = (store.snapshots(7).writer(meta.clone()), store.snapshots(7).sink(&meta));
        store.clear(7).await.unwrap();
        assert!(writer.finish().await.is_err() && sink.finish().await.is_err());
        assert!(store.snapshots(7).current().is_none() && store.snapshots(7).received(&meta).is_none());
        store.snapshots(7).write(meta, "of the next replica".into()).await.unwrap();
    }
}
