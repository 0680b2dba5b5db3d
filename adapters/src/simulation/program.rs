//! `Program`: the tasks and threads that run on a machine, from their start to their end.

use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::Rng;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, coop};

use super::clock::{NodeClock, sleep};
use super::disk::{Access, Disk};
use super::process::{Process, Witness};
use super::processor::Processor;
use super::threads::{self, SimulatedThread};
use super::wakes::Wakes;
use super::world::{Record, Shown, World};
use crate::runtime::{Env, Spawn, TaskHandle, panic_text};
use crate::system::fs::{Entry, Open, SimulatedFile, SimulatedFiles};
use crate::system::net::{SimulatedListener, SimulatedNetwork, SimulatedSocket};
use crate::system::thread::{SimulatedThreads, Work};
use crate::system::{self, Simulated};

/// While the runtime's thread is blocked, the program's threads get at most this many turns each.
const TURNS_UNTIL_DEADLOCK: u32 = 20_000;

/// A program on a [`Machine`](super::Machine). It is cheap to clone.
#[derive(Clone)]
pub struct Program(Arc<Running>);

pub(super) struct Running {
    me: Weak<Running>,
    world: World,
    address: IpAddr,
    disk: Disk,
    process: Process<Record>,
    processor: Processor,
    clock: NodeClock,
    wakes: Wakes,
    runtime: Handle,
    threads: Mutex<Vec<Arc<Mutex<SimulatedThread>>>>,
    /// The runtime has ended.
    is_released: AtomicBool,
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Program({})", self.0.address)
    }
}

impl Program {
    pub(super) fn new(world: World, address: IpAddr, disk: Disk) -> Self {
        let half = u64::from(world.conditions.drift_ppm) / 2;
        let offset = world.chance.draw(|rng| rng.random_range(0..1_000_000_000_000));
        let rate = world.chance.draw(|rng| rng.random_range(1_000_000 - half..=1_000_000 + half));
        let yields = world.conditions.yield_one_in;
        let process = Process::new(world.chance.clone(), world.record.clone(), yields, Arc::default());
        Self(Arc::new_cyclic(|me| Running {
            me: me.clone(),
            world,
            address,
            disk,
            process,
            processor: Processor::default(),
            clock: NodeClock::new(offset, rate, || {}),
            wakes: Wakes::default(),
            runtime: Handle::current(),
            threads: Mutex::default(),
            is_released: false.into(),
        }))
    }

    /// Its clock and task spawner.
    pub fn env(&self) -> Env {
        self.0.env()
    }

    /// Calls `work` as a part of this program.
    pub fn call<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.step(work)
    }

    /// Starts `task` in this program. The result is `None` if the program ends first. The task keeps running
    /// if the returned future is dropped.
    pub fn run<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        let (result_tx, result_rx) = oneshot::channel();
        self.0.spawn("program", Box::pin(async move { drop(result_tx.send(task.await)) }));
        result_rx.map(Result::ok)
    }

    /// Stops its tasks and threads like SIGSTOP. Its clock keeps running, and its machine still accepts
    /// connections.
    pub fn pause(&self) {
        if !self.has_ended() {
            self.0.process.pause();
        }
    }

    /// Lets it run again.
    pub fn resume(&self) {
        self.0.process.resume();
    }

    /// Starves it of processor time: from now on its tasks run one after the other, and each poll takes
    /// `poll_time`. Zero ends that. Its threads are not slowed.
    pub fn set_poll_time(&self, poll_time: Duration) {
        self.0.processor.set_poll_time(poll_time);
    }

    /// Whether it is paused.
    pub fn is_paused(&self) -> bool {
        self.0.process.is_paused()
    }

    /// Whether it was killed, or its machine has lost power.
    pub fn has_ended(&self) -> bool {
        self.0.process.is_dead()
    }

    /// Ends all tasks where they are. From now on, nothing that its threads do reaches the disk or the network.
    pub fn kill(&self) {
        if self.has_ended() {
            return;
        }
        self.0.process.kill();
        // Threads cannot be aborted, so they must be able to run to their end.
        self.0.process.resume();
        self.0.world.lines().stop_listening(self.0.address);
    }

    pub(super) fn cut_power(&self) {
        self.0.world.lines().set_power(self.0.address, false);
        self.kill();
        self.0.disk.lose_power();
    }

    /// On one of its threads: waits for `duration` of true time. On the runtime's thread, this does nothing.
    pub(super) fn delay_thread(&self, duration: Duration) {
        if threads::is_thread() {
            self.0.block_on(pin!(self.0.pause(duration)));
        }
    }

    /// Occasionally lets other threads and tasks run before the caller uses the result of a disk call.
    pub(super) fn delay_result(&self) {
        let World { chance, conditions, .. } = &self.0.world;
        if !conditions.thread_end.is_zero() && !self.has_ended() && chance.one_in(16) {
            self.delay_thread(chance.micros(0, 1 + conditions.thread_end.as_micros() as u64));
        }
    }
}

impl Running {
    fn shared(&self) -> Arc<Self> {
        self.me.upgrade().expect("it is called through an `Arc`")
    }

    fn step<T>(&self, work: impl FnOnce() -> T) -> T {
        self.wakes.gather(|| system::within(self.shared(), work))
    }

    fn access(&self) -> Access {
        Access::new(self.disk.clone(), Program(self.shared()))
    }

    /// Blocks the runtime's thread. No task can run then, and no time passes, so this hands out the turns
    /// itself.
    fn block_runtime(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        let mut future = pin!(coop::unconstrained(future));
        for _ in 0..TURNS_UNTIL_DEADLOCK {
            if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                return;
            }
            let threads = self.threads.lock().clone();
            for thread in &threads {
                // A locked thread is in its turn, and is where this call comes from.
                if let Some(mut thread) = thread.try_lock() {
                    thread.turn(true);
                }
            }
            if self.is_released.load(Relaxed) {
                std::thread::sleep(Duration::from_micros(200));
            }
        }
        assert!(std::thread::panicking(), "a task on {} blocks for ever", self.address);
    }

    /// One time in four, draws a delay of up to `usual`. Rarely, the limit is 100 ms longer.
    fn draw_scheduling_delay(&self, usual: Duration) -> Option<Duration> {
        let chance = &self.world.chance;
        if !chance.one_in(4) {
            return None;
        }
        let extra_micros = if chance.one_in(16) { 100_000 } else { 0 };
        Some(chance.micros(0, 1 + usual.as_micros() as u64 + extra_micros))
    }
}

impl Simulated for Running {
    fn env(&self) -> Env {
        Env { clock: Arc::new(self.clock.clone()), spawner: self.shared() }
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.world.chance.draw(|rng| rng.fill(bytes));
    }

    fn scale(&self) -> u64 {
        self.world.conditions.scale.clamp(1, 32)
    }

    fn age_of_world(&self) -> std::time::Duration {
        self.world.age()
    }

    fn client_sessions(&self) -> Option<usize> {
        self.world.conditions.client_sessions
    }

    fn show(&self, group: u64, replica: &dyn Any, what: &dyn Any) {
        // Nothing that a program does after its end has an effect.
        if let Some(observer) = self.world.observer.get()
            && !self.process.is_dead()
        {
            observer(Shown { machine: self.address, disk: &self.disk, group, replica, what });
        }
    }
}

impl Spawn for Running {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) -> TaskHandle {
        // A thread or a `drop` may start a task, and be outside the runtime.
        let _entered = self.runtime.enter();
        let task = Task { program: self.shared(), task: Some(task), waker: None, turn: None };
        let handle = self.process.spawn(name, Box::pin(task));
        if self.process.is_dead() {
            handle.abort();
        }
        handle
    }
}

/// A task that is polled, and dropped, as a part of its program.
struct Task {
    program: Arc<Running>,
    task: Option<BoxFuture<'static, ()>>,
    waker: Option<Waker>,
    /// Set while the task is queued for a slow processor.
    turn: Option<BoxFuture<'static, ()>>,
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { program, task, waker, turn } = self.get_mut();
        if turn.is_none() {
            *turn = program.processor.enqueue();
        }
        if let Some(queued) = turn {
            ready!(queued.poll_unpin(context));
            *turn = None;
        }
        let waker = waker.get_or_insert_with(|| program.wakes.waker(context.waker()));
        let task = task.as_mut().expect("only `drop` takes it");
        program.step(|| task.poll_unpin(&mut Context::from_waker(waker)))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let task = self.task.take();
        self.program.step(|| drop(task));
    }
}

/// The task that gives a thread its turns. It outlives a program that is killed, because a thread cannot be
/// aborted.
struct Turns {
    program: Arc<Running>,
    thread: Arc<Mutex<SimulatedThread>>,
    has_waker: bool,
    has_ended: bool,
}

impl Future for Turns {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { program, thread, has_waker, has_ended } = self.get_mut();
        if !program.process.is_dead() && !program.process.admits(context) {
            return Poll::Pending;
        }
        let mut thread = thread.lock();
        if !std::mem::replace(has_waker, true) {
            thread.waker = program.wakes.waker(context.waker());
        }
        program.wakes.gather(|| thread.turn(false));
        let Some(ended) = thread.ended.take() else { return Poll::Pending };
        *has_ended = true;
        if let Err(panic) = ended {
            program.world.record.panicked(panic_text(&*panic));
            resume_unwind(panic);
        }
        Poll::Ready(())
    }
}

impl Drop for Turns {
    fn drop(&mut self) {
        self.program.threads.lock().retain(|other| !Arc::ptr_eq(other, &self.thread));
        if !self.has_ended {
            // Only a runtime that ends drops this task early.
            self.program.is_released.store(true, Relaxed);
            self.program.process.kill();
            self.thread.lock().release();
        }
    }
}

impl SimulatedThreads for Running {
    #[allow(clippy::disallowed_methods)] // The task belongs to no process.
    fn start_thread(&self, work: Work) -> JoinHandle<()> {
        let program = Program(self.shared());
        // A busy machine may take long to start a thread, and to run the task that waits for it.
        let before = self.draw_scheduling_delay(self.world.conditions.thread_start);
        let thread_end = self.world.conditions.thread_end;
        let after = if thread_end.is_zero() { None } else { self.draw_scheduling_delay(thread_end) };
        let work = Box::new(move || {
            let _entered = program.0.runtime.enter();
            system::within(program.0.clone(), || {
                if let Some(delay) = before {
                    program.delay_thread(delay);
                }
                work();
                if let Some(delay) = after {
                    program.delay_thread(delay);
                }
            });
        });
        let thread = Arc::new(Mutex::new(SimulatedThread::new(self.world.idle.clone(), work)));
        self.threads.lock().push(thread.clone());
        self.runtime.spawn(Turns { program: self.shared(), thread, has_waker: false, has_ended: false })
    }

    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>) {
        if threads::is_thread() { threads::block_on(future) } else { self.block_runtime(future) }
    }

    fn pause(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let program = self.shared();
        let mut timer = sleep(duration).boxed();
        let mut is_first = true;
        Box::pin(poll_fn(move |context| {
            if program.is_released.load(Relaxed) && threads::is_released() {
                std::thread::sleep(Duration::from_micros(200));
                return Poll::Ready(());
            }
            // Even a pause that is cut short ends the turn, so that a polling thread lets others run.
            if std::mem::take(&mut is_first) && (threads::is_hurried() || duration.is_zero()) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if threads::is_hurried() { Poll::Ready(()) } else { timer.poll_unpin(context) }
        }))
    }
}

impl SimulatedNetwork for Running {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn SimulatedSocket>>> {
        self.world.lines().clone().connect(self.address, address).boxed()
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>> {
        self.world.lines().listen(self.address, address)
    }
}

impl SimulatedFiles for Running {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn SimulatedFile>> {
        self.access().open(path, how)
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        self.access().entry(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.access().list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.access().create_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.access().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.access().remove(path)
    }

    fn room(&self) -> u64 {
        self.disk.free_space()
    }
}
