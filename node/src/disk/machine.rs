//! `DiskMachine`: the state machine for a [`DiskApp`].
//!
//! A batch is one transaction, which also writes the records. So after a crash the database says how far it is,
//! and the core applies the rest again. The log is purged only up to a checkpoint, which follows a sync.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, ready, select};
use openraft_adapters::system::{scaled, timed};
use openraft_adapters::{
    DurableState, EntryRange, HistoryCut, LogIdOf, RaftStateMachine, SessionResult, Snapshot, SnapshotAccess,
    SnapshotBuilder, SnapshotSink, SnapshotStore, StateFault, StateFence, StorageError, StoredMembershipOf,
};
use openraft_engine::{LogIdOptionExt, Replica};
use tokio::sync::oneshot;

use super::app::DiskApp;
use super::batch::{Ledger, Results};
use super::database::StateOpener;
use super::error::StateError;
use super::incoming::Sink;
use super::reader::DiskReader;
use super::records::{Meta, Position, Stored};
use super::site::{Opened, Part};
use super::state::DiskState;
use super::{checkpoint, outgoing};
use crate::app::state::{Context, SharedState, StateKind, downcast};
use crate::app::threads::{CHANGES, LOOKS};
use crate::app::types::NodeTypes;
use crate::parts::NodeTypeConfig;

/// The state is synced when applying has taken this long since the last sync, or the entries weigh this much. A
/// restart applies them again, and some databases reuse their pages only after a sync.
const SYNC_AFTER: Duration = Duration::from_millis(250);
const SYNC_AFTER_BYTES: u64 = 8 << 20;

/// The states of a node are the databases of `A`.
pub(crate) struct OnDisk<A>(pub(crate) StateOpener, pub(crate) PhantomData<fn() -> A>);

impl<A: DiskApp> StateKind<A> for OnDisk<A> {
    fn new_state(&self) -> SharedState<A> {
        Arc::new(DiskReader::<A>::new())
    }

    fn measures_itself(&self) -> bool {
        true
    }

    fn machine(
        &self,
        context: &Arc<Context<A>>,
        group: u64,
        state: SharedState<A>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> Box<dyn RaftStateMachine<NodeTypes<A>>> {
        let reader: Arc<DiskReader<A>> = downcast(state);
        Box::new(DiskMachine {
            state: reader.state.clone(),
            _reader: reader,
            context: context.clone(),
            opener: self.0.clone(),
            group,
            snapshots,
            ledger: None,
            checkpoint: None,
            unsynced: Unsynced::default(),
        })
    }
}

pub(super) struct DiskMachine<A: DiskApp> {
    pub(super) state: Arc<DiskState>,
    /// The handles of a group find it as long as this exists.
    _reader: Arc<DiskReader<A>>,
    pub(super) context: Arc<Context<A>>,
    pub(super) opener: StateOpener,
    pub(super) group: u64,
    pub(super) snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    /// `None` while there is no state that can be used.
    pub(super) ledger: Option<Ledger<A>>,
    /// What the start tells the core of the last checkpoint.
    pub(super) checkpoint: Option<Meta>,
    unsynced: Unsynced,
}

/// What was applied since the last sync.
#[derive(Clone, Copy, Default)]
struct Unsynced {
    time: Duration,
    bytes: u64,
}

impl<A: DiskApp> Drop for DiskMachine<A> {
    fn drop(&mut self) {
        self.state.shut();
    }
}

impl<A: DiskApp> DiskMachine<A> {
    pub(super) fn position(&self) -> Option<&Position> {
        self.ledger.as_ref().map(|ledger| &ledger.position)
    }

    /// Does `work` with the database. After an error, that is not used again.
    async fn change<T: Send + 'static>(
        &mut self,
        action: &'static str,
        work: impl FnOnce(&Opened) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let (opened, state) = (self.state.current()?, self.state.clone());
        CHANGES
            .run(false, move || {
                work(&opened).map_err(|error| state.write_failed(&opened.site, action, &error))
            })
            .await
    }

    async fn apply_batch(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Results<A>, StorageError> {
        self.state.current()?;
        if self.unsynced.time >= SYNC_AFTER || self.unsynced.bytes >= scaled(SYNC_AFTER_BYTES) {
            self.sync().await?;
        }
        let mut ledger = self.ledger.take().expect("a state without a fault has its ledger");
        let (weight, end) = (entries.weight(), entries.last_log_id().next_index());
        let is_limited = self.context.settings.limit.is_some();
        let applying = self.change("applying entries to", move |opened| {
            let (results, time) = timed(|| ledger.apply(opened.database().typed(), &entries));
            let results = results?;
            Ok((ledger, results, time, is_limited.then(|| opened.size()).transpose()?))
        });
        let (ledger, results, time, size) = applying.await?;
        self.unsynced = Unsynced { time: self.unsynced.time + time, bytes: self.unsynced.bytes + weight };
        self.state.gauges.note_plan(ledger.sessions.plan());
        self.ledger = Some(ledger);
        self.state.gauges.note(end, size);
        Ok(results)
    }

    pub(super) async fn sync(&mut self) -> Result<(), StorageError> {
        let size =
            self.change("syncing", |opened| opened.database().sync().and_then(|()| opened.size())).await?;
        self.unsynced = Unsynced::default();
        self.state
            .gauges
            .note(self.position().and_then(|position| position.applied).next_index(), Some(size));
        Ok(())
    }

    /// Syncs the state, and stores its checkpoint.
    pub(super) async fn make_checkpoint(&mut self) -> Result<(), StorageError> {
        self.sync().await?;
        let meta = self.position().expect("it was just synced").meta();
        checkpoint::write(self.snapshots.writer(&meta)).await?;
        self.checkpoint = Some(meta);
        Ok(())
    }

    /// Tells the tools that log and checkpoint describe the state. If this fails, they only refuse more.
    pub(super) async fn note_checkpoint(&mut self) {
        if let Ok(site) = self.state.site() {
            drop(CHANGES.run(false, move || site.place.note_checkpoint()).await);
        }
    }

    /// Uses `opened` from now on. Returns whether another state was open.
    pub(super) async fn adopt(&mut self, opened: Opened, stored: &Stored) -> Result<bool, StorageError> {
        let sessions = stored.sessions().map_err(|error| opened.site.failed("opening", error))?;
        // A state that cannot say its size says so again with the next sync.
        let (opened, size) = CHANGES
            .run(false, move || {
                let size = opened.size().ok();
                (opened, size)
            })
            .await;
        let opened = Arc::new(opened);
        let had_one = self.state.replace(opened.clone());
        opened.database().typed::<A>().enter_service();
        self.state.gauges.note_plan(sessions.plan());
        self.state.gauges.note_cuts(sessions.cuts());
        self.ledger = Some(Ledger { position: stored.position.clone(), sessions });
        self.unsynced = Unsynced::default();
        self.state.gauges.note(stored.position.applied.next_index(), size);
        Ok(had_one)
    }

    /// Puts `part` in the place of the state. After an error the replica stops, because either may count at the
    /// next start.
    pub(super) async fn install(&mut self, part: Part) -> Result<(), StorageError> {
        let site = self.state.site()?;
        let installed = async {
            let completed = CHANGES.run(false, move || part.complete()).await;
            let (opened, stored) = completed.map_err(|error| site.failed("replacing", error))?;
            let number = opened.number;
            if !self.adopt(opened, &stored).await? {
                CHANGES.run(false, move || site.set_others_aside(number)).await;
            }
            Ok(())
        };
        installed
            .await
            .inspect_err(|error: &StorageError| self.state.report(StateFault::Failed(error.clone())))
    }

    pub(super) async fn install_received(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let part = self.state.take_received(meta)?;
        self.install(part).await
    }
}

#[async_trait]
impl<A: DiskApp> RaftStateMachine<NodeTypes<A>> for DiskMachine<A> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        self.start().await
    }

    async fn apply(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Vec<A::Reply>, StorageError> {
        let reply =
            |result: SessionResult<NodeTypes<A>>| result.expect("only a write in a session is refused").1;
        Ok(self.apply_batch(entries).await?.into_iter().map(reply).collect())
    }

    fn known_app_version(&self) -> u16 {
        self.context.known_app_version
    }

    fn keeps_sessions(&self) -> bool {
        true
    }

    fn keeps_plan(&self) -> bool {
        true
    }

    fn passes_cuts(&self) -> bool {
        self.context.settings.passes_cuts
    }

    async fn pass_cut(&mut self, cut: HistoryCut, meta: &Meta) -> Result<(), StorageError> {
        self.state.current()?;
        let (mut ledger, meta) =
            (self.ledger.take().expect("a state without a fault has its ledger"), meta.clone());
        let passing = self.change("noting a cut of the history in", move |opened| {
            // Otherwise a start after a crash would take the log for an older copy.
            opened.site.place.note_lack_of_checkpoint()?;
            ledger.pass_cut(opened.database().typed(), cut, &meta).map(|()| ledger)
        });
        let ledger = passing.await?;
        self.state.gauges.note_cuts(ledger.sessions.cuts());
        self.ledger = Some(ledger);
        self.make_checkpoint().await?;
        self.note_checkpoint().await;
        Ok(())
    }

    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StorageError> {
        self.apply_batch(entries).await
    }

    async fn begin_state_hash(&mut self) -> BoxFuture<'static, Option<u64>> {
        let (state, (tell, has_view)) = (self.state.clone(), oneshot::channel());
        // A view is used on the thread that has opened it.
        let hashing = LOOKS.run(false, move || {
            let opened = state.current().ok()?;
            let hashed = opened.database().view().and_then(|view| {
                // The caller may have given up.
                let _ = tell.send(());
                view.hash()
            });
            let failed = |error: &StateError| {
                tracing::warn!(error = %state.read_failed(&opened, error), "the state was not hashed");
            };
            hashed.inspect_err(failed).ok()?
        });
        match select(hashing.boxed(), has_view).await {
            Either::Left((hash, _)) => ready(hash).boxed(),
            Either::Right((_, hashing)) => hashing,
        }
    }

    fn fence(&mut self, replica: Replica<u64>) -> Option<Arc<StateFence<u64>>> {
        self.state.gauges.make_fence(&self.context.comparisons, self.group, replica.store_id)
    }

    async fn snapshot_builder(
        &mut self,
        _: StoredMembershipOf<NodeTypes<A>>,
    ) -> Result<Box<dyn SnapshotBuilder<NodeTypes<A>>>, StorageError> {
        self.sync().await?;
        let meta = self.position().expect("it was just synced").meta();
        Ok(Box::new(CheckpointBuilder { writer: self.snapshots.writer(&meta), meta }))
    }

    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<NodeTypes<A>>>> {
        Some(Arc::new(Access::<A>(self.state.clone(), PhantomData)))
    }

    fn durable_state(&self) -> Option<Arc<dyn DurableState>> {
        Some(self.state.clone())
    }

    /// Only the start calls this, for the description.
    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        let stored = self.checkpoint.clone().zip(self.snapshots.current());
        Ok(stored.map(|(meta, stored)| Snapshot { meta, ..stored }))
    }

    async fn snapshot_sink(&mut self, meta: &Meta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Sink::open(&self.state, meta)?)
    }

    async fn install_snapshot(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let fence = self.state.gauges.raised_fence();
        self.install_received(meta).await?;
        fence.inspect(|fence| fence.lift());
        // The state is the new one already, and the next start writes its checkpoint.
        let written = checkpoint::write(self.snapshots.writer(meta)).await;
        written.inspect_err(|error| self.state.report(StateFault::Failed(error.clone())))?;
        self.note_checkpoint().await;
        Ok(())
    }
}

struct CheckpointBuilder {
    writer: Box<dyn SnapshotSink>,
    meta: Meta,
}

#[async_trait]
impl<C: NodeTypeConfig> SnapshotBuilder<C> for CheckpointBuilder {
    async fn build(self: Box<Self>) -> Result<Meta, StorageError> {
        let Self { writer, meta } = *self;
        checkpoint::write(writer).await.map(|()| meta)
    }
}

struct Access<A>(Arc<DiskState>, PhantomData<fn() -> A>);

#[async_trait]
impl<A: DiskApp> SnapshotAccess<NodeTypes<A>> for Access<A> {
    async fn current_snapshot(&self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        outgoing::snapshot(&self.0).await
    }

    async fn snapshot_sink(&self, meta: &Meta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Sink::open(&self.0, meta)?)
    }

    async fn apply_to_received(
        &self,
        meta: &Meta,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Meta, StorageError> {
        let (site, part) = (self.0.site()?, self.0.take_received(meta)?);
        let (applied, part) = CHANGES.run(false, move || (part.apply::<A>(&entries), part)).await;
        let meta = applied.map_err(|error| site.failed("applying entries to the replacement of", error))?;
        self.0.keep_received(meta.clone(), part).map(|()| meta)
    }
}
