//! Whole clusters of real cores on virtual time. Everything random is drawn from one seed, so that the same
//! seed gives the same trace, byte for byte. `docs/internals/simulation.md` says what is simulated and what
//! is checked; [`testkit`] is the interface for an application's own state machine.
//!
//! Random numbers, clocks, and processes that pause or die are in `openraft_adapters::simulation`. The other
//! parts of a run:
//! - `settings`: the sizes, configurations, clocks and network of this run. `plan`: which faults happen, and
//!   when.
//! - `network`, `link`: deliver, delay and lose messages. `disk`: completes, delays and loses writes.
//! - `machine`: observes the state machine. `subject`: what an application provides; `kv`: the built-in one.
//! - `cluster`: nodes that start, crash and restart. `faults`: causes the faults. `operator`: repairs what
//!   stays broken.
//! - `workload`: the clients.
//! - `observer`: sees each step. `trace` records it, `invariants` checks it with the logs in `image`,
//!   `coverage` counts it.
//! - [`groups`]: nodes with several groups each, with a run and an operator of their own.
//! - `liveness`: heals a quorum, then everything. `run`: a whole run. `shrink`: finds a smaller run that
//!   fails. [`seeds`]: many runs at once.
//!
//! [`testkit`]: crate::testkit

mod cluster;
mod coverage;
mod disk;
mod doubt;
mod faults;
pub mod groups;
mod image;
mod invariants;
pub mod kv;
mod link;
mod liveness;
mod machine;
mod network;
mod observer;
mod operator;
mod plan;
mod run;
pub mod seeds;
mod settings;
mod shrink;
mod subject;
mod trace;
mod workload;

pub use coverage::{Coverage, Reached};
pub use plan::Chosen;
pub use run::{Failure, Options, Report, run};
pub use shrink::{from_ranges, ranges, shrink, shrink_by};
pub use subject::{Operation, Outcome, Request, Subject};
