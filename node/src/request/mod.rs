//! Requests that only a leader can execute, and how they reach it.
//!
//! A caller passes its request to `submit`. If another node leads, the forwarder sends the request there, and
//! `receive` accepts it. On the leader, `execute` calls Raft. `sessions` pools the node's own client sessions.

pub(crate) mod execute;
mod keys;
pub(crate) mod reachability;
pub(crate) mod receive;
pub(crate) mod require_token;
pub(crate) mod sessions;
pub(crate) mod submit;
