//! Keeps new data from filling the disks, and says which nodes take no more.
//!
//! - `known`: how much room each node has told of, and how much of that this one has given away since.
//! - `admission`: the leader refuses a command that adds data.
//! - `shortages`: what keeps a node from taking writes, for the status and the verdict.

pub(crate) mod admission;
pub(crate) mod known;
pub(crate) mod shortages;
