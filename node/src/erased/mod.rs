//! Raft, its groups and its network behind traits that do not name the application's types.
//!
//! Generic code is compiled again in every application. So only this directory, `app`, `raft_node` and a part
//! of `builder` are generic; everything else works with these traits, and is compiled once, with this crate.
//!
//! The body of an `async fn` is compiled where it is awaited, even if it is not generic. Therefore the larger
//! calls that generic code makes return a `BoxFuture`.

pub(crate) mod bootstrap;
pub(crate) mod changed;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod metrics;
pub(crate) mod raft;
