//! Runs an [`App`](crate::App): its state machine, and the handles through which a program uses it.
//!
//! `node`, `group`, `groups` and `leader` are the handles. They serve a state on disk too, through `state`, and so
//! do `watching` and `limit`. `machine` is the state machine; it keeps the state in `shared`, runs slow code on
//! `threads`, and writes `snapshots` through a `pipe`. `room` waits for a full disk.

pub(crate) mod group;
pub(crate) mod groups;
pub(crate) mod leader;
pub(crate) mod limit;
pub(crate) mod machine;
pub(crate) mod node;
#[cfg(feature = "sled")]
mod room;
pub(crate) mod shared;
mod snapshots;
pub(crate) mod state;
mod watching;
