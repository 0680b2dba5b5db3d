//! `StateReporter`: what one open database tells its node outside the node's calls, and what it gets from the node.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};

use openraft_adapters::StateFault;
use openraft_adapters::system::limits::memory_limit;
use openraft_adapters::system::thread::SlowMutex;
use openraft_tables::Pool;
use parking_lot::{Mutex, MutexGuard};

use super::database::StateOpener;
use super::error::StateError;
use super::site::{OpenDatabase, Site};
use super::state::DiskState;
use crate::budget::disk::Purpose;
use crate::budget::memory::Memory;
use crate::budget::{Budget, GroupCache};
use crate::state::Pages;

/// The default of `NodeBuilder::table_memory`.
const TABLE_MEMORY_BYTES: u64 = 64 << 20;
/// Loads may hold this many times as much. By default that covers an index of a million keys.
const LOAD_FACTOR: u64 = 4;

/// Lets a database report events from its own threads to the node. It is cheap to clone, and its methods
/// never block.
#[derive(Clone)]
pub struct StateReporter(Arc<AssertUnwindSafe<Inner>>);

struct Inner {
    /// That of the node, which is made when the first database asks for it.
    pool: Arc<NodePool>,
    /// `None` in tools.
    budget: Option<Arc<Budget>>,
    cache: OnceLock<GroupCache>,
    activity: Arc<AtomicU64>,
    told: Mutex<Told>,
    /// Set when the database enters service. The last is only compared: a thread of the database must never be the one
    /// that closes it.
    service: OnceLock<(Weak<DiskState>, Weak<Site>, Weak<OpenDatabase>)>,
}

#[derive(Default)]
struct Told {
    failure: Option<StateError>,
    waits_for_room: bool,
    pages: Pages,
    /// How many sizes were told, and the last one.
    sizes: (u64, u64),
}

/// The memory and the threads of all tables of a node.
#[derive(Default)]
pub(crate) struct NodePool {
    pub(crate) budget_bytes: OnceLock<u64>,
    pub(crate) made: OnceLock<Pool>,
    /// Set when the task runs that lets its time pass.
    pub(super) is_ticking: OnceLock<()>,
    migrating: SlowMutex<()>,
}

impl fmt::Debug for StateReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StateReporter")
    }
}

/// All reporters are equal, so that two [`Opening`](crate::Opening)s are equal if their public fields are.
impl PartialEq for StateReporter {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for StateReporter {}

impl StateReporter {
    /// Reports that the database has failed, as if a method had returned `error`. From now on, the node does
    /// not use any answer from it.
    pub fn failed(&self, error: StateError) {
        self.0.told.lock().failure.get_or_insert(error);
        self.pass_failure_on();
    }

    /// Reports that the database has started or stopped waiting for free disk space. While it is waiting, the
    /// node reports this in its health status, and does not wait for it during shutdown.
    pub fn waits_for_room(&self, waits: bool) {
        self.0.told.lock().waits_for_room = waits;
        if let Some((state, site, _)) = self.in_service() {
            state.gauges.note_database_waiting(waits);
            let group = site.owner.group;
            match waits {
                true => tracing::error!(group, "the disk is full: the state is waiting for free space"),
                false => tracing::info!(group, "the state is no longer waiting for free space"),
            }
        }
    }

    /// Reports that [`DiskApp::size`](crate::DiskApp::size) has changed to `bytes` outside a batch.
    pub fn resized(&self, bytes: u64) {
        let mut told = self.0.told.lock();
        told.sizes = (told.sizes.0 + 1, bytes);
        drop(told);
        self.in_service().inspect(|(state, ..)| state.gauges.note_size(bytes));
    }

    pub(crate) fn has_pages(&self, pages: Pages) {
        self.0.told.lock().pages = pages;
        self.in_service().inspect(|(state, ..)| state.gauges.note_pages(pages));
    }

    /// Whether the disk has `bytes` of free space beyond the node's reserve. Always `true` outside a running
    /// node.
    pub fn has_room(&self, bytes: u64) -> bool {
        self.0.budget.as_ref().is_none_or(|budget| budget.lacking(Purpose::Apply, bytes) == 0)
    }

    /// See [`Budget::needs_unused_pages`].
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.0.budget.as_ref().is_some_and(|budget| budget.needs_unused_pages())
    }

    /// See [`StateOpener::activity`].
    pub(crate) fn activity(&self) -> Arc<AtomicU64> {
        self.0.activity.clone()
    }

    pub(super) fn new(StateOpener { pool, budget, activity, .. }: StateOpener) -> Self {
        Self(Arc::new(AssertUnwindSafe(Inner {
            pool,
            budget,
            cache: OnceLock::new(),
            activity,
            told: Mutex::default(),
            service: OnceLock::new(),
        })))
    }

    pub(crate) fn pool(&self) -> &Pool {
        let NodePool { budget_bytes, made, .. } = &*self.0.pool;
        made.get_or_init(|| {
            let wanted = budget_bytes.get().copied().unwrap_or(TABLE_MEMORY_BYTES);
            let of_tool = || Memory::divide(memory_limit(), 0);
            let memory = self.0.budget.as_ref().map_or_else(of_tool, |budget| budget.memory);
            let (bytes, for_loads) =
                (wanted.min(memory.tables), wanted.saturating_mul(LOAD_FACTOR).min(memory.loads));
            let new = || Pool::new(bytes).with_load_memory(for_loads);
            self.0
                .budget
                .as_ref()
                .map_or_else(new, |budget| budget.tables.get_or_init(|| (new(), bytes)).0.clone())
        })
    }

    /// Takes up to `wanted` bytes of the node's memory for the page cache of `group`, until the database is closed.
    pub(crate) fn take_cache(&self, group: u64, wanted: usize) -> usize {
        let allowed = match &self.0.budget {
            None => u64::MAX,
            Some(budget) if group == 0 => budget.memory.main_cache,
            Some(budget) => self.0.cache.get_or_init(|| budget.take_group_cache(wanted as u64)).bytes,
        };
        allowed.min(wanted as u64) as usize
    }

    /// Blocks while another state of the node moves into tables.
    pub(crate) fn turn_to_migrate(&self) -> MutexGuard<'_, ()> {
        self.0.pool.migrating.lock()
    }

    pub(super) fn enter_service(&self, state: &Arc<DiskState>, opened: &Arc<OpenDatabase>) {
        self.0
            .service
            .get_or_init(|| (Arc::downgrade(state), Arc::downgrade(&opened.site), Arc::downgrade(opened)));
        state.gauges.note_database_waiting(self.is_waiting());
        state.gauges.note_pages(self.0.told.lock().pages);
        self.pass_failure_on();
    }

    /// `None` before the database is the state of its replica, and after that.
    fn in_service(&self) -> Option<(Arc<DiskState>, Arc<Site>, &Weak<OpenDatabase>)> {
        let (state, site, opened) = self.0.service.get()?;
        Some((state.upgrade().filter(|state| state.is_current(opened))?, site.upgrade()?, opened))
    }

    fn pass_failure_on(&self) {
        let (Err(error), Some((state, site, opened))) = (self.check(), self.in_service()) else { return };
        let cause = site.failed("keeping", &error);
        if error.is_damage() {
            state.report_if_current(opened, StateFault::Lost(cause));
        } else if site.is_out_of_space(&error) {
            // The disk may have room again when the error is judged next.
            self.0.told.lock().failure = Some(StateError::no_room(error.to_string()));
            state.gauges.note_database_waiting(true);
            state.wake_core();
        } else {
            state.report_if_current(opened, StateFault::Failed(cause));
        }
    }

    /// Fails if the database has reported a failure.
    pub(super) fn check(&self) -> Result<(), StateError> {
        self.0.told.lock().failure.as_ref().map_or(Ok(()), |error| Err(error.duplicate()))
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.0.told.lock().waits_for_room
    }

    /// How many sizes were told, and the last one.
    pub(super) fn sizes(&self) -> (u64, u64) {
        self.0.told.lock().sizes
    }
}
