//! Durable storage of a node: the logs of its groups, its identity, and its snapshots, in one directory.
//!
//! The logs are in a separate write-ahead log (WAL), written by [`openraft_log_store`]: all groups share one
//! write and one `fdatasync`. Each snapshot is a file. The identity and the application's records are in one
//! sled database. All writes to it go through one queue to one writer thread. In each round, this thread
//! takes all queued writes, passes them to sled as atomic batches, and then calls sled's flush and one
//! `fdatasync` of sled's file. sled's own flush reaches the device, but the data may still be in the device's
//! cache. Only after the `fdatasync` does it survive a power failure.
//!
//! # Layout
//!
//! - `store`: [`SledStore`]. `opening` creates one from a directory, and a `handle` keeps it open.
//! - `identity`: node, cluster and peers, for [`IdentityStore`](openraft_adapters::IdentityStore).
//! - `groups`: the per-group data of a node with several groups, for
//!   [`GroupStore`](openraft_adapters::GroupStore).
//! - `log`: [`SledLog`], the log of one group. `segments`: opens the files that hold the logs of all groups.
//! - `snapshot`: [`SledSnapshots`], the snapshots of one group, and their files.
//! - `db`: sled, and the thread that writes to it.
//! - `directory`: the names of the files, the marker, the lock, and the disk.
//! - `recovery`: turns the directory of one node into a new cluster (disaster recovery).
//! - `legacy`: the formats of earlier releases, for upgrades and downgrades.
//! - `testing`: code that only tests use.
//!
//! `docs/internals/storage-sled.md` describes sled's system calls, and explains the sizes.

mod db;
mod directory;
mod groups;
mod handle;
mod identity;
mod legacy;
mod log;
mod opening;
mod recovery;
mod segments;
mod snapshot;
mod states;
mod store;
#[cfg(any(test, feature = "fuzzing"))]
mod testing;

pub use db::metrics::SledMetrics;
pub use directory::aside::set_aside;
pub use directory::error::OpenError;
pub use directory::sharing::{check_beside_restore, is_remnant_of_store, share_directory};
pub use legacy::going_back::{GoBackError, Release};
pub use log::SledLog;
pub use opening::{SledOptions, owner_of};
pub use openraft_log_store::LogMetrics;
pub use snapshot::{SledSnapshots, SnapshotWriter};
#[doc(hidden)]
pub use states::{StateCopy, StateOwner, StatePlace};
pub use store::SledStore;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use testing::fuzzing;
