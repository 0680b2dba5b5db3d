//! What a node does with its replicas on request: it creates, joins, leaves, destroys, discards, halts and restarts.
//!
//! `replicas` is the base: only it starts a replica, or removes data. Each of the other modules is one
//! procedure on top of it.

pub(crate) mod assigned;
pub(crate) mod changes;
pub(crate) mod checking;
pub(crate) mod creation;
pub(crate) mod destroying;
pub(crate) mod discarding;
pub(crate) mod excluded;
pub(crate) mod founding;
pub(crate) mod halting;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod replicas;
pub(crate) mod restarting;
