//! `Shared`: the state that a store's writer, readers and flushes share. It decides when to freeze a layer.
//!
//! Neither the disk nor the observer is ever called while its lock is held.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft_adapters::panic_text;
use openraft_adapters::system::thread::{block_on, sleep};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::budget::{Budget, Stage};
use crate::error::Error;
use crate::file::{Base, Owner};
use crate::layer::Layer;
use crate::pool::Pool;
use crate::store::Observer;
use crate::view::{Layers, Origin, View};
use crate::worker::{Frozen, Job, Needs, Reply, Worker};

/// A layer is flushed once its oldest change is this many ticks old. That keeps the reported sizes accurate,
/// and leaves little to replay after a restart.
const MAX_LAYER_AGE_TICKS: u32 = 5;
/// How often a flush retries on a full disk.
const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Shared {
    me: Weak<Self>,
    pub(crate) pool: Pool,
    pub(crate) observer: OnceLock<Box<dyn Observer>>,
    /// See [`Store::count_activity_in`](crate::Store::count_activity_in).
    pub(crate) activity: OnceLock<Arc<AtomicU64>>,
    /// Whether a load has run since the last blocking sync.
    pub(crate) is_loaded: AtomicBool,
    state: Mutex<State>,
}

/// Batches are numbered from 1 each time the store is opened.
///
/// Invariants: `durable <= frozen.batch <= last` and `wanted <= last`.
struct State {
    view: View,
    last: u64,
    frozen: Option<Frozen>,
    durable: u64,
    /// The newest batch whose flush has been requested.
    wanted: u64,
    /// Whether a writer holds a clone of the active layer, which must then not be frozen.
    is_writing: bool,
    /// Whether the active layer has the end of a batch, rather than only parts of a load.
    has_whole_batch: bool,
    /// The age of the first change in the active layer.
    ticks: u32,
    /// `None` while a thread has taken the worker to work on the file.
    worker: Option<Box<Worker>>,
    is_queued: bool,
    /// Each entry waits for a rewrite that starts after its batch has been flushed.
    rewrites: Vec<(u64, Reply)>,
    wants_scrub: bool,
    wants_upkeep: bool,
    fault: Option<Error>,
}

impl State {
    fn layers(&mut self) -> &mut Layers {
        Arc::make_mut(&mut self.view.0)
    }

    fn check(&self) -> Result<(), Error> {
        self.fault.clone().map_or(Ok(()), Err)
    }

    /// Returns the view of the new writer.
    fn take_turn(&mut self) -> View {
        debug_assert!(!self.is_writing, "there is one writer at a time");
        self.is_writing = true;
        View(self.view.0.clone(), Origin::Writer, None)
    }

    /// Whether the active layer is full, and cannot be frozen yet.
    fn is_full(&self, budget: &Budget) -> bool {
        self.frozen.is_some() && self.view.0.is_full(budget)
    }

    fn freeze_if_due(&mut self, budget: &Arc<Budget>) {
        let active = &self.view.0.active;
        let is_due = self.wanted > self.durable || self.view.0.is_full(budget) || active.slows_reads();
        if !is_due || self.last == self.durable || self.frozen.is_some() || self.is_writing {
            return;
        }
        let layers = self.layers();
        let layer = std::mem::replace(&mut layers.active, Layer::new(budget.clone()));
        let hash = layers.hash;
        layer.account(Stage::Frozen);
        layers.frozen = Some(layer.clone());
        let may_lag = !std::mem::take(&mut self.has_whole_batch);
        self.frozen = Some(Frozen { layer, hash, batch: self.last, may_lag });
        self.ticks = 0;
    }

    /// Whether the worker is free, and has something to do.
    fn has_work(&self) -> bool {
        let is_requested = self.frozen.is_some()
            || self.wants_scrub
            || self.wants_upkeep
            || self.rewrites.iter().any(|(batch, _)| *batch <= self.durable);
        self.fault.is_none()
            && self.worker.as_ref().is_some_and(|worker| is_requested || worker.is_rewriting())
    }

    fn outcome(&self, batch: u64) -> Option<Result<(), Error>> {
        match &self.fault {
            Some(fault) => Some(Err(fault.clone())),
            None if self.durable >= batch => Some(Ok(())),
            None => None,
        }
    }
}

impl Shared {
    pub(crate) fn new(pool: &Pool, worker: Worker, base: Base) -> Arc<Self> {
        let database = worker.database().clone();
        let hash = base.hash;
        let active = Layer::new(pool.budget().clone());
        let layers =
            Layers { unsorted: None, active, frozen: None, base: base.into(), hash, emitted_event_bytes: 0 };
        let state = Mutex::new(State {
            view: View(layers.into(), Origin::Store, None),
            last: 0,
            frozen: None,
            durable: 0,
            wanted: 0,
            is_writing: false,
            has_whole_batch: false,
            ticks: 0,
            worker: Some(worker.into()),
            is_queued: false,
            rewrites: Vec::new(),
            wants_scrub: false,
            wants_upkeep: false,
            fault: None,
        });
        let shared = Arc::new_cyclic(|me| Self {
            me: me.clone(),
            pool: pool.clone(),
            observer: OnceLock::new(),
            activity: OnceLock::new(),
            is_loaded: AtomicBool::new(false),
            state,
        });
        database.report_to(shared.owner());
        pool.add(&shared);
        shared
    }

    pub(crate) fn owner(&self) -> Weak<dyn Owner> {
        self.me.clone()
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        self.pool.budget()
    }

    pub(crate) fn flush_bytes(&self) -> u64 {
        self.budget().flush_bytes()
    }

    pub(crate) fn serve(&self, observer: Box<dyn Observer>) {
        let is_first = self.observer.set(observer).is_ok();
        let fault = self.state.lock().fault.clone();
        if is_first
            && let Some(fault) = fault
            && let Some(observer) = self.observer.get()
        {
            observer.failed(&fault);
        }
    }

    fn is_healthy(&self) -> bool {
        self.state.lock().fault.is_none()
    }

    pub(crate) fn view(&self) -> View {
        self.state.lock().view.clone()
    }

    /// Starts any work that has become due, and wakes the waiters. Call this after every state change.
    fn advance(&self, mut state: MutexGuard<'_, State>) {
        if state.fault.is_none() {
            state.freeze_if_due(self.budget());
        }
        let needs_thread = !state.is_queued && state.has_work();
        state.is_queued |= needs_thread;
        drop(state);
        if needs_thread {
            self.pool.enqueue(self.me.clone());
        }
        self.budget().changed.notify_waiters();
    }

    pub(crate) async fn ready(self: Arc<Self>) {
        self.budget().until(|| self.is_ready().then_some(())).await;
    }

    fn is_ready(&self) -> bool {
        let budget = self.budget();
        let state = self.state.lock();
        state.fault.is_some() || !(state.is_full(budget) || budget.is_exhausted())
    }

    /// Blocks until `poll` returns a value. Meanwhile the calling thread works on the file itself, since all
    /// of the pool's threads may be busy.
    fn work_until<T>(&self, mut poll: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let found = block_on(self.budget().until(|| {
                let mut state = self.state.lock();
                poll(&mut state).map(Some).or(state.has_work().then_some(None))
            }));
            match found {
                Some(found) => return found,
                None => self.work(),
            }
        }
    }

    /// Waits for the exclusive turn to write, and returns the writer's view.
    pub(crate) fn begin(&self) -> Result<View, Error> {
        self.work_until(|state| match state.check() {
            Err(error) => Some(Err(error)),
            Ok(()) if state.is_writing || state.is_full(self.budget()) => None,
            Ok(()) => Some(Ok(state.take_turn())),
        })
    }

    /// Like [`begin`](Self::begin), for a tiny batch. Returns `None` rather than wait for a flush, or risk making the next
    /// batch wait for one.
    pub(crate) fn try_begin(&self) -> Result<Option<View>, Error> {
        block_on(self.budget().until(|| {
            let mut state = self.state.lock();
            if let Err(error) = state.check() {
                return Some(Err(error));
            }
            if state.is_writing {
                return None;
            }
            if state.frozen.is_some()
                && state.view.0.active.bytes >= state.view.0.full_bytes(self.budget()) / 2
            {
                return Some(Ok(None));
            }
            Some(Ok(Some(state.take_turn())))
        }))
    }

    /// Ends the turn to write, and publishes `written` as a batch if it is given.
    pub(crate) fn end(&self, written: Option<&Arc<Layers>>) -> Result<(), Error> {
        self.end_turn(written, true)
    }

    /// Like [`end`](Self::end), for a load that continues. The load ends with a whole batch, whose flush also
    /// makes the earlier parts durable.
    pub(crate) fn end_part(&self, written: Option<&Arc<Layers>>) -> Result<(), Error> {
        self.end_turn(written, false)
    }

    fn end_turn(&self, written: Option<&Arc<Layers>>, is_whole: bool) -> Result<(), Error> {
        let mut state = self.state.lock();
        let checked = state.check();
        let before = state.view.clone();
        state.is_writing = false;
        if checked.is_ok()
            && let Some(written) = written
        {
            // Keep the lower layers, which a flush may have changed in the meantime.
            let layers = state.layers();
            (layers.active, layers.hash) = (written.active.clone(), written.hash);
            layers.emitted_event_bytes = written.emitted_event_bytes;
            layers.active.account(Stage::Active);
            layers.active.reserve_disk(layers.base.sizes.in_use, layers.base.sizes.free);
            state.last += 1;
            state.has_whole_batch |= is_whole;
        }
        self.advance(state);
        drop(before);
        self.pool.relieve_memory_pressure();
        checked
    }

    /// Requests a flush of all batches so far, and returns the number of the last one.
    pub(crate) fn request_flush(&self) -> u64 {
        let mut state = self.state.lock();
        let last = state.last;
        state.wanted = last;
        self.advance(state);
        last
    }

    pub(crate) async fn flushed(&self, batch: u64) -> Result<(), Error> {
        self.budget().until(|| self.state.lock().outcome(batch)).await
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        let batch = self.request_flush();
        self.work_until(|state| state.outcome(batch))
    }

    pub(crate) fn want_rewrite(&self) -> oneshot::Receiver<Result<(), Error>> {
        let batch = self.request_flush();
        let (reply, replied) = oneshot::channel();
        let mut state = self.state.lock();
        match state.check() {
            Ok(()) => state.rewrites.push((batch, reply)),
            Err(error) => drop(reply.send(Err(error))),
        }
        self.advance(state);
        replied
    }

    /// The size of the active layer, or 0 if its flush was already requested or the store has failed.
    pub(crate) fn unrequested_bytes(&self) -> u64 {
        let state = self.state.lock();
        let last_frozen = state.frozen.as_ref().map_or(state.durable, |frozen| frozen.batch);
        if state.fault.is_some() || state.wanted > last_frozen { 0 } else { state.view.0.active.bytes }
    }

    /// `None` while the worker is busy.
    fn needs(&self) -> Option<Needs> {
        let state = self.state.lock();
        Some(state.worker.as_ref()?.needs(state.view.0.base.sizes))
    }

    /// See [`Pool::tick`]. Returns whether this store has taken the turn to scrub.
    pub(crate) fn tick(&self, may_scrub: bool) -> bool {
        let can_reclaim = self.needs().is_some_and(|needs| needs.are_due(self));
        let mut state = self.state.lock();
        if state.view.0.active.bytes > 0 {
            state.ticks += 1;
        }
        if state.ticks >= MAX_LAYER_AGE_TICKS {
            state.wanted = state.last;
        }
        let is_in_service = state.fault.is_none() && self.observer.get().is_some();
        let mut scrubs = false;
        let mut can_release = false;
        if is_in_service && let Some(worker) = &mut state.worker {
            scrubs = worker.tick() && may_scrub;
            can_release = worker.can_release();
        }
        state.wants_scrub |= scrubs;
        state.wants_upkeep |= can_release || can_reclaim;
        if state.has_work() || state.wanted > state.durable || state.view.0.active.slows_reads() {
            self.advance(state);
        }
        scrubs
    }

    /// A thread of the pool has taken this store from the queue.
    pub(crate) fn work_for_pool(&self) {
        self.state.lock().is_queued = false;
        self.work();
    }

    /// Does one step of work on the file, unless another thread is already working on it.
    fn work(&self) {
        let mut state = self.state.lock();
        if !state.has_work() {
            return;
        }
        let Some(worker) = state.worker.take() else { return };
        let durable = state.durable;
        let is_rewriting = worker.is_rewriting();
        let due = state.rewrites.extract_if(.., |(batch, _)| *batch <= durable && !is_rewriting);
        let rewrites = due.map(|(_, reply)| reply).collect();
        let job =
            Job { frozen: state.frozen.clone(), rewrites, scrub: std::mem::take(&mut state.wants_scrub) };
        state.wants_upkeep = false;
        drop(state);
        // Any error is recorded as the store's fault.
        let _ = self.run_on_worker(worker, |worker| worker.step(self, job));
    }

    /// Runs `work` as soon as no other thread is working on the file.
    pub(crate) fn with_worker<T>(
        &self,
        work: impl FnOnce(&mut Worker) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let worker = block_on(self.budget().until(|| {
            let mut state = self.state.lock();
            state.fault.clone().map(Err).or_else(|| state.worker.take().map(Ok))
        }));
        self.run_on_worker(worker?, work)
    }

    /// Runs `work` and puts the worker back. Any error or panic fails the store.
    fn run_on_worker<T>(
        &self,
        mut worker: Box<Worker>,
        work: impl FnOnce(&mut Worker) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = match catch_unwind(AssertUnwindSafe(|| work(&mut worker))) {
            Ok(result) => result,
            Err(panic) => Err(Error::other(format_args!("the database panicked: {}", panic_text(&*panic)))),
        };
        if let Err(error) = &result {
            self.failed(&worker.database().fail(error.clone()));
        }
        let fault = self.state.lock().fault.clone();
        if let Some(fault) = fault {
            worker.give_up(&fault);
        }
        let mut state = self.state.lock();
        state.worker = Some(worker);
        self.advance(state);
        self.pool.relieve_memory_pressure();
        result
    }

    /// Switches readers to `base`, and returns the previous base. If `base` includes the frozen layer,
    /// `flushed` is that layer's last batch.
    pub(crate) fn publish(&self, base: Arc<Base>, flushed: Option<u64>) -> Arc<Base> {
        let mut state = self.state.lock();
        let before = state.view.clone();
        state.layers().base = base;
        if let Some(batch) = flushed {
            if let Some(layer) = state.layers().frozen.take() {
                layer.account(Stage::Kept);
            }
            (state.frozen, state.durable) = (None, batch);
        }
        self.advance(state);
        if let Some(observer) = self.observer.get() {
            self.report_sizes(observer.as_ref());
        }
        before.0.base.clone()
    }

    /// Reports the sizes, and again if a batch was committed meanwhile. Under steady writes, it gives up and
    /// leaves the update to the next flush.
    fn report_sizes(&self, observer: &dyn Observer) {
        let mut view = self.view();
        for _ in 0..3 {
            observer.resized(&view);
            let reported = std::mem::replace(&mut view, self.view());
            if Arc::ptr_eq(&reported.0, &view.0) {
                return;
            }
        }
    }

    /// Records `error` as the store's fault. Returns `false` if it already had one.
    fn stop(&self, error: &Error) -> bool {
        let mut state = self.state.lock();
        if state.fault.is_some() {
            return false;
        }
        state.fault = Some(error.clone());
        state.view.0.in_memory().for_each(|layer| layer.account(Stage::Kept));
        for (_, reply) in state.rewrites.drain(..) {
            // The caller may have stopped waiting.
            let _ = reply.send(Err(error.clone()));
        }
        true
    }

    pub(crate) fn close(&self) {
        self.stop(&Error::closed());
        self.view().0.base.database().fail(Error::closed());
        self.budget().changed.notify_waiters();
        block_on(self.budget().until(|| self.state.lock().worker.take())).close();
        self.pool.remove(self);
    }
}

impl Owner for Shared {
    fn failed(&self, error: &Error) {
        if self.is_healthy()
            && let Some(observer) = self.observer.get()
        {
            observer.failed(error);
        }
        if self.stop(error) {
            self.view().0.base.database().fail(error.clone());
            self.budget().changed.notify_waiters();
        }
    }

    fn record_activity(&self) {
        if let Some(counter) = self.activity.get() {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn share_of_next_layer(&self, whole: u64) -> u64 {
        let state = self.state.lock();
        let full = state.view.0.full_bytes(self.budget());
        whole * state.view.0.active.bytes.min(full) / full
    }

    fn wait_for_space(&self, retry: &mut dyn FnMut() -> bool) {
        let Some(observer) = self.observer.get() else { return };
        observer.waits_for_room(true);
        self.pool.step_aside(|| {
            sleep(FULL_DISK_RETRY_INTERVAL);
            while self.is_healthy() && !retry() {
                sleep(FULL_DISK_RETRY_INTERVAL);
            }
        });
        observer.waits_for_room(false);
    }
}
