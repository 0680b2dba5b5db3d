//! A metadata server that speaks etcd's v3 API. `README.md` says what it serves, and
//! `docs/internals/raft-meta.md` how.
//!
//! # Layout
//!
//! Each module knows only those above it.
//!
//! - [`api`]: the messages, their JSON form, their errors, and which requests are well-formed.
//! - [`store`]: revisions, transactions, leases and users, in the library's tables. It is deterministic, and
//!   has no clock and no tasks.
//! - [`server`]: the calls, watches and the deadlines of leases, and the port on which clients reach them.
//! - [`program`]: etcd's flags, the process of a member, the import, and the demo.

pub mod api;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod program;
pub mod server;
pub mod store;
