//! Runs an [`App`](crate::App): its state machine, and the handles through which a program uses it.
//!
//! `node`, `group` and `groups` are the handles. `machine` is the state machine; it keeps the state in
//! `shared`, runs slow code on `threads`, and writes `snapshots` through a `pipe`.

pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod machine;
pub(crate) mod node;
pub(crate) mod pipe;
pub(crate) mod shared;
mod snapshots;
mod threads;
pub(crate) mod types;
