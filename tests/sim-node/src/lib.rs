//! Whole nodes as they are shipped, from client to sector, on virtual time and from one seed.
//! `docs/internals/simulation.md` says what is simulated and what is checked.
//!
//! The nodes are those of a `TestCluster`. The parts of a run:
//!
//! - `settings`: the sizes, configurations, features and faults that a seed switches on. `access`: its token or
//!   certificates.
//! - `ledger`: the application, and `database` its state on disk, in a `journal` or `tabled`.
//!   `clients`: who writes to it and reads from it, and may `cancel` a call.
//!   `features`: a leader's job, a limit on the state, and versions of the application.
//! - `scene`: what all parts share. `book`: what they know to be true. `ask`: how they call a node.
//! - `faults`: what happens to processes, lines and disks, and passes. `supervisor` restarts nodes. `proxy` and
//!   `stranger` stand between them. `aims`: faults that wait for their moment. `replies`: those that keep writes in doubt.
//! - `operator`: does one task at a time, with `groups` and `machines`. It may create a `twin`, and a node may
//!   miss the task (`absence`). `tools`: `backups` and other commands that may run at any time.
//! - `doubt`: the operator gives up an order, and may repeat it. `diverging`: a leader gets entries that are never committed.
//! - `planned`: another operator, for runs in which the library places the groups.
//! - `damage`: ruins a part of one disk with `spoil`, which the operator finds with `doctor`, and mends.
//! - `differing`: when all is in order, one replica gets another state than the others.
//! - `promises`: checks each replica at the moment of a promise, against what is `durable`. `excuses`: what passes, and why.
//! - `watch`: checks all replicas all along. `service`: checks a failover. `verdict`: the checks at the end.
//! - `blackout` and `recovery`: two endings that go beyond what the cluster can bear. `fencing`: checks that
//!   tokens rise over restores and recoveries.
//! - Two stories follow an ending in order. `succession`: clients live through a restore or a recovery, and the old
//!   nodes come back. `first_node`: the first node of a cluster that has grown loses its directory.
//! - `meetings`: counts which features and faults have met.
//! - `fallbacks`: counts which of the library's fallback paths were taken. `coverage`: what each `mode` must reach.
//! - `directed`: short runs that reach it with any seed. They decide the `branches` that other runs draw.
//! - `windows`: faults that follow a held snapshot, purge or flush. `quota`: writes that fail although the disk reports free space.
//! - `application`: what the scene needs from an application. `blueprint`: how its nodes are built. `workload`: what it does
//!   with its tables.
//! - `run`: a whole run. `schedule`: when its faults and tasks begin.
//! - `moves`: other runs, with an application of their own, in which slots move between groups.

mod absence;
mod access;
mod aims;
mod application;
mod ask;
mod backups;
mod blackout;
mod blueprint;
mod book;
mod branches;
mod cancel;
mod clients;
mod coverage;
mod damage;
mod database;
mod differing;
mod directed;
mod disk_calls;
mod diverging;
mod doctor;
mod doubt;
mod durable;
mod excuses;
mod fallbacks;
mod faults;
mod features;
mod fencing;
mod first_node;
mod groups;
mod journal;
mod ledger;
mod machines;
mod meetings;
mod mode;
mod moves;
mod operator;
mod planned;
mod promises;
mod proxy;
mod quota;
mod readers;
mod recovery;
mod replies;
mod run;
mod scene;
mod schedule;
mod service;
mod settings;
mod spoil;
mod stranger;
mod succession;
mod supervisor;
mod tabled;
mod tools;
mod twin;
mod verdict;
mod watch;
mod windows;
mod workload;

pub use coverage::Requirement;
pub use database::{open_journal, opener};
pub use directed::Directed;
pub use excuses::Excuses;
pub use fallbacks::Fallbacks;
pub use ledger::{FLAWS, Ledger, Write, Written, spoil_next_write};
pub use meetings::Meetings;
pub use mode::Mode;
pub use moves::{
    Bulk, CHANGES, Change, Done, Register, Registers, Set, Stray, Timing, run_with_moves, run_with_scarcity,
};
use openraft_still_clock as _;
pub use run::{Outcome, run, run_on_disk, run_on_tables, run_on_tables_with_plan, run_with_plan};

pub use workload::Workload;
