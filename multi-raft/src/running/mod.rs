//! One running replica: how it starts, how it becomes a member, and what is known of it.
//!
//! Nothing here knows of the node's other replicas.

pub(crate) mod address;
pub(crate) mod arrival;
pub(crate) mod identity;
mod join_requests;
pub(crate) mod replica;
pub(crate) mod start;
pub(crate) mod status;
