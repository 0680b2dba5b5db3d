//! The threads of a simulated program.
//!
//! Each is an OS thread, but only runs while the runtime's thread waits for it: a task gives it a turn, which
//! lasts until the thread has to wait. So a thread is scheduled, delayed and paused like a task, and the same
//! seed gives the same order.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Waker};

use parking_lot::Mutex;

use crate::system::thread::{Work, park_until};

/// The same as `App::apply` has on a real node. Only the part that is used takes memory.
const STACK_BYTES: usize = 8 << 20;

/// Whether a piece of work returned or panicked.
pub(super) type Ended = Result<(), Box<dyn Any + Send>>;

/// The permission to run until the next wait.
struct Turn {
    /// The work to run. Only set in its first turn.
    work: Option<Work>,
    /// Wakes the task that gives the turns.
    waker: Waker,
    is_hurried: bool,
}

/// An OS thread's side of its turns.
struct Turns {
    given: Receiver<Turn>,
    /// `None` ends a turn, and `Some` the work.
    back: Sender<Option<Ended>>,
    waker: Waker,
    is_hurried: bool,
    /// The runtime has ended, so there are no more turns. The thread runs freely to its end.
    is_released: bool,
}

thread_local! {
    static TURNS: RefCell<Option<Turns>> = const { RefCell::new(None) };
}

/// Whether the caller is a simulated thread, and not the runtime's.
pub(super) fn is_thread() -> bool {
    TURNS.with_borrow(Option::is_some)
}

/// Whether the runtime's thread is blocked until this one makes progress. No time passes then.
pub(super) fn is_hurried() -> bool {
    TURNS.with_borrow(|turns| turns.as_ref().is_none_or(|turns| turns.is_hurried))
}

/// Whether the caller is a thread whose runtime has ended.
pub(super) fn is_released() -> bool {
    TURNS.with_borrow(|turns| turns.as_ref().is_some_and(|turns| turns.is_released))
}

fn with_turns<T>(work: impl FnOnce(&mut Turns) -> T) -> T {
    TURNS.with_borrow_mut(|turns| work(turns.as_mut().expect("this is a simulated thread")))
}

impl Turns {
    /// Ends this turn, and waits for the next one.
    fn next(&mut self, ended: Option<Ended>) -> Option<Work> {
        // If the receiver is gone, no further turn arrives either, which `wait` handles.
        let _ = self.back.send(ended);
        self.wait()
    }

    fn wait(&mut self) -> Option<Work> {
        let Ok(Turn { work, waker, is_hurried }) = self.given.recv() else {
            self.is_released = true;
            return None;
        };
        self.waker = waker;
        self.is_hurried = is_hurried;
        work
    }
}

/// On a simulated thread: ends its turns until `future` is ready.
pub(super) fn block_on(mut future: Pin<&mut dyn Future<Output = ()>>) {
    while !is_released() {
        let waker = with_turns(|turns| turns.waker.clone());
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return;
        }
        with_turns(|turns| turns.next(None));
    }
    park_until(future);
}

/// The runtime's side of an OS thread. Dropping it releases the thread.
struct Worker {
    turns: Sender<Turn>,
    back: Receiver<Option<Ended>>,
}

/// OS threads that have no work.
#[derive(Clone, Default)]
pub(super) struct IdleThreads(Arc<Mutex<Vec<Worker>>>);

impl IdleThreads {
    fn take(&self) -> Worker {
        if let Some(worker) = self.0.lock().pop() {
            return worker;
        }
        let (turns_tx, turns_rx) = channel();
        let (back_tx, back_rx) = channel();
        let thread = std::thread::Builder::new().name("simulated".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || run_worker(turns_rx, back_tx)).expect("the system starts a thread");
        Worker { turns: turns_tx, back: back_rx }
    }
}

/// The body of an OS thread: runs one piece of work after another, until it is released.
fn run_worker(given: Receiver<Turn>, back: Sender<Option<Ended>>) {
    let waker = Waker::noop().clone();
    TURNS.set(Some(Turns { given, back, waker, is_hurried: false, is_released: false }));
    let mut next = with_turns(Turns::wait);
    while let Some(work) = next {
        let ended = catch_unwind(AssertUnwindSafe(work));
        next = with_turns(|turns| {
            turns.waker = Waker::noop().clone();
            turns.next(Some(ended))
        });
    }
}

/// Some work, and the thread that does it.
pub(super) struct SimulatedThread {
    idle: IdleThreads,
    work: Option<Work>,
    worker: Option<Worker>,
    /// Wakes the task that gives the turns. A no-op until that task is first polled, because it needs no wake
    /// yet.
    pub(super) waker: Waker,
    pub(super) ended: Option<Ended>,
}

impl SimulatedThread {
    pub(super) fn new(idle: IdleThreads, work: Work) -> Self {
        Self { idle, work: Some(work), worker: None, waker: Waker::noop().clone(), ended: None }
    }

    /// Lets the thread run until it has to wait, or has ended.
    pub(super) fn turn(&mut self, is_hurried: bool) {
        let work = self.work.take();
        let worker = match self.worker.take() {
            Some(worker) => worker,
            None if work.is_some() => self.idle.take(),
            None => return,
        };
        let turn = Turn { work, waker: self.waker.clone(), is_hurried };
        worker.turns.send(turn).expect("the thread waits for its turn");
        match worker.back.recv().expect("the thread ends its turn") {
            None => self.worker = Some(worker),
            Some(ended) => {
                self.ended = Some(ended);
                self.idle.0.lock().push(worker);
                if is_hurried {
                    self.waker.wake_by_ref();
                }
            }
        }
    }

    /// Lets the thread run to its end without turns.
    pub(super) fn release(&mut self) {
        if let Some(work) = self.work.take() {
            let worker = self.idle.take();
            // The thread cannot have ended.
            let _ = worker.turns.send(Turn { work: Some(work), waker: self.waker.clone(), is_hurried: true });
        }
        self.worker = None;
    }
}
