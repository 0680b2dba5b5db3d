//! How a node becomes a member: it bootstraps a cluster, joins one, or rejoins with a new store.
//!
//! `task` does the work, and `waiting` describes what it is waiting for. `rejoining` keeps the marker of a node
//! that rejoins. `versions` gives a new cluster the newest version that all its nodes support. `alone` keeps a node
//! that has lost its directory from bootstrapping a second cluster, and `joining` keeps a node from joining the
//! wrong one.

pub(crate) mod alone;
mod joining;
pub(crate) mod rejoining;
pub(crate) mod task;
pub(crate) mod versions;
pub(crate) mod waiting;
