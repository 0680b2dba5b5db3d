//! Admin requests that read or change the plan.
//!
//! | module | request |
//! |---|---|
//! | [`status`] | Show the plan |
//! | [`drain`] | Move all replicas off a node |
//! | [`pins`] | Move one group's replica or leader |
//! | [`resize`] | Change the number of groups |
//! | [`recover`] | Recover groups that have lost their majority, with the help of [`unchosen`] |
//!
//! A request that changes the plan only records what the operator wants, using the retry loop in [`attempts`]. The driver and
//! the reconcilers then move the data.

mod attempts;
pub(crate) mod drain;
pub(crate) mod pins;
pub(crate) mod recover;
pub(crate) mod resize;
pub(crate) mod status;
mod unchosen;

use openraft_client::WriteError;

/// Why a request to move replicas is refused in a cluster without a plan.
const NO_PLAN_TO_MOVE_GROUPS: &str =
    "the cluster has no group plan, so the application must move groups itself";

fn refused(reason: impl ToString) -> WriteError {
    WriteError::Refused { reason: reason.to_string() }
}
