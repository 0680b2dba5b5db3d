//! Conformance suites, which authors run on their own adapters.
//!
//! # Layout
//!
//! - [`log_store`]: for [`RaftLogStorage`](crate::RaftLogStorage).
//! - [`identity`]: for [`IdentityStore`](crate::IdentityStore).
//! - [`transport`]: for [`RaftNetwork`](crate::RaftNetwork) and the traits that go with it.
//! - [`flushed`] is re-exported here, for applications that import it from this path.

pub mod identity;
pub mod log_store;
#[cfg(test)]
mod tests;
pub mod transport;

pub use crate::flushed;
