//! The application's state, in `memory` or on `disk`. This file has what the handles and the builder need from
//! both kinds.
//!
//! - `groups` holds the states of all groups, `limit` tracks their sizes, and `traffic` their request rates.
//! - `watching` waits until a state has applied an entry, and `following` until a feed has events. `feed_changes` records
//!   which feeds have.
//! - `keyed` routes writes and reads by the application's keys.
//! - `guard` deals with commands that fail.
//! - `screen` checks writes that go directly through the Raft handle.
//! - `usage` paces the reads of `raftctl usage`.

#[cfg(feature = "sled")]
pub(crate) mod disk;
mod feed_changes;
pub(crate) mod following;
pub(crate) mod groups;
pub(crate) mod guard;
pub(crate) mod keyed;
pub(crate) mod limit;
pub(crate) mod memory;
#[cfg(feature = "sled")]
mod node_link;
pub(crate) mod screen;
mod traffic;
mod usage;
pub(crate) mod watching;

use std::any::Any;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use openraft_adapters::{
    Fenced, HistoryCut, PlanKey, PlanTable, RaftStateMachine, SessionResult, SnapshotStore, StateFence,
};
use openraft_client::{Key, Protocol, ReadError, UsageScan, UsageStep};
use openraft_engine::StoreId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::types::NodeTypes;
use crate::host::replica::Replica;
use crate::plan::local::keyed::{moved, without_tables};
use crate::plan::stored::deletions::{Retained, Selection};
use crate::plan::stored::messages::{ChangedFeeds, TableQuery};
use crate::plan::stored::owned_slots::Gate;
use crate::safeguards::comparison::Comparisons;
use crate::safeguards::failed_commands::FailedCommands;
use crate::safeguards::space::footprints::StateFootprint;
use crate::state::guard::CommandGuard;

/// The state of one replica, as its readers see it.
#[async_trait]
pub(crate) trait AnyState<A: Protocol>: Any + Send + Sync {
    fn gauges(&self) -> &Gauges;

    /// Fails if a query would, so that a read can fail without waiting for its confirmation.
    fn check(&self) -> Result<(), ReadError>;

    async fn query(self: Arc<Self>, query: A::Query) -> Result<A::Answer, ReadError>;

    /// Runs one step of `scan`, and returns it with how the step has ended.
    async fn scan_usage(self: Arc<Self>, scan: UsageScan) -> Result<(UsageScan, UsageStep), ReadError>;

    fn has_tables(&self) -> bool {
        false
    }

    async fn query_slots(self: Arc<Self>, query: TableQuery) -> Result<Vec<u8>, ReadError> {
        without_tables(&query)
    }

    /// The deleted rows that the state still has. Only tables have such rows.
    async fn retained(&self) -> Result<Vec<Retained>, ReadError> {
        Ok(Vec::new())
    }

    /// Deletes retained rows for good.
    #[cfg(feature = "sled")]
    async fn release(&self, _: Retained) -> Result<(), ReadError> {
        Ok(())
    }

    /// Writes these rows to a file in this directory. Only tables have such rows.
    async fn set_aside(self: Arc<Self>, _: Selection, _: PathBuf) -> Result<(), ReadError> {
        Ok(())
    }

    /// See [`RaftNode::rebuild_state`](crate::RaftNode::rebuild_state).
    async fn rebuild(self: Arc<Self>, _node: &Replica) -> Result<(), String> {
        Err("this state is in memory, so it has no file to rebuild".to_owned())
    }

    /// Like [`set_aside`](Self::set_aside), for the log entries of any group on this node, from an index onward.
    #[cfg(feature = "sled")]
    async fn set_aside_entries(&self, _group: u64, _first: u64) -> Result<(), String> {
        Ok(())
    }
}

pub(crate) type SharedState<A> = Arc<dyn AnyState<A>>;

/// Downcasts a type-erased state.
pub(crate) fn downcast<A: Protocol, T: AnyState<A>>(state: SharedState<A>) -> Arc<T> {
    let state: Arc<dyn Any + Send + Sync> = state;
    state.downcast().unwrap_or_else(|_| panic!("{OTHER_KIND}"))
}

/// This can only happen to a type that implements both traits.
pub(crate) const OTHER_KIND: &str = "an App method was called on a DiskApp node, or vice versa";

/// The reply in the result of a batch that has no sessions, in a group that refuses nothing.
fn into_reply<A: Protocol>(result: SessionResult<NodeTypes<A>>) -> A::Reply {
    let (_log_id, reply) = result.expect("a batch in which a write may be refused is applied in sessions");
    reply
}

/// Fails while `fence` is raised.
pub(crate) fn check_fence(fence: Option<&Arc<StateFence<u64>>>) -> Result<(), ReadError> {
    fence.and_then(|fence| fence.fenced()).map_or(Ok(()), |fenced| Err(refusal(&fenced)))
}

fn refusal(fenced: &Fenced<u64>) -> ReadError {
    ReadError::Unavailable { reason: fenced.cause.to_string() }
}

/// How the file of a state's tables is used.
#[cfg(feature = "sled")]
#[derive(Clone, Copy, Default)]
pub(crate) struct Pages {
    pub(crate) used_bytes: u64,
    pub(crate) unused_bytes: u64,
    /// The part of the unused space that new data can take.
    pub(crate) reusable_bytes: u64,
}

/// The progress and size of a state. Its state machine updates them once readers can see a change.
#[derive(Default)]
pub(crate) struct Gauges {
    /// The index after the last applied entry.
    applied_end: AtomicU64,
    /// The size in bytes, plus one. 0 if it is not known.
    size: AtomicU64,
    /// Whether the state has paused applying until its disk has free space.
    is_waiting: AtomicBool,
    /// Whether its database is waiting for free space on its own thread.
    is_database_waiting: AtomicBool,
    /// How many bytes of new data its database can store without growing its file.
    reusable_bytes: AtomicU64,
    /// What a rewrite of its tables' file would free.
    unused_bytes: AtomicU64,
    /// What its tables take on disk, without unused pages.
    page_bytes: AtomicU64,
    /// The size of the entries that have been applied since `size` was measured.
    unmeasured_bytes: AtomicU64,
    /// Whether the replica is asking the others if it may drop this state. It cannot vouch for theirs meanwhile.
    is_about_to_be_dropped: AtomicBool,
    /// Whether it has done so, and has no replacement yet.
    is_dropped: AtomicBool,
    changed: Notify,
    feed_changes: Mutex<feed_changes::FeedChanges>,
    plan: Mutex<PlanTable>,
    /// Notified when `plan` changes.
    plan_changed: Notify,
    cuts: Mutex<Box<[HistoryCut]>>,
    /// Unset if fencing is disabled, unless the state has run a command that was skipped.
    fence: OnceLock<Arc<StateFence<u64>>>,
    pub(crate) traffic: traffic::Traffic,
}

impl Gauges {
    /// `None` unless the group checks keys.
    pub(crate) fn gate(&self) -> Option<Gate> {
        Gate::of(&self.plan(), || self.cuts())
    }

    /// Fails if the group checks keys, and would refuse a command with this `key`.
    pub(crate) fn check_slot(&self, key: Option<Key>) -> Result<(), ReadError> {
        self.gate().map_or(Ok(()), |gate| gate.slots_for(key).map(drop).ok_or_else(moved))
    }

    /// Like [`check_slot`](Self::check_slot), for a query, and returns its key. Call this after the read is
    /// confirmed.
    pub(crate) fn admit<A: Protocol>(&self, query: &A::Query) -> Result<Option<Key>, ReadError> {
        let Some(key) = A::keys().map(|keys| keys.of_query(query)) else { return Ok(None) };
        self.check_slot(key).map(|()| key)
    }

    /// Gives the state its fence, when its replica starts.
    pub(crate) fn make_fence(
        &self,
        comparisons: &Comparisons,
        guard: &mut CommandGuard,
        group: u64,
        store_id: StoreId,
    ) -> Option<Arc<StateFence<u64>>> {
        let fence = guard.start(store_id, comparisons.fences.make(group, store_id))?;
        Some(self.fence.get_or_init(|| fence).clone())
    }

    /// The fence, while it is raised.
    pub(crate) fn raised_fence(&self) -> Option<Arc<StateFence<u64>>> {
        self.fence.get().filter(|fence| fence.is_raised()).cloned()
    }

    /// Fails while the state is fenced.
    pub(crate) fn check_fence(&self) -> Result<(), ReadError> {
        check_fence(self.fence.get())
    }

    /// Waits until the state is fenced.
    pub(crate) async fn until_fenced(&self) -> ReadError {
        match self.fence.get() {
            Some(fence) => refusal(&fence.until_raised().await),
            None => std::future::pending().await,
        }
    }

    pub(crate) fn record_size(&self, bytes: u64) {
        self.size.store(bytes.saturating_add(1), Ordering::Relaxed);
        self.unmeasured_bytes.store(0, Ordering::Relaxed);
    }

    #[cfg(feature = "sled")]
    pub(crate) fn record_unmeasured(&self, entry_bytes: u64) {
        self.unmeasured_bytes.fetch_add(entry_bytes, Ordering::Relaxed);
    }

    /// If `size` is `None`, the previous size is kept.
    pub(crate) fn record_applied(&self, applied_end: u64, size: Option<u64>) {
        self.record_batch(applied_end, size, ChangedFeeds::All);
    }

    /// Like [`record_applied`](Self::record_applied), if it is known which feeds the new entries have changed.
    pub(crate) fn record_batch(&self, applied_end: u64, size: Option<u64>, feeds: ChangedFeeds) {
        if let Some(size) = size {
            self.record_size(size);
        }
        self.feed_changes.lock().record(applied_end, feeds);
        self.applied_end.store(applied_end, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Call this before [`record_applied`](Self::record_applied). A table never loses its last row.
    pub(crate) fn record_plan(&self, plan: &PlanTable) {
        if !plan.rows().is_empty()
            && !std::mem::replace(&mut *self.plan.lock(), plan.clone()).is_same_as(plan)
        {
            self.plan_changed.notify_waiters();
        }
    }

    /// Call this before [`record_applied`](Self::record_applied).
    pub(crate) fn record_cuts(&self, cuts: Vec<HistoryCut>) {
        *self.cuts.lock() = cuts.into();
    }

    pub(crate) fn cuts(&self) -> Vec<HistoryCut> {
        self.cuts.lock().to_vec()
    }

    pub(crate) fn plan(&self) -> PlanTable {
        self.plan.lock().clone()
    }

    /// Waits until the table of the plan has this row.
    pub(crate) async fn until_row(&self, key: PlanKey) {
        loop {
            let changed = self.plan_changed.notified();
            if self.plan().get(key).is_some() {
                return;
            }
            changed.await;
        }
    }

    /// Records whether the state is waiting for free space, and returns the previous value.
    #[cfg(feature = "sled")]
    pub(crate) fn record_waiting(&self, is_waiting: bool) -> bool {
        self.is_waiting.swap(is_waiting, Ordering::Relaxed)
    }

    #[cfg(feature = "sled")]
    pub(crate) fn record_database_waiting(&self, is_waiting: bool) {
        self.is_database_waiting.store(is_waiting, Ordering::Relaxed);
    }

    #[cfg(feature = "sled")]
    pub(crate) fn record_pages(&self, pages: Pages) {
        self.page_bytes.store(pages.used_bytes, Ordering::Relaxed);
        self.unused_bytes.store(pages.unused_bytes, Ordering::Relaxed);
        self.reusable_bytes.store(pages.reusable_bytes, Ordering::Relaxed);
    }

    /// The size on disk. With small rows or indexes, that is several times the size that the application
    /// reports.
    pub(crate) fn footprint(&self) -> Option<u64> {
        Some(self.size()?.max(self.page_bytes.load(Ordering::Relaxed)))
    }

    /// What its tables take on disk, without unused pages. `None` if it has no tables.
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        Some(self.page_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The state is measured only every few seconds. This assumes that the entries since then have added their own size.
    pub(crate) fn state_footprint(&self) -> StateFootprint {
        let unmeasured_bytes = self.unmeasured_bytes.load(Ordering::Relaxed);
        StateFootprint {
            data_bytes: self.size().unwrap_or(0) + unmeasured_bytes,
            used_bytes: self.footprint().unwrap_or(0) + unmeasured_bytes,
            unused_bytes: self.unused_bytes(),
        }
    }

    /// Returns the previous value.
    #[cfg(feature = "sled")]
    pub(crate) fn record_about_to_be_dropped(&self, is_about_to: bool) -> bool {
        self.is_about_to_be_dropped.swap(is_about_to, Ordering::SeqCst)
    }

    pub(crate) fn is_about_to_be_dropped(&self) -> bool {
        self.is_about_to_be_dropped.load(Ordering::SeqCst)
    }

    #[cfg(feature = "sled")]
    pub(crate) fn record_dropped(&self, is_dropped: bool) {
        self.is_dropped.store(is_dropped, Ordering::SeqCst);
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::SeqCst)
    }

    pub(crate) fn unused_bytes(&self) -> u64 {
        self.unused_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn reusable_bytes(&self) -> u64 {
        self.reusable_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.is_waiting.load(Ordering::Relaxed) || self.is_database_waiting.load(Ordering::Relaxed)
    }

    pub(crate) fn size(&self) -> Option<u64> {
        self.size.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied_end.load(Ordering::SeqCst).checked_sub(1)
    }

    /// Waits until the entry at `index` is applied, and returns the last applied index.
    pub(crate) async fn wait_until_applied(&self, index: u64) -> u64 {
        loop {
            let changed = self.changed.notified();
            match self.applied() {
                Some(applied) if applied >= index => return applied,
                _ => changed.await,
            }
        }
    }
}

/// Makes the states of a node, and their state machines.
pub(crate) trait StateKind<A: Protocol>: Send + Sync {
    fn new_state(&self) -> SharedState<A>;

    /// Whether such a state knows its size and its hash without [`StateSettings`].
    fn measures_itself(&self) -> bool;

    /// Starts the tasks that serve all of a node's states. `node` is its replica of group 0.
    fn start_tasks(&self, _node: &Replica, _states: &groups::GroupStates<A>) {}

    /// `state` must come from [`new_state`](Self::new_state).
    fn machine(
        &self,
        context: &Arc<Context<A>>,
        group: u64,
        state: SharedState<A>,
        snapshots: Arc<dyn SnapshotStore<NodeTypes<A>>>,
    ) -> Box<dyn RaftStateMachine<NodeTypes<A>>>;
}

/// What the state machines of a node share.
pub(crate) struct Context<A: Protocol> {
    pub(crate) settings: StateSettings<A>,
    pub(crate) comparisons: Arc<Comparisons>,
    pub(crate) failed_commands: Arc<FailedCommands>,
    pub(crate) known_app_version: u16,
    #[cfg(feature = "sled")]
    pub(crate) env: openraft_adapters::Env,
    #[cfg(feature = "sled")]
    pub(crate) budget: Arc<crate::budget::Budget>,
    #[cfg(feature = "sled")]
    pub(crate) departures: Arc<crate::plan::local::departures::Departures>,
    #[cfg(feature = "sled")]
    pub(crate) node: Arc<node_link::NodeLink>,
    /// Cannot be upgraded if the node uses custom stores.
    #[cfg(feature = "sled")]
    pub(crate) store: std::sync::Weak<openraft_storage_sled::SledStore<NodeTypes<A>>>,
}

/// The methods of [`NodeBuilder`](crate::NodeBuilder) explain the fields.
#[allow(clippy::type_complexity)]
pub(crate) struct StateSettings<A: Protocol> {
    pub(crate) attach: Option<Box<dyn Fn(&mut A, u64) + Send + Sync>>,
    pub(crate) size: Option<fn(&A) -> u64>,
    pub(crate) hash: Option<fn(&A) -> u64>,
    pub(crate) limit: Option<u64>,
    #[cfg(feature = "sled")]
    pub(crate) table_memory: Option<u64>,
    pub(crate) adds_data: Option<fn(&A::Command) -> bool>,
    pub(crate) cost: Option<limit::CostOf<A>>,
    /// False only in tests that simulate an earlier release.
    pub(crate) passes_cuts: bool,
}

impl<A: Protocol> Default for StateSettings<A> {
    fn default() -> Self {
        Self {
            attach: None,
            size: None,
            hash: None,
            limit: None,
            #[cfg(feature = "sled")]
            table_memory: None,
            adds_data: None,
            cost: None,
            passes_cuts: true,
        }
    }
}
