//! Raft, its groups and its network behind traits that do not name the application's types.
//!
//! Generic code is recompiled in every application, so it is kept to the edges: this directory, `handle`,
//! `state`, `tables`, and parts of `builder`, `request` and `http`. The rest works with these traits, and is
//! compiled once, with this crate.
//!
//! The body of an `async fn` is compiled where it is awaited, even if it is not generic. Therefore the larger
//! calls that generic code makes return a `BoxFuture`.

pub(crate) mod backlog;
pub(crate) mod bootstrap;
pub(crate) mod changed;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod metrics;
pub(crate) mod raft;
