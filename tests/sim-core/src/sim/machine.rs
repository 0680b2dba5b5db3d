//! Wraps the application's state machine. It reports what is applied, is slow now and then, and writes
//! snapshots to a disk that may be full.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft_adapters::simulation::{Chance, sleep};
use openraft_adapters::{
    EntryPayload, EntryRange, LogIdOf, RaftStateMachine, RaftTypeConfig, SessionResult, Snapshot,
    SnapshotAccess, SnapshotBuilder, SnapshotMetaOf, SnapshotSink, StorageError, StoredMembershipOf,
};
use openraft_engine::{BasicNode, LogIdOptionExt, Replica};

use super::coverage::Reached;
use super::disk::{SimDisk, hash_of};
use super::observer::Observer;
use super::trace::Event;

/// What the wrapper needs to report and to slow down.
struct Watch<C: RaftTypeConfig> {
    replica: Replica<u64>,
    observer: Observer,
    chance: Chance,
    disk: SimDisk<C>,
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> Watch<C> {
    /// Sleeps one time in `one_in`.
    async fn dawdle(&self, one_in: u32, at_most: Duration) {
        if self.chance.one_in(one_in) {
            sleep(self.chance.micros(100, at_most.as_micros() as u64)).await;
        }
    }

    /// Reports the applied entries with `tell`. `executed` says whether a proposal was executed: a repeated
    /// one of a session is not.
    fn applies(
        &self,
        entries: &EntryRange<C>,
        tell: impl Fn(&Observer, Event),
        mut executed: impl FnMut(LogIdOf<C>) -> bool,
    ) {
        for entry in entries.iter() {
            let (payload, is_write) = match &entry.payload {
                EntryPayload::Blank => (0, false),
                EntryPayload::Normal(data) => (hash_of(data), executed(entry.log_id)),
                EntryPayload::Membership(membership) => (hash_of(membership), false),
            };
            let (replica, log_id) = (self.replica, entry.log_id);
            tell(&self.observer, Event::Applied { node: replica.node_id, log_id, payload });
            self.observer.invariants(|invariants| invariants.applies(replica, log_id, payload, is_write));
            if matches!(entry.payload, EntryPayload::Membership(_)) {
                self.observer.invariants(|invariants| invariants.applies_membership(log_id));
            }
        }
    }

    fn space(&self, action: &str) -> Result<(), StorageError> {
        if self.disk.has_no_space() {
            Err(StorageError::message(action, "no space left on device"))
        } else {
            Ok(())
        }
    }

    fn snapshot(&self, meta: &SnapshotMetaOf<C>) {
        self.observer.invariants(|invariants| invariants.snapshot(self.replica, meta));
        self.disk.has_snapshot(meta.last_log_id.next_index());
    }
}

/// The state machine of a node, from one start to the next.
pub(super) struct Machine<C: RaftTypeConfig> {
    inner: Box<dyn RaftStateMachine<C>>,
    /// Whether the core may call the state machine itself. Otherwise the state machine runs on a task of its
    /// own and may be slow. Drawn at each start.
    at_once: bool,
    /// Whether the network may use the snapshots while the state machine applies entries. Drawn at each
    /// start.
    open_snapshots: bool,
    watch: Arc<Watch<C>>,
}

impl<C: RaftTypeConfig> Machine<C> {
    pub(super) fn new(
        inner: Box<dyn RaftStateMachine<C>>,
        replica: Replica<u64>,
        observer: Observer,
        chance: Chance,
        disk: SimDisk<C>,
    ) -> Self {
        let at_once = chance.one_in(3);
        let open_snapshots = chance.one_in(2);
        Self { inner, at_once, open_snapshots, watch: Arc::new(Watch { replica, observer, chance, disk }) }
    }
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> RaftStateMachine<C> for Machine<C> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<C>>, StorageError> {
        let applied = self.inner.last_applied().await?;
        let replica = self.watch.replica;
        self.watch.observer.invariants(|invariants| invariants.stands_at(replica, applied));
        Ok(applied)
    }

    async fn apply(&mut self, entries: EntryRange<C>) -> Result<Vec<C::R>, StorageError> {
        self.watch.dawdle(30, Duration::from_millis(60)).await;
        self.watch.applies(&entries, Observer::step, |_| true);
        self.inner.apply(entries).await
    }

    fn keeps_sessions(&self) -> bool {
        self.inner.keeps_sessions()
    }

    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<C>,
    ) -> Result<Vec<SessionResult<C>>, StorageError> {
        self.watch.dawdle(30, Duration::from_millis(60)).await;
        let results = self.inner.apply_in_sessions(entries.clone()).await?;
        let mut rest = results.iter();
        self.watch.applies(
            &entries,
            Observer::step,
            |log_id| matches!(rest.next(), Some(Ok((executed, _))) if *executed == log_id),
        );
        Ok(results)
    }

    fn apply_now(&mut self, entries: &EntryRange<C>) -> Option<Result<Vec<C::R>, StorageError>> {
        let replies = if self.at_once { self.inner.apply_now(entries) } else { None };
        if replies.is_some() {
            self.watch.applies(entries, Observer::within_a_turn, |_| true);
        }
        replies
    }

    fn state_hash(&self) -> Option<u64> {
        self.inner.state_hash()
    }

    async fn snapshot_builder(
        &mut self,
        membership: StoredMembershipOf<C>,
    ) -> Result<Box<dyn SnapshotBuilder<C>>, StorageError> {
        let inner = self.inner.snapshot_builder(membership).await?;
        Ok(Box::new(Builder { inner, watch: self.watch.clone() }))
    }

    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<C>>> {
        // Without this access, the network has to wait for the state machine.
        let inner = self.inner.snapshot_access().filter(|_| self.open_snapshots)?;
        Some(Arc::new(Access { inner, watch: self.watch.clone() }))
    }

    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, StorageError> {
        self.watch.disk.try_read("the snapshot")?;
        self.inner.current_snapshot().await
    }

    async fn snapshot_sink(
        &mut self,
        meta: &SnapshotMetaOf<C>,
    ) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let inner = self.inner.snapshot_sink(meta).await?;
        Ok(Box::new(Sink { inner, watch: self.watch.clone() }))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>) -> Result<(), StorageError> {
        self.watch.dawdle(4, Duration::from_millis(200)).await;
        self.inner.install_snapshot(meta).await?;
        self.watch.snapshot(meta);
        // A snapshot of another node replaces a damaged one even if that had more entries.
        self.watch.disk.has_snapshot(u64::MAX);
        let (replica, upto) = (self.watch.replica, meta.last_log_id);
        self.watch.observer.invariants(|invariants| invariants.stands_at(replica, upto));
        self.watch.observer.count(Reached::SnapshotCaughtUp);
        self.watch.observer.note(format!("n{} has installed a snapshot up to {upto:?}", replica.node_id));
        Ok(())
    }
}

struct Access<C: RaftTypeConfig> {
    inner: Arc<dyn SnapshotAccess<C>>,
    watch: Arc<Watch<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> SnapshotAccess<C> for Access<C> {
    async fn current_snapshot(&self) -> Result<Option<Snapshot<C>>, StorageError> {
        self.watch.disk.try_read("the snapshot")?;
        self.inner.current_snapshot().await
    }

    async fn snapshot_sink(&self, meta: &SnapshotMetaOf<C>) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let inner = self.inner.snapshot_sink(meta).await?;
        Ok(Box::new(Sink { inner, watch: self.watch.clone() }))
    }
}

struct Builder<C: RaftTypeConfig> {
    inner: Box<dyn SnapshotBuilder<C>>,
    watch: Arc<Watch<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> SnapshotBuilder<C> for Builder<C> {
    async fn build(self: Box<Self>) -> Result<SnapshotMetaOf<C>, StorageError> {
        self.watch.dawdle(4, Duration::from_millis(300)).await;
        self.watch.space("building a snapshot")?;
        let meta = self.inner.build().await?;
        self.watch.snapshot(&meta);
        self.watch.observer.count(Reached::SnapshotBuilt);
        let (id, upto) = (self.watch.replica.node_id, meta.last_log_id);
        self.watch.observer.note(format!("n{id} has built a snapshot up to {upto:?}"));
        Ok(meta)
    }
}

struct Sink<C: RaftTypeConfig> {
    inner: Box<dyn SnapshotSink>,
    watch: Arc<Watch<C>>,
}

#[async_trait]
impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode>> SnapshotSink for Sink<C> {
    async fn write_at(&mut self, offset: u64, chunk: Bytes) -> Result<(), StorageError> {
        self.watch.space("writing a chunk of a snapshot")?;
        self.inner.write_at(offset, chunk).await
    }

    async fn finish(self: Box<Self>) -> Result<(), StorageError> {
        self.inner.finish().await
    }

    async fn abort(self: Box<Self>) {
        self.inner.abort().await;
    }
}
