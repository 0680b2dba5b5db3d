//! What the tests of several packages share. Functions that return no error panic if something fails.
//!
//! # Layout
//!
//! - [`process`]: child processes that end with the test; [`nodes`]: those of a cluster, with their logs.
//! - [`ports`]: addresses on loopback that no other test takes.
//! - [`http`]: one request on a connection of its own, without the library's client.
//! - [`wait`]: waiting for a condition, with a limit that only a failing test reaches.
//! - [`certificates`]: a CA, and the files that it signs. [`files`]: copies of directories.
//! - [`settings`]: defaults, compared with their page.
//! - [`seeds`]: runs a model test for each seed. [`writes`]: a model of the groups that a client or a node writes to.
//! - [`log_store_conformance!`]: the conformance suite, for a log store in a directory.

// Real processes and sockets need the real clock.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(not(target_os = "linux"))]
compile_error!(
    "these tests need Linux: they use /proc, /dev/full and many addresses of loopback. `cargo test -p openraft-engine` runs anywhere."
);

pub mod certificates;
mod conformance;
pub mod files;
pub mod http;
pub mod nodes;
pub mod ports;
pub mod process;
pub mod seeds;
pub mod settings;
pub mod wait;
pub mod writes;
