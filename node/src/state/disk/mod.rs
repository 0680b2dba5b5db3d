//! Runs a [`DiskApp`](crate::DiskApp): an application that keeps its state in its own database.
//!
//! | area | modules |
//! |---|---|
//! | What an application sees | `app` is the trait, which uses `batch`, `error` and `reporter` |
//! | What is stored | `records` are the library's data in the database. A `checkpoint` takes the place of a snapshot |
//! | Databases | `site` creates, opens and disposes of them, and `database` erases their type. `state` has the one that is in service |
//! | The state machine | `machine`, with `applying`, `syncing` and `installing` |
//! | Startup | `start` opens the database, and `decision` decides what to do with it |
//! | A full disk | `space` waits for free space, and `reopening` recovers from a failed write. `dropping` gives up a state to make space for its replacement |
//! | Transfers | `outgoing` streams from a read view through `chunks`. `incoming` restores into a new database |
//! | Reads | `reader` answers queries, `sharing` lets them share a view, and `held` keeps a view between calls |
//! | Moving slots | `slots` reads their rows, and `retained` lists and releases deleted ones. `last_copy` decides when rows must be saved before they are discarded, `set_aside` writes them to a file, and `unapplied` saves the log entries that they lack |
//! | Comparing replicas | `rehash` gives a hash to tables that have none |
//! | Deadlines | `overdue` notices when they stop expiring |
//! | Offline tools | `offline` reads the state of a stopped node, and `salvage` extracts rows from it |
//! | Simulation | `mirror` runs a database that uses real files on a simulated disk |

pub(crate) mod app;
mod applying;
pub(crate) mod batch;
pub(crate) mod checkpoint;
mod chunks;
pub(crate) mod database;
pub(crate) mod decision;
pub(crate) mod dropping;
pub(crate) mod error;
pub(crate) mod held;
mod incoming;
mod installing;
mod last_copy;
pub(crate) mod machine;
#[cfg(feature = "testing")]
pub(crate) mod mirror;
pub(crate) mod offline;
pub(crate) mod outgoing;
mod overdue;
pub(crate) mod reader;
pub(crate) mod records;
pub(crate) mod rehash;
mod reopening;
pub(crate) mod reporter;
mod retained;
pub(crate) mod salvage;
mod set_aside;
mod sharing;
mod site;
pub(crate) mod slots;
mod space;
mod start;
mod state;
mod syncing;
#[cfg(test)]
mod tests;
mod unapplied;
