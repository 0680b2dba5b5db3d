//! `World` and `Machine`: the parts of a simulation that outlive programs.

use std::any::Any;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::chance::Chance;
use super::clock::virtual_now;
use super::disk::Disk;
use super::lines::Lines;
use super::process::Witness;
use super::program::Program;
use super::threads::IdleThreads;

/// How machines and network links behave while no fault is injected.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Conditions {
    /// The longest usual latency of a link. Default 2 ms.
    pub latency: Duration,
    /// One packet in this many is lost, and arrives 200 ms later. It holds up those behind it. Default 0:
    /// none.
    pub lose_one_in: u32,
    /// The longest usual time of a sync. Default 4 ms.
    pub sync: Duration,
    /// The longest usual time until a thread begins its work. Default 3 ms.
    pub thread_start: Duration,
    /// The longest usual time until the result of a thread's work is used, or of one of its calls to the disk.
    /// Other tasks run meanwhile. Default 0: none.
    pub thread_end: Duration,
    /// One time in this many, a task that could run lets others run first. Default 4; 0: never.
    pub yield_one_in: u32,
    /// How much faster one clock may run than another, in millionths. Default 10,000.
    pub drift_ppm: u32,
    /// Segments of the log are this many times smaller than on a real disk, from 1 to 32. Default 16.
    pub scale: u64,
    /// How many client sessions a state keeps. With a low limit, sessions expire while their writes are in
    /// doubt. Default: as many as on a real node.
    pub client_sessions: Option<usize>,
}

impl Default for Conditions {
    fn default() -> Self {
        Self {
            latency: Duration::from_millis(2),
            lose_one_in: 0,
            sync: Duration::from_millis(4),
            thread_start: Duration::from_millis(3),
            thread_end: Duration::ZERO,
            yield_one_in: 4,
            drift_ppm: 10_000,
            scale: 16,
            client_sessions: None,
        }
    }
}

/// What a replica is about to do. Not a public interface.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Shown<'a> {
    /// The address of its machine.
    pub machine: IpAddr,
    /// The disk of that machine.
    pub disk: &'a Disk,
    /// The number of its group.
    pub group: u64,
    /// Its `Replica`.
    pub replica: &'a dyn Any,
    /// Its `Engine` at the start, and later a `Command`.
    pub what: &'a dyn Any,
}

type Observer = Box<dyn Fn(Shown<'_>) + Send + Sync>;

/// All machines of one simulation. It is cheap to clone.
#[derive(Clone)]
pub struct World {
    pub(super) chance: Chance,
    pub(super) conditions: Arc<Conditions>,
    pub(super) record: Record,
    pub(super) idle: IdleThreads,
    pub(super) observer: Arc<OnceLock<Observer>>,
    lines: Lines,
    machines: Arc<AtomicU32>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").field("conditions", &self.conditions).finish_non_exhaustive()
    }
}

impl World {
    /// A world without machines.
    ///
    /// # Panics
    /// Unless it is called on a single-threaded tokio runtime whose clock is paused.
    pub fn new(seed: u64, conditions: Conditions) -> Self {
        let before = virtual_now();
        std::thread::sleep(Duration::from_micros(1));
        assert!(
            virtual_now() == before,
            "a simulation needs virtual time: use #[tokio::test(start_paused = true)]"
        );
        let chance = Chance::new(seed);
        let conditions = Arc::new(conditions);
        let record = Record { begin: virtual_now(), events: Arc::default() };
        let lines = Lines::new(chance.clone(), conditions.clone(), record.clone());
        Self {
            chance,
            conditions,
            record,
            idle: IdleThreads::default(),
            observer: Arc::default(),
            lines,
            machines: Arc::default(),
        }
    }

    /// Shows `observer` the start of every replica, and each command before it is executed. Not a public
    /// interface.
    ///
    /// # Panics
    /// If this world has an observer already.
    #[doc(hidden)]
    pub fn observe(&self, observer: impl Fn(Shown<'_>) + Send + Sync + 'static) {
        assert!(self.observer.set(Box::new(observer)).is_ok(), "a world has one observer");
    }

    /// A new machine with an empty disk. The addresses are 198.18.0.1, 198.18.0.2 and so on, which are reserved
    /// for tests (RFC 2544).
    pub fn machine(&self) -> Machine {
        let number = self.machines.fetch_add(1, Relaxed) + 1;
        let address = IpAddr::V4((Ipv4Addr::new(198, 18, 0, 0).to_bits() + number).into());
        let disk = Disk::new(self.chance.clone(), self.conditions.sync, self.record.clone());
        Machine { world: self.clone(), address, disk, program: Arc::default() }
    }

    /// The network links between the machines.
    pub fn lines(&self) -> &Lines {
        &self.lines
    }

    /// The virtual time since this world was made.
    pub fn age(&self) -> Duration {
        virtual_now() - self.record.begin
    }

    /// How many packets have arrived and syncs have ended.
    pub fn steps(&self) -> u64 {
        self.record.events.lock().steps
    }

    /// A hash of these steps with their times. The same seed and the same calls give the same hash.
    pub fn digest(&self) -> u64 {
        self.record.events.lock().hasher.finish()
    }

    /// The messages of all tasks and threads that have panicked since the last call.
    pub fn take_panics(&self) -> Vec<String> {
        std::mem::take(&mut self.record.events.lock().panics)
    }
}

/// What has happened in a world.
#[derive(Clone)]
pub(super) struct Record {
    begin: Instant,
    events: Arc<Mutex<Events>>,
}

#[derive(Default)]
struct Events {
    steps: u64,
    /// Its keys are fixed, so the digest is the same in every process.
    hasher: DefaultHasher,
    panics: Vec<String>,
}

impl Record {
    pub(super) fn step(&self, what: impl Hash) {
        let mut events = self.events.lock();
        let time = virtual_now() - self.begin;
        events.steps += 1;
        (time, what).hash(&mut events.hasher);
    }
}

impl Witness for Record {
    fn panicked(&self, message: String) {
        self.events.lock().panics.push(message);
    }
}

/// A machine of a [`World`]. It is cheap to clone.
#[derive(Clone)]
pub struct Machine {
    world: World,
    address: IpAddr,
    disk: Disk,
    /// The last program that was started.
    program: Arc<Mutex<Option<Program>>>,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Machine({})", self.address)
    }
}

impl Machine {
    /// Its address.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// Its disk.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Switches the machine on if it is off, and starts a program without tasks. A running program is killed
    /// first.
    pub fn start(&self) -> Program {
        self.kill();
        self.world.lines.set_power(self.address, true);
        let program = Program::new(self.world.clone(), self.address, self.disk.clone());
        *self.program.lock() = Some(program.clone());
        program
    }

    /// The running program, if there is one.
    pub fn program(&self) -> Option<Program> {
        self.program.lock().clone().filter(|program| !program.has_ended())
    }

    /// Ends its program like SIGKILL. The disk keeps what was written, and the other end of each connection is
    /// notified.
    pub fn kill(&self) {
        if let Some(program) = self.program() {
            program.kill();
        }
    }

    /// Cuts the power. The disk keeps a random subset of the unsynced data, and the machine stops responding.
    pub fn cut_power(&self) {
        // A program that has ended may have left writes in the page cache.
        if let Some(program) = self.program.lock().clone() {
            program.cut_power();
        }
    }
}
