//! `MemSnapshots`: the snapshots of one node in memory. They survive a simulated restart.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;

use crate::{
    LogIdOf, RaftTypeConfig, Snapshot, SnapshotMetaOf, SnapshotSink, SnapshotSource, SnapshotStore,
    StorageError, StoredMembershipOf,
};

/// The current snapshot of one node, and one that was received but is not installed yet. It is cheap to
/// clone, and all clones contain the same snapshots.
pub struct MemSnapshots<C: RaftTypeConfig> {
    stored: Arc<Mutex<StoredSnapshots<C>>>,
}

struct StoredSnapshots<C: RaftTypeConfig> {
    current: Option<Arc<MemSnapshot<C>>>,
    /// A received snapshot whose sink has finished. It waits to be installed.
    received: Option<MemSnapshot<C>>,
    /// The number of snapshots that were built here. Their ids contain it.
    built: u64,
}

/// A snapshot with its content.
pub(super) struct MemSnapshot<C: RaftTypeConfig> {
    pub(super) meta: SnapshotMetaOf<C>,
    content: Bytes,
    is_corrupt: bool,
}

impl<C: RaftTypeConfig> MemSnapshot<C> {
    fn new(meta: SnapshotMetaOf<C>, content: impl Into<Bytes>) -> Self {
        Self { meta, content: content.into(), is_corrupt: false }
    }

    pub(super) fn to_snapshot(&self) -> Snapshot<C> {
        let corrupt_id = if self.is_corrupt { Some(self.meta.snapshot_id.clone()) } else { None };
        let source = MemSource { content: self.content.clone(), corrupt_id };
        Snapshot { meta: self.meta.clone(), source: Box::new(source) }
    }

    pub(super) fn content(&self) -> Result<&Bytes, StorageError> {
        if self.is_corrupt { Err(corruption_error(self.meta.name())) } else { Ok(&self.content) }
    }
}

impl<C: RaftTypeConfig> Clone for MemSnapshots<C> {
    fn clone(&self) -> Self {
        Self { stored: self.stored.clone() }
    }
}

impl<C: RaftTypeConfig> Default for MemSnapshots<C> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C: RaftTypeConfig> fmt::Debug for MemSnapshots<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemSnapshots").field("current", &self.current_meta()).finish()
    }
}

impl<C: RaftTypeConfig> MemSnapshots<C> {
    /// An empty set of snapshots.
    pub fn new() -> Self {
        Self { stored: Arc::new(Mutex::new(StoredSnapshots { current: None, received: None, built: 0 })) }
    }

    /// Corrupts the content of the current snapshot, so that reading it fails. Returns whether there was one.
    pub fn rot(&self) -> bool {
        let mut stored = self.lock();
        let Some(current) = &stored.current else { return false };
        let corrupt =
            MemSnapshot { meta: current.meta.clone(), content: current.content.clone(), is_corrupt: true };
        stored.current = Some(Arc::new(corrupt));
        true
    }

    /// The metadata of the current snapshot, if there is one.
    pub fn current_meta(&self) -> Option<SnapshotMetaOf<C>> {
        self.lock().current.as_ref().map(|current| current.meta.clone())
    }

    fn lock(&self) -> MutexGuard<'_, StoredSnapshots<C>> {
        self.stored.lock().expect("no code panics while it holds the snapshots")
    }

    pub(super) fn current(&self) -> Option<Arc<MemSnapshot<C>>> {
        self.lock().current.clone()
    }

    /// Stores a snapshot that was built here. If a snapshot that covers more was installed meanwhile, that
    /// one stays the current one.
    pub(super) fn built(
        &self,
        last_log_id: Option<LogIdOf<C>>,
        membership: StoredMembershipOf<C>,
        content: Vec<u8>,
    ) -> SnapshotMetaOf<C> {
        let mut stored = self.lock();
        stored.built += 1;
        let place = last_log_id.map_or_else(|| "empty".to_owned(), |id| id.to_string());
        let snapshot_id = format!("{place}-{}", stored.built);
        let meta = SnapshotMetaOf::<C> { last_log_id, membership, snapshot_id };
        stored.keep_built(MemSnapshot::new(meta.clone(), content));
        meta
    }

    /// The content that was received for `meta`.
    pub(super) fn received(&self, meta: &SnapshotMetaOf<C>) -> Result<Bytes, StorageError> {
        match &self.lock().received {
            Some(received) if received.meta == *meta => Ok(received.content.clone()),
            _ => Err(StorageError::message(
                format!("installing snapshot {}", meta.name()),
                "it was not received completely",
            )),
        }
    }

    /// Makes the received `content` the current snapshot.
    pub(super) fn install(&self, meta: &SnapshotMetaOf<C>, content: Bytes) {
        let mut stored = self.lock();
        stored.received = None;
        stored.current = Some(Arc::new(MemSnapshot::new(meta.clone(), content)));
    }
}

impl<C: RaftTypeConfig> StoredSnapshots<C> {
    fn keep_built(&mut self, built: MemSnapshot<C>) {
        if self.current.as_ref().is_none_or(|current| current.meta.last_log_id <= built.meta.last_log_id) {
            self.current = Some(Arc::new(built));
        }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotStore<C> for MemSnapshots<C> {
    fn current(&self) -> Option<Snapshot<C>> {
        self.lock().current.as_ref().map(|current| current.to_snapshot())
    }

    fn writer(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        Box::new(MemSink { built_here: true, ..MemSink::new(meta.clone(), self.clone()) })
    }

    fn sink(&self, meta: &SnapshotMetaOf<C>) -> Box<dyn SnapshotSink> {
        Box::new(MemSink::new(meta.clone(), self.clone()))
    }

    fn received(&self, meta: &SnapshotMetaOf<C>) -> Option<Snapshot<C>> {
        self.lock().received.as_ref().filter(|received| received.meta == *meta).map(MemSnapshot::to_snapshot)
    }

    async fn install(&self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        match MemSnapshots::received(self, meta) {
            Ok(content) => MemSnapshots::install(self, meta, content),
            Err(_) if self.current_meta().as_ref() == Some(meta) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn corruption_error(id: &str) -> StorageError {
    StorageError::message(
        format!("reading in-memory snapshot {id}"),
        "the content does not match its checksum",
    )
}

struct MemSource {
    content: Bytes,
    /// The id of the snapshot, if it is corrupt.
    corrupt_id: Option<String>,
}

#[async_trait]
impl SnapshotSource for MemSource {
    fn len(&self) -> u64 {
        self.content.len() as u64
    }

    async fn read_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, StorageError> {
        if let Some(id) = &self.corrupt_id {
            return Err(corruption_error(id));
        }
        let end = self.content.len();
        let from = usize::try_from(offset).map_or(end, |offset| offset.min(end));
        let to = from.saturating_add(max_bytes).min(end);
        Ok(self.content.slice(from..to))
    }
}

/// Receives the content of a snapshot for a [`MemSnapshots`].
pub(super) struct MemSink<C: RaftTypeConfig> {
    meta: SnapshotMetaOf<C>,
    content: Vec<u8>,
    snapshots: MemSnapshots<C>,
    /// Whether it is a snapshot of this node's own state, and not one from another node.
    built_here: bool,
}

impl<C: RaftTypeConfig> MemSink<C> {
    pub(super) fn new(meta: SnapshotMetaOf<C>, snapshots: MemSnapshots<C>) -> Self {
        Self { meta, content: Vec::new(), snapshots, built_here: false }
    }
}

#[async_trait]
impl<C: RaftTypeConfig> SnapshotSink for MemSink<C> {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        if offset != self.content.len() as u64 {
            return Err(StorageError::message(
                format!("receiving snapshot {}", self.meta.name()),
                format!("a chunk for offset {offset} came after {} bytes", self.content.len()),
            ));
        }
        self.content.extend_from_slice(&chunk);
        Ok(())
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        let snapshot = MemSnapshot::new(self.meta, self.content);
        let mut stored = self.snapshots.lock();
        if self.built_here {
            stored.keep_built(snapshot);
        } else {
            stored.received = Some(snapshot);
        }
        Ok(())
    }

    async fn abort(self: Box<Self>) {}
}
