//! `Sleepers`: the cores of idle groups. While a core sleeps, it has no task: a node may have thousands of idle groups.
//!
//! A core sleeps when its group is at rest or waits for its turn to campaign, and nothing is under way. `Sleepers` then
//! keeps its engine, and drops only empty buffers and the tasks of its followers. The core's [`Inbox`](crate::inbox::Inbox)
//! knows where it is. The next message or deadline wakes the core: it gets a task again, and continues.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft_adapters::Env;
use openraft_engine::Timestamp;
use tokio::sync::Notify;

use crate::Config;
use crate::host::heartbeat_limit::HeartbeatLimit;
use crate::host::tickets::Campaigns;

/// Long sleeps end at whole seconds. So the rare heartbeats of many groups leave together, and share system calls.
const LONG_SLEEP: Duration = Duration::from_secs(60);
const SECOND_NS: u64 = 1_000_000_000;

/// Something that can sleep.
pub(crate) trait Sleeper: Send {
    /// Gives it a task again.
    fn wake(self: Box<Self>);
}

/// Keeps the groups of one node that have nothing to do, so that they need no task. Pass it to
/// [`Raft::start_group`](crate::Raft::start_group). Clones are the same.
#[derive(Clone)]
pub struct Sleepers(Arc<Inner>);

struct Inner {
    env: Env,
    beds: Mutex<Beds>,
    /// Wakes the timer task when its next deadline may have changed.
    changed: Notify,
    /// The configuration of the group that was started last.
    config: Mutex<Option<Arc<Config>>>,
    campaigns: Campaigns,
    heartbeat_limit: HeartbeatLimit,
    revision: AtomicU64,
}

#[derive(Default)]
struct Beds {
    sleeping: BTreeMap<(Timestamp, u64), Box<dyn Sleeper>>,
    /// How many have slept.
    count: u64,
    /// Whether there is a task that wakes those whose deadline comes. There is one while anybody sleeps.
    watched: bool,
    /// The runtime has ended, and that task with it.
    closed: bool,
}

/// Where a sleeper is found.
pub(crate) struct Bed {
    sleepers: Sleepers,
    at: (Timestamp, u64),
}

impl Bed {
    /// Wakes the sleeper, unless it was woken already.
    pub(crate) fn wake(self) {
        let (woken, last) = {
            let mut beds = self.sleepers.beds();
            let woken = beds.sleeping.remove(&self.at);
            (woken, beds.sleeping.is_empty())
        };
        if last {
            self.sleepers.0.changed.notify_one();
        }
        if let Some(woken) = woken {
            woken.wake();
        }
    }
}

impl std::fmt::Debug for Sleepers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sleepers").field("count", &self.count()).finish()
    }
}

impl Sleepers {
    /// By default, this many groups of a node campaign at the same time.
    pub const CAMPAIGNS_AT_ONCE: usize = 64;
    /// By default, the groups of a node send this many heartbeats in a second before they leave out some.
    pub const HEARTBEATS_PER_SECOND: u32 = 1_000;

    /// For the groups of one node. `env` has the node's clock and starts its tasks. At most 64 of these groups campaign at the same
    /// time.
    pub fn new(env: Env) -> Self {
        Self::with_campaigns(env, Self::CAMPAIGNS_AT_ONCE)
    }

    /// Like [`new`](Self::new), with another limit on campaigns at the same time.
    pub fn with_campaigns(env: Env, at_once: usize) -> Self {
        Self::with_limits(env, at_once, Self::HEARTBEATS_PER_SECOND)
    }

    /// Like [`with_campaigns`](Self::with_campaigns), with another limit on heartbeats than 1,000 a second. If the groups send more
    /// together, they leave out notices of commits, idle ones rest early, and followers that a quorum does not need get fewer appends.
    /// They still send every heartbeat that a leader needs.
    pub fn with_limits(env: Env, campaigns_at_once: usize, heartbeats_per_second: u32) -> Self {
        Self(Arc::new(Inner {
            env,
            beds: Mutex::default(),
            changed: Notify::new(),
            config: Mutex::default(),
            campaigns: Campaigns::new(campaigns_at_once),
            heartbeat_limit: HeartbeatLimit::new(heartbeats_per_second),
            revision: AtomicU64::new(0),
        }))
    }

    /// How many groups sleep now.
    pub fn count(&self) -> usize {
        self.beds().sleeping.len()
    }

    /// A number that grows after the [metrics](crate::RaftMetrics) of any of these groups have shown another leader, role or
    /// membership, a removal, the end of the replica, or a follower that has begun or ceased to answer. Writes do not change it.
    /// Read it before you look at all groups: while it stays the same, you need not look again.
    pub fn revision(&self) -> u64 {
        self.0.revision.load(Ordering::Acquire)
    }

    pub(crate) fn raise_revision(&self) {
        self.0.revision.fetch_add(1, Ordering::Release);
    }

    /// Groups with the same configuration have it only once in memory.
    pub(crate) fn share(&self, config: Config) -> Arc<Config> {
        let mut last = self.0.config.lock().unwrap_or_else(PoisonError::into_inner);
        match &*last {
            Some(last) if **last == config => last.clone(),
            _ => last.insert(Arc::new(config)).clone(),
        }
    }

    pub(crate) fn campaigns(&self) -> &Campaigns {
        &self.0.campaigns
    }

    pub(crate) fn heartbeat_limit(&self) -> &HeartbeatLimit {
        &self.0.heartbeat_limit
    }

    fn beds(&self) -> MutexGuard<'_, Beds> {
        self.0.beds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps `sleeper` until something wakes it, or about `longest` has passed. The caller then calls [`watch`](Self::watch).
    ///
    /// # Errors
    /// The sleeper, if the runtime has ended.
    pub(crate) fn add<T: Sleeper + 'static>(
        &self,
        sleeper: Box<T>,
        longest: Duration,
    ) -> Result<Bed, Box<T>> {
        let mut until = self.0.env.now() + longest;
        if longest >= LONG_SLEEP {
            until = Timestamp::from_nanos(until.as_nanos().div_ceil(SECOND_NS).saturating_mul(SECOND_NS));
        }
        let mut beds = self.beds();
        if beds.closed {
            return Err(sleeper);
        }
        beds.count += 1;
        let at = (until, beds.count);
        let is_first = beds.sleeping.first_key_value().is_none_or(|(first, _)| at < *first);
        beds.sleeping.insert(at, sleeper);
        drop(beds);
        if is_first {
            self.0.changed.notify_one();
        }
        Ok(Bed { sleepers: self.clone(), at })
    }

    /// Starts the task that wakes sleepers at their deadlines, unless there is one. Locks that a sleeper needs to be dropped must be
    /// free: in a runtime that has ended, the task is dropped at once, and all sleepers with it.
    pub(crate) fn watch(&self) {
        let mut beds = self.beds();
        if beds.sleeping.is_empty() || std::mem::replace(&mut beds.watched, true) {
            return;
        }
        drop(beds);
        let mut watch = Watch { sleepers: self.clone(), done: false };
        self.0.env.spawn("sleepers", async move { watch.run().await });
    }
}

/// The task that wakes sleepers at their deadlines. If it is dropped while it runs, so are the sleepers, like the tasks of the
/// groups that are awake.
struct Watch {
    sleepers: Sleepers,
    /// Nobody sleeps any more.
    done: bool,
}

impl Drop for Watch {
    fn drop(&mut self) {
        if !self.done {
            let mut beds = self.sleepers.beds();
            beds.closed = true;
            let dropped = std::mem::take(&mut beds.sleeping);
            drop(beds);
            drop(dropped);
        }
    }
}

impl Watch {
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
        let mut beds = self.sleepers.beds();
        let next = beds.sleeping.first_key_value().map(|((until, _), _)| *until);
        (beds.watched, self.done) = (next.is_some(), next.is_none());
        next
    }

    fn take_due(&self, now: Timestamp) -> Option<Box<dyn Sleeper>> {
        let mut beds = self.sleepers.beds();
        let first = beds.sleeping.first_entry().filter(|first| first.key().0 <= now)?;
        Some(first.remove())
    }
}

#[cfg(test)]
mod tests {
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
        let sleepers = Sleepers::new(env.clone());
        let lie_down = |number, secs| {
            let bed = sleepers.add(Box::new(Number(number, sum.clone())), Duration::from_secs(secs));
            sleepers.watch();
            bed.unwrap_or_else(|_| panic!("the runtime is there"))
        };
        let beds = [lie_down(1, 20), lie_down(2, 10), lie_down(4, 30)];
        env.sleep(Duration::from_secs(11)).await;
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (2, 2));
        let [_, second, third] = beds;
        second.wake();
        third.wake();
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (6, 1));
        env.sleep(Duration::from_secs(11)).await;
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (7, 0));
        // The task that watched has ended, and another one begins.
        lie_down(8, 5);
        env.sleep(Duration::from_secs(6)).await;
        assert_eq!(sum.load(Ordering::Relaxed), 15);
    }

    #[test]
    fn when_the_runtime_ends_nobody_sleeps_on() {
        let sum = Arc::<AtomicU64>::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let sleepers = runtime.block_on(async { Sleepers::new(Env::tokio()) });
        let lie_down = |number| sleepers.add(Box::new(Number(number, sum.clone())), Duration::from_secs(10));
        assert!(lie_down(1).is_ok());
        sleepers.watch();
        drop(runtime);
        assert_eq!((sum.load(Ordering::Relaxed), sleepers.count()), (100, 0));
        assert!(lie_down(2).is_err());
    }
}
