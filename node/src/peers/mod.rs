//! What a node asks of other nodes, besides the messages of Raft.
//!
//! `forward` sends questions and forwarded requests, within a `budget`, and `stores` keeps them from a duplicate of a member.
//! `members` asks many at once, and `whois` is what comes of a question. `report` is what each node tells of itself.

pub(crate) mod budget;
pub(crate) mod forward;
pub(crate) mod members;
pub(crate) mod report;
mod stores;
pub(crate) mod whois;
