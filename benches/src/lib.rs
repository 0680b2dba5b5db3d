//! The parts of the benchmarks: clients in a closed loop, their measurements, and clusters in one process.
//!
//! `cargo run --release -p openraft-bench -- cluster` measures this library alone, and
//! `cargo bench -p openraft-bench --bench engine` the engine's calls one by one; `benches/peers`, a workspace
//! of its own, puts the same load on others beside it. Every cell runs in a process of its own, so that
//! neither memory nor warm caches go from one to the next.
//!
//! # Layout
//!
//! - [`load`]: the closed loop. Each client has one operation under way and begins the next when it has the
//!   answer.
//! - [`cell`]: what is measured in one process, and its line of JSON.
//! - [`line`](mod@line): a line to a node of another process, which is slow or breaks.
//! - [`cluster`]: nodes of this library in one process, with every adapter in memory.
//! - [`groups`]: what many groups in one process cost.
//! - [`net`]: messages to two neighbours over loopback.
//! - [`raw_file`]: the floor for logs on disk.
//! - [`tunings`]: what each tuning gains.
//! - [`usage`]: processor time, memory and connections of a process.

// Benchmarks use the real clock and plain tasks.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod cell;
pub mod cluster;
pub mod groups;
pub mod line;
pub mod load;
pub mod net;
pub mod raw_file;
pub mod tunings;
pub mod usage;
