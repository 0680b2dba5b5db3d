//! `Pace`: lets the rounds of many groups grow while the processors are the limit, and not the disk.
//!
//! A round takes what has gathered during the sync before it. With a fast disk and a busy runtime, this is only a few writes, and
//! the syncs take processor time from the tasks that would bring more. One group solves this itself, by larger batches. Many groups
//! with one write each cannot. So the writer measures how long a task waits in the runtime. If this is much longer than a round,
//! the writer adds a task to the runtime's queue, and begins the next round only when this task has run.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;

/// The runtime is behind if its tasks wait this many times as long as a round takes. If the writer waited earlier, processors would
/// be idle during its syncs.
const BEHIND: u32 = 4;
/// The writer never waits longer, because a task may block the runtime.
const LONGEST_WAIT: Duration = Duration::from_millis(2);

pub(crate) struct Pace {
    /// How many microseconds the last task of the writer has waited in the runtime.
    lag_us: Arc<AtomicU64>,
    longest_wait: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Self { lag_us: Arc::default(), longest_wait: LONGEST_WAIT }
    }
}

impl Pace {
    /// Called after a round of many groups, which has taken the time `round` and whose completions have woken their tasks. Blocks
    /// while `runtime` is behind. Returns whether it was.
    pub(crate) fn after_round(&self, runtime: &Handle, round: Duration) -> bool {
        let is_behind = Duration::from_micros(self.lag_us.load(Relaxed)) > round * BEHIND;
        let (has_run, wait) = mpsc::channel::<()>();
        let (lag_us, spawned) = (self.lag_us.clone(), Instant::now());
        // This task is queued after those that the completions have woken. If the runtime has ended, it is dropped, and `has_run` with it.
        runtime.spawn(async move {
            lag_us.store(spawned.elapsed().as_micros() as u64, Relaxed);
            drop(has_run);
        });
        if is_behind {
            // Nothing is ever sent: this ends when the sender is dropped.
            let _ = wait.recv_timeout(self.longest_wait);
        }
        is_behind
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    const ROUND: Duration = Duration::from_micros(100);

    /// A pace whose last task has waited for `lag`. Its wait has a limit of an hour, so a wrong wait makes the test hang.
    fn pace(lag: Duration) -> Pace {
        Pace { lag_us: Arc::new((lag.as_micros() as u64).into()), longest_wait: Duration::from_secs(3600) }
    }

    /// It runs no task before `block_on` is called.
    fn runtime() -> Runtime {
        Builder::new_current_thread().build().unwrap()
    }

    #[test]
    fn the_writer_does_not_wait_for_a_runtime_that_keeps_up() {
        assert!(!pace(ROUND * BEHIND).after_round(runtime().handle(), ROUND));
    }

    #[test]
    fn behind_a_busy_runtime_the_writer_waits_until_the_ready_tasks_have_run() {
        let (runtime, have_run) = (runtime(), Arc::<AtomicU64>::default());
        for have_run in vec![have_run.clone(); 100] {
            runtime.spawn(async move { have_run.fetch_add(1, Relaxed) });
        }
        let handle = runtime.handle().clone();
        let writer = runtime.spawn_blocking(move || {
            (pace(ROUND * (BEHIND + 1)).after_round(&handle, ROUND), have_run.load(Relaxed))
        });
        // The tasks run only after the writer has added its own.
        while runtime.metrics().num_alive_tasks() <= 100 {
            std::thread::yield_now();
        }
        assert_eq!(runtime.block_on(writer).unwrap(), (true, 100));
    }

    #[test]
    fn a_runtime_counts_as_behind_after_a_task_has_waited_in_it() {
        let (runtime, pace) = (runtime(), Pace::default());
        assert!(!pace.after_round(runtime.handle(), ROUND));
        std::thread::sleep(ROUND * (BEHIND + 1));
        runtime.block_on(runtime.spawn(async {})).unwrap();
        // The runtime does not run now, and the wait ends anyway.
        assert!(pace.after_round(runtime.handle(), ROUND));
    }

    #[test]
    fn the_writer_does_not_wait_for_a_runtime_that_has_ended() {
        let ended = runtime().handle().clone();
        assert!(pace(Duration::from_secs(1)).after_round(&ended, ROUND));
    }
}
