//! Whole nodes as they are shipped, from client to sector, on virtual time and from one seed.
//! `docs/internals/simulation.md` says what is simulated and what is checked.
//!
//! The nodes are those of a `TestCluster`. The parts of a run:
//!
//! - `settings`: the sizes, configurations, features and faults that a seed switches on.
//! - `ledger`: the application. `clients`: who writes to it and reads from it.
//! - `scene`: what all parts share. `book`: what they know to be true.
//! - `faults`: what happens to processes, lines and disks, and passes. `supervisor` restarts nodes. `proxy` and
//!   `stranger` stand between them.
//! - `operator`: changes groups and members, one thing at a time. `damage`: ruins a part of one disk, which the
//!   operator then mends. `tools`: backups and other commands that may run at any time. `recovery`: a new
//!   cluster from the directories of the old one.
//! - `watch`: checks all replicas all along. `verdict`: the checks at the end.
//! - `meetings`: counts which features and faults have met.
//! - `run`: a whole run.

mod book;
mod clients;
mod damage;
mod faults;
mod ledger;
mod meetings;
mod operator;
mod proxy;
mod recovery;
mod run;
mod scene;
mod settings;
mod stranger;
mod supervisor;
mod tools;
mod verdict;
mod watch;

pub use ledger::{Ledger, Write, Written};
pub use meetings::Meetings;
pub use run::{Outcome, run};
