//! The application's parts behind traits that name only the ids of its type configuration.
//!
//! Generic code is recompiled in every application, so only this directory, `multi` and the code that builds
//! a `GroupStatus` know the types of commands and replies. Everywhere else, `C` stands for
//! [`IdsOf`](openraft_adapters::IdsOf), and the code is compiled once, with this crate.

pub(crate) mod cores;
pub(crate) mod metrics;
pub(crate) mod parts;
pub(crate) mod raft;
pub(crate) mod reading;
pub(crate) mod store;
