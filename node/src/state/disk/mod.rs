//! Runs a [`DiskApp`]: an application that keeps its state in a database of its own.
//!
//! - `app` is the trait, with its `batch` and its `error`. `records` are what the library keeps in the
//!   database.
//! - `machine` is the state machine. `start` opens its database, and `verdict` decides what to do with it.
//!   `syncing` makes it durable, and `room` waits for a full disk. `reporter` is how a database speaks first.
//! - `state` is what the machine shares with readers, peers and the core. `site` opens and creates databases,
//!   and `database` hides their type.
//! - `outgoing` streams from a read view, and `incoming` into a new database.
//! - `checkpoint` is what stands in the store in the place of a snapshot.
//! - `reader` answers queries, `sharing` lets them share a view, and `held` keeps one between them.
//!   `slots` reads the rows that are listed or moved, and `set_aside` saves those that a recovery deletes.
//!   `last_copy` decides when a replica must do that on its own, and `unapplied` saves the entries that they lack.
//! - `rehash` gives a hash to tables that have none.
//! - `offline` reads the state of a node that does not run, and `salvage` extracts rows from it.

pub(crate) mod app;
pub(crate) mod batch;
pub(crate) mod checkpoint;
pub(crate) mod database;
pub(crate) mod error;
pub(crate) mod held;
mod incoming;
mod last_copy;
pub(crate) mod machine;
#[cfg(feature = "testing")]
pub(crate) mod mirror;
pub(crate) mod offline;
pub(crate) mod outgoing;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod rehash;
pub(crate) mod reporter;
mod room;
pub(crate) mod salvage;
mod set_aside;
mod sharing;
mod site;
pub(crate) mod slots;
mod start;
mod state;
mod syncing;
#[cfg(test)]
mod tests;
mod unapplied;
pub(crate) mod verdict;
