//! Changes the members of the cluster without harm to their groups.
//!
//! - `inventory`: what all members have, and the verdict on the cluster. `node_inventory` is the answer of one.
//! - `placement`: what these and a removal must know of the plan.
//! - `removal` and `replacement` of a member. `rejoin` is the part of the replaced node.
//! - `expected`: the application says who may join. `token`: whether members must show the token.
//! - `discard`: drops this node's replica of a group.

#[cfg(feature = "sled")]
pub(crate) mod discard;
pub(crate) mod expected;
pub(crate) mod inventory;
pub(crate) mod node_inventory;
pub(crate) mod placement;
pub(crate) mod rejoin;
pub(crate) mod removal;
pub(crate) mod replacement;
pub(crate) mod token;
