//! The threads on which the application's code may block.
//!
//! They are separate from the blocking threads of the application's runtime. An application may fill those with
//! callers that wait for their writes, and then nothing could be applied.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, LazyLock, mpsc};

use openraft_adapters::system::{limits, simulated};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::{Semaphore, oneshot};

/// The same as a main thread's stack. Only the part that is used takes memory.
const MIN_STACK_BYTES: usize = 8 << 20;

/// How many queries of one group run at the same time.
pub(crate) fn query_concurrency() -> usize {
    limits::scaled_to_cores(16)
}

/// Starts a thread whenever all its threads are busy, up to a limit. Idle threads exit.
pub(crate) struct Pool(LazyLock<Runtime>);

/// For work that changes a state.
pub(crate) static APPLY: Pool = Pool(LazyLock::new(|| runtime_of("raft-apply", 512)));
/// For snapshots and hashes.
pub(crate) static SNAPSHOTS: Pool = Pool(LazyLock::new(|| runtime_of("raft-look", 512)));
/// For queries, through the [`Lane`] of each group.
static QUERIES: Pool = Pool(LazyLock::new(|| runtime_of("raft-query", 2_048)));
/// How many query threads all groups together may use beyond the first one of each group.
static EXTRA_QUERY_THREADS: Semaphore = Semaphore::const_new(512);

type Work = Box<dyn FnOnce() + Send>;

/// Only the blocking threads of this runtime are used.
fn runtime_of(name: &str, threads: usize) -> Runtime {
    let requested = std::env::var("RUST_MIN_STACK").ok().and_then(|bytes| bytes.parse().ok());
    let stack_bytes = MIN_STACK_BYTES.max(requested.unwrap_or(0));
    let runtime = Builder::new_current_thread()
        .thread_name(name)
        .thread_stack_size(stack_bytes)
        .max_blocking_threads(threads)
        .build();
    runtime.expect("a runtime without I/O and workers needs nothing of the system")
}

impl Pool {
    /// Runs `work` on a thread of the pool, or inline if it is quick or there is no runtime. A panic in `work`
    /// propagates to the caller.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        is_quick: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run(&|work| drop(self.0.spawn_blocking(work)), is_quick, work).await
    }
}

/// Runs the queries of one group. The first one always gets a thread, so slow queries of other groups cannot
/// starve this group. Further ones get a thread if the process has a spare one, and otherwise queue in the lane.
#[derive(Clone)]
pub(crate) struct Lane {
    spare: &'static Semaphore,
    state: Arc<Mutex<LaneState>>,
}

#[derive(Default)]
struct LaneState {
    /// Whether the group's guaranteed thread is in use. That thread drains the queue before it leaves.
    is_busy: bool,
    waiting: VecDeque<Work>,
}

impl Lane {
    pub(crate) fn new() -> Self {
        Self { spare: &EXTRA_QUERY_THREADS, state: Arc::default() }
    }

    /// Like [`Pool::run`].
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        is_quick: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        run(&|work| self.start(work), is_quick, work).await
    }

    fn start(&self, work: Work) {
        let mut state = self.state.lock();
        // The group's first thread needs no permit.
        let mut permit = None;
        if state.is_busy {
            let Ok(acquired) = self.spare.try_acquire() else {
                state.waiting.push_back(work);
                return;
            };
            permit = Some(acquired);
        }
        state.is_busy = true;
        drop(state);
        let lane = self.clone();
        QUERIES.0.spawn_blocking(move || {
            work();
            while let Some(work) = lane.next(permit.is_none()) {
                work();
            }
        });
    }

    /// Takes a thread's next query. If there is none, the thread leaves the lane.
    fn next(&self, is_first_thread: bool) -> Option<Work> {
        let mut state = self.state.lock();
        let work = state.waiting.pop_front();
        if work.is_none() && is_first_thread {
            state.is_busy = false;
        }
        work
    }
}

async fn run<T: Send + 'static>(
    start: &(dyn Fn(Work) + Sync),
    is_quick: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if is_quick {
        return work();
    }
    let Ok(runtime) = Handle::try_current() else { return work() };
    let (result_tx, result_rx) = oneshot::channel();
    // The caller may have given up.
    hand_over(start, runtime, Box::new(move || drop(result_tx.send(catch_unwind(AssertUnwindSafe(work))))));
    let done = result_rx.await.expect("the pool is never shut down");
    done.unwrap_or_else(|panic| resume_unwind(panic))
}

/// `work` is boxed so that tokio's code is not compiled again for every application.
fn hand_over(start: &dyn Fn(Work), runtime: Handle, work: Work) {
    if let Some(program) = simulated() {
        return drop(program.start_thread(work));
    }
    // A test may have paused the clock of a current-thread runtime. That clock jumps to the next deadline unless a
    // blocking task is running, so keep one running until the work is done.
    let mut holds_clock = None;
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
        let (working_tx, working_rx) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || working_rx.recv());
        holds_clock = Some(working_tx);
    }
    start(Box::new(move || {
        // Tasks that the application spawns run on its own runtime.
        let _entered = runtime.enter();
        // A result that nobody awaits is dropped here. If that panics, the thread must still serve its lane.
        drop(catch_unwind(AssertUnwindSafe(work)));
        drop(holds_clock);
    }));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn work_is_done_while_all_blocking_threads_of_the_runtime_wait_for_it() {
        for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
            let runtime = runtime.worker_threads(1).max_blocking_threads(1).enable_time().build().unwrap();
            let caller = runtime.spawn_blocking(|| {
                Handle::current()
                    .block_on(async { timeout(Duration::from_secs(60), APPLY.run(false, || 7)).await })
            });
            assert_eq!(runtime.block_on(caller).unwrap(), Ok(7));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_clock_stands_still_during_the_work() {
        let work = APPLY.run(false, || std::thread::sleep(Duration::from_millis(20)));
        assert_eq!(timeout(Duration::from_millis(1), work).await, Ok(()));
    }

    #[tokio::test]
    async fn what_the_work_spawns_runs() {
        let (task,) = APPLY.run(false, || (tokio::spawn(async { 7 }),)).await;
        assert_eq!(timeout(Duration::from_secs(60), task).await.unwrap().unwrap(), 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn slow_queries_that_take_all_spare_threads_hold_up_no_other_group() {
        static SPARE: Semaphore = Semaphore::const_new(2);
        static BEGUN: Semaphore = Semaphore::const_new(0);
        static RELEASED: Semaphore = Semaphore::const_new(0);
        let lane = || Lane { spare: &SPARE, ..Lane::new() };
        let (slow, other) = (lane(), lane());
        let query = || {
            BEGUN.add_permits(1);
            Handle::current().block_on(RELEASED.acquire()).unwrap().forget();
        };
        let held =
            tokio::spawn(
                async move { futures::future::join_all((0..5).map(|_| slow.run(false, query))).await },
            );
        BEGUN.acquire_many(3).await.unwrap().forget();

        let answers = futures::future::join_all((0..8).map(|number| other.run(false, move || number))).await;
        assert_eq!(answers, Vec::from_iter(0..8));
        assert_eq!(BEGUN.available_permits(), 0, "the last two slow ones wait for their own group");
        RELEASED.add_permits(5);
        assert_eq!(held.await.unwrap().len(), 5);
    }
}
