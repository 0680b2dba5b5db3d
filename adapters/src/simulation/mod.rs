//! Machines with disks and network links, on virtual time. One seed decides everything that is random.
//!
//! Most tests only need `TestCluster` from `openraft-node`, which is built on this. It must run on a
//! single-threaded tokio runtime whose clock is paused.
//!
//! - [`World`]: all machines, and the [`Lines`] between them.
//! - [`Machine`]: an address and a [`Disk`]. It runs one [`Program`] at a time.
//! - [`Program`]: tasks, threads and a clock. Their file and socket calls through this library go to the
//!   machine's disk and network links.
//! - [`Process`], [`NodeClock`], [`Chance`]: the order of tasks, a clock that drifts, and random numbers.
//!   Simulations of cores alone use these directly.

mod chance;
mod clock;
mod disk;
mod lines;
mod process;
mod processor;
mod program;
mod socket;
#[cfg(test)]
mod tests;
mod threads;
mod wakes;
mod world;

pub use chance::Chance;
pub use clock::{NodeClock, sleep, sleep_until, virtual_now};
pub use disk::{BLOCK_BYTES, Disk, DiskCall, DiskCallKind, DiskCounts, Image, Strike};
pub use lines::Lines;
pub use process::{Process, Witness, start};
pub use program::Program;
pub use world::{Conditions, Machine, Shown, World};
