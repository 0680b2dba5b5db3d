//! Replication: one task per follower.
//!
//! # Layout
//!
//! - [`Slot`], [`Join`]: pass one value between two tasks, and merge newer values into it.
//! - [`LeaderUpdate`], [`ReplicationUpdate`]: the messages between the core and a task.
//! - [`TailReader`], [`SnapshotProvider`]: give the task the entries and the snapshot that it sends.
//! - [`start_replication`]: starts the task, `line_rate_loop`. `fetch` reads its entries, `sending` and
//!   `replies` connect the engine's sender to the network, `signals` has the flags that it polls without being
//!   woken, and `task_log` has its log events. `outage` decides when an unreachable follower is logged.
//! - [`ReplicationConfig`], [`ReplicationContext`], [`ReplicationHandle`]: a task's limits, its dependencies and
//!   its handle.

mod config;
mod fetch;
mod line_rate_loop;
mod outage;
mod replies;
mod sending;
mod signals;
mod slot;
mod task_log;
mod traits;
mod update;

pub use config::{ReplicationConfig, ReplicationContext, ReplicationHandle, Wake};
pub use line_rate_loop::{
    Follower, resume_replication, retry_replication, spawn_replication, start_replication,
};
pub use slot::{Join, Slot};
pub use traits::{SnapshotProvider, TailReader};
pub use update::{LeaderUpdate, ReplicationUpdate};
