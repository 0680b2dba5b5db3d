//! What the groups of one node share.

pub(crate) mod heartbeat_limit;
pub(crate) mod sleepers;
pub(crate) mod tickets;
