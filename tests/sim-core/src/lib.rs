//! Clusters of real cores on virtual time, with faults drawn from one seed.
//!
//! - [`sim`]: the simulation. `bin/simulate` runs it over many seeds.
//! - [`testkit`]: the same for an application's own state machine.
//! - The other modules are those of `openraft-checkers`.

// The unit tests are built without these modules: they compile slowly, and `openraft-tests` tests them.
#[cfg(not(test))]
pub mod sim;
mod survival;
#[cfg(not(test))]
pub mod testkit;

pub use openraft_checkers::{explore, history, script, world};
