//! A small graph database. Vertices are distributed over partitions by the hash of their name. Each partition
//! is a Raft group with a leader and members of its own, and all groups of a node share one port and one
//! directory.
//!
//! - `graph`: the vertices and edges of one partition.
//! - `state`: that as the application that every group runs. The library's plan creates, places and repairs the groups.
//! - `database`: finds the partition of a vertex, and walks over several partitions.
//! - `plan`, `legacy`: what a graph of release 0.2.0 needs, until the library has adopted its partitions.
//! - `api`: the HTTP interface. `http`: its client. `edges`: the format of edge lists.
//! - `cli`: the program's command line.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// A real program: its time is the system's.

mod api;
mod cli;
mod database;
pub mod edges;
pub mod graph;
mod http;
mod legacy;
pub mod plan;
mod state;

pub use api::{Degrees, Neighbour, Reached, Served, serve};
pub use cli::main;
pub use http::Client;
