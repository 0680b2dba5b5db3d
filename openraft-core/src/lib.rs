//! A running Raft node: `RaftCore`, the task that carries out what the engine decides, and [`Raft`], the handle
//! to it.
//!
//! [`Raft::start`] starts a node from its [`RaftParts`]: configuration, clock, network, log and state machine. One
//! task, the core, then takes messages from callers (`client_write`), from peers (`append_entries`) and from
//! replication. It calls the engine for each, and carries out the commands that the engine returns. It never waits for
//! the disk, the state machine or the network.
//!
//! # Example
//!
//! Three nodes in one process, with all adapters in memory. With another log store, network and state machine, the same
//! code runs a durable cluster of several processes. `openraft-node` has these parts ready.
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
//! - [`Raft`] is the handle. [`Trigger`] starts an election, a heartbeat or a snapshot on request, `membership` has the
//!   methods that change the membership, and `server` implements the trait `RaftServer`, which peers call.
//! - [`Config`], [`RaftMetrics`] with [`Wait`], and the errors, one enum for each operation.
//! - [`formation`] makes one cluster out of empty directories, before there is a core. [`join`] adds a node to a
//!   running cluster.
//! - `start` starts and ends the tasks. `restore` gets the state from another member if the own snapshot is damaged.
//!   `fetch` reads the entries or the snapshot of a member, for this and for repairs.
//! - `core` is the core's task: `turn` takes the messages, `writes` makes batches, `reads` handles linearizable reads,
//!   `execute` carries out commands, `respond` answers callers, `publish` updates the metrics, `repair` replaces damaged entries.
//! - `message` defines the messages to the core. They wait in the `inbox`; the `gate` limits how many come from peers.
//! - `pending` has the writes that are not applied yet, and `caller` the channels to answer them.
//! - `sleepers` keeps the cores of idle groups, which have no task. `campaigns` and `heartbeat_limit` limit what the groups of a node
//!   do at the same time.
//! - `tail` keeps the newest entries in memory, and `budget` counts the bytes in use.
//! - `log_reader` reads the log, and notices damaged entries.
//! - `state_machine` applies entries, which `batches` cuts to size. A [`SnapshotFailure`] says why it has no newer snapshot.
//! - `journey` reports how far each write has come on this node, with a span for each. [`WriteTimes`] says how long writes take.
//! - `state_hash` compares the states of the nodes, and `leadership` informs the application about its leader.

mod avoided;
mod batches;
mod budget;
mod caller;
mod campaigns;
mod config;
mod core;
mod error;
mod fetch;
pub mod formation;
mod gate;
mod heartbeat_limit;
mod inbox;
pub mod join;
mod journey;
mod leadership;
mod log_reader;
mod membership;
mod message;
mod metrics;
mod pending;
mod raft;
mod restore;
mod server;
mod sleepers;
mod snapshot_failure;
mod start;
mod state_hash;
mod state_machine;
mod tail;
mod trigger;
mod write_times;

pub use openraft_engine as engine;

pub use budget::{Reservation, SharedBudget};
pub use config::{Config, InvalidConfig};
pub use error::{
    ChangeMembershipError, ForwardToLeader, InitializeError, ReadIndexError, StartError, TransferError,
    WriteError, WriteLimit,
};
pub use leadership::{LeadershipChange, LeadershipGuard};
pub use message::WriteReply;
pub use metrics::{FollowerMetrics, Misfit, RaftMetrics, ServerState, StepDown, Wait, WaitError};
pub use openraft_adapters::Fatal;
pub use openraft_replication::ReplicationConfig;
pub use raft::{Raft, RaftParts, ReadPolicy};
pub use sleepers::Sleepers;
pub use snapshot_failure::SnapshotFailure;
pub use state_hash::StateHashMismatch;
pub use trigger::Trigger;
pub use write_times::{TimeCounts, WriteTimes};

// The unit tests share their types, because generic code is compiled again for each.
#[cfg(test)]
openraft_adapters::declare_raft_types!(T: D = String);
