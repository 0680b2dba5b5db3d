//! A running Raft node: `RaftCore`, the task that executes what the engine decides, and [`Raft`], the handle
//! to it.
//!
//! [`Raft::start`] starts a node from its [`RaftParts`]: configuration, clock, network, log and state
//! machine. One task, the core, then takes messages from callers (`client_write`), from peers
//! (`append_entries`) and from replication. It calls the engine for each, and executes the commands that
//! the engine returns. It never waits for the disk, the state machine or the network.
//!
//! # Example
//!
//! Three nodes in one process, with all adapters in memory. With another log store, network and state
//! machine, the same code runs a durable cluster of several processes. `openraft-node` has these parts ready.
//!
//! ```
//! use std::{collections::BTreeMap, sync::Arc};
//! use openraft_adapters::memory::{MemApp, MemDisk, MemRouter, MemStateMachine};
//! use openraft_adapters::{Env, LogIdOf, declare_raft_types};
//! use openraft_core::{Config, Raft, RaftParts, ReadPolicy};
//! use openraft_engine::{BasicNode, Replica, StoreId};
//! use serde::{Deserialize, Serialize};
//!
//! declare_raft_types!(pub Types: D = (String, String), R = Option<String>);
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Towns(BTreeMap<String, String>);
//!
//! impl MemApp<Types> for Towns {
//!     fn apply(&mut self, _: LogIdOf<Types>, (key, value): &(String, String)) -> Option<String> {
//!         self.0.insert(key.clone(), value.clone())
//!     }
//! }
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let (router, mut cluster) = (MemRouter::new(), BTreeMap::new());
//!     let nodes: BTreeMap<u64, _> =
//!         (1..=3).map(|id| (id, (StoreId(id.into()), BasicNode::new(format!("node {id}"))))).collect();
//!     for (&node_id, &(store_id, _)) in &nodes {
//!         let machine = MemStateMachine::<Types, Towns>::new();
//!         let state = machine.reader();
//!         let raft = Raft::start(RaftParts {
//!             config: Config::default(),
//!             replica: Replica { node_id, store_id },
//!             env: Env::tokio(),
//!             network: Arc::new(router.factory(node_id, Env::tokio())),
//!             log: MemDisk::new().open(),
//!             state_machine: Box::new(machine),
//!         }).await?;
//!         router.register(node_id, Arc::new(raft.clone()));
//!         raft.initialize(nodes.clone()).await?;
//!         cluster.insert(node_id, (raft, state));
//!     }
//!     let leader = cluster[&1].0.wait(None).leader().await?.current_leader.expect("just waited for");
//!     let (raft, state) = &cluster[&leader];
//!     let written = raft.client_write(("capital".into(), "Oslo".into())).await?;
//!     raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
//!     println!("{}: {:?}", written.log_id, state.with(|towns| towns.0.get("capital").cloned()));
//!     Ok(())
//! }
//! ```
//!
//! # Layout
//!
//! - `handle` has the calls: [`Raft`], its [`Trigger`], and the trait `RaftServer`, which peers call.
//! - `inbox` has the messages to the core, and the queues in which they wait.
//! - `core` is the core's task. In each turn it drains the inbox, calls the engine and executes its commands.
//! - `log` keeps the newest entries in memory, counts their bytes, and reads the others.
//! - `apply` gives committed entries to the state machine, and answers the writes that wait for them.
//! - `host` is what the groups of one node share: [`Sleepers`].
//! - `observe` is what a node exposes about itself: [`RaftMetrics`], [`LeadershipChange`], [`WriteTimes`],
//!   and traces of writes.
//! - `start` checks what the stores contain, and starts the core. Settings that are not in [`Config`] are
//!   [`StartOptions`].
//! - [`formation`] bootstraps a cluster from empty directories, before there is a core. [`join`] adds a node
//!   to a running cluster.
//! - `config` has the settings, and `error` one enum for each operation.

mod apply;
mod config;
mod core;
mod error;
pub mod formation;
mod handle;
mod host;
mod inbox;
pub mod join;
mod log;
mod observe;
mod start;

pub use openraft_engine as engine;

pub use apply::hashes::RecentHashes;
pub use config::{Config, InvalidConfig};
pub use error::{
    ChangeMembershipError, FOR_ROOM, ForwardToLeader, InitializeError, ReadIndexError, StartError,
    TransferError, WriteError, WriteLimit,
};
#[doc(hidden)]
pub use handle::encoded::Proposal;
#[doc(hidden)]
pub use handle::holds::{Participant, PlanChanges};
#[doc(hidden)]
pub use handle::screen::Objection;
pub use handle::trigger::Trigger;
pub use handle::{Raft, RaftParts};
pub use host::Sleepers;
pub use inbox::message::ReadPolicy;
pub use inbox::write_caller::WriteReply;
pub use log::budget::{Reservation, SharedBudget};
pub use observe::leadership::{LeadershipChange, LeadershipGuard};
pub use observe::metrics::{FollowerMetrics, Misfit, RaftMetrics, ServerState, StepDown, Wait, WaitError};
pub use observe::snapshots::{SnapshotBuilds, SnapshotFailure};
pub use observe::state_hash::StateHashMismatch;
#[doc(hidden)]
pub use observe::totals::GroupTotals;
#[doc(hidden)]
pub use observe::write_times::WriteObserver;
pub use observe::write_times::{TimeCounts, WriteTimes};
pub use openraft_adapters::Fatal;
pub use openraft_replication::ReplicationConfig;
pub use start::options::StartOptions;

// The unit tests share their types, because generic code is compiled again for each.
#[cfg(test)]
openraft_adapters::declare_raft_types!(T: D = String);
