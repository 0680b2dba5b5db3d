//! Changes the members of the cluster without endangering their groups.
//!
//! - `inventory`: the replicas of all members, and the cluster's health. `node_inventory` is one member's part.
//! - `placement`: what inventories and removals need to know about the plan.
//! - `removal` and `replacement` of a member. `rejoin` is the replaced node's side.
//! - `expected`: lets the application decide who may join. `token`: whether members must present the token.
//! - `discard`: discards this node's replica of a group. `skip`: gets a group past a command that fails.

#[cfg(feature = "sled")]
pub(crate) mod discard;
pub(crate) mod expected;
pub(crate) mod inventory;
pub(crate) mod node_inventory;
pub(crate) mod placement;
pub(crate) mod rejoin;
pub(crate) mod removal;
pub(crate) mod replacement;
pub(crate) mod skip;
pub(crate) mod token;
