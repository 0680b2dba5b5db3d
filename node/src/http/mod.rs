//! What a node answers on its port, besides the messages of Raft.

pub(crate) mod access;
#[cfg(feature = "routes")]
pub(crate) mod admin;
pub(crate) mod bodies;
#[cfg(feature = "routes")]
pub(crate) mod clients;
pub(crate) mod deadline;
#[cfg(feature = "routes")]
pub(crate) mod routes;
pub(crate) mod served;
