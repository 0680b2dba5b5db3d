//! A small graph database. Vertices are distributed over partitions by the hash of their name. Each partition
//! is a Raft group with a leader and members of its own, and all groups of a node share one port and one
//! directory.
//!
//! - `graph`: the vertices and edges of one partition.
//! - `plan`: which node has which partition. The node's own group, of which every node is a member, keeps it.
//! - `state`: both as the application that every group runs.
//! - `reconcile`: makes a node join and leave partitions as the plan says.
//! - `database`: finds the partition of a vertex, on this node or on another one, and walks over several
//!   partitions.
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
pub mod plan;
mod reconcile;
mod state;

pub use api::{Degrees, Neighbour, Reached, Served, serve};
pub use cli::main;
pub use http::Client;
