//! The sled database of a store, and the one thread that writes to it.
//!
//! - `database`: sled, in place or from a copy. `tree`: its keys and values. `simulated`: what takes
//!   its place in a simulation.
//! - `format`: keys, and values with checksums.
//! - `queue`, `writer`: the queue of writes, and the thread that carries them out. `metrics`: its counters.
//! - `shared`: what the handles of a store share with that thread.
//! - `tally`, `high_water_mark`: a count of sled's batches in sled, and one beside it. They show a database that is
//!   behind.
//! - `app_records`: the application's notes.
//! - `old_data`: what an upgrade has left in sled.

pub(crate) mod app_records;
pub(crate) mod database;
pub(crate) mod format;
pub(crate) mod high_water_mark;
pub(crate) mod metrics;
pub(crate) mod old_data;
pub(crate) mod queue;
pub(crate) mod shared;
#[cfg(feature = "testing")]
mod simulated;
pub(crate) mod tally;
pub(crate) mod tree;
pub(crate) mod writer;
