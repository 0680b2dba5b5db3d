//! A node's requests to other nodes, apart from Raft messages.
//!
//! `forward` sends queries and forwarded requests within a `budget`, and `stores` keeps them away from a member's
//! duplicate. `members` queries many nodes at once, and `whois` classifies the result of a query. `report` is what
//! each node reports about itself.

pub(crate) mod budget;
pub(crate) mod forward;
pub(crate) mod members;
pub(crate) mod report;
mod stores;
pub(crate) mod whois;
