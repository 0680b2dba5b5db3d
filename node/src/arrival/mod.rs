//! How a node becomes a member: it forms a cluster, joins one, or joins again with a new store.

pub(crate) mod rejoining;
pub(crate) mod task;
pub(crate) mod versions;
