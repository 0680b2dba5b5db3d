//! What the built-in adapters need from the operating system: files, threads, sockets and random numbers. Not a
//! public interface.
//!
//! Each call goes to the real system, unless its caller belongs to a [`Simulated`] program. So the simulator
//! runs the same code as a server, down to the bytes of a file. The program is an implicit context of the
//! calling task or thread, like tokio's runtime, because functions such as `Examination::read(dir)` have no
//! argument that could carry it. Without the feature `testing` there is never one, and the compiler removes
//! every check for it.

#[cfg(not(unix))]
compile_error!(
    "this library needs a system of the Unix family: it syncs directories, and reads and writes files at positions. Only Linux is tested."
);

pub mod data_dir;
pub mod fs;
pub mod limits;
pub mod net;
pub mod thread;

use std::any::Any;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use openraft_engine::Timestamp;
use tokio::sync::oneshot;

use crate::runtime::{Env, TaskHandle};

const MAY_BE_SIMULATED: bool = cfg!(feature = "testing");
/// The date at which every simulation begins.
const SIMULATED_DATE: Duration = Duration::from_secs(1_800_000_000);

/// The operating system, as one simulated program sees it.
pub trait Simulated: fs::SimulatedFiles + net::SimulatedNetwork + thread::SimulatedThreads {
    /// Its clock and its tasks.
    fn env(&self) -> Env;

    /// Draws bytes from the seed.
    fn fill_random(&self, bytes: &mut [u8]);

    /// The divisor for sizes, see [`scaled`].
    fn scale(&self) -> u64;

    /// The true time since its simulation began, see [`unix_micros`].
    fn age_of_world(&self) -> Duration {
        Duration::ZERO
    }

    /// How many client sessions a state keeps, if not the usual number.
    fn client_sessions(&self) -> Option<usize> {
        None
    }

    /// See [`show`].
    fn show(&self, _group: u64, _replica: &dyn Any, _what: &dyn Any) {}
}

thread_local! {
    static PROGRAM: RefCell<Option<Arc<dyn Simulated>>> = const { RefCell::new(None) };
}

/// The simulated program to which the caller belongs.
#[inline]
pub fn simulated() -> Option<Arc<dyn Simulated>> {
    // An exiting thread may drop a file after its thread-local values are gone.
    if MAY_BE_SIMULATED { PROGRAM.try_with(|program| program.borrow().clone()).ok()? } else { None }
}

/// Whether the caller belongs to a simulated program.
#[inline]
pub fn is_simulated() -> bool {
    simulated().is_some()
}

/// Shows the simulation what a replica is about to do, so that it can check this against the disk as it is now.
/// `what` is the replica's engine at its start, and later each command.
#[inline]
pub fn show(group: u64, replica: &dyn Any, what: &dyn Any) {
    if let Some(program) = simulated() {
        program.show(group, replica, what);
    }
}

/// Runs `work` as a part of `program`.
#[cfg(feature = "testing")]
pub(crate) fn within<T>(program: Arc<dyn Simulated>, work: impl FnOnce() -> T) -> T {
    struct Leave(Option<Arc<dyn Simulated>>);
    impl Drop for Leave {
        fn drop(&mut self) {
            drop(PROGRAM.replace(self.0.take()));
        }
    }
    let _leave = Leave(PROGRAM.replace(Some(program)));
    work()
}

/// Prepares `task` for tokio's `spawn`. In a simulation, it then pauses and dies with the caller's program.
pub fn adopt(task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    struct AbortOnDrop(TaskHandle);
    impl Drop for AbortOnDrop {
        fn drop(&mut self) {
            self.0.abort();
        }
    }
    let Some(program) = simulated() else { return task };
    let (running, ended) = oneshot::channel::<()>();
    let adopted = AbortOnDrop(program.env().spawn("adopted", async move {
        task.await;
        drop(running);
    }));
    Box::pin(async move {
        let _adopted = adopted;
        // Nothing is ever sent.
        let _ = ended.await;
    })
}

/// Random bytes, good enough for ids.
///
/// # Errors
/// If the system cannot provide randomness.
pub fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    match simulated() {
        Some(program) => program.fill_random(&mut bytes),
        None => getrandom::fill(&mut bytes).map_err(io::Error::other)?,
    }
    Ok(bytes)
}

/// The id of this process. Every simulated program has id 1.
pub fn process_id() -> u32 {
    if is_simulated() { 1 } else { std::process::id() }
}

/// The seconds since 1970, by the machine's own clock. It may jump, so it is only shown to people. A
/// simulated program has one fixed time.
pub fn unix_seconds() -> u64 {
    if is_simulated() { SIMULATED_DATE } else { since_1970() }.as_secs()
}

/// The microseconds since 1970, by the machine's own clock. In a simulation they pass with the virtual time,
/// and all machines agree on them.
pub fn unix_micros() -> u64 {
    let now = simulated().map_or_else(since_1970, |program| SIMULATED_DATE + program.age_of_world());
    now.as_micros().try_into().unwrap_or(u64::MAX)
}

#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // The node's clock has no date.
fn since_1970() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Returns `bytes`, or a fraction of it in a simulation, so that a short run can reach a limit of this size.
pub fn scaled(bytes: u64) -> u64 {
    simulated().map_or(bytes, |program| bytes / program.scale())
}

/// Runs `work`, which may block. Returns its result and how long it took.
pub fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let watch = Stopwatch::start();
    (work(), watch.elapsed())
}

/// Measures time for a thread, which has no [`Env`].
pub struct Stopwatch(Begun);

impl fmt::Debug for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stopwatch").field(&self.elapsed()).finish()
    }
}

#[allow(clippy::disallowed_types)] // Threads have no other clock.
enum Begun {
    Real(std::time::Instant),
    Simulated(Env, Timestamp),
}

impl Stopwatch {
    /// Starts measuring.
    #[allow(clippy::disallowed_methods, clippy::disallowed_types)]
    pub fn start() -> Self {
        Self(match simulated().map(|program| program.env()) {
            Some(env) => {
                let now = env.now();
                Begun::Simulated(env, now)
            }
            None => Begun::Real(std::time::Instant::now()),
        })
    }

    /// The time since the start.
    #[allow(clippy::disallowed_methods)]
    pub fn elapsed(&self) -> Duration {
        match &self.0 {
            Begun::Real(begun) => begun.elapsed(),
            Begun::Simulated(env, begun) => env.now().since(*begun),
        }
    }
}
