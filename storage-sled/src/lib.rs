//! Durable storage of a node: the logs of its groups, its identity, and its snapshots, in one directory.
//!
//! The logs are in segments of their own, which [`openraft_log_store`] writes: all groups share one write and one
//! `fdatasync`. Each snapshot is a file. Identity and the application's notes are in one sled database. All writes to it go through one
//! queue to one writer thread. In each round, this thread takes all writes that wait, passes them to sled as atomic batches,
//! and then calls sled's flush and one `fdatasync` of sled's file. sled's own flush reaches the device, but the data may
//! still be in the device's cache. Only after the `fdatasync` does it survive a power failure.
//!
//! # Layout
//!
//! - [`SledStore`]: opens a directory, and implements [`IdentityStore`](openraft_adapters::IdentityStore).
//! - [`SledLog`]: the log of one group, a [`RaftLogStorage`](openraft_adapters::RaftLogStorage).
//! - [`SledSnapshots`]: the snapshots of one group, for state machines.
//! - `opening`: the steps of an opening, also on a full disk and for readers. `losses`: what it compares.
//! - `marker`: a text file that describes the directory. It is read before sled opens any file.
//! - `lock`: keeps other processes away, and says which one has the directory.
//! - `files`: the names of a store's files. `owner`: whose they are. `aside`: moves them into a subdirectory.
//! - `disk`: changes of files as a trait, and the real ones.
//! - `database`: sled, in place or from a copy.
//! - `tally`, `evidence`: a count of sled's batches in sled, and one beside it. They show a database that is behind.
//! - `recovery`: turns the directory of one node into a new cluster. `salvage`: what takes the place of a lost database.
//! - `groups`: what is stored of each group of a node that has several, a [`GroupStore`](openraft_adapters::GroupStore).
//! - `logs`: opens the segments, and moves the logs of earlier releases into them.
//! - `snapshot_dir`, `snapshot_file`: the files of the snapshots, and their format. `snapshot_io` writes and reads them.
//! - `going_back`: makes a directory ready for an earlier release.
//! - `old_logs`, `record`, `old_snapshots`: how release 0.1.0 keeps logs and snapshots in sled. `old_data`: what remains of them.
//! - `format`: keys, and values with checksums.
//! - `queue`, `writer`: the queue of writes to sled, and the thread that carries them out.
//!
//! `docs/storage-sled.md` describes sled's system calls, and explains the sizes.

// Simulations use another store, so this crate may do real I/O: it has its own thread, uses the system's random
// numbers, and reads on tokio's blocking threads.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod aside;
#[cfg(test)]
mod cuts;
mod database;
mod disk;
mod error;
mod evidence;
#[cfg(test)]
mod file_cuts;
mod files;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod going_back;
#[cfg(test)]
mod golden;
mod groups;
mod identity;
mod lock;
mod log;
mod logs;
mod losses;
mod marker;
mod metrics;
mod old_data;
mod old_logs;
mod old_snapshots;
mod opening;
mod owner;
mod queue;
mod record;
mod recovery;
mod salvage;
mod shared;
mod snapshot;
mod snapshot_dir;
mod snapshot_file;
mod snapshot_io;
mod store;
mod tally;
#[cfg(test)]
mod test_disk;
mod writer;

pub use aside::set_aside;
pub use error::OpenError;
pub use going_back::{GoBackError, Release};
pub use log::SledLog;
pub use metrics::SledMetrics;
pub use openraft_log_store::LogMetrics;
pub use snapshot::SledSnapshots;
pub use snapshot_io::SnapshotWriter;
pub use store::{SledOptions, SledStore};
