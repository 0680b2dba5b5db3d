//! `Pool`: the memory and the threads that stores share.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft_adapters::system::limits;
use openraft_adapters::system::thread::{Condvar, Thread};
use openraft_adapters::{Durations, Opaque};
use parking_lot::{Mutex, MutexGuard};

use crate::budget::Budget;
use crate::shared::Shared;

const DEFAULT_BYTES: u64 = 64 << 20;
const MIN_THREADS: usize = 2;
/// A flush buffers up to this many bytes of pages, outside the budget. Together, they should not exceed it by much.
const BYTES_PER_THREAD: u64 = 8 << 20;
/// How long a thread waits for more work. Each flush replaces much of a store's cache, and glibc keeps freed
/// pages in the arena of the thread that allocated them. With a new thread for each flush, every arena would
/// grow to the size of the cache.
const LINGER: Duration = Duration::from_secs(10);

/// A memory budget and threads for flushes, shared by any number of stores. It is cheap to clone, and its threads exit
/// when no store has had work for a while. The default budget is 64 MiB.
///
/// It has a thread for every two cores, but at most one for every 8 MiB of the budget, and at least two.
#[derive(Clone)]
pub struct Pool(Arc<Opaque<Inner>>);

struct Inner {
    budget: Arc<Budget>,
    max_threads: usize,
    flush_times: Arc<Durations>,
    state: Mutex<State>,
    /// Wakes the threads that linger.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The store that is next in line for a scrub comes first.
    stores: VecDeque<Weak<Shared>>,
    /// The stores that have work to do.
    queue: VecDeque<Weak<Shared>>,
    threads: usize,
    /// How many threads are waiting for work.
    lingering: usize,
    /// How many threads are waiting for disk space. Extra threads replace them, because other stores may be
    /// able to flush without more space.
    waiting: usize,
}

impl State {
    /// Whether there is no work now, but there are stores that could bring some.
    fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.stores.is_empty()
    }
}

fn max_threads(cores: usize, budget_bytes: u64) -> usize {
    let affordable = usize::try_from(budget_bytes / BYTES_PER_THREAD).unwrap_or(usize::MAX);
    (cores / 2).min(affordable).max(MIN_THREADS)
}

impl Default for Pool {
    fn default() -> Self {
        Self::new(DEFAULT_BYTES)
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("used_bytes", &self.used_bytes()).finish()
    }
}

impl Pool {
    /// Creates a pool whose stores keep at most about `budget_bytes` of changes in memory. Each store may
    /// exceed that by one batch. A flush writes an eighth of the budget, and at most 4 MiB. For a file above 4 GiB, it writes
    /// 1 MiB per GiB, still within an eighth of the budget.
    pub fn new(budget_bytes: u64) -> Self {
        let inner = Inner {
            budget: Arc::new(Budget::new(budget_bytes)),
            max_threads: max_threads(limits::cores(), budget_bytes),
            flush_times: Arc::default(),
            state: Mutex::default(),
            changed: Condvar::default(),
        };
        Self(Arc::new(Opaque::new(inner)))
    }

    /// Lets all [loads](crate::Store::load) together hold about `bytes` of rows that arrive out of order, in
    /// addition to the budget. The default is the budget's size.
    #[must_use]
    pub fn with_load_memory(self, bytes: u64) -> Self {
        self.0.budget.load_limit.store(bytes, Ordering::Relaxed);
        self
    }

    /// How many bytes of changes are in memory, including those that only loads and old views hold.
    pub fn used_bytes(&self) -> u64 {
        self.0.budget.used() + self.0.budget.loading.load(Ordering::Relaxed)
    }

    /// How long each flush took to write and sync its file. The pool keeps updating the returned value.
    #[doc(alias("flush", "fsync"))]
    pub fn fold_times(&self) -> Arc<Durations> {
        self.0.flush_times.clone()
    }

    /// Whether old views hold at most half of the budget. If not, avoid opening long-lived views.
    pub fn has_room_for_views(&self) -> bool {
        self.0.budget.has_room_for_views()
    }

    /// Estimates the most disk space that the stores need to flush what is currently in memory. Stop writing
    /// while the disk has less: a flush that is waiting for space consumes every byte that becomes free.
    pub fn room_for_folds(&self) -> u64 {
        self.0.budget.reserved_disk_bytes.load(Ordering::Relaxed)
    }

    /// Starts flushing everything that is in memory.
    #[doc(alias = "flush")]
    pub fn fold_all(&self) {
        for store in &self.stores() {
            store.request_flush();
        }
    }

    /// Like [`fold_all`](Self::fold_all), but completes when each store has finished or failed.
    pub async fn fold_all_and_wait(&self) {
        let wanted: Vec<_> = self.stores().into_iter().map(|store| (store.request_flush(), store)).collect();
        for (batch, store) in wanted {
            // The store has reported its error.
            let _ = store.flushed(batch).await;
        }
    }

    /// Whether any store's flush is waiting for disk space.
    pub fn waits_for_room(&self) -> bool {
        self.0.state.lock().waiting > 0
    }

    /// Call this once a second. It flushes changes that are five seconds old, and reclaims unused space.
    ///
    /// It also lets one store in service verify the next MiB of its file. Each store starts doing so after its
    /// first minute, and pauses for an hour after each pass.
    pub fn tick(&self) {
        let mut scrubbing = None;
        for (index, store) in self.stores().iter().enumerate() {
            if store.tick(scrubbing.is_none()) {
                scrubbing = Some(index);
            }
        }
        let mut state = self.0.state.lock();
        let passed = scrubbing.map_or(0, |index| index + 1).min(state.stores.len());
        state.stores.rotate_left(passed);
        self.wake_or_start_thread(state);
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.0.budget
    }

    pub(crate) fn add(&self, store: &Arc<Shared>) {
        self.0.state.lock().stores.push_back(Arc::downgrade(store));
    }

    pub(crate) fn remove(&self, store: &Shared) {
        self.0.state.lock().stores.retain(|other| !std::ptr::eq(other.as_ptr(), store));
        self.0.changed.notify_all();
    }

    fn stores(&self) -> Vec<Arc<Shared>> {
        self.0.state.lock().stores.iter().filter_map(Weak::upgrade).collect()
    }

    /// Requests a flush of the largest active layer if all active layers together use too much memory.
    pub(crate) fn relieve_memory_pressure(&self) {
        if self.0.budget.needs_flush() {
            let sized = self.stores().into_iter().map(|store| (store.unrequested_bytes(), store));
            if let Some((1.., largest)) = sized.max_by_key(|(bytes, _)| *bytes) {
                largest.request_flush();
            }
        }
    }

    pub(crate) fn enqueue(&self, store: Weak<Shared>) {
        let mut state = self.0.state.lock();
        state.queue.push_back(store);
        self.wake_or_start_thread(state);
    }

    /// Another thread may take the caller's place while `wait` runs.
    pub(crate) fn step_aside(&self, wait: impl FnOnce()) {
        let mut state = self.0.state.lock();
        state.waiting += 1;
        self.wake_or_start_thread(state);
        wait();
        self.0.state.lock().waiting -= 1;
    }

    /// Wakes a thread if there is work, or starts one if the thread limit allows it.
    fn wake_or_start_thread(&self, mut state: MutexGuard<'_, State>) {
        if !state.queue.is_empty() {
            self.0.changed.notify_all();
        }
        if state.queue.len() <= state.lingering || state.threads >= self.0.max_threads + state.waiting {
            return;
        }
        state.threads += 1;
        drop(state);
        let pool = self.clone();
        if let Err(error) = Thread::start("raft-fold", Box::new(move || pool.work())) {
            self.0.state.lock().threads -= 1;
            tracing::warn!(%error, "cannot start a thread to flush the tables; retrying at the next tick");
        }
    }

    fn work(&self) {
        loop {
            let mut state = self.0.state.lock();
            let is_needed = state.threads <= self.0.max_threads + state.waiting;
            if is_needed {
                state.lingering += 1;
                self.0.changed.wait_while_for(&mut state, |state| state.is_idle(), LINGER);
                state.lingering -= 1;
            }
            let next = if is_needed { state.queue.pop_front() } else { None };
            let Some(store) = next else {
                state.threads -= 1;
                return;
            };
            drop(state);
            if let Some(store) = store.upgrade() {
                store.work_for_pool();
            }
        }
    }
}

#[test]
fn the_threads_follow_the_cores_as_far_as_the_budget_allows() {
    assert_eq!([1, 4, 8, 64].map(|cores| max_threads(cores, DEFAULT_BYTES)), [2, 2, 4, 8]);
    assert_eq!([1, 32, 1_024].map(|mib| max_threads(64, mib << 20)), [2, 4, 32]);
}
