//! The commands that read and write keys. `openraft-ctl` has the client: it finds the leader among the
//! endpoints, retries when that is safe, and distinguishes an unknown outcome from a definite failure.
//!
//! # Layout
//!
//! - `commands`: put, cas and delete; `reads`: get and list.
//! - `import`, `export`: many keys at once. `input`: the formats that `import` reads; `lines`: the one that
//!   `export` writes.

pub(crate) mod commands;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod input;
pub(crate) mod lines;
pub(crate) mod reads;

pub(crate) use openraft_ctl::client::{Answered, CallError, Client, Repeat};
