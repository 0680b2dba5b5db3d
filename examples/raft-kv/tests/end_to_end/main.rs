//! End-to-end tests: real processes of `raft-kv` on loopback, real disks, real signals.
//!
//! - `harness`: a cluster of processes, and the client.
//! - `bench`: the load generator.
//! - `serving`: what a healthy cluster does; `conditions`: writes that ask for a version; `demo`: the demo.
//! - `results`: as JSON, and health as an exit code.
//! - `imports`: files of every kind, and an import that is interrupted.
//! - `joining`: nodes that come and go; `moving`: a cluster that is moved while a client writes.
//! - `encrypted`: TLS; `access`: roles; `golden`: a directory of release 0.1.0.
//! - `crashes`: SIGKILL in the middle; `wiped`: directories that were lost.
//! - `forming`, `refusals`, `quorum`: what is said when something is missing or wrong.

// These tests use real processes and clocks. The lints are for code that runs in simulations.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod access;
mod addresses;
mod backups;
mod bench;
mod conditions;
mod crashes;
mod demo;
mod encrypted;
mod forming;
mod golden;
mod harness;
mod imports;
mod joining;
mod moving;
mod quorum;
mod recovery;
mod refusals;
mod results;
mod serving;
mod surroundings;
mod timed;
mod wiped;
