//! The graph database, with its nodes in one process and in real processes.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // Real sockets keep real time.

mod failover;
mod graph;
mod guarded;
