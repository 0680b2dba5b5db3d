//! Gives hyper its timers and tasks from an [`Env`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::rt::{Executor, Sleep, Timer};
use openraft_adapters::{Clock, Env, Spawn, TaskHandle};
use openraft_engine::Timestamp;
use parking_lot::Mutex;

/// Returns an environment that uses the clock and tasks of whichever tokio runtime each call is made in.
/// Unlike [`Env::tokio`], it can be created outside a runtime and used in several.
pub fn env_of_caller() -> Env {
    if let Some(program) = openraft_adapters::system::simulated() {
        return program.env();
    }
    let tokio = Arc::new(CallersRuntime { origin: tokio::time::Instant::now() });
    Env { clock: tokio.clone(), spawner: tokio }
}

struct CallersRuntime {
    origin: tokio::time::Instant,
}

impl Clock for CallersRuntime {
    fn now(&self) -> Timestamp {
        Timestamp::ZERO + self.origin.elapsed()
    }

    fn sleep_until(&self, deadline: Timestamp) -> BoxFuture<'static, ()> {
        tokio::time::sleep_until(self.origin + deadline.since(Timestamp::ZERO)).boxed()
    }
}

impl Spawn for CallersRuntime {
    fn spawn(&self, _: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        TaskHandle::new(tokio::spawn(task).abort_handle())
    }
}

#[derive(Clone)]
pub(super) struct Runtime {
    env: Env,
    /// Represents the clock's origin, because hyper measures time in `Instant`s. Its value has no effect.
    origin: Instant,
}

impl Runtime {
    pub(super) fn new(env: Env) -> Self {
        Self { env, origin: Instant::now() }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Runtime {
    fn execute(&self, task: F) {
        self.env.spawn("exchange", task);
    }
}

impl Timer for Runtime {
    fn now(&self) -> Instant {
        self.origin + self.env.now().since(Timestamp::ZERO)
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(Sleeping(Mutex::new(self.env.sleep(duration))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

/// The mutex is never locked. It makes the future `Sync`, as hyper requires.
struct Sleeping(Mutex<BoxFuture<'static, ()>>);

impl Sleep for Sleeping {}

impl Future for Sleeping {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.get_mut().poll_unpin(cx)
    }
}
