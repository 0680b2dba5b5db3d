//! The logs of all Raft groups of a node, in one write-ahead log (WAL) of recycled segments.
//!
//! The pending writes of all groups are written and synced together: a *round* (group commit) needs one fsync.
//! `docs/internals/log-store.md` describes the files and recovery, and `docs/storage-sled.md` what happens when a
//! disk fails.
//!
//! # Layout
//!
//! From the files up:
//!
//! - `system`: what a store needs from the operating system beyond plain files: syncs, caches and errors.
//! - `disk`, `directory`: files as a trait, and the real ones. `open_files` limits their descriptors.
//! - `sectors`: stamps in each sector, which let recovery tell a torn write from corruption.
//! - `record`, `segment`: records with checksums, and one use of a file. `outline`: the record that duplicates
//!   what recovery needs from the others. `corrupt_ranges`: which entries are known to be corrupt.
//! - `high_water_mark`: the durable record of the last round. `mark`: how a store remembers that it has lost
//!   writes.
//! - `spares`: files that are ready to become segments.
//! - `journal`: the active segment, and those that hold live entries.
//! - `state`, `extents`, `group`: what is known about a group's log, and where its entries are. `packed`: its
//!   memberships.
//! - `batch`: entries to write, without the type of their proposals. Only `log` and `store` know that type; the
//!   other modules are compiled once for all applications.
//! - `queue`, `writer`, `turnover`: the pending writes, the thread that executes them, and segment rotation.
//!   `readiness`: what the writer needs before a round, and waits for. `space`: limits the log's disk usage.
//! - `rounds`, `replay`, `recovery`: reading the log at startup.
//! - `entries`, `log`: reading entries, and the log of one group.
//! - `store`: [`LogStore`], which opens a directory.
//! - `testing`: with the feature `fuzzing`, the decoders for tests with hostile input.

mod batch;
mod corrupt_ranges;
mod directory;
mod disk;
mod draft;
mod entries;
mod error;
mod extents;
mod group;
mod high_water_mark;
mod journal;
mod log;
mod mark;
mod open_files;
mod outline;
mod packed;
mod queue;
mod readiness;
mod record;
mod recovery;
mod replay;
mod rounds;
mod sectors;
mod segment;
mod space;
mod spares;
mod state;
mod store;
#[doc(hidden)]
pub mod system;
#[cfg(feature = "fuzzing")]
mod testing;
#[cfg(test)]
mod tests;
mod turnover;
mod writer;

pub use error::{Damage, OpenError};
pub use log::GroupLog;
pub(crate) use store::SharedLogs;
pub use store::{LogMetrics, LogOptions, LogStore};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use testing::fuzzing;
