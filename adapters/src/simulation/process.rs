//! A simulated process. The seed decides in which order its tasks run. They pause together, and end together,
//! each at whatever `await` it has reached.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::Notify;

use super::chance::Chance;
use crate::runtime::{Spawn, TaskHandle, panic_text};

/// Observes what tasks do.
pub trait Witness: Clone + Send + Sync + 'static {
    /// A process has started a task with this name.
    fn started(&self, _name: &'static str) {}

    /// A task has panicked with this message.
    fn panicked(&self, message: String);
}

/// The tasks of a node, from its start to its end.
#[derive(Clone)]
pub struct Process<W> {
    chance: Chance,
    witness: W,
    /// One time in this many, a task that could run lets other tasks run first.
    yield_one_in: u32,
    /// Notified when the process dies because its fuse has run out.
    died: Arc<Notify>,
    state: Arc<Mutex<TasksState>>,
}

#[derive(Default)]
struct TasksState {
    tasks: Vec<tokio::task::AbortHandle>,
    dead: bool,
    paused: bool,
    /// The tasks that were woken while the process was paused.
    waiting: Vec<Waker>,
    /// The process dies after this many more polls of its tasks.
    fuse: Option<u32>,
}

impl<W> Process<W> {
    /// A process without tasks.
    pub fn new(chance: Chance, witness: W, yield_one_in: u32, died: Arc<Notify>) -> Self {
        Self { chance, witness, yield_one_in, died, state: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, TasksState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends all tasks immediately.
    pub fn kill(&self) {
        let mut state = self.lock();
        state.dead = true;
        state.tasks.drain(..).for_each(|task| task.abort());
    }

    /// Makes the process die after `polls` more polls of its tasks.
    pub fn light_fuse(&self, polls: u32) {
        self.lock().fuse = Some(polls);
    }

    /// Whether the process has died or was killed.
    pub fn is_dead(&self) -> bool {
        self.lock().dead
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.lock().paused
    }

    /// Stops all tasks until [`resume`](Self::resume).
    pub fn pause(&self) {
        self.lock().paused = true;
    }

    /// Lets the tasks run again.
    pub fn resume(&self) {
        let waiting = {
            let mut state = self.lock();
            state.paused = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Whether a task may run now.
    pub(super) fn admits(&self, context: &Context<'_>) -> bool {
        let mut state = self.lock();
        if state.dead {
            return false;
        }
        if state.paused {
            state.waiting.push(context.waker().clone());
            return false;
        }
        match &mut state.fuse {
            Some(0) => {
                state.dead = true;
                drop(state);
                self.died.notify_one();
                return false;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        drop(state);
        if self.chance.one_in(self.yield_one_in) {
            context.waker().wake_by_ref();
            return false;
        }
        true
    }
}

/// Starts a task. It may also belong to no process, like a message or a client.
pub fn start(
    witness: &impl Witness,
    task: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::AbortHandle {
    start_boxed(witness, task.boxed())
}

/// Takes a box, so that tokio's code for a task is compiled only once.
#[allow(clippy::disallowed_methods)] // This is the spawn that others go through.
fn start_boxed(witness: &impl Witness, task: BoxFuture<'static, ()>) -> tokio::task::AbortHandle {
    let witness = witness.clone();
    let supervised = async move {
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            witness.panicked(panic_text(&*panic));
        }
    };
    tokio::spawn(supervised).abort_handle()
}

impl<W: Witness> Spawn for Process<W> {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        self.witness.started(name);
        let abort = start(&self.witness, Step { task, process: self.clone() });
        let mut state = self.lock();
        state.tasks.retain(|task| !task.is_finished());
        state.tasks.push(abort.clone());
        TaskHandle::new(abort)
    }
}

/// Occasionally lets other tasks run first. Without this, tokio's single-threaded runtime polls tasks in the
/// order in which they were woken, and would never expose a race between them.
struct Step<W> {
    task: BoxFuture<'static, ()>,
    process: Process<W>,
}

impl<W> Unpin for Step<W> {}

impl<W> Future for Step<W> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.process.admits(context) {
            return Poll::Pending;
        }
        self.task.as_mut().poll(context)
    }
}
