//! Checks the engine and what its clients saw. Even the tests of these checkers compute for long, so this
//! package is always optimized.
//!
//! - [`explore`]: every order of events within stated bounds, over worlds. `bin/explore` runs it.
//! - [`history`]: histories of clients' operations, and whether they are linearizable. `bin/check_history`
//!   checks files.
//! - [`world`]: engines and their `Progress` values without any I/O; [`script`]: a small language in which
//!   the scenarios in `tests/scenarios/` drive it.

// The unit tests leave out what takes long to compile and has its tests in `openraft-tests`.
#[cfg(not(test))]
pub mod explore;
#[cfg(not(test))]
pub mod history;
pub mod script;
pub mod world;
