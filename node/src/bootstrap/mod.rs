//! How a node becomes a member: it forms a cluster, joins one, or joins again with a new store.
//!
//! `task` does it, and says what it is `waiting` for. `rejoining` keeps the note of a node that joins again.
//! `versions` gives a new cluster the newest version that all its nodes know. `alone` keeps a node that has
//! lost its directory from forming a second cluster, and `joining` keeps a node from joining the wrong one.

pub(crate) mod alone;
mod joining;
pub(crate) mod rejoining;
pub(crate) mod task;
pub(crate) mod versions;
pub(crate) mod waiting;
