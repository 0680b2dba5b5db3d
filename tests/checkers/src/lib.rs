//! Checks the engine and what its clients saw. This package is always optimized, because even its tests need
//! much processor time.
//!
//! - [`explore`]: every order of events within stated bounds, over worlds. `bin/explore` runs it.
//! - [`history`]: histories of clients' operations, and whether they are linearizable. `bin/check_history`
//!   checks files.
//! - [`world`]: engines and their `Progress` values without any I/O; [`script`]: a small language in which
//!   the scenarios in `tests/engine-scenarios/` drive it.

// The unit tests are built without these modules: they compile slowly, and `openraft-tests` tests them.
#[cfg(not(test))]
pub mod explore;
#[cfg(not(test))]
pub mod history;
pub mod script;
pub mod world;
