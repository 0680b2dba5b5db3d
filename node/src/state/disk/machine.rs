//! `DiskMachine`: the Raft state machine for a [`DiskApp`].
//!
//! This file has the type and the methods that the core calls. The work is done in `start`, `applying`,
//! `syncing`, `installing` and `reopening`.
//!
//! - Each batch is one transaction, which also writes the library's records. After a crash the database
//!   therefore knows its last applied entry, and the core applies the later ones again.
//! - The log is purged only up to a checkpoint, and a checkpoint is written only after a sync that covers it.
//! - Once a change of an open database has failed, no other change is made through that handle.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Either, ready, select};
use openraft_adapters::{
    ClientSession, DurableState, EntryRange, HistoryCut, LogIdOf, RaftStateMachine, Snapshot, SnapshotAccess,
    SnapshotBuilder, SnapshotSink, SnapshotStore, StateFault, StateFence, StorageError, StoredMembershipOf,
};
use openraft_core::Fatal;
use openraft_engine::{Backoff, Lineage, LogId, Replica};
use tokio::sync::oneshot;

use super::app::DiskApp;
use super::applying::APPLYING;
use super::batch::{Ledger, Results};
use super::database::StateOpener;
use super::dropping;
use super::error::StateError;
use super::incoming::Sink;
use super::reader::DiskReader;
use super::records::{Meta, Position};
use super::site::OpenDatabase;
use super::space::ChangeError;
use super::state::DiskState;
use super::syncing::Unsynced;
use super::{outgoing, rehash};
use crate::base::threads::{APPLY, SNAPSHOTS};
use crate::base::types::NodeTypes;
use crate::budget::disk::Purpose;
use crate::plan::stored::owned_slots::OWNED_SLOTS;
use crate::safeguards::comparison::Comparisons;
use crate::safeguards::comparison::gaps::{Gap, MissingHash};
use crate::state::groups::GroupStates;
use crate::state::guard::{CommandGuard, ReplaySource};
use crate::state::node_link::NodeLink;
use crate::state::{Context, SharedState, StateKind, downcast, into_reply};

const RECORDING_CUT: &str = "recording a history cut in";

/// Creates the states and state machines of a node that keeps its states in databases of type `A`.
pub(crate) struct OnDisk<A>(pub(crate) StateOpener, pub(crate) PhantomData<fn() -> A>);

impl<A: DiskApp> StateKind<A> for OnDisk<A> {
    fn new_state(&self) -> SharedState<A> {
        Arc::new(DiskReader::<A>::new())
    }

    fn measures_itself(&self) -> bool {
        true
    }

    fn start_tasks(&self, node: &crate::host::replica::Replica, states: &GroupStates<A>) {
        super::overdue::watch(node, states.clone());
        states.node.connect(node);
    }

    fn machine(
        &self,
        context: &Arc<Context<A>>,
        group: u64,
        state: SharedState<A>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> Box<dyn RaftStateMachine<NodeTypes<A>>> {
        let Self(opener, _) = self;
        let reader: Arc<DiskReader<A>> = downcast(state);
        reader.store.get_or_init(|| context.store.clone());
        if let Some(bytes) = context.settings.table_memory {
            // All groups share the pool, so an earlier one may have set this already.
            let _ = opener.pool.budget_bytes.set(bytes);
        }
        Box::new(DiskMachine {
            state: reader.state.clone(),
            _reader: reader,
            context: context.clone(),
            opener: opener.for_replica(context.budget.clone()),
            group,
            snapshots,
            ledger: None,
            state_number: 0,
            startup_checkpoint: None,
            unsynced: Unsynced::default(),
            last_sync: None,
            background_sync: Arc::default(),
            reopen_backoff: None,
            expected_cut: None,
            guard: CommandGuard::new(context.failed_commands.clone(), trait_name::<A>(), group),
        })
    }
}

/// The trait that the application implements, for messages.
fn trait_name<A: DiskApp>() -> &'static str {
    if A::TABLES.is_some() { "TableApp" } else { "DiskApp" }
}

pub(super) struct DiskMachine<A: DiskApp> {
    pub(super) state: Arc<DiskState>,
    /// Keeps the reader alive, so that the group's handles can find it.
    _reader: Arc<DiskReader<A>>,
    pub(super) context: Arc<Context<A>>,
    pub(super) opener: StateOpener,
    pub(super) group: u64,
    pub(super) snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    /// `None` while the database is closed, during a batch, and after a batch has failed. It can be `Some` although the
    /// state has a fault, so check `state.current()` too.
    pub(super) ledger: Option<Ledger<A>>,
    /// The directory number of the state that was last in service, for reopening it.
    pub(super) state_number: u64,
    /// The checkpoint that is reported to the core at startup.
    pub(super) startup_checkpoint: Option<Meta>,
    pub(super) unsynced: Unsynced,
    /// The position of the open database at its last foreground sync.
    pub(super) last_sync: Option<Meta>,
    /// A background sync holds a clone of this while it runs.
    pub(super) background_sync: Arc<()>,
    /// Set when the database has run out of space on one of its own threads. The next batch resets it.
    pub(super) reopen_backoff: Option<Backoff>,
    /// The cut that the core has announced in the first start after a recovery. It is kept here because
    /// reopening the database replaces the ledger.
    pub(super) expected_cut: Option<HistoryCut>,
    pub(super) guard: CommandGuard,
}

impl<A: DiskApp> Drop for DiskMachine<A> {
    fn drop(&mut self) {
        self.state.begin_close();
    }
}

impl<A: DiskApp> DiskMachine<A> {
    /// `None` if there is no ledger.
    pub(super) fn position(&self) -> Option<&Position> {
        self.ledger.as_ref().map(|ledger| &ledger.position)
    }

    /// `None` if there is no ledger, or if the state is empty.
    pub(super) fn applied(&self) -> Option<LogId<u64>> {
        self.position()?.applied
    }

    /// Takes the ledger for a change, which puts it back only if it succeeds. Check for a fault first.
    pub(super) fn take_ledger(&mut self) -> Ledger<A> {
        self.ledger.take().expect("a state without a fault has its ledger")
    }

    /// Runs `work` with the database, on a thread that may block. `action` describes it in error messages.
    ///
    /// Any error takes the database out of service. If the disk is full, this also waits until the database is
    /// closed, so that the caller can [reopen](Self::reopen) it.
    pub(super) async fn change<T: Send + 'static>(
        &mut self,
        action: &'static str,
        work: impl FnOnce(&OpenDatabase) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, ChangeError> {
        let opened = self.state.current()?;
        let state = self.state.clone();
        let changing = APPLY.run(false, move || {
            let result = opened.reporter.check().and_then(|()| work(&opened));
            let result = result.map_err(|error| state.change_failed(&opened.site, action, &error));
            (result, opened)
        });
        let (result, opened) = changing.await;
        if let Err(ChangeError::NoSpace(_)) = result {
            self.ledger = None;
            opened.close().await;
        }
        result
    }

    /// Removes the marker which says that the state may be ahead of both the log and the checkpoint.
    ///
    /// A failure is ignored. With a leftover marker, the offline tools refuse more, and the next start is less
    /// strict about a log that has been rolled back.
    pub(super) async fn mark_checkpointed(&mut self) {
        if let Ok(site) = self.state.site() {
            drop(APPLY.run(false, move || site.place.note_checkpoint()).await);
        }
    }
}

#[async_trait]
impl<A: DiskApp> RaftStateMachine<NodeTypes<A>> for DiskMachine<A> {
    async fn last_applied(&mut self) -> Result<Option<LogIdOf<NodeTypes<A>>>, StorageError> {
        self.start().await
    }

    async fn apply(&mut self, entries: EntryRange<NodeTypes<A>>) -> Result<Vec<A::Reply>, StorageError> {
        let results = self.apply_batch(entries).await?;
        Ok(results.into_iter().map(into_reply::<A>).collect())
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
        self.prefix_that_fits(entries).len()
    }

    async fn wait_for_room(
        &mut self,
        entries: &EntryRange<NodeTypes<A>>,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) {
        if self.state.current().is_err() {
            return;
        }
        let bytes = self.space_needed_for(entries);
        // `apply` runs into the same error, and reports it.
        let _ = self.state.wait_for_space_unless(APPLYING, Purpose::Apply, bytes, is_interrupted).await;
    }

    fn keeps_plan(&self) -> bool {
        true
    }

    fn may_refuse(&self) -> bool {
        // Without a ledger, we only learn whether the group checks keys once the state has been reopened.
        self.ledger.as_ref().is_none_or(|ledger| ledger.sessions.plan().get(OWNED_SLOTS).is_some())
    }

    fn passes_cuts(&self) -> bool {
        self.context.settings.passes_cuts
    }

    fn expect_cut(&mut self, cut: HistoryCut) {
        self.expected_cut = Some(cut);
        self.guard.begin_recovery();
    }

    fn expect_replay(&mut self, last_log_id: Option<LogId<u64>>) {
        self.guard.expect_replay(last_log_id);
    }

    fn look_ahead(&mut self, entries: &EntryRange<NodeTypes<A>>) {
        self.guard.look_ahead::<A>(entries);
    }

    fn take_failure(&mut self) -> Option<Fatal> {
        self.guard.take_failure()
    }

    fn first_to_apply_alone(&self, entries: &EntryRange<NodeTypes<A>>) -> Option<u64> {
        self.guard.first_special(entries.first_index()?..entries.end_index()?)
    }

    async fn apply_alone(
        &mut self,
        entry: EntryRange<NodeTypes<A>>,
    ) -> Result<Option<Results<A>>, StorageError> {
        self.apply_or_hold(entry).await
    }

    async fn pass_cut(&mut self, cut: HistoryCut, meta: &Meta) -> Result<(), StorageError> {
        self.state.current()?;
        self.state.wait_for_space(RECORDING_CUT, Purpose::Checkpoint, 0).await?;
        *self.state.lineage.lock() = Lineage::of(meta);

        let mut ledger = self.take_ledger();
        let meta = meta.clone();
        let passing = self.change(RECORDING_CUT, move |opened| {
            // The state is about to jump ahead of the log. Without the marker, a start after a crash would
            // conclude that the log had been rolled back.
            opened.site.place.note_lack_of_checkpoint()?;
            ledger.pass_cut(opened.database().typed(), cut, &meta)?;
            Ok(ledger)
        });
        let ledger = passing.await?;
        self.state.gauges.record_cuts(ledger.sessions.cuts());
        self.ledger = Some(ledger);

        self.make_checkpoint().await?;
        self.mark_checkpointed().await;
        self.guard.end_recovery();
        Ok(())
    }

    async fn apply_in_sessions(
        &mut self,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Results<A>, StorageError> {
        self.apply_batch(entries).await
    }

    async fn begin_state_hash(&mut self) -> BoxFuture<'static, Option<u64>> {
        let state = self.state.clone();
        let comparisons = self.context.comparisons.clone();
        let group = self.group;
        let rehash_gap =
            self.ledger.as_ref().map(|ledger| rehash::missing_at(&ledger.position, ledger.sessions.plan()));
        let (view_opened_tx, view_opened_rx) = oneshot::channel();
        // A view must stay on the thread that opened it, so one thread both opens and hashes it.
        let hashing =
            SNAPSHOTS.run(false, move || hash_state(&state, view_opened_tx, &comparisons, rehash_gap, group));
        // The core may apply further entries once this returns, so wait until the view is open.
        match select(hashing.boxed(), view_opened_rx).await {
            Either::Left((hash, _)) => ready(hash).boxed(),
            Either::Right((_, hashing)) => hashing,
        }
    }

    fn fence(&mut self, replica: Replica<u64>) -> Option<Arc<StateFence<u64>>> {
        self.state.gauges.make_fence(&self.context.comparisons, &mut self.guard, self.group, replica.store_id)
    }

    async fn snapshot_builder(
        &mut self,
        _: StoredMembershipOf<NodeTypes<A>>,
    ) -> Result<Box<dyn SnapshotBuilder<NodeTypes<A>>>, StorageError> {
        if let Some(builder) = self.begin_background_checkpoint()? {
            return Ok(Box::new(builder));
        }
        if let Some(builder) = self.checkpoint_at_last_sync() {
            return Ok(Box::new(builder));
        }
        self.sync().await?;
        let meta = self.position().expect("it was just synced").meta();
        Ok(Box::new(self.checkpoint_builder(meta, None)))
    }

    fn snapshot_access(&self) -> Option<Arc<dyn SnapshotAccess<NodeTypes<A>>>> {
        let skipped = self.guard.replay_source();
        let node = self.context.node.clone();
        Some(Arc::new(Transfers::<A> { state: self.state.clone(), skipped, node, _app: PhantomData }))
    }

    fn durable_state(&self) -> Option<Arc<dyn DurableState>> {
        Some(self.state.clone())
    }

    /// The core calls this only at startup, and uses only the metadata.
    async fn current_snapshot(&mut self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        let stored = self.snapshots.current();
        let Some(meta) = self.startup_checkpoint.clone() else { return Ok(None) };
        Ok(stored.map(|stored| Snapshot { meta, ..stored }))
    }

    async fn snapshot_sink(&mut self, meta: &Meta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Sink::open(&self.state, meta, self.state.begin_transfer()?)?)
    }

    async fn install_snapshot(&mut self, meta: &Meta) -> Result<(), StorageError> {
        let fence = self.state.gauges.raised_fence();
        self.install_received(meta).await?;
        if let Some(fence) = fence {
            fence.lift();
        }
        if let Err(error) = self.store_checkpoint(meta).await {
            // The core takes an error to mean that the old state is still there, but it has been replaced. So
            // the replica must stop, unless a full disk has interrupted its startup or shutdown. Either way,
            // the next start writes the checkpoint.
            let is_interrupted = !self.state.may_wait() && self.state.has_lacked_room();
            if !is_interrupted {
                self.state.report(StateFault::Failed(error.clone()));
            }
            return Err(error);
        }
        self.opener.record_activity();
        self.mark_checkpointed().await;
        Ok(())
    }
}

/// Hashes the state that is in service, and records the outcome in `comparisons`. This blocks.
///
/// `rehash_gap` is what to record if the state has no hash, but a rehash would give it one.
fn hash_state(
    state: &DiskState,
    view_opened_tx: oneshot::Sender<()>,
    comparisons: &Comparisons,
    rehash_gap: Option<MissingHash>,
    group: u64,
) -> Option<u64> {
    let opened = state.current().ok()?;
    let outcome = match hash_view(&opened, view_opened_tx, comparisons, rehash_gap) {
        Ok(outcome) => outcome,
        Err(error) => {
            let error = state.read_failed(&opened, &error);
            tracing::warn!(group, %error, "could not hash the state");
            Err(Gap::Failed.into())
        }
    };
    comparisons.record_hash(group, outcome)
}

/// Opens a view, and returns its hash or the reason why it has none. The outer error is a failed read.
fn hash_view(
    opened: &OpenDatabase,
    view_opened_tx: oneshot::Sender<()>,
    comparisons: &Comparisons,
    rehash_gap: Option<MissingHash>,
) -> Result<Result<u64, MissingHash>, StateError> {
    let view = opened.database().view()?;
    // The caller may have given up.
    let _ = view_opened_tx.send(());
    let hash = view.hash()?;
    comparisons.uses_table_hash.store(view.is_table_hash(hash), Ordering::Relaxed);
    if let Some(hash) = hash {
        return Ok(Ok(hash));
    }
    match rehash_gap {
        Some(gap) if view.needs_rehash() => Ok(Err(gap)),
        _ => Ok(Err(Gap::NoHash.into())),
    }
}

/// Sends and receives snapshots without waiting for the state machine, which may be busy applying.
struct Transfers<A> {
    state: Arc<DiskState>,
    skipped: ReplaySource,
    node: Arc<NodeLink>,
    _app: PhantomData<fn() -> A>,
}

#[async_trait]
impl<A: DiskApp> SnapshotAccess<NodeTypes<A>> for Transfers<A> {
    async fn current_snapshot(&self) -> Result<Option<Snapshot<NodeTypes<A>>>, StorageError> {
        outgoing::snapshot(&self.state).await
    }

    async fn snapshot_sink(&self, meta: &Meta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        let transfer = self.state.begin_transfer()?;
        dropping::make_space_for(&self.state, &self.node, meta).await;
        Ok(Sink::open(&self.state, meta, transfer)?)
    }

    async fn apply_to_received(
        &self,
        meta: &Meta,
        entries: EntryRange<NodeTypes<A>>,
    ) -> Result<Meta, StorageError> {
        let site = self.state.site()?;
        let staged = self.state.take_received(meta)?;
        let mut lineage = Lineage::of(meta);
        lineage.record_entries(entries.runs());

        let treatment = self.skipped.treatment();
        let (applied, staged) =
            APPLY.run(false, move || (staged.apply::<A>(&entries, treatment), staged)).await;
        let mut new_meta =
            applied.map_err(|error| site.error("applying entries to the replacement of", error))?;
        new_meta.snapshot_id = lineage.snapshot_id(new_meta.last_log_id);
        self.state.keep_received(new_meta.clone(), staged)?;
        Ok(new_meta)
    }
}
