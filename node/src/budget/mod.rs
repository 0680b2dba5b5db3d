//! `Budget`: the one owner of a node's disk space, log size, memory and open files.
//!
//! The decisions are pure functions in `disk`, `memory` and `files`. `probe` measures the store, and this file connects
//! the two. Whatever needs a resource asks here; `safeguards::space` acts on the answers for the whole node.

pub(crate) mod disk;
pub(crate) mod files;
pub(crate) mod memory;
pub(crate) mod probe;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_adapters::system::limits;

use self::disk::{Disk, Purpose};
use self::files::Files;
use self::memory::Memory;
use self::probe::{AnyDisk, DiskProbe, Unknown};

/// How often an open view checks the disk.
const VIEW_CHECK_EVERY: Duration = Duration::from_millis(500);

/// Why a long read or a backup has ended early.
pub(crate) const VIEW_CANCELLED: &str = "it was cancelled because the disk is nearly full, and an open view keeps old \
     data in use: read faster, use another node, or free some disk space";

/// The application's settings. `None` derives the limit from the machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    pub(crate) log_bytes: Option<u64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) open_files: Option<u64>,
    /// Whether the states are on disk.
    pub(crate) is_on_disk: bool,
}

/// The resources of one node.
pub(crate) struct Budget {
    pub(crate) memory: Memory,
    pub(crate) files: Files,
    /// The memory that all tables share, and its limit in bytes. Set when the first tables are opened.
    #[cfg(feature = "sled")]
    pub(crate) tables: OnceLock<(openraft_tables::Pool, u64)>,
    limits: Limits,
    probe: OnceLock<AnyDisk>,
    /// See [`Disk::reserve_for`].
    reserve_for_states: AtomicU64,
    /// See [`RaftNode::reserve_disk`](crate::RaftNode::reserve_disk).
    reserve_for_application: AtomicU64,
    /// The sum of all [`SpaceClaim`]s.
    claimed_bytes: AtomicU64,
    largest_state: AtomicU64,
    /// What all states take on disk, without unused pages.
    used_state_bytes: AtomicU64,
    /// What rewriting the files of all tables would free.
    unused_page_bytes: AtomicU64,
    backlog_limit: AtomicU64,
    unit: AtomicU64,
    write_delay_ms: AtomicU64,
    /// The sums of all [`GroupCache`]s.
    group_cache_bytes: AtomicU64,
    extra_cache_bytes: AtomicU64,
}

/// The memory for one group's page cache. It returns to the budget when this is dropped.
#[cfg(feature = "sled")]
pub(crate) struct GroupCache {
    budget: Arc<Budget>,
    bytes: u64,
    extra_bytes: u64,
}

#[cfg(feature = "sled")]
impl GroupCache {
    pub(crate) fn total_bytes(&self) -> u64 {
        self.bytes + self.extra_bytes
    }
}

#[cfg(feature = "sled")]
impl Drop for GroupCache {
    fn drop(&mut self) {
        self.budget.group_cache_bytes.fetch_sub(self.bytes, Relaxed);
        self.budget.extra_cache_bytes.fetch_sub(self.extra_bytes, Relaxed);
    }
}

/// Disk space that is kept from new data and background work until this is dropped.
#[cfg(feature = "sled")]
pub(crate) struct SpaceClaim {
    budget: Arc<Budget>,
    bytes: u64,
}

#[cfg(feature = "sled")]
impl Drop for SpaceClaim {
    fn drop(&mut self) {
        self.budget.claimed_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Budget {
    pub(crate) fn new(limits: Limits, max_proposal_bytes: u64, max_connections: usize) -> Arc<Self> {
        let open_files = limits.open_files.into_iter().chain(limits::open_file_limit()).min();
        let memory = match limits.memory_bytes {
            Some(limit) => Memory::divide_explicit(limit, max_proposal_bytes),
            None => Memory::divide(limits::memory_limit(), max_proposal_bytes),
        };
        Arc::new(Self {
            memory,
            files: Files {
                limit: open_files,
                wanted_connections: max_connections as u64,
                is_on_disk: limits.is_on_disk,
            },
            #[cfg(feature = "sled")]
            tables: OnceLock::new(),
            limits,
            probe: OnceLock::new(),
            reserve_for_states: AtomicU64::new(0),
            reserve_for_application: AtomicU64::new(0),
            claimed_bytes: AtomicU64::new(0),
            largest_state: AtomicU64::new(0),
            used_state_bytes: AtomicU64::new(0),
            unused_page_bytes: AtomicU64::new(0),
            backlog_limit: AtomicU64::new(u64::MAX),
            unit: AtomicU64::new(0),
            write_delay_ms: AtomicU64::new(0),
            group_cache_bytes: AtomicU64::new(0),
            extra_cache_bytes: AtomicU64::new(0),
        })
    }

    /// Call this once the store is open.
    pub(crate) fn attach(&self, probe: AnyDisk) {
        self.probe.get_or_init(|| probe);
    }

    pub(crate) fn probe(&self) -> &dyn DiskProbe {
        self.probe.get().map_or(&Unknown, |probe| &**probe)
    }

    /// Measures the disk. `None` if the store cannot; then nothing is refused. The space of a released ballast file does not
    /// count as free.
    pub(crate) fn disk(&self) -> Option<Disk> {
        let measured = self.probe().measure()?;
        let reserve = self.reserve_for_states.load(Relaxed).max(self.reserve_for_application.load(Relaxed));
        let disk = Disk {
            free: measured.free.saturating_sub(self.probe().released_ballast()),
            reserve: reserve.saturating_add(self.claimed_bytes.load(Relaxed)),
            largest_state: self.largest_state.load(Relaxed),
            states: self.used_state_bytes.load(Relaxed),
            unused: self.unused_page_bytes.load(Relaxed),
            unflushed: self.unflushed_bytes(),
            ..measured
        };
        self.backlog_limit.store(disk.backlog_limit(), Relaxed);
        self.unit.store(disk.unit, Relaxed);
        Some(disk)
    }

    /// [`Disk::unit`], without measuring the disk. It is 0 until the first measurement.
    pub(crate) fn unit(&self) -> u64 {
        self.unit.load(Relaxed)
    }

    /// [`Disk::backlog_limit`] as of the last measurement, which every applied batch makes.
    #[cfg_attr(not(feature = "sled"), allow(dead_code))]
    pub(crate) fn backlog_limit(&self) -> u64 {
        self.backlog_limit.load(Relaxed)
    }

    /// How many bytes `purpose` may take in new or larger files.
    pub(crate) fn allowance(&self, purpose: Purpose) -> Option<u64> {
        Some(self.disk()?.allowance(purpose))
    }

    /// Whether there is no space for new data in new or larger files. The states' files may still have some.
    pub(crate) fn is_full(&self) -> bool {
        self.allowance(Purpose::NewData) == Some(0)
    }

    /// How many more bytes must be free before `purpose` may take `bytes`.
    pub(crate) fn shortfall(&self, purpose: Purpose, bytes: u64) -> u64 {
        self.disk().map_or(0, |disk| disk.shortfall(purpose, bytes))
    }

    /// Like [`shortfall`](Self::shortfall), for work that may use the space of the ballast file. `None` unless that has been
    /// released.
    #[cfg(feature = "sled")]
    pub(crate) fn shortfall_in_ballast(&self, purpose: Purpose, bytes: u64) -> Option<u64> {
        if self.probe().released_ballast() == 0 {
            return None;
        }
        Some(self.probe().measure()?.shortfall(purpose, bytes))
    }

    /// The most disk space that the changes in the tables' memory will take.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        #[cfg(feature = "sled")]
        if let Some((tables, _)) = self.tables.get() {
            return tables.room_for_folds();
        }
        0
    }

    /// Starts writing those changes to disk.
    pub(crate) fn start_flush(&self) {
        #[cfg(feature = "sled")]
        if let Some((tables, _)) = self.tables.get() {
            tables.fold_all();
        }
    }

    /// Completes when those changes are on disk.
    pub(crate) async fn flush(&self) {
        #[cfg(feature = "sled")]
        if let Some((tables, _)) = self.tables.get() {
            tables.fold_all_and_wait().await;
        }
    }

    /// Adds `bytes` to the reserve.
    #[cfg(feature = "sled")]
    pub(crate) fn claim_space(self: &Arc<Self>, bytes: u64) -> SpaceClaim {
        self.claimed_bytes.fetch_add(bytes, Relaxed);
        SpaceClaim { budget: self.clone(), bytes }
    }

    /// The space that replacements of dropped states are waiting for.
    #[cfg(feature = "sled")]
    pub(crate) fn claimed_bytes(&self) -> u64 {
        self.claimed_bytes.load(Relaxed)
    }

    /// Takes memory for the page cache of a group other than 0, whose setting is `wanted` bytes.
    #[cfg(feature = "sled")]
    pub(crate) fn take_group_cache(self: &Arc<Self>, wanted: u64) -> GroupCache {
        let bytes = wanted.min(self.memory.next_group_cache(self.group_cache_bytes.load(Relaxed)));
        self.group_cache_bytes.fetch_add(bytes, Relaxed);
        let extra_bytes = self.memory.next_extra_cache(self.extra_cache_bytes.load(Relaxed));
        self.extra_cache_bytes.fetch_add(extra_bytes, Relaxed);
        GroupCache { budget: self.clone(), bytes, extra_bytes }
    }

    pub(crate) fn group_cache_bytes(&self) -> u64 {
        self.group_cache_bytes.load(Relaxed) + self.extra_cache_bytes.load(Relaxed)
    }

    /// How many groups may write a snapshot at once. A checkpoint of an on-disk state takes no space.
    pub(crate) fn snapshots_that_fit(&self, disk: &Disk) -> u64 {
        if self.limits.is_on_disk { u64::MAX } else { disk.snapshots_that_fit() }
    }

    pub(crate) fn log_share(&self, disk: &Disk) -> u64 {
        disk.log_share(self.limits.log_bytes)
    }

    pub(crate) fn record_state_sizes(&self, disk: &Disk, sizes: &[u64]) {
        self.largest_state.store(sizes.iter().copied().max().unwrap_or(0), Relaxed);
        self.used_state_bytes.store(sizes.iter().sum(), Relaxed);
        self.reserve_for_states.store(Disk::reserve_for(disk.unit, sizes, self.limits.is_on_disk), Relaxed);
    }

    pub(crate) fn record_unused_pages(&self, bytes: u64) {
        self.unused_page_bytes.store(bytes, Relaxed);
    }

    /// See [`Disk::needs_unused_pages`].
    #[cfg(feature = "sled")]
    pub(crate) fn needs_unused_pages(&self) -> bool {
        self.disk().is_some_and(|disk| disk.needs_unused_pages(disk.states, disk.unused))
    }

    pub(crate) fn reserve_for_application(&self, bytes: u64) {
        self.reserve_for_application.store(bytes, Relaxed);
    }

    /// See [`disk::write_delay`].
    pub(crate) fn write_delay(&self) -> Duration {
        Duration::from_millis(self.write_delay_ms.load(Relaxed))
    }

    pub(crate) fn delay_writes(&self, delay: Duration) {
        self.write_delay_ms.store(delay.as_millis() as u64, Relaxed);
    }

    /// Completes when a view that is opened now must be closed. Only a state that `has_changed` needs space for its view.
    pub(crate) fn view_must_close<F: Fn() -> bool + Send>(
        self: &Arc<Self>,
        env: &Env,
        purpose: Purpose,
        has_changed: F,
    ) -> impl Future<Output = ()> + Send + use<F> {
        let budget = self.clone();
        let env = env.clone();
        let free_at_open = self.disk().map_or(0, |disk| disk.free);
        async move {
            loop {
                env.sleep(VIEW_CHECK_EVERY).await;
                if has_changed()
                    && budget.disk().is_some_and(|disk| disk.must_close_view(purpose, free_at_open))
                {
                    return;
                }
            }
        }
    }
}
