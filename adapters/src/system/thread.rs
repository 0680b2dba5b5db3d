//! Threads, and the ways in which they wait.
//!
//! A simulation runs one thread at a time, and only switches where a thread waits: in the calls of this
//! module, and in file calls. So a thread must not wait in any other way, and any lock that it holds while
//! waiting must be a [`SlowMutex`].
#![allow(clippy::disallowed_methods)] // These are the calls that others go through.

use std::any::Any;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinHandle};

use super::{MAY_BE_SIMULATED, Simulated, simulated};

/// What a thread runs. It is boxed, because tokio's code would otherwise be compiled again for each closure.
pub type Work = Box<dyn FnOnce() + Send>;

/// The threads of a simulated program.
pub trait SimulatedThreads: Send + Sync + 'static {
    /// Runs `work` on a thread of its own. The task ends when it has returned, and panics with it.
    fn start_thread(&self, work: Work) -> JoinHandle<()>;

    /// Blocks the caller until `future` is ready. Meanwhile, other threads run.
    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>);

    /// A pause for [`block_on`](Self::block_on). It may end early if the simulation waits for this thread.
    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// A thread that runs for as long as a store is open.
pub struct Thread(Running);

enum Running {
    Real(thread::JoinHandle<()>),
    Simulated { program: Arc<dyn Simulated>, id: Arc<OnceLock<ThreadId>>, returned: BoxFutureCell },
}

/// The mutex is never locked. It makes the future `Sync`.
type BoxFutureCell = Mutex<BoxFuture<'static, bool>>;

impl Thread {
    /// Starts a thread.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn start(name: &str, work: Work) -> io::Result<Self> {
        let Some(program) = simulated() else {
            return Ok(Self(Running::Real(thread::Builder::new().name(name.to_owned()).spawn(work)?)));
        };
        let id = Arc::new(OnceLock::new());
        let (done_tx, done_rx) = tokio::sync::oneshot::channel();
        let id_slot = id.clone();
        program.start_thread(Box::new(move || {
            id_slot.get_or_init(|| thread::current().id());
            work();
            // The `Thread` may have been dropped without a join.
            let _ = done_tx.send(());
        }));
        let returned = Mutex::new(done_rx.map(|result| result.is_ok()).boxed());
        Ok(Self(Running::Simulated { program, id, returned }))
    }

    /// Waits until the thread has ended, unless it is the caller. Returns `false` if it has panicked.
    pub fn join(self) -> bool {
        let caller = thread::current().id();
        match self.0 {
            Running::Real(thread) => thread.thread().id() == caller || thread.join().is_ok(),
            Running::Simulated { program, id, returned } => {
                id.get() == Some(&caller) || block_in(&*program, returned.into_inner())
            }
        }
    }
}

/// Begins `work` on a thread that may block, like tokio's `spawn_blocking`.
///
/// # Errors
/// If `work` panics, or the runtime shuts down first.
///
/// # Panics
/// If it is called outside a tokio runtime.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    let task = spawn_erased(Box::new(move || Box::new(work())));
    async move { task.await.map(|done| *done.downcast().expect("the work returns this type")) }
}

type AnyResult = Box<dyn Any + Send>;

fn spawn_erased(
    work: Box<dyn FnOnce() -> AnyResult + Send>,
) -> BoxFuture<'static, Result<AnyResult, JoinError>> {
    let result = Arc::new(Mutex::new(None));
    let slot = result.clone();
    let task = start_blocking(Box::new(move || {
        let done = work();
        *slot.lock() = Some(done);
    }));
    task.map(move |ended| ended.map(|()| result.lock().take().expect("work that did not panic has a result")))
        .boxed()
}

fn start_blocking(work: Work) -> JoinHandle<()> {
    match simulated() {
        Some(program) => program.start_thread(work),
        None => tokio::task::spawn_blocking(work),
    }
}

/// Runs `work`, which may block, without waiting for it: on a blocking thread, or on this one if there is no
/// tokio runtime. If the runtime is shutting down, `work` may be dropped.
pub fn in_background(work: impl FnOnce() + Send + 'static) {
    if Handle::try_current().is_ok() { drop(start_blocking(Box::new(work))) } else { work() }
}

/// Blocks this thread for `duration`.
pub fn sleep(duration: Duration) {
    match simulated() {
        Some(program) => block_in(&*program, program.pause(duration)),
        None => thread::sleep(duration),
    }
}

/// Blocks this thread until `future` is ready. It must need no timer and no socket.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    if let Some(program) = simulated() {
        return block_in(&*program, future);
    }
    let mut result = None;
    park_until(pin!(async { result = Some(future.await) }));
    result.expect("the future has ended")
}

fn block_in<T>(program: &dyn Simulated, future: impl Future<Output = T>) -> T {
    let mut result = None;
    program.block_on(pin!(async { result = Some(future.await) }));
    result.expect("the future has ended")
}

/// Polls `future` whenever it wakes this thread.
pub(crate) fn park_until(future: Pin<&mut dyn Future<Output = ()>>) {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    // The caller may be a task of tokio, whose budget would never be renewed here.
    let mut future = pin!(tokio::task::coop::unconstrained(future));
    while future.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
        thread::park();
    }
}

/// A condition variable.
#[derive(Default)]
pub struct Condvar {
    real: parking_lot::Condvar,
    simulated: Notify,
}

impl Condvar {
    /// Wakes all threads that wait.
    #[inline]
    pub fn notify_all(&self) {
        self.real.notify_all();
        if MAY_BE_SIMULATED {
            self.simulated.notify_waiters();
        }
    }

    /// Unlocks `guard` until this is notified.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let Some(program) = simulated() else { return self.real.wait(guard) };
        let notified = self.simulated.notified();
        MutexGuard::unlocked(guard, || program.block_on(pin!(notified)));
    }

    /// Waits while `condition` holds, but at most for `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl Fn(&mut T) -> bool,
        timeout: Duration,
    ) {
        let Some(program) = simulated() else {
            self.real.wait_while_for(guard, condition, timeout);
            return;
        };
        let mut pause = program.pause(timeout);
        let mut is_over = false;
        while !is_over && condition(guard) {
            let either = select(&mut pause, Box::pin(self.simulated.notified()));
            is_over = matches!(MutexGuard::unlocked(guard, || block_in(&*program, either)), Either::Left(_));
        }
    }
}

/// A mutex that may be held while its holder waits for the disk.
#[derive(Debug, Default)]
pub struct SlowMutex<T>(Mutex<T>);

impl<T> SlowMutex<T> {
    /// A mutex that is not locked.
    pub fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Blocks until it is free, and locks it.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        while super::is_simulated() && self.0.is_locked() {
            sleep(Duration::from_millis(1));
        }
        self.0.lock()
    }
}
