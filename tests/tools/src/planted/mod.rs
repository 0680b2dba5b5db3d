//! Planted defects: small changes that are known to be bad, put in force one at a time in a copy of the
//! workspace, to see which checks notice them. It is the checks that are tested here, not the library.
//!
//! ```text
//! cargo run -p openraft-tests --bin planted -- --list
//! cargo run -p openraft-tests --bin planted -- --only commit-of-an-earlier-term --checks scenarios,walks
//! cargo run -p openraft-tests --bin planted -- --first        # stop at the first check that notices
//! cargo run -p openraft-tests --bin planted -- --missing --first --write   # results for defects that have none
//! ```
//!
//! - [`defect`]: the defects, read from `tests/planted/*.toml`. Each names a file, a text to find, and its
//!   replacement. The text must occur exactly once. An ordinary test (`tests/tools/tests/programs/planted.rs`) fails if a
//!   change of the code breaks this.
//! - [`twins`]: how all of them are compiled at once, and one is in force.
//! - [`scratch`]: the copy of the workspace, and its own directory of what is built. Both are kept from run
//!   to run.
//! - [`check`]: the groups of checks, how each is built and run.
//! - [`process`]: running a program with limits of time and memory, and what its output says of a failure.
//! - [`origin`]: the commit and the test that a result names.
//! - [`report`]: the stored results, and the tables that `--report` prints from them.
//!
//! Each group of tests runs with every defect in the code that it uses, even if another group has noticed it.
//! A defect that does not compile is an error. All groups first run without a defect, and must pass.

pub mod check;
pub mod defect;
pub mod origin;
pub mod process;
pub mod report;
pub mod scratch;
pub mod twins;
