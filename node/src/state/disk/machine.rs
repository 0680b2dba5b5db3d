//! `DiskMachine`: the state machine for a [`DiskApp`].
//!
//! A batch is one transaction, which also writes the records. So after a crash the database says how far it is,
//! and the core applies the rest again. The log is purged only up to a checkpoint, which follows a sync.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, ready, select};
use openraft_adapters::system::timed;
use openraft_adapters::{
    ClientSession, DurableState, EntryRange, HistoryCut, LogIdOf, RaftStateMachine, SessionResult, Snapshot,
    SnapshotAccess, SnapshotBuilder, SnapshotSink, SnapshotStore, StateFault, StateFence, StorageError,
    StoredMembershipOf,
};
use openraft_engine::{Backoff, Lineage, LogIdOptionExt, Replica};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::app::DiskApp;
use super::batch::{Ledger, Results};
use super::database::StateOpener;
use super::error::StateError;
use super::incoming::Sink;
use super::last_copy::{self, OldRows};
use super::reader::DiskReader;
use super::records::{Meta, Position, Stored};
use super::reporter::NodePool;
use super::room::{self, ChangeError};
use super::site::{Disposal, OpenDatabase, StagedState};
use super::state::DiskState;
use super::syncing::{CheckpointBuilder, Unsynced};
use super::{outgoing, rehash};
use crate::base::threads::{CHANGES, LOOKS};
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::plan::stored::holdings::HOLDINGS;
use crate::safeguards::comparison::gaps::Gap;
use crate::state::{Context, SharedState, StateKind, downcast};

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
        reader.store.get_or_init(|| context.store.clone());
        context.settings.table_memory.inspect(|bytes| _ = self.0.pool.budget_bytes.set(*bytes));
        Box::new(DiskMachine {
            state: reader.state.clone(),
            _reader: reader,
            context: context.clone(),
            opener: self.0.on(context.budget.clone()),
            group,
            snapshots,
            ledger: None,
            number: 0,
            checkpoint: None,
            unsynced: Unsynced::default(),
            synced: None,
            syncing: Arc::default(),
            pauses: None,
            expected_cut: None,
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
    /// The number of the state that was last in service.
    pub(super) number: u64,
    /// What the start tells the core of the last checkpoint.
    pub(super) checkpoint: Option<Meta>,
    pub(super) unsynced: Unsynced,
    /// The position at the last sync of the open database that ran on this lane.
    pub(super) synced: Option<Meta>,
    /// A sync that runs beside the batches has a clone.
    pub(super) syncing: Arc<()>,
    /// Set when the database has failed by itself for lack of room, until the next batch.
    pub(super) pauses: Option<Backoff>,
    /// The cut that the first start after a recovery has announced. It outlasts a ledger that is reopened.
    pub(super) expected_cut: Option<HistoryCut>,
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
    pub(super) async fn change<T: Send + 'static>(
        &mut self,
        action: &'static str,
        work: impl FnOnce(&OpenDatabase) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ChangeError> {
        let (opened, state) = (self.state.current()?, self.state.clone());
        let working = move || {
            let done = opened.reporter.check().and_then(|()| work(&opened));
            (done.map_err(|error| state.change_failed(&opened.site, action, &error)), opened)
        };
        let (done, opened) = CHANGES.run(false, working).await;
        if let Err(ChangeError::NoSpace(_)) = done {
            self.ledger = None;
            opened.close().await;
        }
        done
    }

    /// Applies `entries` as soon as there is room.
    async fn apply_batch(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Results<A>, StorageError> {
        self.state.lineage.lock().record_entries(entries.runs());
        let applied = self.apply_in_parts(&entries).await;
        self.clear_waiting();
        let results = applied?;
        self.state.gauges.traffic.note_commands(results.len());
        self.state.discard_received_before(entries.end_index().unwrap_or(0));
        Ok(results)
    }

    async fn apply_in_parts(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StorageError> {
        if !self.has_movable_rows() || entries.iter().all(|entry| entry.plan_change().is_none()) {
            return self.apply_patiently(entries).await;
        }
        let mut results = Vec::new();
        for part in last_copy::split(entries) {
            results.extend(self.apply_patiently(&part).await?);
        }
        Ok(results)
    }

    async fn apply_patiently(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StorageError> {
        let mut pauses = room::RETRY_BACKOFF;
        loop {
            self.state.current()?;
            self.state
                .wait_for_space("applying entries to", Purpose::Apply, self.space_needed_for(entries))
                .await?;
            let results = Arc::default();
            let applied = self.try_to_apply(entries.clone(), Arc::clone(&results)).await;
            let results = std::mem::take(&mut *results.lock());
            let Err(ChangeError::NoSpace(cause)) = applied else { return Ok(applied.map(|()| results)?) };
            self.reopen(cause.clone()).await?;
            if self.position().is_some_and(|position| position.applied == entries.last_log_id()) {
                // The commit has reached the device in spite of its error.
                return Ok(results);
            }
            self.state.pause(cause, &mut pauses).await?;
        }
    }

    /// Leaves `results` also if the commit fails.
    async fn try_to_apply(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
        results: Arc<Mutex<Results<A>>>,
    ) -> Result<(), ChangeError> {
        self.sync_if_due().await?;
        self.save_before_entries(&entries).await?;
        let opened = self.state.current()?;
        if let Some(ready) = opened.database().ready() {
            self.state.unless_stuck(&opened, ready).await?;
        }
        let reporter = opened.reporter.clone();
        drop(opened);
        self.state.current()?;
        let mut ledger = self.ledger.take().expect("a state without a fault has its ledger");
        ledger.expected_cut = self.expected_cut;
        let (weight, end) = (entries.weight(), entries.last_log_id().next_index());
        let is_limited = self.context.settings.limit.is_some();
        let applying = self.change("applying entries to", move |opened| {
            let (app, mut own) = (opened.database().typed(), Vec::with_capacity(entries.len()));
            let (applied, time) = timed(|| ledger.apply_into(app, &entries, &mut || Ok(()), &mut own));
            *results.lock() = own;
            applied?;
            let (sizes_before, _) = opened.reporter.sizes();
            // Readers have seen the batch, so it must not be taken back for lack of room.
            let size = match is_limited.then(|| opened.size()).transpose() {
                Err(error) if opened.site.is_out_of_space(&error) => None,
                size => size?,
            };
            Ok((ledger, time, size, sizes_before))
        });
        let (ledger, time, size, sizes_before) = applying.await?;
        self.unsynced.add(time, weight);
        self.state.gauges.note_plan(ledger.sessions.plan());
        (self.ledger, self.pauses) = (Some(ledger), None);
        self.state.gauges.note(end, size);
        // The size of the batch must not replace one that the database has told since.
        if let (sizes, size) = reporter.sizes()
            && sizes != sizes_before
        {
            self.state.gauges.note_size(size);
        }
        if size.zip(self.context.settings.limit).is_some_and(|(size, limit)| size >= limit) {
            // A database may count what was deleted until its next sync.
            self.start_background_sync();
        }
        Ok(())
    }

    /// Tells the tools that log and checkpoint describe the state. If this fails, they only refuse more.
    pub(super) async fn note_checkpoint(&mut self) {
        if let Ok(site) = self.state.site() {
            drop(CHANGES.run(false, move || site.place.note_checkpoint()).await);
        }
    }

    /// Uses `opened` from now on. Returns whether another state was open.
    pub(super) async fn adopt(
        &mut self,
        opened: OpenDatabase,
        stored: &Stored,
    ) -> Result<bool, StorageError> {
        let ledger = Ledger::of(stored).map_err(|error| opened.site.failed("opening", error))?;
        Ok(self.put_in_service(Arc::new(opened), ledger).await)
    }

    /// The same for a state that is as far as `ledger` says.
    pub(super) async fn put_in_service(&mut self, opened: Arc<OpenDatabase>, ledger: Ledger<A>) -> bool {
        // A state that cannot say its size says so again with the next sync.
        let (size, opened) = CHANGES.run(false, move || (opened.size().ok(), opened)).await;
        // Tables must know it before their first view. Another database may tell readers, who must find it then.
        let (app, is_told_first) = (opened.database().typed::<A>(), A::AFTER_ENTERING_SERVICE.is_some());
        is_told_first.then(|| app.enter_service());
        let had_one = self.state.replace(opened.clone());
        opened.reporter.enter_service(&self.state, &opened);
        (!is_told_first).then(|| app.enter_service());
        self.start_table_ticker();
        self.state.gauges.note_plan(ledger.sessions.plan());
        self.state.gauges.note_cuts(ledger.sessions.cuts());
        let end = ledger.position.applied.next_index();
        (self.ledger, self.number, self.unsynced) = (Some(ledger), opened.number, Unsynced::default());
        self.synced = None;
        if let Some(call) = A::AFTER_ENTERING_SERVICE {
            let calling =
                move || call(opened.database().typed()).unwrap_or_else(|error| opened.reporter.failed(error));
            CHANGES.run(false, calling).await;
        }
        self.state.gauges.note(end, size);
        had_one
    }

    /// Starts the task that lets time pass for the tables of the node, if it has any.
    fn start_table_ticker(&self) {
        let (NodePool { made, is_ticking, .. }, env) = (&*self.opener.pool, self.context.env.clone());
        let Some(pool) = made.get().filter(|_| is_ticking.set(()).is_ok()).cloned() else { return };
        let node = Arc::downgrade(&self.context);
        self.context.env.spawn("tables", async move {
            while node.upgrade().is_some_and(|node| node.store.strong_count() > 0) {
                pool.tick();
                env.sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Puts `part` in the place of the state, if there is room for its checkpoint. After any other error the replica
    /// stops, because either may count at the next start.
    pub(super) async fn install(&mut self, part: StagedState) -> Result<(), StorageError> {
        let site = self.state.site()?;
        let room = site.check_space("replacing", Purpose::Checkpoint, 0);
        room.inspect_err(|cause| self.state.record_shortage(Some(cause.clone())))?;
        let installed = async {
            let (opened, stored) = self.complete(part).await?;
            let number = opened.number;
            let had_one = self.adopt(opened, &stored).await?;
            if !had_one {
                CHANGES.run(false, move || site.set_others_aside(number)).await;
            }
            Ok(())
        };
        let installed = installed.await;
        self.clear_waiting();
        if let Err(ChangeError::Fault(cause)) = &installed {
            self.state.report(StateFault::Failed(cause.clone()));
        }
        Ok(installed?)
    }

    pub(super) async fn install_received(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let part = self.state.take_received(meta)?;
        let (part, old_rows) = self.save_before_snapshot(part).boxed().await?;
        let unsaved = self.state.current().ok().filter(|_| old_rows == OldRows::Unreadable);
        self.install(part).await?;
        if let Some(old) = unsaved {
            *old.disposal.lock() = Disposal::SetAside;
        }
        *self.state.lineage.lock() = Lineage::of(meta);
        Ok(())
    }
}

#[async_trait]
impl<A: DiskApp> RaftStateMachine<NodeTypes<A>> for DiskMachine<A> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        self.start().await
    }

    async fn apply(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Vec<A::Reply>, StorageError> {
        let reply = |result: SessionResult<NodeTypes<A>>| {
            result.expect("a batch in which a write may be refused is applied in sessions").1
        };
        Ok(self.apply_batch(entries).await?.into_iter().map(reply).collect())
    }

    fn known_app_version(&self) -> u16 {
        self.context.known_app_version
    }

    fn keeps_sessions(&self) -> bool {
        true
    }

    fn would_execute(&self, write: ClientSession) -> Option<bool> {
        Some(self.ledger.as_ref()?.sessions.would_execute(&write))
    }

    fn entries_with_room(&self, entries: &EntryRange<NodeTypes<A>>) -> usize {
        self.part_that_fits(entries).len()
    }

    async fn wait_for_room(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) {
        if self.state.current().is_ok() {
            // `apply` meets the same error, and reports it.
            let _ = self
                .state
                .wait_for_space_unless(
                    "applying entries to",
                    Purpose::Apply,
                    self.space_needed_for(entries),
                    is_interrupted,
                )
                .await;
        }
    }

    fn keeps_plan(&self) -> bool {
        true
    }

    fn may_refuse(&self) -> bool {
        // Without a ledger, the state is opened again before the batch.
        self.ledger.as_ref().is_none_or(|ledger| ledger.sessions.plan().get(HOLDINGS).is_some())
    }

    fn passes_cuts(&self) -> bool {
        self.context.settings.passes_cuts
    }

    fn expect_cut(&mut self, cut: HistoryCut) {
        self.expected_cut = Some(cut);
    }

    async fn pass_cut(&mut self, cut: HistoryCut, meta: &Meta) -> Result<(), StorageError> {
        self.state.current()?;
        self.state.wait_for_space("recording a history cut in", Purpose::Checkpoint, 0).await?;
        *self.state.lineage.lock() = Lineage::of(meta);
        let (mut ledger, meta) =
            (self.ledger.take().expect("a state without a fault has its ledger"), meta.clone());
        let passing = self.change("recording a history cut in", move |opened| {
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
        let (comparisons, group) = (self.context.comparisons.clone(), self.group);
        let unhashed =
            self.ledger.as_ref().map(|ledger| rehash::missing_at(&ledger.position, ledger.sessions.plan()));
        // A view is used on the thread that has opened it.
        let hashing = LOOKS.run(false, move || {
            let opened = state.current().ok()?;
            let hashed = opened.database().view().and_then(|view| {
                // The caller may have given up.
                let _ = tell.send(());
                let hash = view.hash()?;
                comparisons.uses_table_hash.store(view.is_table_hash(hash), Ordering::Relaxed);
                let missing = unhashed.filter(|_| hash.is_none() && view.needs_rehash());
                Ok(hash.ok_or_else(|| missing.unwrap_or_else(|| Gap::NoHash.into())))
            });
            let failed = |error: StateError| {
                let error = state.read_failed(&opened, &error);
                tracing::warn!(group, %error, "could not hash the state");
                Err(Gap::Failed.into())
            };
            comparisons.note_hash(group, hashed.unwrap_or_else(failed))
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
        if let Some(builder) = self.begin_background_checkpoint()?.or_else(|| self.checkpoint_at_last_sync())
        {
            return Ok(Box::new(builder));
        }
        self.sync().await?;
        let meta = self.position().expect("it was just synced").meta();
        Ok(Box::new(CheckpointBuilder {
            syncing: None,
            state: self.state.clone(),
            snapshots: self.snapshots.clone(),
            meta,
        }))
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
        if let Err(error) = self.store_checkpoint(meta).await {
            if self.state.may_wait() || !self.state.has_lacked_room() {
                self.state.report(StateFault::Failed(error.clone()));
            }
            return Err(error);
        }
        self.opener.record_activity();
        self.note_checkpoint().await;
        Ok(())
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
        let mut lineage = Lineage::of(meta);
        lineage.record_entries(entries.runs());
        let (applied, part) = CHANGES.run(false, move || (part.apply::<A>(&entries), part)).await;
        let meta = applied.map_err(|error| site.failed("applying entries to the replacement of", error))?;
        let meta = Meta { snapshot_id: lineage.snapshot_id(meta.last_log_id), ..meta };
        self.0.keep_received(meta.clone(), part).map(|()| meta)
    }
}
