//! Requests that only a leader carries out, and their way to it.
//!
//! A call hands its request to `submit`. If another node leads, the forwarder sends it there, and `receive` takes it. On the
//! leader, `execute` calls Raft. `sessions` lends the node's own client sessions to writes.

pub(crate) mod execute;
mod keys;
pub(crate) mod reachability;
pub(crate) mod receive;
pub(crate) mod require_token;
pub(crate) mod sessions;
pub(crate) mod submit;
