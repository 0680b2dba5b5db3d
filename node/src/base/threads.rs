//! The threads on which the application's code may block.
//!
//! They are not the blocking threads of the program's runtime. A program may fill those with callers that
//! wait for their writes, and then nothing could be applied.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{LazyLock, mpsc};

use openraft_adapters::system::simulated;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};
use tokio::sync::oneshot;

/// As much as the main thread of a program has. Only what is used takes memory.
const LEAST_STACK_BYTES: usize = 8 << 20;

/// How many queries of one group run at the same time. More could take all threads that other groups need.
pub(crate) const QUERIES_AT_ONCE: u32 = 16;

/// A pool starts a thread when all its threads are busy, up to 512, and ends idle ones.
pub(crate) struct Pool(LazyLock<Runtime>);

/// For what changes a state.
pub(crate) static CHANGES: Pool = Pool(LazyLock::new(|| runtime_of("raft-apply")));
/// For what looks at a state. If queries keep all of these threads busy, a group stops applying only while it
/// waits for one itself.
pub(crate) static LOOKS: Pool = Pool(LazyLock::new(|| runtime_of("raft-query")));

/// Only the blocking threads of this runtime are used.
fn runtime_of(name: &str) -> Runtime {
    let asked = std::env::var("RUST_MIN_STACK").ok().and_then(|bytes| bytes.parse().ok());
    let stack_bytes = LEAST_STACK_BYTES.max(asked.unwrap_or(0));
    let runtime = Builder::new_current_thread().thread_name(name).thread_stack_size(stack_bytes).build();
    runtime.expect("a runtime without I/O and workers needs nothing of the system")
}

impl Pool {
    /// Does `work` on this thread if it is quick or if there is no runtime, and otherwise on one of the pool.
    /// If `work` panics, so does this.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        is_quick: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if is_quick {
            return work();
        }
        let Ok(runtime) = Handle::try_current() else { return work() };
        let (tell, told) = oneshot::channel();
        // The caller may have given up.
        self.start(runtime, Box::new(move || drop(tell.send(catch_unwind(AssertUnwindSafe(work))))));
        let done = told.await.expect("the pool is never shut down");
        done.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// `work` is in a box, because tokio's code would otherwise be compiled again for every application.
    fn start(&self, runtime: Handle, work: Box<dyn FnOnce() + Send>) {
        if let Some(program) = simulated() {
            return drop(program.start_thread(work));
        }
        // A test may have paused the clock of such a runtime. It jumps to the next deadline unless a blocking
        // task is under way.
        let holds_clock = (runtime.runtime_flavor() == RuntimeFlavor::CurrentThread).then(|| {
            let (working, ended) = mpsc::channel::<()>();
            runtime.spawn_blocking(move || ended.recv());
            working
        });
        self.0.spawn_blocking(move || {
            // What the application spawns runs on its own runtime.
            let _entered = runtime.enter();
            work();
            drop(holds_clock);
        });
    }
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
                    .block_on(async { timeout(Duration::from_secs(60), CHANGES.run(false, || 7)).await })
            });
            assert_eq!(runtime.block_on(caller).unwrap(), Ok(7));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_clock_stands_still_during_the_work() {
        let work = CHANGES.run(false, || std::thread::sleep(Duration::from_millis(20)));
        assert_eq!(timeout(Duration::from_millis(1), work).await, Ok(()));
    }

    #[tokio::test]
    async fn what_the_work_spawns_runs() {
        let (task,) = CHANGES.run(false, || (tokio::spawn(async { 7 }),)).await;
        assert_eq!(timeout(Duration::from_secs(60), task).await.unwrap().unwrap(), 7);
    }
}
