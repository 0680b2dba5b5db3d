//! `Shared`: what writer, readers and folds of one store have in common. It decides when a layer is frozen.
//!
//! No call to the disk or to the observer is made under its lock.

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

/// A layer that has had changes for so many ticks is folded, so that the sizes are true and a start has little to do.
const MAX_LAYER_AGE_TICKS: u32 = 5;
/// How often a fold tries again on a full disk.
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

/// Batches are numbered from 1 at each opening. `durable <= frozen.batch <= last` and `wanted <= last`.
struct State {
    view: View,
    last: u64,
    frozen: Option<Frozen>,
    durable: u64,
    /// Somebody waits for the fold of this batch.
    wanted: u64,
    /// A writer has a clone of the active layer. So that must not be frozen.
    is_writing: bool,
    /// Whether the active layer has the end of a batch, rather than only parts of a load.
    has_whole_batch: bool,
    /// The age of the first change in the active layer.
    ticks: u32,
    /// Whoever works on the file takes it from here.
    worker: Option<Box<Worker>>,
    is_queued: bool,
    /// Each waits for a rewrite that begins after the fold of its batch.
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

    /// Whether the active layer is full, and cannot be frozen yet.
    fn is_full(&self, budget: &Budget) -> bool {
        self.frozen.is_some() && self.view.0.active.bytes >= budget.flush_bytes()
    }

    fn freeze_if_due(&mut self, budget: &Arc<Budget>) {
        let active = &self.view.0.active;
        let is_due =
            self.wanted > self.durable || active.bytes >= budget.flush_bytes() || active.slows_reads();
        if !is_due || self.last == self.durable || self.frozen.is_some() || self.is_writing {
            return;
        }
        let layers = self.layers();
        let (layer, hash) = (std::mem::replace(&mut layers.active, Layer::new(budget.clone())), layers.hash);
        layer.account(Stage::Frozen);
        layers.frozen = Some(layer.clone());
        let may_lag = !std::mem::take(&mut self.has_whole_batch);
        (self.frozen, self.ticks) = (Some(Frozen { layer, hash, batch: self.last, may_lag }), 0);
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
        self.fault.clone().map(Err).or((self.durable >= batch).then_some(Ok(())))
    }
}

impl Shared {
    pub(crate) fn new(pool: &Pool, worker: Worker, base: Base) -> Arc<Self> {
        let (database, hash) = (worker.database().clone(), base.hash);
        let active = Layer::new(pool.budget().clone());
        let layers = Layers { unsorted: None, active, frozen: None, base: base.into(), hash };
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
        let fault = self.state.lock().fault.clone().filter(|_| is_first);
        fault.zip(self.observer.get()).inspect(|(fault, observer)| observer.failed(fault));
    }

    fn is_healthy(&self) -> bool {
        self.state.lock().fault.is_none()
    }

    pub(crate) fn view(&self) -> View {
        self.state.lock().view.clone()
    }

    /// Every change of the state ends here: it starts what has become due.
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
        let budget = self.budget();
        let is_ready = || {
            let state = self.state.lock();
            (state.fault.is_some() || !(state.is_full(budget) || budget.is_exhausted())).then_some(())
        };
        budget.until(is_ready).await;
    }

    /// Blocks until `poll` has a result. Meanwhile the caller works on the file itself, since the threads of the pool may
    /// all be busy.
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

    /// Takes the turn to write.
    pub(crate) fn begin(&self) -> Result<View, Error> {
        self.work_until(|state| match state.check() {
            Err(error) => Some(Err(error)),
            Ok(()) if state.is_writing || state.is_full(self.budget()) => None,
            Ok(()) => {
                state.is_writing = true;
                Some(Ok(View(state.view.0.clone(), Origin::Writer, None)))
            }
        })
    }

    /// Gives the turn back, with the result of the batch if it has one.
    pub(crate) fn end(&self, written: Option<&Arc<Layers>>) -> Result<(), Error> {
        self.end_turn(written, true)
    }

    /// The same for a load that continues. It ends with a whole batch, whose fold also makes the parts durable.
    pub(crate) fn end_part(&self, written: Option<&Arc<Layers>>) -> Result<(), Error> {
        self.end_turn(written, false)
    }

    fn end_turn(&self, written: Option<&Arc<Layers>>, is_whole: bool) -> Result<(), Error> {
        let mut state = self.state.lock();
        let (checked, before) = (state.check(), state.view.clone());
        state.is_writing = false;
        if let Some(written) = written.filter(|_| checked.is_ok()) {
            // A fold may have changed the layers below meanwhile.
            let layers = state.layers();
            (layers.active, layers.hash) = (written.active.clone(), written.hash);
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

    /// Orders the fold of all batches so far, and returns the number of the last.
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
        let (batch, (reply, replied)) = (self.request_flush(), oneshot::channel());
        let mut state = self.state.lock();
        match state.check() {
            Ok(()) => state.rewrites.push((batch, reply)),
            Err(error) => drop(reply.send(Err(error))),
        }
        self.advance(state);
        replied
    }

    /// The bytes of the active layer, unless its fold is ordered already.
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

    /// See [`Pool::tick`]. Returns whether it has taken the offer to scrub.
    pub(crate) fn tick(&self, may_scrub: bool) -> bool {
        let can_reclaim = self.needs().is_some_and(|needs| needs.are_due(self));
        let mut state = self.state.lock();
        state.ticks += u32::from(state.view.0.active.bytes > 0);
        if state.ticks >= MAX_LAYER_AGE_TICKS {
            state.wanted = state.last;
        }
        let is_healthy = state.fault.is_none() && self.observer.get().is_some();
        let worker = state.worker.as_mut().filter(|_| is_healthy);
        let (scrubs, releases) =
            worker.map(|worker| (worker.tick() && may_scrub, worker.can_release())).unwrap_or_default();
        state.wants_scrub |= scrubs;
        state.wants_upkeep |= releases || can_reclaim;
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

    /// Does one step of the work on the file, unless another thread does.
    fn work(&self) {
        let mut state = self.state.lock();
        let has_work = state.has_work();
        let Some(worker) = state.worker.take_if(|_| has_work) else { return };
        let (durable, is_rewriting) = (state.durable, worker.is_rewriting());
        let due = state.rewrites.extract_if(.., |(batch, _)| *batch <= durable && !is_rewriting);
        let rewrites = due.map(|(_, reply)| reply).collect();
        let job =
            Job { frozen: state.frozen.clone(), rewrites, scrub: std::mem::take(&mut state.wants_scrub) };
        state.wants_upkeep = false;
        drop(state);
        // The store has the error.
        let _ = self.run_on_worker(worker, |worker| worker.step(self, job));
    }

    /// Waits until nobody else works on the file.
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

    /// Any error of `work` ends the store.
    fn run_on_worker<T>(
        &self,
        mut worker: Box<Worker>,
        work: impl FnOnce(&mut Worker) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let panicked =
            |panic: Box<_>| Err(Error::other(format_args!("the database panicked: {}", panic_text(&*panic))));
        let result = catch_unwind(AssertUnwindSafe(|| work(&mut worker))).unwrap_or_else(panicked);
        if let Err(error) = &result {
            self.failed(&worker.database().fail(error.clone()));
        }
        let fault = self.state.lock().fault.clone();
        fault.inspect(|fault| worker.give_up(fault));
        let mut state = self.state.lock();
        state.worker = Some(worker);
        self.advance(state);
        self.pool.relieve_memory_pressure();
        result
    }

    /// Readers use `base` from now on. With `flushed`, it has the frozen layer. Returns the base before it.
    pub(crate) fn publish(&self, base: Arc<Base>, flushed: Option<u64>) -> Arc<Base> {
        let mut state = self.state.lock();
        let before = state.view.clone();
        state.layers().base = base;
        if let Some(batch) = flushed {
            state.layers().frozen.take().inspect(|layer| layer.account(Stage::Kept));
            (state.frozen, state.durable) = (None, batch);
        }
        self.advance(state);
        self.observer.get().inspect(|observer| self.report_sizes(&***observer));
        before.0.base.clone()
    }

    /// Tells them again if a batch has ended meanwhile. Under steady writes, the next fold does that.
    fn report_sizes(&self, observer: &dyn Observer) {
        let mut view = self.view();
        for _ in 0..3 {
            observer.resized(&view);
            if Arc::ptr_eq(&std::mem::replace(&mut view, self.view()).0, &view.0) {
                return;
            }
        }
    }

    /// Notes the first fault. Returns whether this is the one.
    fn stop(&self, error: &Error) -> bool {
        let mut state = self.state.lock();
        if state.fault.is_some() {
            return false;
        }
        state.fault = Some(error.clone());
        state.view.0.in_memory().for_each(|layer| layer.account(Stage::Kept));
        // Those who have asked may have given up.
        state.rewrites.drain(..).for_each(|(_, reply)| drop(reply.send(Err(error.clone()))));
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
        if self.is_healthy() {
            self.observer.get().inspect(|observer| observer.failed(error));
        }
        if self.stop(error) {
            self.view().0.base.database().fail(error.clone());
            self.budget().changed.notify_waiters();
        }
    }

    fn record_activity(&self) {
        self.activity.get().inspect(|counter| _ = counter.fetch_add(1, Ordering::Relaxed));
    }

    fn share_of_next_layer(&self, whole: u64) -> u64 {
        let full = self.flush_bytes();
        whole * self.state.lock().view.0.active.bytes.min(full) / full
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
