//! `SleepingCores`: the cores of idle groups. While a core sleeps, it has no task: a node may have thousands
//! of idle groups.
//!
//! A core sleeps when its group is quiescent or waits for its turn to campaign, and nothing is under way.
//! `SleepingCores` then keeps its engine, and drops only empty buffers and the tasks of its followers. The
//! core's [`Inbox`](crate::inbox::Inbox) knows where it is. The next message or deadline wakes the core: it
//! gets a task again, and continues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Sleeps of at least this length end on whole seconds, so that the rare heartbeats of many groups are sent
/// together and share system calls.
const LONG_SLEEP: Duration = Duration::from_secs(60);
const SECOND_NS: u64 = 1_000_000_000;

/// Something that can sleep.
pub(crate) trait Sleeper: Send {
    /// Gives it a task again.
    fn wake(self: Box<Self>);
}

/// The sleeping cores of one node. Clones share the same table.
#[derive(Clone)]
pub(crate) struct SleepingCores(Arc<TableAndTimer>);

struct TableAndTimer {
    env: Env,
    table: Mutex<SleepTable>,
    /// Wakes the timer task when its next deadline may have changed.
    changed: Notify,
}

#[derive(Default)]
struct SleepTable {
    sleeping: BTreeMap<(Timestamp, u64), Box<dyn Sleeper>>,
    /// How many sleepers were ever added. It distinguishes those with the same deadline.
    count: u64,
    /// Whether the timer task is running. It runs while any core sleeps.
    watched: bool,
    /// The runtime has shut down, and the timer task with it.
    closed: bool,
}

/// A sleeper's place in the table.
pub(crate) struct SleepSlot {
    sleepers: SleepingCores,
    key: (Timestamp, u64),
}

impl SleepSlot {
    /// Wakes the sleeper, unless it was woken already.
    pub(crate) fn wake(self) {
        let mut table = self.sleepers.0.table.lock();
        let woken = table.sleeping.remove(&self.key);
        let is_empty = table.sleeping.is_empty();
        drop(table);
        if is_empty {
            self.sleepers.0.changed.notify_one();
        }
        if let Some(woken) = woken {
            woken.wake();
        }
    }
}

impl SleepingCores {
    pub(super) fn new(env: Env) -> Self {
        Self(Arc::new(TableAndTimer { env, table: Mutex::default(), changed: Notify::new() }))
    }

    pub(super) fn count(&self) -> usize {
        self.0.table.lock().sleeping.len()
    }

    /// Keeps `sleeper` until something wakes it, or about `longest` has passed. The caller then calls
    /// [`watch`](Self::watch).
    ///
    /// # Errors
    /// The sleeper, if the runtime has ended.
    pub(crate) fn add<T: Sleeper + 'static>(
        &self,
        sleeper: Box<T>,
        longest: Duration,
    ) -> Result<SleepSlot, Box<T>> {
        let mut until = self.0.env.now() + longest;
        if longest >= LONG_SLEEP {
            until = Timestamp::from_nanos(until.as_nanos().div_ceil(SECOND_NS).saturating_mul(SECOND_NS));
        }
        let mut table = self.0.table.lock();
        if table.closed {
            return Err(sleeper);
        }
        table.count += 1;
        let key = (until, table.count);
        let is_first = table.sleeping.first_key_value().is_none_or(|(first, _)| key < *first);
        table.sleeping.insert(key, sleeper);
        drop(table);
        if is_first {
            self.0.changed.notify_one();
        }
        Ok(SleepSlot { sleepers: self.clone(), key })
    }

    /// Spawns the task that wakes sleepers at their deadlines, unless it is running. The caller must not hold
    /// any lock that dropping a sleeper takes: if the runtime has shut down, the task is dropped immediately,
    /// and all sleepers with it.
    pub(crate) fn watch(&self) {
        let mut table = self.0.table.lock();
        if table.sleeping.is_empty() || std::mem::replace(&mut table.watched, true) {
            return;
        }
        drop(table);
        let mut task = TimerTask { sleepers: self.clone(), done: false };
        self.0.env.spawn("sleepers", async move { task.run().await });
    }
}

/// The task that wakes sleepers at their deadlines. If it is dropped while it runs, so are the sleepers, like
/// the tasks of the groups that are awake.
struct TimerTask {
    sleepers: SleepingCores,
    /// The task has finished normally, because no sleepers are left.
    done: bool,
}

impl Drop for TimerTask {
    fn drop(&mut self) {
        if !self.done {
            let mut table = self.sleepers.0.table.lock();
            table.closed = true;
            let dropped = std::mem::take(&mut table.sleeping);
            drop(table);
            drop(dropped);
        }
    }
}

impl TimerTask {
    async fn run(&mut self) {
        let inner = self.sleepers.0.clone();
        while let Some(next) = self.next() {
            tokio::select! {
                biased;
                () = inner.changed.notified() => {}
                () = inner.env.sleep_until(next) => {}
            }
            let now = inner.env.now();
            while let Some(due) = self.take_due(now) {
                due.wake();
            }
        }
    }

    /// The next deadline. If nobody sleeps any more, the task ends.
    fn next(&mut self) -> Option<Timestamp> {
        let mut table = self.sleepers.0.table.lock();
        let next = table.sleeping.first_key_value().map(|((until, _), _)| *until);
        table.watched = next.is_some();
        self.done = next.is_none();
        next
    }

    fn take_due(&self, now: Timestamp) -> Option<Box<dyn Sleeper>> {
        let mut table = self.sleepers.0.table.lock();
        let first = table.sleeping.first_entry().filter(|first| first.key().0 <= now)?;
        Some(first.remove())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Adds its number when it wakes, and 100 when it is dropped asleep.
    struct Number(u64, Arc<AtomicU64>);

    impl Sleeper for Number {
        fn wake(mut self: Box<Self>) {
            self.1.fetch_add(std::mem::take(&mut self.0), Ordering::Relaxed);
        }
    }

    impl Drop for Number {
        fn drop(&mut self) {
            self.1.fetch_add(100 * u64::from(self.0 > 0), Ordering::Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_wakes_once_at_its_deadline_or_before() {
        let (env, sum) = (Env::tokio(), Arc::<AtomicU64>::default());
        let sleepers = SleepingCores::new(env.clone());
        let suspend = |number, secs| {
            let slot = sleepers.add(Box::new(Number(number, sum.clone())), Duration::from_secs(secs));
            sleepers.watch();
            slot.unwrap_or_else(|_| panic!("the runtime is there"))
        };
        let slots = [suspend(1, 20), suspend(2, 10), suspend(4, 30)];
        env.sleep(Duration::from_secs(11)).await;
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (2, 2));
        let [_, second, third] = slots;
        second.wake();
        third.wake();
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (6, 1));
        env.sleep(Duration::from_secs(11)).await;
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (7, 0));
        // The task that watched has ended, and another one begins.
        suspend(8, 5);
        env.sleep(Duration::from_secs(6)).await;
        assert_eq!(sum.load(Ordering::Relaxed), 15);
    }

    #[test]
    fn when_the_runtime_ends_nobody_sleeps_on() {
        let sum = Arc::<AtomicU64>::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let sleepers = runtime.block_on(async { SleepingCores::new(Env::tokio()) });
        let suspend = |number| sleepers.add(Box::new(Number(number, sum.clone())), Duration::from_secs(10));
        assert!(suspend(1).is_ok());
        sleepers.watch();
        drop(runtime);
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (100, 0));
        assert!(suspend(2).is_err());
    }
}
