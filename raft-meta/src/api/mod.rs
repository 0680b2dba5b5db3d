//! The protocol. Names, field numbers and types match etcd 3.6, plus `RangeStream` from 3.7.
//!
//! # Layout
//!
//! - `kv`, `watch`, `lease`, `cluster`, `auth`, `lock`: the messages. They are written with the macros of
//!   `json`, which also give them their JSON form.
//! - `error`: the errors, whose texts clients compare.
//! - `check`: validation that needs no store. `parts`: limits that are checked before a request is decoded.
//! - `span`: the key range of a request.

#[macro_use]
mod json;

mod auth;
mod check;
mod cluster;
mod error;
mod kv;
mod lease;
mod lock;
mod parts;
mod span;
mod watch;

pub use auth::*;
pub(crate) use check::refuse_if;
pub use check::{MAX_NESTING, check};
pub use cluster::*;
pub use error::Error;
pub use json::Json;
pub use kv::*;
pub use lease::*;
pub use lock::*;
pub(crate) use parts::PartLimit;
pub use span::Span;
pub use watch::*;

/// The etcd release that this server emulates, and reports by default. Clients parse it as three numbers, and
/// choose features by it.
pub const ETCD_VERSION: &str = "3.6.14";
