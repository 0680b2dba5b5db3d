//! Whole nodes in one process, with real directories and real sockets. One program, because each would
//! compile the whole stack for itself.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// Real sockets keep real time.

// What is not left out runs with any choice of features.
#[cfg(all(feature = "sled", feature = "routes"))]
mod access;
#[cfg(all(feature = "sled", feature = "routes"))]
mod admin;
#[cfg(all(feature = "sled", feature = "routes"))]
mod blocked_handlers;
#[cfg(all(feature = "sled", feature = "routes"))]
mod closing;
#[cfg(feature = "sled")]
mod clusters;
#[cfg(all(feature = "sled", feature = "routes"))]
mod crowded;
#[cfg(all(feature = "sled", feature = "routes"))]
mod greedy_clients;
#[cfg(all(feature = "sled", feature = "routes"))]
mod group_troubles;
#[cfg(feature = "sled")]
mod groups;
#[cfg(all(feature = "sled", feature = "routes"))]
mod grpc_clients;
#[cfg(all(feature = "sled", feature = "routes"))]
mod handles;
#[cfg(all(feature = "sled", feature = "routes"))]
mod mistakes;
mod names;
#[cfg(all(feature = "sled", feature = "routes"))]
mod new_clusters;
#[cfg(feature = "sled")]
mod offline;
mod parts;
#[cfg(all(feature = "sled", feature = "routes"))]
mod proxies;
#[cfg(all(feature = "sled", feature = "routes"))]
mod refused;
#[cfg(all(feature = "sled", feature = "routes"))]
mod replacing;
mod shared;
#[cfg(all(feature = "sled", feature = "routes"))]
mod uploads;
#[cfg(all(feature = "sled", feature = "routes"))]
mod waiting;
