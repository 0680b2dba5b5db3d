//! A service that records who owns the items in each warehouse. The warehouse is the routing key.
//!
//! `first` and `second` are two releases of the same file, and share no code. `program` is their command line.
#![allow(missing_docs, reason = "the fields of the messages are described with their variants")]

pub mod first;
pub mod program;
pub mod second;
