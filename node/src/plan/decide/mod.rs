//! The plan's decisions, as functions of the stored rows and of what nodes have reported. Nothing here does I/O or reads a clock.
//!
//! - For the driver: `silence` decides which nodes are dead. `placing` decides where replicas go, subject to `zones`,
//!   `blockers` and `headroom`. `balancing` evens out bytes and requests, and `voters` picks the voters of group 0.
//! - For the reconciler: `steps` decides what a node does next, `retirement` which voters may be removed, and `pace`
//!   when to retry.
//! - For slots: `move_steps` decides the next step of a move, `deleting` the slices of a deletion, `splitting` where a group
//!   is divided, and `recovered` who owns the slots after a recovery.
//! - `recovery`: how a group that has lost its majority continues under a new id.

pub(crate) mod balancing;
pub(crate) mod blockers;
pub(crate) mod deleting;
pub(crate) mod headroom;
pub(crate) mod move_steps;
pub(crate) mod pace;
pub(crate) mod placing;
pub(crate) mod recovered;
pub(crate) mod recovery;
pub(crate) mod retirement;
pub(crate) mod silence;
pub(crate) mod splitting;
pub(crate) mod steps;
pub(crate) mod voters;
pub(crate) mod zones;
