//! Simulates an application's own state machine: whole clusters of real cores, on virtual time, with every
//! fault that the library itself is tested with.
//!
//! Implement [`Subject`]: how a node opens the state machine, what its clients write and read, and whether
//! the answers that they received are right. [`run`] simulates one cluster; everything random in it is drawn
//! from one seed. [`shrink`] looks for a smaller set of faults with which a run still fails. [`Report`] and
//! [`Coverage`] say what happened in a run. Every run also checks the library's own invariants.
//!
//! `tests/tools/tests/programs/testkit.rs` has a complete example, a counter. `docs/internals/simulation.md` says what is
//! simulated.

pub use crate::sim::{
    Chosen, Coverage, Failure, Operation, Options, Outcome, Reached, Report, Request, Subject, run, shrink,
};
