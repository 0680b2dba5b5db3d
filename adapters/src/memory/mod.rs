//! Adapters in memory, for tests, for simulation, and for an application's own unit tests. Everything is lost
//! when the process ends. To simulate a crash, a test keeps the handles [`MemDisk`] and [`MemSnapshots`],
//! which contain what survives it.
//!
//! # A node in memory, and its restart
//!
//! A test keeps the handles and gives their stores to the core. To restart the node, it opens the stores
//! again.
//!
//! ```
//! use openraft_adapters::memory::{MemApp, MemDisk, MemRouter, MemStateMachine};
//! use openraft_adapters::{Env, LogIdOf, RaftLogStorage, RaftStateMachine, declare_raft_types};
//!
//! declare_raft_types!(Types: D = u64, R = u64);
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Sum(u64);
//!
//! impl MemApp<Types> for Sum {
//!     fn apply(&mut self, _log_id: LogIdOf<Types>, proposal: &u64) -> u64 {
//!         self.0 += proposal;
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let router = MemRouter::<Types>::new();
//! let disk = MemDisk::<Types>::held();
//! let log = disk.open();
//! let machine = MemStateMachine::<Types, Sum>::new();
//! let snapshots = machine.snapshots();
//! let reader = machine.reader();
//! let network = router.factory(1, Env::tokio());
//! // Give `log`, `machine` and `network` to the core, and `router.register(1, ..)` its server.
//!
//! // The node loses power. The first of the writes that were not flushed survives, the others do not.
//! router.unregister(1);
//! disk.crash(1);
//! let mut machine = MemStateMachine::<Types, Sum>::open(snapshots);
//! assert_eq!(disk.open().log_state().await.unwrap().last_log_id, None);
//! assert_eq!(machine.last_applied().await.unwrap(), None);
//! # drop((log, network, reader));
//! # }
//! ```
//!
//! # Layout
//!
//! - [`MemDisk`], [`MemLogStore`]: a log store. A test decides when writes are durable and what a crash
//!   leaves.
//! - [`MemApp`], [`MemStateMachine`], [`MemStateReader`]: a state machine that consists of one value and one
//!   function.
//! - [`MemSnapshots`]: the snapshots, which survive the state machine.
//! - [`MemIdentity`]: which node and cluster these stores belong to.
//! - [`MemGroups`]: the stores of all groups of a node.
//! - [`MemRouter`], [`MemNetworkFactory`]: a network inside the process, which a test can cut.
//! - [`Faults`], [`RandomFaults`], [`Fate`], [`Transit`], [`MessageKind`]: drop and delay messages.

mod faults;
mod groups;
mod identity;
mod link;
mod log;
mod log_store;
mod router;
mod snapshots;
mod state_machine;
mod stream;

pub use faults::{Fate, Faults, MessageKind, RandomFaults, Transit};
pub use groups::MemGroups;
pub use identity::MemIdentity;
pub use log_store::{MemDisk, MemLogStore};
pub use router::{MemNetworkFactory, MemRouter};
pub use snapshots::MemSnapshots;
#[cfg(feature = "fuzzing")]
pub(crate) use state_machine::restore_app;
pub use state_machine::{MemApp, MemStateMachine, MemStateReader};
