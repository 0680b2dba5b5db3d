//! The recovery of one group that has lost its majority, while the rest of the cluster keeps serving.
//!
//! A recovery has two phases. First, `findings` judges an operator's request, and describes each group as a `lost::LostGroup`:
//!
//! - `facts`: what the plan and the nodes report about one group.
//! - `blockers`: why a replica other than the survivors may still matter. `removed` locates removed nodes for that check.
//! - `survivors`: which replicas the group would continue from.
//! - `progress`: the state of a recovery that was requested earlier.
//! - `moved`: what happens to slots that moved while a survivor was behind.
//!
//! Once the request is in the plan, each node's reconciler follows `steps`. All survivors halt, the best one by `ranking`
//! recreates the group under a new id, and the others set their data aside. That best survivor is the
//! *recovery source*.

mod blockers;
mod facts;
pub(crate) mod findings;
pub(crate) mod lost;
mod moved;
mod progress;
pub(crate) mod ranking;
pub(crate) mod removed;
pub(crate) mod steps;
mod survivors;
