//! A client for applications built with `openraft-node`, for use in processes outside the cluster.
//!
//! ```no_run
//! use openraft_client::{App, Client, Consistency, LogId};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl App for Counter {
//!     type Command = u64;
//!     type Reply = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, _: LogId<u64>, add: &u64) -> u64 {
//!         self.0 += add;
//!         self.0
//!     }
//!
//!     fn query(&self, _: ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::<Counter>::connect(["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"]);
//! println!("{}", client.write(5).await?);
//! println!("{}", client.read((), Consistency::Linearizable).await?);
//! # Ok(())
//! # }
//! ```
//!
//! Put the type that implements [`App`] in a library that nodes and clients share. `openraft-node` re-exports
//! everything here under the same names, so that library only needs to depend on this crate.
//!
//! # Layout
//!
//! - [`App`] is the application, and [`Protocol`] is just its message types. [`Consistency`] sets how fresh
//!   the state must be for a query. [`Json`] lets messages contain self-describing values.
//! - [`Client`] finds the leader and retries unanswered requests. Internally, `sessions` makes retries safe,
//!   `attempts` decides what may be retried, `targets` and `suspects` choose the node, and `cluster` decides
//!   whose responses to accept.
//! - [`Keys`] extracts a request's key, and [`slot_of`] and [`SlotMap`] map the key to its group. [`Listing`]
//!   scans a table across all groups.
//! - [`Operation`] names a request and its keys for the logs. [`UsageScan`] measures what takes the space in a state.
//! - [`WriteError`] and [`ReadError`] report what went wrong, and whether a command may have taken effect.
//!   [`WriteErrorKind`] and [`ReadErrorKind`] say what to do about it.
//! - [`Token`] and [`Tls`] authenticate the client.
//! - [`api`] defines the paths, headers and error codes, [`exchange`] sends a single request, and `values`
//!   encodes commands and replies. Nodes and the admin commands use these too.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// A process that is not a node has no `Env`, so this crate builds one from tokio's clock and tasks.

pub mod api;
mod app;
mod attempts;
mod client;
mod cluster;
mod error;
mod error_kind;
pub mod exchange;
mod json;
mod keys;
mod listing;
mod operation;
mod routes;
mod sessions;
mod slots;
mod suspects;
mod targets;
#[cfg(test)]
mod tests;
mod token;
mod usage;
mod values;

pub use app::{App, Consistency, Protocol};
pub use client::Client;
pub use error::{ReadError, WriteError};
pub use error_kind::{ReadErrorKind, WriteErrorKind};
pub use json::{Json, JsonText};
pub use keys::{Key, Keys};
pub use listing::{ListedRow, Listing, Page};
pub use openraft_adapters::HistoryCut;
pub use openraft_adapters::slots::SlotSet;
pub use openraft_engine::LogId;
pub use openraft_network_http::{Dns, Resolver, Role, Tls, TlsError, TlsFiles, TlsMode, TokenHolder};
pub use operation::{AppRequest, Operation};
pub use slots::{SLOTS, SlotMap, slot_of};
pub use token::{Token, TokenError};
pub use usage::{UsageScan, UsageStep};

/// Internals shared with `openraft-node` and `openraft-ctl`. They may change in any release.
#[doc(hidden)]
pub mod shared {
    pub use crate::keys::{Codec, one_slot};
    pub use crate::listing::first_slot;
    pub use crate::operation::KeyRange;
    pub use crate::suspects::{SHORT_TRIES, Suspects};
    pub use crate::targets::Targets;
    pub mod attempts {
        pub use crate::attempts::*;
    }
    pub mod order {
        pub use crate::exchange::order::*;
    }
    pub mod usage {
        pub use crate::usage::page::*;
        pub use crate::usage::query::*;
        pub use crate::usage::tally::*;
    }
    pub mod values {
        pub use crate::values::*;
    }
}
