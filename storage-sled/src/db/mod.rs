//! The sled database of a store, and the one thread that writes to it.
//!
//! - `database`: opens sled, in place or from a copy. `tree`: its keys and values. `simulated`: its
//!   replacement in simulations.
//! - `format`: keys, and values with checksums.
//! - `queue`, `writer`: the queue of writes, and the thread that executes them. `metrics`: its counters.
//! - `shared`: the state that a store's handles share with that thread.
//! - `tally`, `high_water_mark`: two counts of sled's batches, one inside sled and one in a separate file.
//!   Comparing them reveals a database that has lost writes.
//! - `app_records`: small values that the application stores.
//! - `old_data`: what an upgrade has left behind in sled.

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
