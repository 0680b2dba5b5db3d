//! A node's clock and task spawner. A simulation can replace both.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft_engine::Timestamp;
use tokio::task::coop;

/// A node's clock.
pub trait Clock: Send + Sync + 'static {
    /// The current time. It never goes backwards.
    fn now(&self) -> Timestamp;

    /// Completes at `deadline` or soon afterwards. If the deadline has passed, it completes immediately.
    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()>;
}

/// Starts tasks.
pub trait Spawn: Send + Sync + 'static {
    /// Starts `task`. `name` describes it in logs and traces.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle;
}

/// The message of a panic, if its payload is a string.
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

/// A started task. Dropping the handle leaves the task running.
#[derive(Debug)]
pub struct TaskHandle {
    abort: tokio::task::AbortHandle,
}

impl TaskHandle {
    /// The handle of a tokio task.
    pub fn new(abort: tokio::task::AbortHandle) -> Self {
        Self { abort }
    }

    /// Ends the task at its next await point.
    pub fn abort(&self) {
        self.abort.abort();
    }

    /// Whether the task has ended or was aborted.
    pub fn is_finished(&self) -> bool {
        self.abort.is_finished()
    }
}

/// A node's clock and task spawner.
#[derive(Clone)]
pub struct Env {
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Starts tasks.
    pub spawner: Arc<dyn Spawn>,
}

/// The time limit has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the deadline has passed")]
pub struct Elapsed;

impl Env {
    /// Uses the tokio runtime of the calling task, and its clock. If tokio's time is paused, this time is
    /// virtual too.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn tokio() -> Self {
        if let Some(program) = crate::system::simulated() {
            return program.env();
        }
        let tokio = Arc::new(Tokio { origin: tokio_now(), runtime: tokio::runtime::Handle::current() });
        Self { clock: tokio.clone(), spawner: tokio }
    }

    /// The current time on the node's clock.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Completes at `deadline`.
    pub fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(deadline)
    }

    /// Completes after `duration`.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(self.clock.now() + duration)
    }

    /// Starts `task`.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.spawner.spawn(name, Box::pin(task))
    }

    /// Returns the result of `future`, if it completes within `duration`.
    ///
    /// # Errors
    /// [`Elapsed`] if it does not. The future is then dropped.
    pub async fn timeout<T>(
        &self,
        duration: Duration,
        future: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let mut sleep = self.sleep(duration);
        let mut future = pin!(future);
        // Not `select!`: this is compiled for each caller's future, and the macro is several times as much
        // code.
        poll_fn(|context| {
            ready!(poll_budget(context));
            match future.as_mut().poll(context) {
                Poll::Ready(result) => Poll::Ready(Ok(result)),
                Poll::Pending => sleep.as_mut().poll(context).map(|()| Err(Elapsed)),
            }
        })
        .await
    }
}

/// Pending if the task has used up its tokio budget and must let others run. Takes nothing from the budget.
fn poll_budget(context: &mut Context<'_>) -> Poll<()> {
    coop::poll_proceed(context).map(drop)
}

/// One timer for a task that has many deadlines and also waits for other events.
///
/// It is set to the earliest deadline, and fires at that time or earlier. Nearly every message pushes deadlines
/// back. The timer is not reset for that: it fires too early, and the task finds that no deadline has passed.
/// While the task knows the time anyway, the timer is not polled.
#[derive(Default)]
pub struct Alarm {
    armed: Option<(Timestamp, BoxFuture<'static, ()>)>,
    /// Whether the timer was polled since it was set, so that it wakes the task.
    awaited: bool,
}

impl std::fmt::Debug for Alarm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Alarm({:?})", self.armed.as_ref().map(|(at, _)| at))
    }
}

impl Alarm {
    /// Sets the timer, unless it is already set to `deadline` or earlier.
    pub fn arm(&mut self, env: &Env, deadline: Timestamp) {
        if self.armed.as_ref().is_none_or(|(at, _)| *at > deadline) {
            // Without `unconstrained`, a task that has used up its tokio budget could not set the timer.
            let sleep = Box::pin(coop::unconstrained(env.sleep_until(deadline)));
            *self = Self { armed: Some((deadline, sleep)), awaited: false };
        }
    }

    /// When the timer fires, if it is set.
    pub fn deadline(&self) -> Option<Timestamp> {
        self.armed.as_ref().map(|(at, _)| *at)
    }

    /// Reports that the task has checked its deadlines at `now`, which cancels a timer set to that time or
    /// earlier.
    pub fn checked(&mut self, now: Timestamp) {
        self.armed.take_if(|(at, _)| *at <= now);
    }

    /// Ready once, when the timer fires. Until then, it arranges to wake the task of `context`. `now` is the
    /// time at which the task last checked its deadlines, if nothing has woken it since.
    pub fn poll(&mut self, context: &mut Context<'_>, now: Option<Timestamp>) -> Poll<()> {
        let Some((at, sleep)) = &mut self.armed else { return Poll::Pending };
        if self.awaited && now.is_some_and(|now| now < *at) {
            return Poll::Pending;
        }
        self.awaited = true;
        ready!(sleep.as_mut().poll(context));
        self.armed = None;
        Poll::Ready(())
    }
}

/// The implementation for production, with tokio's timer and tasks.
struct Tokio {
    origin: tokio::time::Instant,
    runtime: tokio::runtime::Handle,
}

#[allow(clippy::disallowed_methods)] // This is the one place that reads the clock.
fn tokio_now() -> tokio::time::Instant {
    tokio::time::Instant::now()
}

impl Clock for Tokio {
    fn now(&self) -> Timestamp {
        Timestamp::from_nanos(u64::try_from((tokio_now() - self.origin).as_nanos()).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        let at = self.origin + Duration::from_nanos(deadline.as_nanos());
        Box::pin(tokio::time::sleep_until(at))
    }
}

impl Spawn for Tokio {
    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        TaskHandle::new(self.runtime.spawn(task).abort_handle())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // The time of this test is virtual.

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_elapses_only_if_the_future_is_not_ready_by_then() {
        let (env, limit) = (Env::tokio(), Duration::from_millis(10));
        assert_eq!(env.timeout(Duration::ZERO, async { 7 }).await, Ok(7));
        assert_eq!(env.timeout(limit, env.sleep(limit)).await, Ok(()));
        let begin = env.now();
        assert_eq!(env.timeout(limit, env.sleep(2 * limit)).await, Err(Elapsed));
        assert_eq!(env.now(), begin + limit);
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_takes_nothing_of_the_tasks_budget_and_yields_when_that_is_used_up() {
        let env = Env::tokio();
        let is_ready = || env.timeout(Duration::from_secs(1), async {}).now_or_never().is_some();
        let task = poll_fn(|context| {
            assert!((0..1_000).all(|_| is_ready()));
            while let Poll::Ready(busy) = coop::poll_proceed(context) {
                busy.made_progress();
            }
            Poll::Ready(is_ready())
        });
        assert!(!task.await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_alarm_rings_at_the_nearest_deadline_also_if_it_was_not_asked_when_it_was_due() {
        let env = Env::tokio();
        let after = |millis| env.now() + Duration::from_millis(millis);
        let (mut alarm, begin) = (Alarm::default(), env.now());
        alarm.arm(&env, after(20));
        alarm.arm(&env, after(10));
        alarm.arm(&env, after(30));
        assert!(poll_fn(|context| alarm.poll(context, None)).now_or_never().is_none());
        assert!(poll_fn(|context| alarm.poll(context, Some(begin))).now_or_never().is_none());
        let busy_until = after(15);
        env.sleep_until(busy_until).await;
        poll_fn(|context| alarm.poll(context, Some(busy_until))).now_or_never().expect("its time has passed");
        alarm.arm(&env, after(5));
        let (mut asked, now) = (false, env.now());
        // The first poll passes the time, the second one comes after the timer has woken the task.
        poll_fn(|context| alarm.poll(context, (!std::mem::replace(&mut asked, true)).then_some(now))).await;
        assert_eq!(env.now(), busy_until + Duration::from_millis(5));
    }

    #[tokio::test(start_paused = true)]
    async fn an_alarm_does_not_ring_for_a_time_that_the_task_has_checked() {
        let (env, mut alarm) = (Env::tokio(), Alarm::default());
        let begin = env.now();
        let after = |millis| begin + Duration::from_millis(millis);
        alarm.arm(&env, after(10));
        env.sleep_until(after(10)).await;
        for _ in 0..2 {
            alarm.checked(env.now());
            alarm.arm(&env, after(30));
        }
        poll_fn(|context| alarm.poll(context, None)).await;
        assert_eq!(env.now(), after(30));
    }

    #[tokio::test(start_paused = true)]
    async fn an_alarm_is_set_also_by_a_task_that_has_used_up_its_turn() {
        let (env, mut alarm, mut polls) = (Env::tokio(), Alarm::default(), 0);
        let begin = env.now();
        alarm.arm(&env, begin + Duration::from_millis(10));
        let rings = poll_fn(|context| {
            polls += 1;
            if polls == 1 {
                while let Poll::Ready(busy) = coop::poll_proceed(context) {
                    busy.made_progress();
                }
            }
            // The second poll comes because the task had to let others run. It knows the time.
            alarm.poll(context, (polls > 1).then(|| env.now()))
        });
        // If the alarm is not set, this timeout wakes the task and fails the test.
        tokio::time::timeout(Duration::from_secs(1), rings).await.expect("its time has passed");
        assert_eq!(env.now(), begin + Duration::from_millis(10));
    }
}
