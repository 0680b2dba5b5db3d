//! Takeovers on simulated machines. Each member is the whole program, from its flags to its client port.
//!
//! # Layout
//!
//! - `site`: the machines, their directories and their processes. `asking`: what clients and operators see of them.
//! - `scenarios`: one mistake or fault at a time. `seeds`: random mixes of restored, stale and live members, under faults.

mod asking;
mod scenarios;
mod seeds;
mod site;
