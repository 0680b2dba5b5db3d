//! `StateReporter`: lets an open database report events outside the node's calls, and gives it its share of the
//! node's memory.
//!
//! Reports are remembered, but affect the replica only while the database is in service. A reported failure is
//! permanent: it lasts until the database is closed.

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
use crate::plan::stored::messages::ChangedFeeds;
use crate::state::Pages;

/// The default of `NodeBuilder::table_memory`.
const TABLE_MEMORY_BYTES: u64 = 64 << 20;
/// Bulk loads may use this many times the table memory. By default, that covers an index of a million keys.
const LOAD_FACTOR: u64 = 4;

/// Lets a database report events from its own threads to the node. It is cheap to clone, and its methods
/// never block.
#[derive(Clone)]
pub struct StateReporter(Arc<AssertUnwindSafe<Inner>>);

struct Inner {
    pool: Arc<NodePool>,
    /// `None` in offline tools.
    budget: Option<Arc<Budget>>,
    /// This database's share of the node's page cache, which is returned when the reporter is dropped.
    cache: OnceLock<GroupCache>,
    activity: Arc<AtomicU64>,
    reports: Mutex<Reports>,
    /// Set when the database enters service.
    service: OnceLock<Service>,
}

/// The replica that a database serves.
struct Service {
    state: Weak<DiskState>,
    site: Weak<Site>,
    /// Only compared, never upgraded: one of the database's own threads must not end up closing it.
    database: Weak<OpenDatabase>,
}

/// A [`Service`] whose database is still the one in service.
struct LiveService<'a> {
    state: Arc<DiskState>,
    site: Arc<Site>,
    database: &'a Weak<OpenDatabase>,
}

/// What the database has reported so far.
#[derive(Default)]
struct Reports {
    failure: Option<StateError>,
    is_waiting_for_space: bool,
    pages: Pages,
    sizes: SizeReports,
    /// The feeds that the last batch has changed, if the database has reported them.
    changed_feeds: Option<ChangedFeeds>,
}

/// The calls to [`StateReporter::resized`].
#[derive(Clone, Copy, Default)]
pub(super) struct SizeReports {
    pub(super) count: u64,
    pub(super) last_bytes: u64,
}

/// What all tables of a node share.
#[derive(Default)]
pub(crate) struct NodePool {
    /// The table memory, if the application has configured it.
    pub(crate) budget_bytes: OnceLock<u64>,
    /// See [`StateOpener::memory_limit`].
    pub(super) tool_memory_bytes: OnceLock<u64>,
    /// Their memory and threads. Created when the first database asks for them, so unset if there are no tables.
    pub(crate) tables: OnceLock<Pool>,
    /// Set once the task that drives their timers has been started.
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
        self.0.reports.lock().failure.get_or_insert(error);
        self.forward_failure();
    }

    /// Reports that the database has started or stopped waiting for free disk space. While it is waiting, the
    /// node reports this in its health status, and does not wait for it during shutdown.
    pub fn waits_for_room(&self, waits: bool) {
        self.0.reports.lock().is_waiting_for_space = waits;
        let Some(service) = self.live_service() else { return };
        service.state.gauges.record_database_waiting(waits);
        let group = service.site.owner.group;
        if waits {
            tracing::error!(group, "the disk is full: the state is waiting for free space");
        } else {
            tracing::info!(group, "the state is no longer waiting for free space");
        }
    }

    /// Reports that [`DiskApp::size`](crate::DiskApp::size) has changed to `bytes` outside a batch.
    pub fn resized(&self, bytes: u64) {
        let mut reports = self.0.reports.lock();
        reports.sizes = SizeReports { count: reports.sizes.count + 1, last_bytes: bytes };
        drop(reports);
        if let Some(service) = self.live_service() {
            service.state.gauges.record_size(bytes);
        }
    }

    /// Reports how the file of the tables is used.
    pub(crate) fn has_pages(&self, pages: Pages) {
        self.0.reports.lock().pages = pages;
        if let Some(service) = self.live_service() {
            service.state.gauges.record_pages(pages);
        }
    }

    /// Reports which feeds the batch that is being applied has changed.
    pub(crate) fn has_changed(&self, feeds: ChangedFeeds) {
        self.0.reports.lock().changed_feeds = Some(feeds);
    }

    pub(super) fn take_changed_feeds(&self) -> ChangedFeeds {
        self.0.reports.lock().changed_feeds.take().unwrap_or(ChangedFeeds::All)
    }

    /// Whether the disk has `bytes` of free space beyond the node's reserve. Always `true` outside a running
    /// node.
    pub fn has_room(&self, bytes: u64) -> bool {
        self.0.budget.as_ref().is_none_or(|budget| budget.shortfall(Purpose::Apply, bytes) == 0)
    }

    /// See [`Budget::needs_unused_pages`].
    pub(crate) fn is_low_on_space(&self) -> bool {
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
            reports: Mutex::default(),
            service: OnceLock::new(),
        })))
    }

    /// The memory and threads that all tables of the node share.
    pub(crate) fn pool(&self) -> &Pool {
        self.0.pool.tables.get_or_init(|| self.create_pool())
    }

    fn memory(&self) -> Memory {
        match &self.0.budget {
            Some(budget) => budget.memory,
            None => Memory::divide(self.0.pool.tool_memory_bytes.get().copied().or_else(memory_limit), 0),
        }
    }

    fn create_pool(&self) -> Pool {
        let wanted_bytes = self.0.pool.budget_bytes.get().copied().unwrap_or(TABLE_MEMORY_BYTES);
        let memory = self.memory();
        let table_bytes = wanted_bytes.min(memory.tables);
        let load_bytes = wanted_bytes.saturating_mul(LOAD_FACTOR).min(memory.loads);

        let Some(budget) = &self.0.budget else { return Pool::new(table_bytes).with_load_memory(load_bytes) };
        // The budget keeps the pool too, so that it can account for unflushed data.
        let (pool, _bytes) =
            budget.tables.get_or_init(|| (Pool::new(table_bytes).with_load_memory(load_bytes), table_bytes));
        pool.clone()
    }

    /// Takes memory for the page cache of `group`, whose setting is `wanted` bytes, until the database is closed.
    pub(crate) fn take_cache(&self, group: u64, wanted: usize) -> usize {
        let wanted = wanted as u64;
        let bytes = match &self.0.budget {
            Some(budget) if group != 0 => {
                self.0.cache.get_or_init(|| budget.take_group_cache(wanted)).total_bytes()
            }
            // A tool opens one state at a time.
            _ => {
                let memory = self.memory();
                wanted.min(memory.main_cache) + memory.extra_cache
            }
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Blocks while another state of the node is being migrated to tables.
    pub(crate) fn turn_to_migrate(&self) -> MutexGuard<'_, ()> {
        self.0.pool.migrating.lock()
    }

    /// Connects this reporter to its replica, and passes on what the database has already reported.
    pub(super) fn enter_service(&self, state: &Arc<DiskState>, opened: &Arc<OpenDatabase>) {
        self.0.service.get_or_init(|| Service {
            state: Arc::downgrade(state),
            site: Arc::downgrade(&opened.site),
            database: Arc::downgrade(opened),
        });
        state.gauges.record_database_waiting(self.is_waiting());
        state.gauges.record_pages(self.0.reports.lock().pages);
        self.forward_failure();
    }

    /// `None` before the database enters service, and after it has left.
    fn live_service(&self) -> Option<LiveService<'_>> {
        let Service { state, site, database } = self.0.service.get()?;
        let state = state.upgrade()?;
        if !state.is_current(database) {
            return None;
        }
        Some(LiveService { state, site: site.upgrade()?, database })
    }

    /// Passes a reported failure on to the replica, if the database is in service.
    fn forward_failure(&self) {
        let Err(error) = self.check() else { return };
        let Some(LiveService { state, site, database }) = self.live_service() else { return };
        let cause = site.error("keeping", &error);
        if error.is_damage() {
            state.report_if_current(database, StateFault::Lost(cause));
        } else if site.is_out_of_space(&error) {
            // Store the diagnosis, because the disk may have space again when the error is next examined.
            self.0.reports.lock().failure = Some(StateError::no_room(error.to_string()));
            state.gauges.record_database_waiting(true);
            state.wake_core();
        } else {
            state.report_if_current(database, StateFault::Failed(cause));
        }
    }

    /// Fails if the database has reported a failure.
    pub(super) fn check(&self) -> Result<(), StateError> {
        match &self.0.reports.lock().failure {
            Some(error) => Err(error.duplicate()),
            None => Ok(()),
        }
    }

    /// Whether the database has reported that it is waiting for disk space.
    pub(super) fn is_waiting(&self) -> bool {
        self.0.reports.lock().is_waiting_for_space
    }

    pub(super) fn size_reports(&self) -> SizeReports {
        self.0.reports.lock().sizes
    }
}
