//! Whole-library tests.
//!
//! - [`chaos`]: faults on real processes under load. `bin/chaos` runs it.
//! - [`cluster`]: clusters in memory; [`brake`] holds up their state machines.
//! - [`growth`]: memory, tasks and descriptors of real processes over time. `bin/growth` runs it.
//! - [`planted`]: known defects planted into a copy of the workspace, to see which checks notice.
//!   `bin/planted` runs it.
//! - [`upgrade`]: nodes of two releases in one cluster, replaced one by one under load. `bin/upgrade` runs
//!   it.
//! - [`walk`]: README and guide, walked as a newcomer would. `bin/walk` does it from a fresh clone.
//! - `tests/`: tests with clusters of real cores.
//! - `openraft_simulation`, in `simulation/`: the simulation. `openraft_checkers`, in `checkers/`: scenarios,
//!   the search and the check of histories. `openraft_test_support`, in `support/`: what the tests of several
//!   packages share.

pub mod brake;
pub mod chaos;
pub mod cluster;
pub mod growth;
pub mod planted;
pub mod upgrade;
pub mod walk;

pub use openraft_simulation::{explore, history, script, sim, testkit, world};

/// Decides whether a check may go without `what`, which this machine does not allow.
///
/// # Errors
/// With `CI=true` in the environment, because CI must check everything.
pub fn may_leave_out(what: &str) -> Result<(), String> {
    match std::env::var("CI").as_deref() {
        Ok("true") => Err(format!("with CI=true, nothing may be left out, but this would be: {what}")),
        _ => Ok(()),
    }
}
