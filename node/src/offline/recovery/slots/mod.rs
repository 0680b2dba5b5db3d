//! Predicts which slots a recovery loses. This module only computes.
//!
//! Rows move between groups, so the most advanced replica of each group can lack rows that an older one has: the source
//! of a move may have deleted them, while no surviving replica of the target has received them.
//!
//! The new cluster gives each slot to the group that has it whole at the latest epoch (see
//! [`Ownership`](crate::plan::decide::recovered::ownership::Ownership)). A copy that the cluster does not get is lost if
//! it is from a later epoch or may have later writes, unless the logs show that the rows have only moved. Commands are
//! opaque here, so any write counts as a write to every slot that its group serves.
//!
//! - `replica`: one replica as a recovery would leave it.
//! - `epochs`: how recent the rows of each slot are.
//! - `inventory`: the rows of all directories, and what becomes of them with a given choice of replicas.
//! - `handover`: the slots that have moved to a group of which nothing usable survives.
//! - `report`: what the operator is told.
//! - `older`: the search for older replicas that lose less.

mod epochs;
mod handover;
mod inventory;
mod older;
mod replica;
mod report;

pub(super) use self::inventory::SlotInventory;
pub(super) use self::older::plans_that_keep_rows;
pub(super) use self::replica::{KeptReplica, KeptReplicas};
pub(super) use self::report::SlotReport;
