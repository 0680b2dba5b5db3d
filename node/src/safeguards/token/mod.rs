//! Whether the nodes of a cluster demand the token from each other.

pub(crate) mod enforcement;
pub(crate) mod joining;
pub(crate) mod removal;
pub(crate) mod requirement;
