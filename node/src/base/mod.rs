//! Types and helpers that all layers share. Nothing here depends on a feature or on a running node.
//!
//! - `requirements`, `types` and `any_types`: the Raft types of a node, of an application, and of a tool that does
//!   not know the application.
//! - `status` and `error`: what a node reports to its application. `message`: what it forwards to a leader.
//! - `answers`, `bodies`, `deadline` and `at_address`: the parts of serving a request that need no router.
//! - `threads` and `pipe`: support for application code that blocks.
//! - `check`: addresses and lists of nodes. `sets`: quorums. `checksum`: SHA-256 on its own thread.
//! - `prefixes`: an index of watchers. `task`: a task that ends with its owner. `usage`: one step of measuring a state.

pub(crate) mod answers;
#[cfg(feature = "sled")]
pub(crate) mod any_types;
pub(crate) mod at_address;
pub(crate) mod bodies;
pub(crate) mod check;
pub(crate) mod checksum;
pub(crate) mod deadline;
pub(crate) mod error;
pub(crate) mod message;
pub(crate) mod pipe;
pub(crate) mod prefixes;
pub(crate) mod process;
pub(crate) mod requirements;
pub(crate) mod sets;
pub(crate) mod standstill;
pub(crate) mod status;
pub(crate) mod task;
pub(crate) mod threads;
pub(crate) mod types;
pub(crate) mod usage;
