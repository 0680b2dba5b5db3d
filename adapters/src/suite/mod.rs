//! Conformance suites, which authors run on their own adapters.
//!
//! # Layout
//!
//! - [`log_store`]: for [`RaftLogStorage`](crate::RaftLogStorage).
//! - [`flushed`] is also exported here, for programs that use this path.

pub mod log_store;
#[cfg(test)]
mod tests;

pub use crate::flushed;
