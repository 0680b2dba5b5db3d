//! A small graph database. Vertices are distributed over partitions by the hash of their name. Each partition
//! is a Raft group with its own leader and members, and all groups of a node share one port and one
//! directory.
//!
//! - `graph`: the vertices and edges of one partition.
//! - `state`: the application that every group runs. The library's plan creates, places and repairs the groups.
//! - `database`: routes each vertex to its partition, and runs traversals across partitions.
//! - `plan`, `legacy`: what a graph of release 0.2.0 needs, until the library has adopted its partitions.
//! - `api`: the HTTP interface. `http`: its client. `edges`: the format of edge lists.
//! - `cli`: the program's command line.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// This program does not run in the simulation, so it may use the system clock.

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
